//! Outages of the daemon: killed, stopped, frozen and restarted, with and without live-restore.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bollard::query_parameters as query;
use goat_core::model::{Driver, Inventory, NodeId};
use goat_proto::v1;
use goat_worker::resources::disk::DiskMonitor;
use goat_worker::resources::inventory::{Collector, NodeHealth};
use goat_worker::runtime::docker::DockerRuntime;
use goat_worker::runtime::{Runtime, Runtimes};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::daemon::{self, Daemon, IMAGE, Options};
use crate::processes;
use crate::proxy::{DOCKER_20_10, Proxy};
use crate::worker::{Job, Settings, Worker, ready, ready_on, wait_until};

/// The pid of a container and its start time.
async fn process(daemon: &Daemon, report: &v1::TaskReport) -> (i64, String) {
    let state = daemon.inspect(&report.container_id).await.state.expect("it has a state");
    (state.pid.expect("running"), state.started_at.expect("started"))
}

/// Number of all containers, running or not.
async fn containers(daemon: &Daemon) -> usize {
    let options = query::ListContainersOptionsBuilder::default().all(true).build();
    daemon.client().list_containers(Some(options)).await.expect("listed").len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_live_restore_tasks_survive_a_killed_daemon() {
    let options = Options { has_live_restore: true, ..Options::default() };
    let Some((mut daemon, mut worker)) = ready_on(options).await else { return };
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    let before = process(&daemon, &report).await;
    for _ in 0..2 {
        daemon.kill();
        worker.until_condition("runtime-down", true).await;
        daemon.launch();
        worker.until_condition("runtime-down", false).await;
        assert_eq!(worker.report(&id).await, Some(report.clone()));
        assert_eq!(process(&daemon, &report).await, before, "not restarted");
    }
    // An agent that starts during the outage trusts its journal, and finds the task afterwards.
    daemon.kill();
    let assigned = worker.stop().await;
    let mut worker = Worker::resume(&daemon, assigned).await;
    worker.until_condition("runtime-down", true).await;
    assert_eq!(worker.until(&id, "running").await.container_id, report.container_id);
    daemon.launch();
    worker.until_condition("runtime-down", false).await;
    assert_eq!(worker.until(&id, "running").await.container_id, report.container_id);
    assert_eq!((process(&daemon, &report).await, containers(&daemon).await), (before, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_tasks_are_found_without_a_request_that_a_container_can_hold_up() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let (running, _) = worker.running(Job::endless(IMAGE)).await;
    worker.fails(Job::new(IMAGE, &["false"])).await;
    let held = worker.run(Job { is_held: true, ..Job::endless(IMAGE) }).await;
    worker.until(&held, "starting").await;
    // A runtime of its own, so that the proxy sees only this question.
    let (proxy, meta) = (Proxy::start(&daemon, DOCKER_20_10), worker.meta(&running));
    let runtime = DockerRuntime::new(worker.node, proxy.socket(), daemon.agent_dir.path());
    assert_eq!(runtime.certainly_running().await.expect("listed"), [meta.task]);
    let paths = proxy.paths();
    assert!(paths.iter().all(|path| !path.contains("/containers/") || path.contains("/containers/json")), "{paths:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_daemon_is_dead_only_tasks_that_certainly_ended_fail() {
    let Some((mut daemon, mut worker)) = ready().await else { return };
    let (survivor, kept) = worker.running(Job::endless(IMAGE)).await;
    let (victim, lost) = worker.running(Job::endless(IMAGE)).await;
    let pid = daemon.pid_of(&lost.container_id).await;
    let kept_pid = daemon.pid_of(&kept.container_id).await;
    daemon.kill();
    worker.until_condition("runtime-down", true).await;
    assert!(processes::is_running(pid), "without live-restore too, containers run until the daemon returns");
    processes::send(pid, nix::sys::signal::Signal::SIGKILL);
    assert_eq!(worker.until(&victim, "failed").await.reason, "runtime-down");
    assert_eq!(worker.report(&survivor).await.expect("tracked").state, "running");
    assert!(processes::is_running(kept_pid));
    assert_eq!(worker.fails(Job::endless(IMAGE)).await, "runtime-down", "a new task cannot be started");
    daemon.launch();
    // The daemon stops the containers that it finds; this is not the task's own failure.
    assert_eq!(worker.until(&survivor, "failed").await.reason, "runtime-down");
    worker.until_condition("runtime-down", false).await;
    worker.running(Job::endless(IMAGE)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_that_shuts_down_is_the_reason_why_its_tasks_end() {
    let Some((mut daemon, mut worker)) = ready().await else { return };
    let (polite, _) = worker.running(Job::endless(IMAGE)).await;
    let (stubborn, _) = worker.running(Job::new(IMAGE, &["sleep", "1000"])).await;
    daemon.terminate();
    // This task exits with code 0, which alone would count as completed.
    assert_eq!(worker.until(&polite, "failed").await.reason, "runtime-down");
    assert!(worker.is_down() || worker.until(&stubborn, "failed").await.reason == "runtime-down");
    assert_eq!(worker.until(&stubborn, "failed").await.reason, "runtime-down");
    worker.until_condition("runtime-down", true).await;
    daemon.reap();
    daemon.launch();
    worker.until_condition("runtime-down", false).await;
    assert_eq!(worker.report(&polite).await.expect("tracked").state, "failed", "not started again");
    worker.running(Job::endless(IMAGE)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_daemon_hangs_tasks_keep_running_and_nothing_starts_twice() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    let before = process(&daemon, &report).await;
    daemon.freeze();
    worker.until_condition("runtime-down", true).await;
    // Takes longer than the time after which ended tasks would be reported.
    assert_eq!(worker.fails(Job::endless(IMAGE)).await, "runtime-down");
    assert_eq!(worker.report(&id).await, Some(report.clone()));
    daemon.thaw();
    worker.until_condition("runtime-down", false).await;
    assert_eq!(worker.report(&id).await, Some(report.clone()));
    assert_eq!(process(&daemon, &report).await, before);
    // The daemon may have executed pending requests: this leaves a container that is not wanted and never runs.
    wait_until("only the task's container is left", async || containers(&daemon).await == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_ends_while_its_daemon_hangs_fails_once() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    let pid = daemon.pid_of(&report.container_id).await;
    daemon.freeze();
    worker.until_condition("runtime-down", true).await;
    processes::send(pid, nix::sys::signal::Signal::SIGKILL);
    let failed = worker.until(&id, "failed").await;
    assert_eq!(failed.reason, "runtime-down");
    daemon.thaw();
    worker.until_condition("runtime-down", false).await;
    assert_eq!(worker.report(&id).await, Some(failed), "the late event changes nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_waits_for_its_start_while_its_daemon_hangs_has_not_ended() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let (victim, report) = worker.running(Job::endless(IMAGE)).await;
    let pid = daemon.pid_of(&report.container_id).await;
    let held = worker.run(Job { is_held: true, ..Job::endless(IMAGE) }).await;
    worker.until(&held, "starting").await;
    daemon.freeze();
    worker.until_condition("runtime-down", true).await;
    // The failure of this task shows that the worker has looked for containers without a process.
    processes::send(pid, nix::sys::signal::Signal::SIGKILL);
    worker.until(&victim, "failed").await;
    daemon.thaw();
    worker.until_condition("runtime-down", false).await;
    worker.release(&held).await;
    worker.until(&held, "running").await;
    worker.stop_task(&held).await;
    assert_eq!(worker.until(&held, "stopped").await.reason, "stop-requested");
}

/// The daemon accepts connections and never answers. The clock is paused, so the time limits are exact.
#[tokio::test(start_paused = true)]
async fn an_unanswered_query_of_the_inventory_delays_no_condition() {
    // The first query is for the data directories, and the one after a minute for the images.
    for down_after in [Duration::from_secs(1), Duration::from_secs(70)] {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("docker.sock");
        let _silent = tokio::net::UnixListener::bind(&socket).expect("bound");
        let runtime = DockerRuntime::new(NodeId::from_bits(1), socket.to_str().expect("text"), dir.path());
        let runtimes = Runtimes::new([Arc::new(runtime) as Arc<dyn Runtime>]);
        let (health, health_rx) = watch::channel(NodeHealth::default());
        let disk_monitor = DiskMonitor::new(Some(0));
        let collector =
            Collector::new(runtimes, Default::default(), String::new(), disk_monitor, health_rx, dir.path());
        let (inventory, reported) = watch::channel(Inventory::default());
        let mut collecting = pin!(collector.run(inventory));

        timeout(down_after, &mut collecting).await.expect_err("the collector continues");
        health.send_modify(|health| health.runtimes_down = [Driver::Docker].into());
        timeout(Duration::from_millis(100), &mut collecting).await.expect_err("the collector continues");
        assert!(reported.borrow().conditions.contains("runtime-down"), "down after {down_after:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_completes_during_a_short_hang_of_its_daemon_is_complete() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let mut worker = Worker::start_with(&daemon, Settings::patient()).await;
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    let pid = daemon.pid_of(&report.container_id).await;
    daemon.freeze();
    worker.until_condition("runtime-down", true).await;
    processes::send(pid, nix::sys::signal::Signal::SIGTERM);
    processes::wait_for("the process has ended", || !processes::is_running(pid));
    daemon.thaw();
    let failed = worker.until(&id, "complete").await;
    assert_eq!((failed.exit_code, failed.reason.as_str()), (Some(0), ""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renamed_container_still_belongs_to_its_task() {
    // Without a bridge, Docker 26 cannot rename a running container.
    let options = Options { has_bridge: true, ..Options::default() };
    let Some((daemon, mut worker)) = ready_on(options).await else { return };
    let (id, report) = worker.running(Job::endless(IMAGE)).await;
    let options = query::RenameContainerOptionsBuilder::default().name("mine").build();
    daemon.client().rename_container(&report.container_id, options).await.expect("renamed");
    assert_eq!(worker.report(&id).await, Some(report));
    worker.drop_task(&id).await;
    wait_until("the container is stopped and removed", async || containers(&daemon).await == 0).await;
}

/// A leader that received an old report late may assign an ended task again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_task_is_not_started_again_by_the_next_agent() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let (id, _) = worker.running(Job::endless(IMAGE)).await;
    worker.drop_task(&id).await;
    worker.until_gone(&id).await;
    worker.stop().await;
    let mut worker = Worker::start(&daemon).await;
    // Task ids start from 1 again with each worker of these tests.
    assert_eq!(worker.run(Job::endless(IMAGE)).await, id);
    assert_eq!(worker.until(&id, "rejected").await.reason, "ended-here-before");
    assert_eq!(containers(&daemon).await, 0);
}
