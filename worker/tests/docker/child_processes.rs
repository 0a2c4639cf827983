//! Processes that a container's program, or a health check's command, leaves behind.

use goat_proto::v1;
use goat_worker::runtime::{ObservedState, Runtime};
use nix::sys::signal::Signal;

use crate::daemon::{self, IMAGE, Options};
use crate::processes;
use crate::proxy::{DOCKER_20_10, Proxy};
use crate::worker::{Job, Settings, Worker, ready, wait_until};

/// Its process 1 does not reap the two children that it inherits from the shells.
const LEAVES_ORPHANS: &str = "(sleep 0.1 &); (sleep 0.1 &); exec sleep 1000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_init_process_reaps_orphans() {
    let Some((daemon, mut worker)) = ready().await else { return };
    for (init, children) in [(false, vec!["zombie", "zombie"]), (true, vec!["alive"])] {
        let id = worker.run(Job { init, ..Job::new(IMAGE, &["sh", "-c", LEAVES_ORPHANS]) }).await;
        let container = worker.until(&id, "running").await.container_id;
        let pid = daemon.pid_of(&container).await;
        let state = |pid| if processes::is_running(pid) { "alive" } else { "zombie" };
        let states = || processes::below(&[pid]).into_iter().map(state).collect::<Vec<_>>();
        wait_until(&format!("init {init}: process 1 has the children {children:?}"), async || states() == children)
            .await;
    }
}

/// A child process uses more memory than the limit and is killed; the task's program then ends at once, by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_ends_because_its_child_ran_out_of_memory_is_oom_killed() {
    let Some((_daemon, mut worker)) = ready().await else { return };
    for _ in 0..5 {
        let job = Job { memory_bytes: 16 << 20, ..Job::new(IMAGE, &["sh", "-c", "tail /dev/zero; exit 1"]) };
        let id = worker.run(job).await;
        let report = worker.until(&id, "failed").await;
        assert_eq!((report.reason.as_str(), report.exit_code), ("oom-killed", Some(1)), "{report:?}");
    }
}

/// On a busy machine, containerd reports an OOM kill after the exit, or never.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oom_kill_that_docker_misses_is_reported_and_another_sigkill_is_not() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let proxy = Proxy::start(&daemon, DOCKER_20_10);
    proxy.hide_oom_kills();
    let settings = Settings { socket: Some(proxy.socket()), ..Settings::patient() };
    let mut worker = Worker::start_with(&daemon, settings).await;
    let limited = |script| Job { memory_bytes: 16 << 20, ..Job::new(IMAGE, &["sh", "-c", script]) };
    let (bystander, report) = worker.running(limited("exec sleep 1000")).await;

    for (script, code) in [("tail /dev/zero; exit 1", 1), ("exec tail /dev/zero", 137)] {
        let id = worker.run(limited(script)).await;
        let report = worker.until(&id, "failed").await;
        assert_eq!((report.reason.as_str(), report.exit_code), ("oom-killed", Some(code)), "{report:?}");
        // An agent that has missed the exit's event inspects the container.
        let inspected = worker.runtime.inspect(&worker.meta(&id)).await.expect("inspected").expect("it exists");
        assert!(matches!(&inspected.state, ObservedState::Ended(Some(exit)) if exit.is_oom), "{inspected:?}");
    }

    processes::send(daemon.pid_of(&report.container_id).await, Signal::SIGKILL);
    let report = worker.until(&bystander, "failed").await;
    assert_eq!((report.reason.as_str(), report.exit_code), ("exit", Some(137)), "{report:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_that_has_used_up_its_processes_is_unhealthy() {
    let Some((_daemon, mut worker)) = ready().await else { return };
    let argv = ["/bin/busybox", "sh", "-c", "sleep 0 & wait"].map(str::to_owned).to_vec();
    let health = v1::HealthCheck {
        probe: Some(v1::health_check::Probe::Command(v1::CommandProbe { argv })),
        interval_ms: Some(500),
        retries: Some(2),
        ..Default::default()
    };
    // The limit also counts the threads of runc, which may not start with a smaller one.
    let leak = "for n in $(seq 15); do sleep 1000 & done; exec sleep 1000";
    let job = |pids_limit| Job {
        pids_limit: Some(pids_limit),
        health: Some(health.clone()),
        ..Job::new(IMAGE, &["sh", "-c", leak])
    };
    assert_eq!(worker.fails(job(16)).await, "never-ready");
    worker.running(job(40)).await;
}
