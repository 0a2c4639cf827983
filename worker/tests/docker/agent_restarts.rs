//! Agents that are restarted, for instance by an upgrade, while their tasks are being stopped or the daemon is restarted.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::daemon::{IMAGE, Options};
use crate::processes;
use crate::worker::{Job, Worker, ready, ready_on, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_restarts_during_a_grace_period_does_not_repeat_the_stop_signal() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let script = "trap 'echo TERM' TERM; while true; do sleep 0.1; done";
    let id = worker.run(Job { stop_grace_ms: Some(6_000), ..Job::new(IMAGE, &["sh", "-c", script]) }).await;
    let container = worker.until(&id, "running").await.container_id;
    let began = Instant::now();
    worker.stop_task(&id).await;
    wait_until("the task has received the signal", async || !daemon.output(&container).await.is_empty()).await;
    let record = daemon.agent_dir.path().join(format!("tasks/{id}.json"));
    let is_journaled = || std::fs::read_to_string(&record).is_ok_and(|text| text.contains("\"stop\":{"));
    wait_until("the stop is journaled", async || is_journaled()).await;
    let assigned = worker.stop().await;
    let worker = Worker::resume(&daemon, assigned).await;
    let report = worker.until(&id, "stopped").await;
    assert_eq!((report.reason.as_str(), report.exit_code), ("stop-requested", Some(137)));
    assert_eq!(daemon.output(&container).await, "TERM\n", "sent once");
    assert!(began.elapsed() >= Duration::from_secs(6), "it had its grace period: {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_task_that_ends_with_0_while_no_agent_runs_is_not_complete() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let script = "trap 'echo TERM' TERM; trap 'exit 0' USR1; echo ready; while true; do sleep 0.02; done";
    let id = worker.run(Job { stop_grace_ms: Some(60_000), ..Job::new(IMAGE, &["sh", "-c", script]) }).await;
    let container = worker.until(&id, "running").await.container_id;
    let pid = daemon.pid_of(&container).await;
    wait_until("the task has its traps", async || daemon.output(&container).await.contains("ready")).await;
    worker.stop_task(&id).await;
    wait_until("the task has received the signal", async || daemon.output(&container).await.contains("TERM")).await;
    let assigned = worker.stop().await;
    processes::send(pid, Signal::SIGUSR1);
    processes::wait_for("the process has ended", || !processes::is_running(pid));
    let worker = Worker::resume(&daemon, assigned).await;
    let report = worker.until(&id, "stopped").await;
    assert_eq!((report.reason.as_str(), report.exit_code), ("stop-requested", Some(0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_that_the_daemon_stopped_while_no_agent_ran_are_not_complete() {
    let Some((mut daemon, mut worker)) = ready_on(Options { has_bridge: true, ..Options::default() }).await else {
        return;
    };
    let saved = daemon.agent_dir.path().join("docker-daemon.json");
    wait_until("the agent has saved which process of the daemon it uses", async || saved.exists()).await;
    // Both tasks exit with code 0 on SIGTERM. The first one ends by itself while no agent runs.
    let completed = worker.run(Job::endless(IMAGE)).await;
    let container = worker.until(&completed, "running").await.container_id;
    let pid = daemon.pid_of(&container).await;
    let assigned = worker.stop().await;
    processes::send(pid, Signal::SIGTERM);
    processes::wait_for("the process has ended", || !processes::is_running(pid));
    let mut worker = Worker::resume(&daemon, assigned).await;
    worker.until(&completed, "complete").await;

    let (stopped, _) = worker.running(Job::endless(IMAGE)).await;
    let assigned = worker.stop().await;
    daemon.terminate();
    daemon.reap();
    daemon.launch();
    let mut worker = Worker::resume(&daemon, assigned).await;
    assert_eq!(worker.until(&stopped, "failed").await.reason, "runtime-down");
    assert_eq!(worker.report(&completed).await.expect("tracked").state, "complete", "it ended before");
    // The restart explains no exit of a later task.
    let later = worker.run(Job::new(IMAGE, &["true"])).await;
    worker.until(&later, "complete").await;
}
