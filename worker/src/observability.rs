//! The worker's HTTP endpoints (`goat_observe`) and its readiness.

pub mod metrics;
pub mod notify;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use goat_observe::{HttpEndpoints, Readiness, http};
use goat_proto::convert::WireEnum as _;
use goat_system::task_set::TaskSet;
use metrics::{MetricSources, registry};
use tokio::net::TcpListener;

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
