//! Removes what is left of tasks that managers no longer assign.

use goat_core::model::TaskId;
use goat_system::backoff::Backoff;
use tracing::warn;

use super::Reconciler;
use crate::runtime::Runtime;
use crate::task::TaskMeta;

const BACKOFF: Backoff = Backoff::new(500, 30_000);

impl Reconciler {
    pub(super) fn remove_task(&mut self, task: TaskId) {
        self.tracked.mark_being_removed(task);
        let Some(tracked) = self.tracked.get(&task) else { return };
        let (meta, journal, removed_tx) =
            (tracked.record.meta.clone(), self.deps.journal.clone(), self.removed_tx.clone());
        let Some(runtime) = self.deps.runtimes.get(meta.driver).cloned() else {
            // Without its runtime nothing else of the task can be removed.
            self.deps.tasks.spawn("remove-task", async move {
                let _ = journal.bury(meta.task).await;
                let _ = removed_tx.send(meta.task).await;
            });
            return;
        };
        self.deps.tasks.spawn("remove-task", async move {
            remove_with_retries(&*runtime, &meta).await;
            // Last: as long as anything is left of the task, the journal must say that it has ended.
            if let Err(error) = journal.bury(meta.task).await {
                warn!(task_id = %meta.task, %error, "a task could not be removed from the journal");
            }
            let _ = removed_tx.send(meta.task).await;
        });
    }
}

/// Retries until the removal succeeds.
async fn remove_with_retries(runtime: &dyn Runtime, meta: &TaskMeta) {
    let mut backoff = BACKOFF;
    while let Err(error) = runtime.remove(meta).await {
        warn!(task_id = %meta.task, %error, "what is left of a task could not be removed yet");
        backoff.wait().await;
    }
}
