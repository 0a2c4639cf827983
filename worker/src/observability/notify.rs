//! Notifies systemd that the agent runs, with which manager it has a session, and that it still responds.
//!
//! The agent is ready when its journal, its watchdog and its runtimes have been started; neither a manager nor Docker
//! has to be available.

use goat_core::state::command::TaskReport;
use goat_system::notify;
use tokio::sync::watch;

use crate::reconciler::Handle;
use crate::session::manager_connector::CurrentSession;

/// Notifies systemd, if it expects that, until the future is dropped.
pub async fn run(reconciler: Handle, current_session: watch::Receiver<Option<CurrentSession>>) {
    notify::run(|| status_text(&reconciler, &current_session)).await;
}

async fn status_text(reconciler: &Handle, current_session: &watch::Receiver<Option<CurrentSession>>) -> Option<String> {
    let tasks = reconciler.task_reports().await.ok()?;
    let tasks = tasks.into_iter().filter_map(|task| TaskReport::try_from(task).ok());
    let live = tasks.filter(|task| !task.state.is_terminal()).count();
    let tasks = if live == 1 { "1 task".to_owned() } else { format!("{live} tasks") };
    let current_session = current_session.borrow();
    Some(match &*current_session {
        Some(CurrentSession { manager, term }) => format!("session with {manager} in term {term}, {tasks}"),
        None => format!("no session, looking for a manager, {tasks}"),
    })
}
