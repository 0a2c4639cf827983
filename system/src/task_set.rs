//! Spawns, names, cancels and joins background tasks. All background tasks are spawned here.
//!
//! A task that a program cannot do without is a duty. If a duty panics or ends without being cancelled, its set and
//! all related sets have failed ([`TaskSet::failed`]). A panic of any other task is a failure as well.

use std::any::Any;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug_span, error, warn};

tokio::task_local! {
    /// The name of the current task.
    static NAME: &'static str;
}

/// The name of the task that runs on this thread, for the process's panic hook.
pub fn current() -> Option<&'static str> {
    NAME.try_with(|name| *name).ok()
}

/// The first failure of a task. Clones share it.
#[derive(Debug, Clone, Default)]
struct Failure {
    text: Arc<OnceLock<String>>,
    has_happened: CancellationToken,
}

impl Failure {
    fn record(&self, text: String) {
        error!(error = text, "a background task has failed");
        // Only the first failure counts.
        let _ = self.text.set(text);
        self.has_happened.cancel();
    }
}

type Interrupt = dyn Fn(&'static str) -> BoxFuture<'static, ()> + Send + Sync;

/// Fault injection into the duties of a set. The default interrupts none.
#[derive(Clone, Default)]
pub struct DutyInterrupts(Option<Arc<Interrupt>>);

impl fmt::Debug for DutyInterrupts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DutyInterrupts").field(&self.0.is_some()).finish()
    }
}

impl DutyInterrupts {
    /// Calls `interrupt` with the name of each duty that starts. The duty ends or panics when the returned future does.
    pub fn new(interrupt: impl Fn(&'static str) -> BoxFuture<'static, ()> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(interrupt)))
    }

    async fn run(self, name: &'static str, work: impl Future<Output = ()>) {
        let Some(interrupt) = self.0 else { return work.await };
        tokio::select! {
            biased;
            () = interrupt(name) => {}
            () = work => {}
        }
    }
}

/// A group of background tasks. Clones share the tasks; [`TaskSet::stop`] cancels all of them and waits for their end.
#[derive(Debug, Clone)]
pub struct TaskSet {
    name: &'static str,
    tracker: TaskTracker,
    cancel: CancellationToken,
    failure: Failure,
    interrupts: DutyInterrupts,
}

impl TaskSet {
    /// Creates a set without a parent.
    pub fn new(name: &'static str) -> Self {
        let (cancel, failure, interrupts) = Default::default();
        Self { name, tracker: TaskTracker::new(), cancel, failure, interrupts }
    }

    /// Interrupts duties of this set and of its later children.
    #[must_use]
    pub fn with_interrupts(self, interrupts: DutyInterrupts) -> Self {
        Self { interrupts, ..self }
    }

    /// Creates a set whose tasks are also cancelled with this one's. It is stopped and joined separately; its failures
    /// also count as failures of this set.
    pub fn child(&self, name: &'static str) -> Self {
        let (failure, interrupts) = (self.failure.clone(), self.interrupts.clone());
        Self { name, tracker: TaskTracker::new(), cancel: self.cancel.child_token(), failure, interrupts }
    }

    /// The token that cancels the tasks.
    pub fn cancelled(&self) -> CancellationToken {
        self.cancel.clone()
    }

    /// Returns the cause when a task of this set, or of a related one, has panicked, or a duty has ended early.
    pub async fn failed(&self) -> String {
        self.failure.has_happened.cancelled().await;
        self.failure.text.get().cloned().unwrap_or_default()
    }

    /// Runs a task until it ends or the set is stopped. The task must tolerate being dropped at any await.
    pub fn spawn<F>(&self, name: &'static str, task: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.run(name, Box::pin(task), false);
    }

    /// Runs a duty until the set is stopped. The set fails if the duty ends earlier.
    pub fn spawn_duty<F>(&self, duty: impl Into<&'static str>, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let name = duty.into();
        self.run(name, Box::pin(self.interrupts.clone().run(name, work)), true);
    }

    fn run(&self, name: &'static str, task: BoxFuture<'static, ()>, is_duty: bool) {
        let (cancel, failure) = (self.cancel.clone(), self.failure.clone());
        let task = async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                outcome = AssertUnwindSafe(task).catch_unwind() => match outcome {
                    Ok(()) if is_duty && !cancel.is_cancelled() => failure.record(format!("the duty {name:?} has ended")),
                    Ok(()) => {}
                    Err(panic) => failure.record(format!("the task {name:?} panicked: {}", text_of(&*panic))),
                },
            }
        };
        self.tracker.spawn(NAME.scope(name, task).instrument(debug_span!("task", set = self.name, name)));
    }

    /// Number of running tasks.
    pub fn running(&self) -> usize {
        self.tracker.len()
    }

    /// Cancels the tasks and waits for them, but at most for `grace`.
    pub async fn stop(&self, grace: Duration) {
        self.cancel.cancel();
        self.tracker.close();
        if tokio::time::timeout(grace, self.tracker.wait()).await.is_err() {
            warn!(set = self.name, left = self.tracker.len(), "tasks did not end within their grace period");
        }
    }
}

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a text")
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const GRACE: Duration = Duration::from_secs(30);

    async fn failure_of(tasks: &TaskSet) -> String {
        tokio::time::timeout(GRACE, tasks.failed()).await.expect("the set fails in time")
    }

    #[tokio::test]
    async fn a_duty_that_ends_or_panics_fails_all_related_sets() {
        let parent = TaskSet::new("parent");
        parent.child("child").spawn_duty("planner", async {});
        assert_eq!(failure_of(&parent).await, "the duty \"planner\" has ended");

        let parent = TaskSet::new("parent");
        parent.child("child").spawn_duty("leases", async { panic!("no more {}", 1) });
        assert_eq!(failure_of(&parent).await, "the task \"leases\" panicked: no more 1");
    }

    #[tokio::test]
    async fn a_task_may_end_and_a_duty_may_be_stopped_but_no_task_may_panic() {
        let tasks = TaskSet::new("tasks");
        tasks.spawn("session", async {});
        tasks.spawn_duty("router", pending());
        tasks.spawn_duty("reconciler", tasks.cancelled().cancelled_owned());
        tasks.stop(GRACE).await;
        assert!(!tasks.failure.has_happened.is_cancelled());

        let tasks = TaskSet::new("tasks");
        tasks.spawn("session", async { panic!("broken") });
        assert_eq!(failure_of(&tasks).await, "the task \"session\" panicked: broken");
    }
}
