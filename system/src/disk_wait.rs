//! Waits for the disk in a task, without holding up the other tasks.
//!
//! On a busy disk, a sync can take seconds, and so can the creation, renaming or deletion of a file. A blocked thread of the runtime
//! may be the one that serves all timers and sockets.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work` on this thread. If a task calls this, the other tasks of the thread move to another one meanwhile.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let has_other_threads =
        Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_other_threads { tokio::task::block_in_place(work) } else { work() }
}
