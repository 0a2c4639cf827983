//! Tests of the watchdog's decisions, with processes instead of containers.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};

use goat_core::model::{Driver, OnDisconnect};
use nix::sys::signal::Signal;
use serde_json::json;

use super::super::FenceList;
use super::*;
use crate::persistence::identity::{self, Identity};
use crate::runtime::process::Process;
use crate::task::TaskMeta;
use crate::task::samples::meta;

/// Time between two ticks, so long that each of them checks whether the watchdog can exit.
const STEP_MS: u64 = TASKS_INTERVAL_MS;

/// A data directory that an agent has used, and its watchdog.
fn start(root: &Path) -> Watchdog {
    drop(Identity::open(root).expect("opened"));
    Watchdog::open(root, NodeId::from_bits(1), &DockerDaemon::default()).expect("opened")
}

/// Starts a process as the process runtime does, but without a supervisor.
fn start_process(root: &Path, on_disconnect: OnDisconnect) -> Child {
    let mut command = Command::new("sleep");
    let child = command.arg("600").stdin(Stdio::null()).process_group(0).spawn().expect("started");
    let process = Process::from_pid(child.id() as i32).expect("it runs");
    let meta = TaskMeta { driver: Driver::Process, on_disconnect, ..meta(1) };
    let dir = root.join("process").join(meta.task.to_string());
    durable::make_dir(&dir).expect("made");
    let state = json!({ "process": process, "started_at_ms": 1, "exit": null });
    durable::write(&dir.join("state.json"), &state).expect("written");
    durable::write(&dir.join("spec.json"), &json!({ "meta": meta, "argv": ["sleep"], "env": {} })).expect("written");
    child
}

/// Waits for the end of the process in the background, as a supervisor does. Returns the signal that ended it.
fn reap(mut child: Child) -> std::thread::JoinHandle<Option<i32>> {
    std::thread::spawn(move || child.wait().expect("a child process").signal())
}

#[tokio::test]
async fn the_watchdog_stays_while_an_unleased_task_runs_and_no_agent_starts_while_it_exits() {
    let root = tempfile::tempdir().expect("a directory");
    let mut watchdog = start(root.path());
    let mut process = start_process(root.path(), OnDisconnect::Keep);
    for tick in 1..=5 {
        assert!(watchdog.tick(tick * STEP_MS).await.is_some(), "a task runs");
    }
    process.kill().and_then(|()| process.wait()).expect("a child process");
    assert!(watchdog.tick(6 * STEP_MS).await.is_some(), "an agent may have started a task during the check");
    let lock = root.path().join("lock");
    assert!(!identity::may_be_in_use(&lock));
    assert_eq!(watchdog.tick(7 * STEP_MS).await, None);
    assert!(identity::may_be_in_use(&lock), "an agent would rely on this watchdog");
    drop(watchdog);
    assert!(!identity::may_be_in_use(&lock));
}

#[tokio::test]
async fn all_processes_end_with_the_directory_and_only_unleased_ones_may_take_their_time() {
    for (on_disconnect, signal) in [(OnDisconnect::Keep, Signal::SIGTERM), (OnDisconnect::Stop, Signal::SIGKILL)] {
        let root = tempfile::tempdir().expect("a directory");
        let mut watchdog = start(root.path());
        let process = start_process(root.path(), on_disconnect);
        assert!(watchdog.tick(STEP_MS).await.is_some());
        // The files of the tasks are removed first, as `rm -rf` may do.
        std::fs::remove_dir_all(root.path().join("process")).expect("removed");
        assert!(watchdog.tick(2 * STEP_MS).await.is_some());
        std::fs::remove_file(root.path().join("lock")).expect("removed");
        let ended = reap(process);
        assert_eq!(watchdog.tick(3 * STEP_MS).await, None);
        assert_eq!(ended.join().expect("it does not panic"), Some(signal as i32), "{on_disconnect:?}");
    }
}

/// The package's scripts wait until the list is empty.
#[tokio::test]
async fn the_list_of_leased_tasks_is_cleared_when_they_have_ended_without_an_agent() {
    let root = tempfile::tempdir().expect("a directory");
    let mut watchdog = start(root.path());
    let agent = Identity::open(root.path()).expect("opened");
    let leased = TaskMeta { driver: Driver::Process, on_disconnect: OnDisconnect::Stop, ..meta(1) };
    let list = FenceList::open(root.path()).expect("opened");
    list.add(&leased, "").expect("written");
    for tick in 1..=3 {
        assert!(watchdog.tick(tick * STEP_MS).await.is_some());
    }
    assert_eq!(list.all().len(), 1, "the agent removes its tasks itself");
    drop(agent);
    assert!(watchdog.tick(4 * STEP_MS).await.is_some());
    assert_eq!(list.all(), []);
}

#[test]
fn a_watchdog_that_cannot_open_its_directory_does_not_announce_itself() {
    let root = tempfile::tempdir().expect("a directory");
    FenceList::open(root.path()).expect("opened");
    for entry in root.path().read_dir().expect("listed") {
        let list = entry.expect("listed").path();
        std::fs::remove_dir(&list).and_then(|()| std::fs::write(&list, "")).expect("replaced by a file");
    }
    assert!(start_watching(root.path(), NodeId::from_bits(1), &DockerDaemon::default()).is_err());
    assert!(!root.path().join("watchdog.lock").exists());
}
