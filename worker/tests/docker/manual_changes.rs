//! Manual changes of a task's container with Docker's own commands: restart, start, stop, kill, pause, copy, remove.

use std::time::{Duration, Instant};

use bollard::Docker;
use bollard::models::{
    ContainerConfig, ContainerCreateBody, ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum,
};
use bollard::query_parameters as query;
use futures::StreamExt;
use goat_proto::v1;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::daemon::{self, Daemon, Options};
use crate::worker::{Job, Worker, eventually};

const IMAGE: &str = "built:1";

async fn ready() -> Option<(Daemon, Worker, tempfile::TempDir)> {
    ready_on(Options::default()).await
}

async fn ready_on(options: Options) -> Option<(Daemon, Worker, tempfile::TempDir)> {
    let daemon = daemon::start(options)?;
    daemon.build(IMAGE, 1).await;
    let root = tempfile::tempdir().expect("a directory");
    let worker = Worker::start(&daemon, root.path(), 0).await;
    Some((daemon, worker, root))
}

async fn running(worker: &mut Worker, job: Job) -> (String, v1::TaskReport) {
    let id = worker.run(job).await;
    let report = worker.until(&id, "running").await;
    (id, report)
}

async fn is_running(client: &Docker, container: &str) -> bool {
    daemon::state(client, container).await.running == Some(true)
}

async fn restart(client: &Docker, container: &str) -> Result<(), bollard::errors::Error> {
    let options = query::RestartContainerOptionsBuilder::default().t(0).build();
    client.restart_container(container, Some(options)).await
}

async fn start(client: &Docker, container: &str) -> Result<(), bollard::errors::Error> {
    client.start_container(container, None::<query::StartContainerOptions>).await
}

/// Restarts the container and waits until the task has ended. From then on its container must not run.
async fn restarted_and_ended(worker: &Worker, client: &Docker, id: &str, container: &str) -> v1::TaskReport {
    let restart_task = tokio::spawn({
        let (client, container) = (client.clone(), container.to_owned());
        async move { restart(&client, &container).await }
    });
    let report = worker.until(id, "failed").await;
    assert!(!is_running(client, container).await, "a replacement may run from now on");
    // Either the restart fails, or the restarted program was killed.
    let _ = restart_task.await.expect("the restart does not panic");
    report
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leased_tasks_container_cannot_be_started_again() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    for _ in 0..5 {
        let (id, report) = running(&mut worker, Job::endless(IMAGE).leased()).await;
        let report = restarted_and_ended(&worker, &client, &id, &report.container_id).await;
        assert_eq!(report.reason, "killed-externally", "{report:?}");
        assert!(start(&client, &report.container_id).await.is_err(), "the container cannot be started again");
        assert!(!is_running(&client, &report.container_id).await);
    }
    // A task that ended by itself, and one that was stopped on request.
    let id = worker.run(Job::new(IMAGE, &["sh", "-c", "exit 0"]).leased()).await;
    let report = worker.until(&id, "complete").await;
    assert!(start(&client, &report.container_id).await.is_err(), "the container cannot be started again");
    let (id, report) = running(&mut worker, Job::endless(IMAGE).leased()).await;
    worker.stop_task(&id).await;
    worker.until(&id, "stopped").await;
    assert!(start(&client, &report.container_id).await.is_err(), "the container cannot be started again");
    let inspected = client.inspect_container(&report.container_id, None).await.expect("it exists");
    assert_eq!(
        inspected.host_config.and_then(|host| host.nano_cpus),
        Some(1_000_000),
        "it is sealed before the report"
    );
    // A current runc rounds the CPU quota up to this.
    let valid_quota = ContainerUpdateBody { nano_cpus: Some(10_000_000), ..ContainerUpdateBody::default() };
    client.update_container(&report.container_id, valid_quota).await.expect("updated");
    assert!(start(&client, &report.container_id).await.is_err(), "the seal does not rest on the quota");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_started_container_of_an_ended_task_is_stopped() {
    let Some((daemon, mut worker, root)) = ready().await else { return };
    let client = daemon.client();
    let (id, report) = running(&mut worker, Job::endless(IMAGE)).await;
    let container = report.container_id;
    restart(&client, &container).await.expect("restarted");
    worker.until(&id, "failed").await;
    let ended = async || (!is_running(&client, &container).await).then_some(());
    eventually("the restarted container is stopped", ended).await;
    worker.listings.withhold();
    start(&client, &container).await.expect("started");
    eventually("the started container is stopped", ended).await;
    // Start it while no agent is running.
    let assigned = worker.stop().await;
    start(&client, &container).await.expect("started");
    let mut worker = Worker::start(&daemon, root.path(), 0).await;
    worker.assign_again(assigned).await;
    eventually("the next agent stops it", ended).await;
    assert_eq!(worker.report(&id).await.expect("tracked").state, "failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_set_restart_policy_is_reset() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    let (id, report) = running(&mut worker, Job::endless(IMAGE).leased()).await;
    restart_always(&client, &report.container_id).await;
    until_policy_is_reset(&client, &report.container_id).await;
    assert_eq!(worker.report(&id).await.expect("tracked").state, "running");
}

/// The reset races with the end of the container, so this is tried several times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_policy_is_also_reset_if_the_container_ends_at_that_moment() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    for _ in 0..8 {
        let (id, report) = running(&mut worker, Job::endless(IMAGE)).await;
        let inspected = client.inspect_container(&report.container_id, None).await.expect("the container exists");
        let pid = inspected.state.and_then(|state| state.pid).and_then(|pid| i32::try_from(pid).ok());
        let pid = Pid::from_raw(pid.filter(|pid| *pid > 1).expect("it runs"));
        restart_always(&client, &report.container_id).await;
        kill(pid, Signal::SIGKILL).expect("killed");
        worker.until(&id, "failed").await;
        until_policy_is_reset(&client, &report.container_id).await;
    }
}

async fn restart_always(client: &Docker, container: &str) {
    let always = RestartPolicy { name: Some(RestartPolicyNameEnum::ALWAYS), maximum_retry_count: None };
    let body = ContainerUpdateBody { restart_policy: Some(always), ..ContainerUpdateBody::default() };
    client.update_container(container, body).await.expect("updated");
}

async fn until_policy_is_reset(client: &Docker, container: &str) {
    eventually("the policy is `no` again", async || {
        let inspected = client.inspect_container(container, None).await.expect("the container exists");
        let name = inspected.host_config?.restart_policy?.name?;
        (name == RestartPolicyNameEnum::NO).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_changed_limit_is_restored() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    let limit = 64 << 20;
    let job = Job { memory_bytes: limit, pids_limit: Some(100), ..Job::endless(IMAGE) };
    let (id, report) = running(&mut worker, job).await;
    let half = Some(limit as i64 / 2);
    let body =
        ContainerUpdateBody { memory: half, memory_swap: half, pids_limit: Some(50), ..ContainerUpdateBody::default() };
    client.update_container(&report.container_id, body).await.expect("updated");
    eventually("the limits are those of the service again", async || {
        let inspected = client.inspect_container(&report.container_id, None).await.expect("the container exists");
        let config = inspected.host_config?;
        ((config.memory, config.pids_limit) == (Some(limit as i64), Some(100))).then_some(())
    })
    .await;
    assert_eq!(worker.report(&id).await.expect("tracked").state, "running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_tasks_container_is_not_the_task() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    for job in [Job::endless(IMAGE), Job::endless(IMAGE).leased()] {
        let (id, report) = running(&mut worker, job).await;
        let options = query::CommitContainerOptionsBuilder::default();
        let options = options.container(&report.container_id).repo("copy").tag("1").build();
        client.commit_container(options, ContainerConfig::default()).await.expect("committed");
        let body = ContainerCreateBody { image: Some("copy:1".into()), ..ContainerCreateBody::default() };
        let copy = client.create_container(None::<query::CreateContainerOptions>, body).await.expect("created").id;
        start(&client, &copy).await.expect("started");
        eventually("the copy is stopped", async || (!is_running(&client, &copy).await).then_some(())).await;
        assert_eq!(worker.report(&id).await, Some(report.clone()), "the end of a copy is not the task's");
        assert!(is_running(&client, &report.container_id).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_reports_that_it_was_ended_outside_goat() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    // It exits with 0 when it receives SIGTERM, which does not count as completed.
    let (id, report) = running(&mut worker, Job::endless(IMAGE)).await;
    client.stop_container(&report.container_id, None::<query::StopContainerOptions>).await.expect("stopped");
    let stopped = worker.until(&id, "failed").await;
    assert_eq!((stopped.reason.as_str(), stopped.exit_code), ("killed-externally", Some(0)));
    assert!(stopped.error.contains("SIGTERM"), "{}", stopped.error);
    let (id, report) = running(&mut worker, Job::endless(IMAGE).leased()).await;
    let options = query::RemoveContainerOptionsBuilder::default().force(true).build();
    client.remove_container(&report.container_id, Some(options)).await.expect("removed");
    let removed = worker.until(&id, "failed").await;
    assert_eq!((removed.reason.as_str(), removed.exit_code), ("killed-externally", Some(137)));
    assert!(removed.error.contains("SIGKILL"), "{}", removed.error);
    let (id, _) = running(&mut worker, Job::endless(IMAGE)).await;
    worker.stop_task(&id).await;
    assert_eq!(worker.until(&id, "stopped").await.reason, "stop-requested", "stopped by this worker");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_container_with_the_name_of_a_tasks_container_is_left_alone() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    let (id, report) = running(&mut worker, Job::endless(IMAGE)).await;
    let inspected = client.inspect_container(&report.container_id, None).await.expect("the container exists");
    let name = inspected.name.expect("it has a name").trim_start_matches('/').to_owned();
    let options = query::RenameContainerOptionsBuilder::default().name("renamed").build();
    client.rename_container(&report.container_id, options).await.expect("renamed");
    let options = query::CreateContainerOptionsBuilder::default().name(&name).build();
    let cmd = Some(vec!["sleep".to_owned(), "1000".to_owned()]);
    let body = ContainerCreateBody { image: Some(IMAGE.into()), cmd, ..ContainerCreateBody::default() };
    let other = client.create_container(Some(options), body).await.expect("created").id;
    start(&client, &other).await.expect("started");
    worker.stop_task(&id).await;
    worker.until(&id, "stopped").await;
    assert!(!is_running(&client, &report.container_id).await);
    worker.drop_task(&id).await;
    worker.until_gone(&id).await;
    assert!(client.inspect_container(&report.container_id, None).await.is_err(), "the task's container is removed");
    assert!(is_running(&client, &other).await);
}

/// The names of the signals that a program with this trap has received.
async fn output(client: &Docker, container: &str) -> Vec<String> {
    let options = query::LogsOptionsBuilder::default().stdout(true).build();
    let chunks: Vec<_> = client.logs(container, Some(options)).collect().await;
    let text: String = chunks.into_iter().flatten().map(|chunk| chunk.to_string()).collect();
    text.lines().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_receives_its_images_stop_signal_once() {
    let options = Options { has_live_restore: true, ..Options::default() };
    let Some((mut daemon, mut worker, _root)) = ready_on(options).await else { return };
    let client = daemon.client();
    let script = "trap 'echo INT' INT; trap 'echo TERM' TERM; while true; do sleep 0.1; done";
    daemon.build_with("signal:1", 1, "STOPSIGNAL SIGINT").await;
    let short = Job { stop_grace_ms: Some(900), ..Job::new("signal:1", &["sh", "-c", script]) };
    let (id, report) = running(&mut worker, short).await;
    let began = Instant::now();
    worker.stop_task(&id).await;
    worker.until(&id, "stopped").await;
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    assert_eq!(output(&client, &report.container_id).await, ["INT"]);
    // The daemon is killed during the task's grace period.
    let long = Job { stop_grace_ms: Some(15_000), ..Job::new(IMAGE, &["sh", "-c", script]) };
    let (id, report) = running(&mut worker, long).await;
    let began = Instant::now();
    worker.stop_task(&id).await;
    eventually("the task has received the signal", async || {
        (!output(&client, &report.container_id).await.is_empty()).then_some(())
    })
    .await;
    daemon.kill();
    worker.until_condition("runtime-down", true).await;
    daemon.launch();
    worker.until(&id, "stopped").await;
    assert_eq!(output(&client, &report.container_id).await, ["TERM"], "sent once");
    assert!(began.elapsed() >= Duration::from_secs(14), "it had its grace period: {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_paused_task_fails_after_a_while() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let client = daemon.client();
    let (id, report) = running(&mut worker, Job::endless(IMAGE)).await;
    client.pause_container(&report.container_id).await.expect("paused");
    let paused = worker.until(&id, "failed").await;
    assert_eq!(paused.reason, "paused");
    assert!(!is_running(&client, &report.container_id).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_the_output_of_a_removed_container_fails_with_the_reason() {
    let Some((daemon, mut worker, _root)) = ready().await else { return };
    let id = worker.run(Job::new(IMAGE, &["sh", "-c", "exit 1"])).await;
    let report = worker.until(&id, "failed").await;
    let client = daemon.client();
    let none = None::<query::RemoveContainerOptions>;
    client.remove_container(&report.container_id, none).await.expect("removed");
    let error = worker.logs_error(&id).await;
    assert!(error.contains("was removed"), "{error}");
}
