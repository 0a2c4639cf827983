//! Manual changes of a task's container with Docker's own commands: restart, start, stop, kill, pause, copy, remove.

use std::time::{Duration, Instant};

use bollard::Docker;
use bollard::models::{
    ContainerConfig, ContainerCreateBody, ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum,
};
use bollard::query_parameters as query;
use goat_proto::v1;
use goat_worker::runtime::{Access, VolumeData};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::daemon::{Daemon, IMAGE, Options};
use crate::worker::{Job, Worker, eventually, ready, ready_on, wait_until};

async fn restart(client: &Docker, container: &str) -> Result<(), bollard::errors::Error> {
    let options = query::RestartContainerOptionsBuilder::default().t(0).build();
    client.restart_container(container, Some(options)).await
}

async fn start(client: &Docker, container: &str) -> Result<(), bollard::errors::Error> {
    client.start_container(container, None::<query::StartContainerOptions>).await.map(drop)
}

/// Restarts the container and waits until the task has ended. From then on its container must not run.
async fn restarted_and_ended(worker: &Worker, daemon: &Daemon, id: &str, container: &str) -> v1::TaskReport {
    let restart_task = tokio::spawn({
        let client = daemon.client();
        let container = container.to_owned();
        async move { restart(&client, &container).await }
    });
    let report = worker.until(id, "failed").await;
    assert!(!daemon.is_running(container).await, "a replacement may run from now on");
    // Either the restart fails, or the restarted program was killed.
    let _ = restart_task.await.expect("the restart does not panic");
    report
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leased_tasks_container_cannot_be_started_again() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let client = daemon.client();
    for _ in 0..5 {
        let (id, report) = worker.running(Job::endless(IMAGE).leased()).await;
        let report = restarted_and_ended(&worker, &daemon, &id, &report.container_id).await;
        assert_eq!(report.reason, "killed-externally", "{report:?}");
        assert!(start(&client, &report.container_id).await.is_err(), "the container cannot be started again");
        assert!(!daemon.is_running(&report.container_id).await);
    }
    // A task that ended by itself, and one that was stopped on request.
    let id = worker.run(Job::new(IMAGE, &["sh", "-c", "exit 0"]).leased()).await;
    let report = worker.until(&id, "complete").await;
    assert!(start(&client, &report.container_id).await.is_err(), "the container cannot be started again");
    let (id, report) = worker.running(Job::endless(IMAGE).leased()).await;
    worker.stop_task(&id).await;
    worker.until(&id, "stopped").await;
    assert!(start(&client, &report.container_id).await.is_err(), "the container cannot be started again");
    let inspected = daemon.inspect(&report.container_id).await;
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
    let Some((daemon, mut worker)) = ready().await else { return };
    let client = daemon.client();
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    let container = report.container_id;
    restart(&client, &container).await.expect("restarted");
    worker.until(&id, "failed").await;
    let ended = async || !daemon.is_running(&container).await;
    wait_until("the restarted container is stopped", ended).await;
    worker.listings.withhold();
    start(&client, &container).await.expect("started");
    wait_until("the started container is stopped", ended).await;
    // Start it while no agent is running.
    let assigned = worker.stop().await;
    start(&client, &container).await.expect("started");
    let worker = Worker::resume(&daemon, assigned).await;
    wait_until("the next agent stops it", ended).await;
    assert_eq!(worker.report(&id).await.expect("tracked").state, "failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_set_restart_policy_is_reset() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let (id, report) = worker.running(Job::endless(IMAGE).leased()).await;
    restart_always(&daemon, &report.container_id).await;
    until_policy_is_reset(&daemon, &report.container_id).await;
    assert_eq!(worker.report(&id).await.expect("tracked").state, "running");
}

/// The reset races with the end of the container, so this is tried several times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_policy_is_also_reset_if_the_container_ends_at_that_moment() {
    let Some((daemon, mut worker)) = ready().await else { return };
    for _ in 0..8 {
        let (id, report) = worker.running(Job::endless(IMAGE)).await;
        let pid = Pid::from_raw(daemon.pid_of(&report.container_id).await);
        restart_always(&daemon, &report.container_id).await;
        kill(pid, Signal::SIGKILL).expect("killed");
        worker.until(&id, "failed").await;
        until_policy_is_reset(&daemon, &report.container_id).await;
    }
}

async fn restart_always(daemon: &Daemon, container: &str) {
    let always = RestartPolicy { name: Some(RestartPolicyNameEnum::ALWAYS), maximum_retry_count: None };
    let body = ContainerUpdateBody { restart_policy: Some(always), ..ContainerUpdateBody::default() };
    daemon.client().update_container(container, body).await.expect("updated");
}

async fn until_policy_is_reset(daemon: &Daemon, container: &str) {
    eventually("the policy is `no` again", async || {
        let name = daemon.inspect(container).await.host_config?.restart_policy?.name?;
        (name == RestartPolicyNameEnum::NO).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_changed_limit_is_restored() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let client = daemon.client();
    let limit = 64 << 20;
    let job = Job { memory_bytes: limit, pids_limit: Some(100), ..Job::endless(IMAGE) };
    let (id, report) = worker.running(job).await;
    let half = Some(limit as i64 / 2);
    let body =
        ContainerUpdateBody { memory: half, memory_swap: half, pids_limit: Some(50), ..ContainerUpdateBody::default() };
    client.update_container(&report.container_id, body).await.expect("updated");
    eventually("the limits are those of the service again", async || {
        let config = daemon.inspect(&report.container_id).await.host_config?;
        ((config.memory, config.pids_limit) == (Some(limit as i64), Some(100))).then_some(())
    })
    .await;
    assert_eq!(worker.report(&id).await.expect("tracked").state, "running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_tasks_container_is_not_the_task() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let client = daemon.client();
    for job in [Job::endless(IMAGE), Job::endless(IMAGE).leased()] {
        let (id, report) = worker.running(job).await;
        let options = query::CommitContainerOptionsBuilder::default();
        let options = options.container(&report.container_id).repo("copy").tag("1").build();
        client.commit_container(options, ContainerConfig::default()).await.expect("committed");
        let body = ContainerCreateBody { image: Some("copy:1".into()), ..ContainerCreateBody::default() };
        let copy = client.create_container(None::<query::CreateContainerOptions>, body).await.expect("created").id;
        start(&client, &copy).await.expect("started");
        wait_until("the copy is stopped", async || !daemon.is_running(&copy).await).await;
        assert_eq!(worker.report(&id).await, Some(report.clone()), "the end of a copy is not the task's");
        assert!(daemon.is_running(&report.container_id).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_reports_that_it_was_ended_outside_goat() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let client = daemon.client();
    // It exits with 0 when it receives SIGTERM, which does not count as completed.
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    client.stop_container(&report.container_id, None::<query::StopContainerOptions>).await.expect("stopped");
    let stopped = worker.until(&id, "failed").await;
    assert_eq!((stopped.reason.as_str(), stopped.exit_code), ("killed-externally", Some(0)));
    assert!(stopped.error.contains("SIGTERM"), "{}", stopped.error);
    let (id, report) = worker.running(Job::endless(IMAGE).leased()).await;
    let options = query::RemoveContainerOptionsBuilder::default().force(true).build();
    client.remove_container(&report.container_id, Some(options)).await.expect("removed");
    let removed = worker.until(&id, "failed").await;
    assert_eq!((removed.reason.as_str(), removed.exit_code), ("killed-externally", Some(137)));
    assert!(removed.error.contains("SIGKILL"), "{}", removed.error);
    let (id, _) = worker.running(Job::endless(IMAGE)).await;
    worker.stop_task(&id).await;
    assert_eq!(worker.until(&id, "stopped").await.reason, "stop-requested", "stopped by this worker");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_container_with_the_name_of_a_tasks_container_is_left_alone() {
    // Without a bridge, Docker 26 cannot rename a running container.
    let options = Options { has_bridge: true, ..Options::default() };
    let Some((daemon, mut worker)) = ready_on(options).await else { return };
    let client = daemon.client();
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    let inspected = daemon.inspect(&report.container_id).await;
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
    assert!(!daemon.is_running(&report.container_id).await);
    worker.drop_task(&id).await;
    worker.until_gone(&id).await;
    assert!(client.inspect_container(&report.container_id, None).await.is_err(), "the task's container is removed");
    assert!(daemon.is_running(&other).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_receives_its_images_stop_signal_once() {
    let options = Options { has_live_restore: true, ..Options::default() };
    let Some((mut daemon, mut worker)) = ready_on(options).await else { return };
    let script = "trap 'echo INT' INT; trap 'echo TERM' TERM; while true; do sleep 0.1; done";
    daemon.build_with("signal:1", 1, "STOPSIGNAL SIGINT").await;
    let short = Job { stop_grace_ms: Some(900), ..Job::new("signal:1", &["sh", "-c", script]) };
    let (id, report) = worker.running(short).await;
    let began = Instant::now();
    worker.stop_task(&id).await;
    worker.until(&id, "stopped").await;
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    assert_eq!(daemon.output(&report.container_id).await, "INT\n");
    // The daemon is killed during the task's grace period.
    let long = Job { stop_grace_ms: Some(15_000), ..Job::new(IMAGE, &["sh", "-c", script]) };
    let (id, report) = worker.running(long).await;
    let began = Instant::now();
    worker.stop_task(&id).await;
    wait_until("the task has received the signal", async || !daemon.output(&report.container_id).await.is_empty())
        .await;
    daemon.kill();
    worker.until_condition("runtime-down", true).await;
    daemon.launch();
    worker.until(&id, "stopped").await;
    assert_eq!(daemon.output(&report.container_id).await, "TERM\n", "sent once");
    assert!(began.elapsed() >= Duration::from_secs(14), "it had its grace period: {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manually_paused_task_fails_after_a_while() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let client = daemon.client();
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    client.pause_container(&report.container_id).await.expect("paused");
    let paused = worker.until(&id, "failed").await;
    assert_eq!(paused.reason, "paused");
    assert!(!daemon.is_running(&report.container_id).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_the_output_of_a_removed_container_fails_with_the_reason() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let id = worker.run(Job::new(IMAGE, &["sh", "-c", "exit 1"])).await;
    let report = worker.until(&id, "failed").await;
    let client = daemon.client();
    let none = None::<query::RemoveContainerOptions>;
    client.remove_container(&report.container_id, none).await.expect("removed");
    let error = worker.logs_error(&id).await;
    assert!(error.contains("was removed"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_of_the_path_of_a_volume_uses_it_and_one_of_all_volumes_does_not() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let runtime = worker.runtime.clone();
    for name in ["db", "db2"] {
        let request = bollard::models::VolumeCreateRequest { name: Some(name.into()), ..Default::default() };
        daemon.client().create_volume(request).await.expect("created");
    }
    let volumes = daemon.root().join("volumes");
    let part = volumes.join("db2/_data/part");
    let link = daemon.dir.path().join("link");
    std::fs::create_dir(&part).expect("created");
    std::os::unix::fs::symlink(&part, &link).expect("linked");
    for (source, count) in [(volumes.clone(), 0), (volumes.join("db2/_data"), 1), (part, 2), (link, 3)] {
        let mount = v1::Mount {
            source: source.display().to_string(),
            target: "/data".into(),
            shared: true,
            ..Default::default()
        };
        worker.running(Job { mounts: vec![mount], ..Job::endless(IMAGE) }).await;
        let users = runtime.users_of("db2").await.expect("the daemon answers");
        assert_eq!(users.len(), count, "{source:?}");
        assert!(users.iter().all(|user| user.can_write));
    }
    runtime.remove_volume("db2").await.expect_err("it is in use");
    runtime.remove_volume("db").await.expect("removed");
}
