//! A thread for handshakes, with a lower priority than the threads that serve connections.

use std::future::Future;
use std::thread;

use rustix::process::nice;
use tokio::runtime::{Builder, Handle};
use tracing::warn;

/// Added to the niceness of the process. When both compete for a processor, this thread gets a quarter of the time and a
/// thread that serves connections the rest.
const ADDED_NICENESS: i32 = 5;

/// Runs a task that accepts connections on its own thread, or on the current runtime if no thread can be started.
pub(crate) fn run<F>(task: F)
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    run_on(thread::Builder::new().name("handshakes".into()), task);
}

fn run_on(thread: thread::Builder, task: impl Future<Output: Send> + Send + 'static) {
    let task = Box::pin(task);
    let (give, take) = std::sync::mpsc::channel();
    let started = thread.spawn(move || {
        if let Err(error) = nice(ADDED_NICENESS) {
            warn!(error = %std::io::Error::from(error), "cannot lower the priority of the handshake thread");
        }
        // Built here: if the thread does not start, the caller's task would drop the runtime, and that panics.
        let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime without I/O opens nothing");
        if let Ok(task) = take.recv() {
            runtime.block_on(task);
        }
    });
    match started {
        // The thread is waiting for the task.
        Ok(_) => drop(give.send(task)),
        Err(error) => {
            warn!(%error, "cannot start the handshake thread; handshakes use the main runtime");
            Handle::current().spawn(async move { drop(task.await) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_task_runs_although_no_thread_can_be_started() {
        let (done, is_done) = tokio::sync::oneshot::channel();
        run_on(thread::Builder::new().stack_size(usize::MAX / 4), async move { done.send(thread::current().id()) });
        assert_eq!(is_done.await, Ok(thread::current().id()));
    }
}
