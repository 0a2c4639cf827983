//! Secrets and configs: who gets the contents, and where they are stored.

use std::path::Path;

use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::files_client::FilesClient;
use goat_proto::v1::{
    CreateFileRequest, CreateServiceRequest, GetTaskFilesRequest, ListTasksRequest, RotateKeyRequest, ServiceFile,
    ServiceSpec, UnlockRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::{Cluster, Manager, request_id, wait_for};
use crate::security::SecureManager;
use crate::sessions::{A, session};

const CONTENT: &[u8] = b"swordfish-4711-canary";

fn create(kind: &str) -> CreateFileRequest {
    let labels = Default::default();
    CreateFileRequest { request_id: request_id(1), kind: kind.into(), name: "db".into(), labels, data: CONTENT.into() }
}

fn service() -> ServiceSpec {
    let (kind, name, target) = ("secret".into(), "db".into(), "/run/secrets/db".into());
    let file = ServiceFile { kind, name, target, mode: 0o400, ..ServiceFile::default() };
    ServiceSpec { name: "web".into(), image: "web:1".into(), replicas: 1, files: vec![file], ..ServiceSpec::default() }
}

async fn files(manager: &Manager) -> FilesClient<Channel> {
    FilesClient::connect(format!("http://{}", manager.address)).await.expect("the manager runs")
}

async fn contents(files: &mut FilesClient<Channel>, task_id: &str) -> Result<Vec<Vec<u8>>, Status> {
    let request = GetTaskFilesRequest { task_id: task_id.into() };
    let (mut stream, mut found) = (files.get_task_files(request).await?.into_inner(), Vec::new());
    while let Some(file) = stream.message().await? {
        found.push(file.data.into());
    }
    Ok(found)
}

/// The files below a directory that contain the text.
fn files_with(dir: &Path, text: &[u8]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("the directory is readable").flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if std::fs::read(&path).is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text)) {
            found.push(path.display().to_string());
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn any_manager_gives_a_task_its_secrets_and_none_stores_them_in_plain_text() {
    let mut cluster = Cluster::start(101).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    let follower = (leader + 1) % 3;
    let mut asked = files(&cluster.managers[follower]).await;
    asked.create_file(create("secret")).await.expect("a quorum is available");
    cluster.create_spec(leader, service(), &request_id(2)).await.expect("a quorum is available");
    let task = worker.next_assignment(|_| true).await;
    assert_eq!(contents(&mut asked, &task.task_id).await.expect("the task is assigned"), [CONTENT]);
    let other = contents(&mut asked, &request_id(9)).await.expect_err("there is no such task");
    assert_eq!(other.code(), Code::NotFound);

    worker.report(1, &task.task_id, "failed").await;
    worker.wait_for_ack(1).await;
    let ended = contents(&mut asked, &task.task_id).await.expect_err("the task has ended");
    assert_eq!(ended.code(), Code::NotFound);
    cluster.kill_all();
    let dir = cluster.managers[0].data_dir.parent().expect("all managers have a common directory");
    assert_eq!(files_with(dir, CONTENT), Vec::<String>::new());
    assert!(!files_with(dir, b"/run/secrets/db").is_empty(), "the search finds what is stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_gets_only_the_secrets_of_its_own_tasks() {
    let server = SecureManager::start(102);
    let callers = server.callers().await;
    FilesClient::new(callers.client.clone()).create_file(create("secret")).await.expect("users may create secrets");
    let mut control = ControlClient::new(callers.client.clone());
    let request = CreateServiceRequest { request_id: request_id(2), spec: Some(service()) };
    control.create_service(request).await.expect("the manager leads");
    let task = wait_for("the service has a task", async || {
        let listed = control.list_tasks(ListTasksRequest::default()).await.ok()?.into_inner();
        listed.tasks.into_iter().next().map(|task| task.id)
    })
    .await;
    let worker = contents(&mut FilesClient::new(callers.worker), &task).await.expect_err("it runs elsewhere");
    assert_eq!(worker.code(), Code::NotFound, "{worker}");
    for (role, channel) in [("client", callers.client), ("nobody", callers.nobody)] {
        let refused = contents(&mut FilesClient::new(channel), &task).await.expect_err("only workers may ask");
        assert!(matches!(refused.code(), Code::PermissionDenied | Code::Unauthenticated), "{role}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_autolock_a_restarted_manager_reads_secrets_only_after_it_is_unlocked() {
    let mut cluster = Cluster::start(131).await;
    let new_key = || goat_tls::new_sealing_key().expect("there are random numbers");
    let (old, key, mut first) = (new_key(), new_key(), files(&cluster.managers[0]).await);
    first.create_file(create("secret")).await.expect("a quorum is available");
    // The third request repeats the second, and the fourth keeps the unlock key.
    for (id, unlock_key, generation) in [(2, Some(&old), 1), (3, Some(&key), 2), (3, Some(&key), 2), (4, None, 3)] {
        let request = RotateKeyRequest { request_id: request_id(id), unlock_key: unlock_key.cloned() };
        let status = first.rotate_key(request).await.expect("it is unlocked").into_inner();
        assert_eq!((status.autolock, status.key_generation), (true, generation));
    }
    cluster.managers[2].kill();
    cluster.managers[2].start();
    wait_for("the manager answers", async || cluster.names(2).await.ok()).await;
    let mut restarted = files(&cluster.managers[2]).await;
    let unlock = |key: &str| UnlockRequest { unlock_key: key.into(), is_forwarded: false };
    assert_eq!(restarted.unlock(unlock(&old)).await.expect_err("it was replaced").code(), Code::FailedPrecondition);
    assert!(restarted.compare_file(create("secret")).await.expect_err("it is locked").message().contains("locked"));

    wait_for("the others reach the manager", async || {
        first.unlock(unlock(&key)).await.ok().filter(|status| status.get_ref().unconfirmed_managers.is_empty())
    })
    .await;
    for (data, is_equal) in [(CONTENT.to_vec(), true), (CONTENT.to_ascii_uppercase(), false)] {
        let reply = restarted.compare_file(CreateFileRequest { data: data.into(), ..create("secret") }).await;
        assert_eq!(reply.expect("it is unlocked").into_inner().is_equal, is_equal);
    }
    cluster.kill_all();
    let dir = cluster.managers[0].data_dir.parent().expect("all managers have a common directory");
    assert_eq!(files_with(dir, key.as_bytes()), Vec::<String>::new());
}
