//! The worker's HTTP endpoints (`goat_observe`), its readiness, and its status for systemd.

pub mod metrics;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use goat_core::model::TaskState;
use goat_core::state::command::TaskReport;
use goat_observe::{HttpEndpoints, Readiness, http};
use goat_proto::convert::WireEnum as _;
use goat_system::notify;
use goat_system::task_set::TaskSet;
use metrics::{MetricSources, registry};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::manager_connector::CurrentSession;
use crate::meters::Meters;
use crate::reconciler::Handle;
use crate::runtime::Runtimes;

/// Starts to listen and serves until `tasks` is stopped.
pub async fn serve(at: SocketAddr, sources: MetricSources, tasks: &TaskSet) -> io::Result<()> {
    let listener = TcpListener::bind(at).await?;
    let endpoints = HttpEndpoints {
        program: "goat-worker",
        version: env!("CARGO_PKG_VERSION"),
        readiness: Arc::new(WorkerReadiness(sources.clone())),
        registry: Arc::new(registry(sources)),
    };
    tasks.spawn_duty("http", http::serve(listener, endpoints));
    Ok(())
}

/// A worker is ready if it can run any task now.
#[derive(Debug)]
struct WorkerReadiness(MetricSources);

#[async_trait]
impl Readiness for WorkerReadiness {
    async fn ready(&self) -> Result<String, String> {
        let health = self.0.health.borrow().clone();
        let leader = self.0.meters.leader();
        let mut missing = Vec::new();
        if leader.is_none() {
            missing.push("no session with a leader".to_owned());
        }
        missing.extend(
            health.runtimes_down.iter().map(|driver| format!("the runtime {} does not answer", driver.wire_name())),
        );
        if health.is_watchdog_down {
            missing.push("no watchdog is running".to_owned());
        }
        match missing.is_empty() {
            true => Ok(format!("session with the leader at {}", leader.unwrap_or_default())),
            false => Err(missing.join("; ")),
        }
    }
}

/// Notifies systemd, if it expects that, until the future is dropped. The agent is ready when its journal, its watchdog and
/// its runtimes have been started; neither a manager nor Docker has to be available.
pub async fn notify_systemd(reconciler: Handle, current_session: watch::Receiver<Option<CurrentSession>>) {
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

/// Measures the running tasks for the metrics, every 15 s.
pub async fn sample_usage(reconciler: Handle, runtimes: Runtimes, meters: Arc<Meters>) {
    /// Older Docker daemons answer once a second.
    const CONCURRENT_SAMPLES: usize = 16;
    while let Ok(tasks) = reconciler.task_snapshots().await {
        let running: Vec<_> = tasks
            .into_iter()
            .filter(|task| task.record.state == TaskState::Running)
            .map(|task| task.record.meta)
            .collect();
        let runtimes = &runtimes;
        let samples = futures::stream::iter(running).map(|meta| async move {
            let usage = runtimes.get(meta.driver)?.usage(&meta).await.ok()?;
            Some(([meta.service, meta.slot.to_string(), meta.task.to_string()], usage))
        });
        meters.set_usage(samples.buffered(CONCURRENT_SAMPLES).filter_map(std::future::ready).collect().await);
        tokio::time::sleep(Duration::from_secs(15)).await;
    }
}
