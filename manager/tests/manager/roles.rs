//! Calls each RPC and each route of the Docker API with each role. The expectations are not derived from the manager's table.

use std::time::Duration;

use futures::{StreamExt, stream};
use goat_manager::docker_api::routes::ROUTES;
use goat_proto::v1::access_client::AccessClient;
use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::docker_client::DockerClient;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::v1::{
    AuditEntry, ChangeSettingsRequest, Grant, IssueClientRequest, ListAuditRequest, RenewRequest, SetRoleRequest,
    Settings, TunnelData, WatchEventsRequest,
};
use goat_tls::credentials::CertificateRequest;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::{DEADLINE, request_id, wait_for};
use crate::security::{SecureManager, call, methods};

/// The methods that a viewer gets to. Those that serve several purposes check the details themselves.
const FOR_VIEWERS: &str = "OpenTunnel RunCommand ListFiles ListImages ListRoutes ListCertificates ListTransfers \
    ListBackupSettings WhatIf WatchManager ListNetworks GetNetwork JoinManager JoinWorker Renew GetAuthority \
    ListRevisions PlanRebalance ListRuns ListServices GetService GetServiceStatus ChangeSettings ListVolumes ListTasks \
    GetTask TaskLogs ListNodes GetNode GetStatus WatchEvents ListPeers WhoAmI ListAudit GetUsage Trace \
    TraceIngress MeasureVolumes";
/// The methods that a deployer gets to in addition.
const FOR_DEPLOYERS: &str = "CreateFile GetConfig RemoveFile CompareFile PlanPush AddImage RemoveImage CheckStack \
    RecordVolume CreateNetwork RemoveNetwork CreateService UpdateService ScaleService RollBackService SetUpdatePaused \
    StopTask StartRun StopRun RemoveService ResolveImage ForgetVolume RestoreServices RemoveVolume FindVolumes \
    OfferImage UploadChunks";
const ROUTES_FOR_ADMINS: [&str; 6] = [
    "POST /auth",
    "POST /swarm/update",
    "GET /swarm/unlockkey",
    "POST /swarm/unlock",
    "POST /nodes/*/update",
    "DELETE /nodes/*",
];

fn grant(role: &str) -> Option<Grant> {
    let stacks = Vec::from_iter((role == "deployer").then(|| "shop".to_owned()));
    Some(Grant { role: role.into(), stacks, rights: Vec::new() })
}

pub(crate) fn admin(server: &SecureManager) -> Channel {
    server.channel_of("m1/client.pem")
}

pub(crate) async fn started(subnet: u8) -> SecureManager {
    let server = SecureManager::start(subnet);
    server.token("worker", false).await;
    server
}

/// Returns a connection of a new client, whose name is `the-ROLE`.
pub(crate) async fn client(server: &SecureManager, role: &str, valid_for_ms: u64) -> Channel {
    let name = format!("the-{role}");
    let request = IssueClientRequest { name, grant: grant(role), valid_for_ms, ..Default::default() };
    server.issue("m1/client.pem", request).await.unwrap()
}

async fn set_role(server: &SecureManager, name: &str, role: &str, number: usize) {
    let request = SetRoleRequest { request_id: request_id(number), name: name.into(), grant: grant(role) };
    AccessClient::new(admin(server)).set_role(request).await.unwrap();
}

pub(crate) async fn audit(channel: Channel, client: &str) -> Result<Vec<AuditEntry>, Status> {
    let request = ListAuditRequest { client: client.into(), ..Default::default() };
    Ok(AccessClient::new(channel).list_audit(request).await?.into_inner().entries)
}

/// Returns the status of the Docker API's answer.
pub(crate) async fn docker_request(channel: Channel, line: &str, body: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nHost: docker\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let messages = [TunnelData::default(), TunnelData { data: request.into() }];
    let answer = DockerClient::new(channel).open_tunnel(stream::iter(messages).chain(stream::pending())).await;
    let head = answer.unwrap().into_inner().message().await.unwrap().unwrap().data;
    String::from_utf8_lossy(&head).split(' ').nth(1).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_gets_to_its_methods_and_to_no_others() {
    let server = started(20).await;
    let is_in = |list: &str, method: &str| list.split(' ').any(|name| method.rsplit('/').next() == Some(name));
    for role in ["viewer", "deployer"] {
        let channel = client(&server, role, 0).await;
        for method in methods() {
            let answer = call(channel.clone(), &method).await;
            // The methods themselves deny an empty token, and an empty name to a deployer.
            let is_of_method = |text: &str| text.contains("join token") || text.contains("outside the client's stacks");
            let is_denied =
                answer.as_ref().is_err_and(|it| it.code() == Code::PermissionDenied && !is_of_method(it.message()));
            let may = is_in(FOR_VIEWERS, &method) || (role == "deployer" && is_in(FOR_DEPLOYERS, &method));
            assert_eq!(is_denied, !may, "{role} {method}: {answer:?}");
        }
        let settings = Some(Settings { allow_privileged: Some(true), ..Default::default() });
        let change = ChangeSettingsRequest { request_id: request_id(1), settings };
        let refused = ControlClient::new(channel).change_settings(change).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    let without_rule = call(admin(&server), "/goat.v1.Control/Later").await.unwrap_err();
    assert_eq!(without_rule.message(), "there is no /goat.v1.Control/Later on this manager");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_gets_to_its_docker_routes_and_to_no_others() {
    let server = started(21).await;
    let mut wrong = Vec::new();
    for role in ["viewer", "deployer", "admin"] {
        let channel = client(&server, role, 0).await;
        for line in ROUTES.iter().map(|route| route.0) {
            // These look up their task or command first. tests/scenarios/access/roles.py tries them with a task.
            let is_about_task = line.contains(" /containers/*") || line.contains(" /exec/*");
            let is_read = (line.starts_with("GET") || line.starts_with("HEAD")) && !line.contains("/distribution/");
            let may = match role {
                "admin" => true,
                _ if ROUTES_FOR_ADMINS.contains(&line) => false,
                _ => role == "deployer" || is_read || is_about_task,
            };
            let status = docker_request(channel.clone(), &line.replace('*', "shop_A"), r#"{"Name": "shop_A"}"#).await;
            if (status == "403") == may {
                wrong.push(format!("{role} {line}: {status}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_role_applies_to_an_open_connection_and_ends_its_streams() {
    let server = started(22).await;
    let channel = client(&server, "admin", 0).await;
    let list_clients = || call(channel.clone(), "/goat.v1.Identity/ListClients");
    let watched = ControlClient::new(channel.clone())
        .watch_events(WatchEventsRequest { follow: true, ..Default::default() })
        .await;
    let mut events = watched.unwrap().into_inner();
    list_clients().await.unwrap();

    set_role(&server, "the-admin", "viewer", 1).await;
    assert_eq!(list_clients().await.unwrap_err().code(), Code::PermissionDenied);
    let end = async {
        while events.message().await?.is_some() {}
        Ok::<_, Status>(())
    };
    let ended = tokio::time::timeout(DEADLINE, end).await.unwrap().unwrap_err();
    assert!(ended.message().contains("its role has changed"), "{ended}");

    set_role(&server, "the-admin", "admin", 2).await;
    list_clients().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fixed_term_ends_on_an_open_connection_in_spite_of_a_renewal() {
    let server = started(23).await;
    let channel = client(&server, "viewer", 5_000).await;
    let own = CertificateRequest::new().unwrap();
    let request = RenewRequest { certificate_request: own.as_bytes().to_vec().into() };
    let reply = IdentityClient::new(channel.clone()).renew(request).await.unwrap().into_inner();
    for channel in [server.save_credentials("renewed", own, &reply.certificate, &reply.authorities), channel] {
        let refusal = async || call(channel.clone(), "/goat.v1.Control/GetStatus").await.err();
        wait_for("the certificate has ended", refusal).await;
    }
    let late = call(server.channel_of("renewed"), "/goat.v1.Identity/Renew").await.unwrap_err();
    assert_ne!(late.code(), Code::InvalidArgument, "the request has got to the method: {late}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_refusal_is_recorded_or_counted_and_only_admins_read_those_of_others() {
    const REFUSALS: usize = 200;
    let server = started(24).await;
    let viewer = client(&server, "viewer", 0).await;
    let calls = (0..REFUSALS).map(|_| call(viewer.clone(), "/goat.v1.Control/SaveSnapshot"));
    let answers: Vec<_> = stream::iter(calls).buffer_unordered(20).collect().await;
    assert!(answers.iter().all(|answer| answer.as_ref().is_err_and(|it| it.code() == Code::PermissionDenied)));

    let count = |entry: &AuditEntry| entry.detail.split(' ').next().and_then(|it| it.parse().ok()).unwrap_or(1_usize);
    let entries = wait_for("all refusals are counted", async || {
        audit(viewer.clone(), "").await.ok().filter(|entries| entries.iter().map(count).sum::<usize>() == REFUSALS)
    })
    .await;
    let first = &entries[0];
    assert_eq!([&first.client, &first.action, &first.outcome], ["the-viewer", "operator snapshot save", "denied"]);
    assert!(first.address.starts_with("127."), "{first:?}");
    assert!(Duration::from_millis(goat_system::clock::now_ms().abs_diff(first.at_ms)) < DEADLINE, "{first:?}");

    assert_eq!(audit(viewer, "admin").await.unwrap_err().code(), Code::PermissionDenied);
    let of_admin = audit(admin(&server), "admin").await.unwrap();
    assert_eq!(of_admin.last().map(|entry| entry.action.as_str()), Some("cluster issue-client"));
}
