//! A thread of low priority for the load that a drill generates. In production the clients run on other machines, so
//! the CPU time for their connections must not slow down the members here.

use std::thread;
use std::time::Duration;

use goat_system::task_set::TaskSet;
use rustix::process::setpriority_process;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::Error;

const NICENESS: i32 = 10;
const STOP_GRACE: Duration = Duration::from_secs(5);

/// Stops its tasks when dropped, but without waiting for them.
#[derive(Debug)]
pub struct LoadThread {
    stop: CancellationToken,
    ended: oneshot::Receiver<()>,
}

impl LoadThread {
    /// Starts a thread with the tasks that `work` spawns.
    pub(super) fn start(name: &'static str, work: impl FnOnce(&TaskSet) + Send + 'static) -> Result<Self, Error> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Error::failed(format!("cannot create a runtime for {name}: {error}")))?;
        let stop = CancellationToken::new();
        let (end, ended) = oneshot::channel();
        let stopped = stop.clone();
        let thread = thread::Builder::new().name(name.into()).spawn(move || {
            setpriority_process(None, NICENESS).expect("a thread may always lower its priority");
            runtime.block_on(async {
                let tasks = TaskSet::new(name);
                work(&tasks);
                stopped.cancelled().await;
                tasks.stop(STOP_GRACE).await;
            });
            // The receiver may have been dropped.
            let _ = end.send(());
        });
        thread.map_err(|error| Error::failed(format!("cannot start a thread for {name}: {error}")))?;
        Ok(Self { stop, ended })
    }

    /// Ends all tasks and closes their connections.
    pub async fn stop(mut self) {
        self.stop.cancel();
        // An error means that the thread has panicked.
        let _ = (&mut self.ended).await;
    }
}

impl Drop for LoadThread {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
