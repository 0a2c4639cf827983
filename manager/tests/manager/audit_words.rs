//! Sends the same request as a viewer and as an admin. The audit log must name the denial as it names the change.

use goat_proto::v1::{self, Grant, IssueClientRequest};
use prost::Message;
use tonic::Request;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

use crate::cluster::{request_id, service_spec};
use crate::roles::{admin, audit, docker_request, started};
use crate::security::{SecureManager, welcomed_session};

/// A manager, and the differences between its entries and the expected words.
struct Comparison {
    server: SecureManager,
    requests: usize,
    differences: Vec<String>,
}

impl Comparison {
    async fn start(subnet: u8) -> Self {
        Self { server: started(subnet).await, requests: 100, differences: Vec::new() }
    }

    /// Returns the names and connections of a viewer and of the admin. The viewer is new, since the log counts further refusals of
    /// one client without naming them.
    async fn clients(&mut self) -> [(String, Channel); 2] {
        self.requests += 1;
        let name = format!("viewer-{}", self.requests);
        let grant = Some(Grant { role: "viewer".into(), ..Default::default() });
        let request = IssueClientRequest { name: name.clone(), grant, ..Default::default() };
        let viewer = self.server.issue("m1/client.pem", request).await.unwrap();
        [(name, viewer), ("admin".into(), admin(&self.server))]
    }

    async fn check_last_entry(&mut self, client: &str, words: &str) {
        let entry = audit(admin(&self.server), client).await.unwrap().pop().unwrap();
        assert_eq!(entry.outcome == "denied", client != "admin", "{words}: {entry:?}");
        if entry.action != words {
            self.differences.push(format!("{words}: {} as {:?}", entry.outcome, entry.action));
        }
    }

    /// `request` receives a new request id.
    async fn rpc<R: Message + 'static>(&mut self, words: &str, method: &str, request: impl Fn(String) -> R) {
        for (client, channel) in self.clients().await {
            let mut grpc = tonic::client::Grpc::new(channel);
            grpc.ready().await.unwrap();
            let path = PathAndQuery::try_from(format!("/goat.v1.{method}")).unwrap();
            let message = Request::new(request(request_id(self.requests)));
            // A change that fails has an entry, too.
            let _ = grpc.unary(message, path, tonic_prost::ProstCodec::<R, ()>::default()).await;
            self.check_last_entry(&client, words).await;
        }
    }

    async fn docker(&mut self, words: &str, line: &str, body: &str) {
        for (client, channel) in self.clients().await {
            docker_request(channel, line, body).await;
            self.check_last_entry(&client, words).await;
        }
    }

    fn finish(self) {
        assert!(self.differences.is_empty(), "{:#?}", self.differences);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_change_of_a_service_has_the_words_of_the_change() {
    let mut both = Comparison::start(30).await;
    let web = || "web".to_owned();
    let spec = |name| Some(service_spec(name, 1));
    let create = |request_id| v1::CreateServiceRequest { request_id, spec: spec("web") };
    both.rpc("service create", "Control/CreateService", create).await;
    let restart = |request_id| v1::UpdateServiceRequest {
        request_id,
        reference: web(),
        spec: spec("web"),
        force: true,
        message: "restart".into(),
        ..Default::default()
    };
    both.rpc("service restart", "Control/UpdateService", restart).await;
    for (words, paused, name) in
        [("service pause", true, "web"), ("service resume", false, "web"), ("service resume", false, "unknown")]
    {
        let request = |request_id| v1::SetUpdatePausedRequest { request_id, reference: name.into(), paused };
        both.rpc(words, "Control/SetUpdatePaused", request).await;
    }
    for (words, restart) in [("task restart", true), ("task stop", false)] {
        let request = |request_id| v1::StopTaskRequest { request_id, reference: "web.1".into(), moved: false, restart };
        both.rpc(words, "Control/StopTask", request).await;
    }
    for (words, seen_version, spec) in
        [("service create", 0, spec("db")), ("service update", 1, spec("db")), ("service rm", 1, None)]
    {
        let changes = vec![v1::ServiceChange { id: request_id(1), seen_version, spec }];
        let request =
            |request_id| v1::RestoreServicesRequest { request_id, changes: changes.clone(), ..Default::default() };
        both.rpc(words, "Control/RestoreServices", request).await;
    }
    both.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_change_of_a_member_has_the_words_of_the_change() {
    let mut both = Comparison::start(31).await;
    let _session = welcomed_session(both.server.callers().await.worker).await;
    for (words, availability) in [("node drain", "drain"), ("node pause", "pause"), ("node activate", "active")] {
        let request = |request_id| v1::SetNodeAvailabilityRequest {
            request_id,
            reference: "w1".into(),
            availability: availability.into(),
            ..Default::default()
        };
        both.rpc(words, "Control/SetNodeAvailability", request).await;
    }
    for (words, standing) in [("manager promote", "voter"), ("manager demote", "learner"), ("manager rm", "removed")] {
        let request = |request_id| v1::SetManagerRequest {
            request_id,
            reference: "m1".into(),
            standing: standing.into(),
            force: false,
        };
        both.rpc(words, "Control/SetManager", request).await;
    }
    both.docker("node drain", "POST /nodes/w1/update?version=0", r#"{"Role": "worker", "Availability": "drain"}"#)
        .await;
    both.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_change_of_a_file_has_the_words_of_the_change() {
    let mut both = Comparison::start(32).await;
    for (kind, creation, removal) in [
        ("secret", "secret create", "secret rm"),
        ("config", "config create", "config rm"),
        ("registry", "registry login", "registry logout"),
    ] {
        let create = |request_id| v1::CreateFileRequest {
            request_id,
            kind: kind.into(),
            name: "a.example".into(),
            // Larger than the part of a request that the gate keeps.
            data: vec![b'a'; 200 << 10].into(),
            ..Default::default()
        };
        both.rpc(creation, "Files/CreateFile", create).await;
        let remove = |request_id| v1::RemoveFileRequest {
            request_id,
            kind: kind.into(),
            name: "a.example".into(),
            force: false,
        };
        both.rpc(removal, "Files/RemoveFile", remove).await;
    }
    both.docker("config create", "POST /configs/create", r#"{"Name": "site", "Data": "YQ=="}"#).await;
    both.docker("config rm", "DELETE /configs/site", "").await;
    both.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_change_of_the_webhook_or_of_a_volume_has_the_words_of_the_change() {
    let mut both = Comparison::start(33).await;
    let url = format!("http://{}/hook", crate::cluster::free_address("127.85.33.2"));
    for (words, url, sends_test) in [
        ("cluster webhook set", Some(url), false),
        ("cluster webhook test", None, true),
        ("cluster webhook rm", Some(String::new()), false),
    ] {
        let request =
            |request_id| v1::WebhookRequest { request_id, url: url.clone(), sends_test, authorities: String::new() };
        both.rpc(words, "Outlook/ChangeWebhook", request).await;
    }
    for (words, load_command) in [("volume restore", Vec::new()), ("volume load", vec!["psql".to_owned()])] {
        let request = |request_id| v1::RestoreVolumeRequest {
            request_id,
            volume: "data".into(),
            load_command: load_command.clone(),
            ..Default::default()
        };
        both.rpc(words, "Transfers/RestoreVolume", request).await;
    }
    both.finish();
}
