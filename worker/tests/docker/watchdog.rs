//! Tests of the watchdog while the Docker daemon does not answer.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use goat_core::lease::LeasePolicy;
use goat_core::model::TaskId;
use goat_worker::fence::FenceList;
use goat_worker::task::Assignment;

use crate::daemon::{Daemon, IMAGE};
use crate::processes;
use crate::worker::{Job, ready};

/// So many that killing one after the other, each with a time limit, would take seconds too long.
const TASKS: usize = 8;

fn spawn_watchdog(daemon: &Daemon, root: &Path, node: &str) -> Child {
    let mut watchdog = Command::new(env!("CARGO_BIN_EXE_goat-worker"));
    watchdog.arg("watchdog").arg(root).args(["--node", node, "--docker-host", &daemon.socket()]);
    watchdog.stdin(Stdio::null()).spawn().expect("started")
}

/// Starts the watchdog of the agent that uses the directory, and waits until it runs.
fn start_watchdog(daemon: &Daemon, root: &Path) -> Child {
    let node = std::fs::read_to_string(root.join("node.json")).expect("the node has a file");
    let (_, rest) = node.split_once("\"node_id\":\"").expect("an id");
    let node = rest.split('"').next().expect("a complete id");
    let watchdog = spawn_watchdog(daemon, root, node);
    processes::wait_for("the watchdog is running", || {
        std::fs::read_to_string(root.join("watchdog.lock")).is_ok_and(|text| !text.is_empty())
    });
    watchdog
}

/// Simulates purging the package or removing a worker by hand. Its lease would be valid for another hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_whose_directory_is_removed_leaves_nothing_running() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let root = daemon.agent_dir.path();
    let leased = worker.run(Job::endless(IMAGE).leased()).await;
    let kept = worker.run(Job::endless(IMAGE)).await;
    let mut pids = Vec::new();
    for task in [&leased, &kept] {
        let id = worker.until(task, "running").await.container_id;
        pids.push(daemon.pid_of(&id).await);
    }
    let mut watchdog = start_watchdog(&daemon, root);
    worker.stop().await;
    // Another worker in the same place is not affected, and not mistaken for the first one.
    std::fs::remove_dir_all(root).expect("removed");
    std::fs::create_dir(root).expect("made");
    processes::wait_for("all tasks have ended", || !pids.iter().any(|pid| processes::is_running(*pid)));
    processes::wait_for("the watchdog has exited", || watchdog.try_wait().expect("a child process").is_some());
}

/// An agent that does not return, and a directory that is removed only after its last leased task has ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_without_a_lease_runs_until_its_agents_directory_is_removed() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let root = daemon.agent_dir.path();
    let task = worker.run(Job::endless(IMAGE)).await;
    let id = worker.until(&task, "running").await.container_id;
    let pid = daemon.pid_of(&id).await;
    let mut ended = worker.stop().await.pop().expect("one task");
    ended.task_id = TaskId::from_bits(99).to_string();
    ended.spec.as_mut().expect("it has a spec").on_disconnect = "stop".into();
    let list = FenceList::open(root).expect("opened");
    list.add(&Assignment::from_wire(ended, None).expect("valid").meta, "removed").expect("listed");
    let mut watchdog = start_watchdog(&daemon, root);
    processes::wait_for("the watchdog has found no agent and no leased task", || list.all().is_empty());
    assert!(processes::is_running(pid));
    std::fs::remove_dir_all(root).expect("removed");
    processes::wait_for("the task has ended", || !processes::is_running(pid));
    processes::wait_for("the watchdog has exited", || watchdog.try_wait().expect("a child process").is_some());
}

/// All tasks are killed in time, however many there are: none waits for Docker's answer about another.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_daemon_hangs_all_leased_tasks_are_killed_in_time() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let mut tasks = Vec::new();
    for _ in 0..TASKS {
        tasks.push(worker.run(Job::endless(IMAGE)).await);
    }
    let mut containers = Vec::new();
    for task in &tasks {
        let id = worker.until(task, "running").await.container_id;
        let pid = daemon.pid_of(&id).await;
        containers.push((id, pid));
    }

    // Containers keep running without their agent. A directory without a lease counts as one with an expired lease.
    let (assigned, fenced) = (worker.stop().await, tempfile::tempdir().expect("a directory"));
    let list = FenceList::open(fenced.path()).expect("opened");
    for (mut wire, (container, _)) in assigned.into_iter().zip(&containers) {
        wire.spec.as_mut().expect("it has a spec").on_disconnect = "stop".into();
        list.add(&Assignment::from_wire(wire, None).expect("valid").meta, container).expect("listed");
    }
    daemon.freeze();
    let mut watchdog = spawn_watchdog(&daemon, fenced.path(), "000000000001");
    let running = || containers.iter().filter(|(_, pid)| processes::is_running(*pid)).count();
    processes::wait_for("one is killed", || running() < TASKS);
    let first = Instant::now();
    processes::wait_for("all are killed", || running() == 0);
    let took = first.elapsed();
    watchdog.kill().and_then(|()| watchdog.wait()).expect("a child process");
    daemon.thaw();
    assert!(
        took < Duration::from_millis(LeasePolicy::default().kill_ms),
        "the last was killed {took:?} after the first"
    );
}
