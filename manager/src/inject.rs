//! Fault injection for tests, only in builds with debug assertions. The environment variable `GOAT_MANAGER_INJECT`
//! contains a fault: `panic:DUTY`, `panic:plan`, `end:DUTY`, `stall:runtime`, `stall:locks`, `stall:state-machine`,
//! `stall-leases:FILE`, `lock-state:FILE`, `uncommitted:nodes`, `uncommitted:node-states` or `uncommitted:down-and-ready`.
//!
//! A simulation runs several managers in one process and interrupts their duties at any time: [`DutyInterrupts`].

use std::future::pending;
use std::path::Path;
use std::time::Duration;

use goat_core::model::NodeState;
use goat_core::state::command::Action;
use goat_system::task_set::DutyInterrupts;

/// The target of the requested fault, if the fault is of this kind.
#[cfg(debug_assertions)]
pub(crate) fn target(kind: &str) -> Option<String> {
    let fault = std::env::var("GOAT_MANAGER_INJECT").ok()?;
    fault.split_once(':').filter(|(requested, _)| *requested == kind).map(|(_, target)| target.to_owned())
}

#[cfg(not(debug_assertions))]
pub(crate) const fn target(_kind: &str) -> Option<String> {
    None
}

/// Whether this fault was requested.
pub(crate) fn is_requested(kind: &str, name: &str) -> bool {
    target(kind).is_some_and(|target| target == name)
}

/// Makes a duty panic or end at its start, if that fault was requested.
pub(crate) fn duty_interrupts() -> DutyInterrupts {
    DutyInterrupts::new(|name| {
        Box::pin(async move {
            assert!(!is_requested("panic", name), "injected by a test");
            if !is_requested("end", name) {
                pending::<()>().await;
            }
        })
    })
}

/// Panics if each plan must panic.
pub(crate) fn panic_in_plan() {
    assert!(!is_requested("panic", "plan"), "injected by a test");
}

/// Whether a proposal of this action must time out, and is then never committed.
pub(crate) fn is_uncommitted(action: &Action) -> bool {
    if matches!(action, Action::RegisterNode { .. } | Action::SetNodeState { .. })
        && is_requested("uncommitted", "nodes")
    {
        return true;
    }
    let Action::SetNodeState { state, .. } = action else { return false };
    is_requested("uncommitted", "node-states")
        || (*state != NodeState::Disconnected && is_requested("uncommitted", "down-and-ready"))
}

/// Blocks the lease loop's thread for as long as the file exists, if that fault was requested.
pub(crate) fn stall_leases() {
    if let Some(file) = target("stall-leases") {
        wait_while(|| Path::new(&file).exists());
    }
}

/// Blocks this thread.
pub(crate) fn wait_while(condition: impl Fn() -> bool) {
    while condition() {
        std::thread::sleep(Duration::from_millis(10));
    }
}
