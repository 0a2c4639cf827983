//! Revoked clients and removed workers are refused, and their open connections are closed.

use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::v1::{
    CreateServiceRequest, Event, IssueClientRequest, ListClientsRequest, RemoveNodeRequest, RevokeClientRequest,
    UpgradeClusterRequest, WatchEventsRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::cluster::{DEADLINE, request_id, service_spec, wait_for};
use crate::security::{SecureManager, call, methods, welcomed_session};

/// Issues a certificate for this name; returns a channel that uses it.
async fn issue(server: &SecureManager, name: &str) -> Result<Channel, Status> {
    server.issue("m1/identity.pem", IssueClientRequest { name: name.into(), ..Default::default() }).await
}

fn revoke(name: &str) -> RevokeClientRequest {
    RevokeClientRequest { request_id: request_id(11), name: name.into() }
}

/// Calls a method that must refuse the caller; returns the status. The manager may close the connection during the
/// call, which is then repeated.
async fn refusal(channel: &Channel, method: &str) -> Status {
    wait_for("the caller is refused", async || {
        let status = call(channel.clone(), method).await.expect_err("the caller has no access");
        (status.code() == Code::PermissionDenied).then_some(status)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_refuses_a_revoked_client_but_not_others() {
    let server = SecureManager::start(9);
    server.token("worker", false).await;
    let mut identity = IdentityClient::new(server.channel_of("m1/identity.pem"));
    let eve = issue(&server, "eve").await.expect("the certificate is issued");
    let adam = issue(&server, "adam").await.expect("the certificate is issued");
    call(eve.clone(), "/goat.v1.Control/GetStatus").await.expect("eve has a valid certificate");
    identity.revoke_client(revoke("eve")).await.expect("the revocation succeeds");
    for method in methods().iter().filter(|method| !method.contains("/Join")) {
        let refused = refusal(&eve, method).await;
        assert!(refused.message().contains("the certificate of eve was revoked"), "{method}: {refused}");
    }
    call(adam, "/goat.v1.Control/GetStatus").await.expect("adam is not revoked");
    let refused = issue(&server, "eve").await.expect_err("the name is revoked");
    assert!(refused.message().contains("issue a certificate for another name"), "{refused}");
    let listed =
        identity.list_clients(ListClientsRequest::default()).await.expect("the clients are listed").into_inner();
    let listed: Vec<_> = listed.clients.iter().map(|client| (client.name.as_str(), client.revoked_at_ms > 0)).collect();
    assert_eq!(listed, [("adam", false), ("eve", true)]);
}

/// Opens a stream of future events.
async fn watch_events(channel: &Channel) -> Streaming<Event> {
    let request = WatchEventsRequest { follow: true, tail: Some(0), ..WatchEventsRequest::default() };
    let opened = ControlClient::new(channel.clone()).watch_events(request).await;
    opened.expect("the client has access").into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_open_streams_of_a_revoked_client_end_but_not_those_of_others() {
    let server = SecureManager::start(14);
    server.token("worker", false).await;
    let eve = issue(&server, "eve").await.expect("the certificate is issued");
    let adam = issue(&server, "adam").await.expect("the certificate is issued");
    let (mut of_eve, mut of_adam) = (watch_events(&eve).await, watch_events(&adam).await);
    let revoked = IdentityClient::new(eve).revoke_client(revoke("eve")).await;
    revoked.expect("the response arrives before the connection is closed");
    let ended = async { while let Ok(Some(_)) = of_eve.message().await {} };
    tokio::time::timeout(DEADLINE, ended).await.expect("the stream ends");

    let request = CreateServiceRequest { request_id: request_id(12), spec: Some(service_spec("web", 0)) };
    ControlClient::new(adam).create_service(request).await.expect("adam is not revoked");
    let next = tokio::time::timeout(DEADLINE, of_adam.message()).await.expect("the event arrives in time");
    next.expect("the stream is open").expect("the stream is open");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_worker_loses_its_session_and_cannot_reconnect() {
    let server = SecureManager::start(11);
    let callers = server.callers().await;
    let mut session = welcomed_session(callers.worker.clone()).await;
    let mut control = ControlClient::new(callers.client);
    control
        .upgrade_cluster(UpgradeClusterRequest { request_id: request_id(12) })
        .await
        .expect("all managers have the new version");
    let request =
        RemoveNodeRequest { request_id: request_id(13), reference: "w1".into(), force: true, ..Default::default() };
    control.remove_node(request).await.expect("the revocation succeeds");
    // Its connection is closed later in any case, which would be an error here.
    let ended = async { while session.message().await.expect("the leader ends the session itself").is_some() {} };
    tokio::time::timeout(DEADLINE, ended).await.expect("the worker's session ends");
    let refused = refusal(&callers.worker, "/goat.v1.Dispatcher/Session").await;
    assert!(refused.metadata().contains_key(goat_proto::REMOVED), "an honest worker stops its tasks: {refused}");
}
