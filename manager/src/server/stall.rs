//! The faults of [`crate::inject`] that make a running manager hang.

use std::future::pending;
use std::path::Path;

use goat_system::task_set::TaskSet;

use crate::inject::{is_requested, target, wait_while};
use crate::raft::Raft;
use crate::raft::machine::View;

/// Blocks all threads of the runtime, the state machine, or holds the state's lock, if that fault was requested.
pub(super) fn inject(view: &View, raft: &Raft) {
    if let Some(file) = target("lock-state") {
        let view = view.clone();
        std::thread::spawn(move || lock_state(&view, Path::new(&file)));
    }
    if is_requested("stall", "locks") {
        let view = view.clone();
        std::thread::spawn(move || view.write_locked(park_forever));
    }
    if is_requested("stall", "runtime") {
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        let tasks = TaskSet::new("stall");
        for _ in 0..threads {
            tasks.spawn("stall", async { park_forever() });
        }
    }
    if is_requested("stall", "state-machine") {
        let raft = raft.clone();
        let stalled = async move { drop(raft.with_state_machine(|_| Box::pin(pending::<()>())).await) };
        TaskSet::new("stall").spawn("stall", stalled);
    }
}

fn park_forever() {
    loop {
        std::thread::park();
    }
}

/// Once the file exists, locks the state until the file is removed. The file then contains `locked`.
fn lock_state(view: &View, file: &Path) {
    wait_while(|| !file.exists());
    view.write_locked(|| {
        std::fs::write(file, "locked").expect("the file of the test is writable");
        wait_while(|| file.exists());
    });
}
