//! Stress: conditions and clients that may slow a cluster down but must not stop it. During the schedule, stress is
//! applied next to faults. After everything was healed, the cluster has to stay live under two kinds of stress at once.

use std::fmt;
use std::time::Duration;

use goat_proto::v1;
use goat_system::task_set::TaskSet;
use goat_testcluster::client::connector;
use goat_testcluster::cluster::network_proxy::LinkRule;
use goat_testcluster::cluster::network_proxy::shape::Shape;
use goat_testcluster::cluster::slow_disk;
use goat_testcluster::drill::bounds::{HostileWorker, send_unauthenticated_requests};
use goat_testcluster::patience::Patience;
use goat_testcluster::{Client, Error};
use tonic::Code;
use tonic::transport::Endpoint;

use super::environment::Environment;
use super::network_conditions::both_ways;
use super::services::{self, STABLE};

/// A service at the limits of size and number. No worker satisfies its constraint.
pub const LARGE: &str = "large";
/// Nearly as many tasks as up to three workers may run together. The other services need the rest.
const LARGE_REPLICAS: [u32; 3] = [400, 900, 1_400];
/// Together slightly less than the limit of a spec (64 KiB).
const CONSTRAINT_BYTES: usize = 20_000;
const ENV_BYTES: usize = 44_000;
/// Number of readers of each kind at each manager.
const READERS: usize = 20;
const STOP_GRACE: Duration = Duration::from_secs(5);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One kind of stress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stress {
    /// All links between managers have this shape: a long round trip with jitter, or a low bandwidth.
    ManagerLinks(Shape),
    /// Each fsync of every manager takes this much longer, in ms.
    SlowDisks(u64),
    LargeService,
    /// A worker with a valid certificate floods the managers with sessions, inventories and logs.
    HostileWorker,
    /// Clients without a certificate hold requests open at the leader.
    UnauthenticatedClients,
    /// Clients follow events and logs, but read nothing.
    StoppedReaders,
}

impl Stress {
    /// Name of the kind of stress, for totals.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::ManagerLinks(Shape { bytes_per_s: 0, .. }) => "long links between managers",
            Self::ManagerLinks(_) => "narrow links between managers",
            Self::SlowDisks(_) => "slow disks of all managers",
            Self::LargeService => "a service at the limits",
            Self::HostileWorker => "a hostile worker",
            Self::UnauthenticatedClients => "unauthenticated clients",
            Self::StoppedReaders => "readers that stop reading",
        }
    }
}

impl fmt::Display for Stress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind())?;
        match self {
            Self::ManagerLinks(shape) => write!(f, ": {shape}"),
            Self::SlowDisks(ms) => write!(f, ": {ms} ms"),
            _ => Ok(()),
        }
    }
}

/// Applies stress until `end` is ready. `nth` identifies it among the faults that set link rules.
pub(super) async fn apply_stress(
    env: &Environment<'_>,
    nth: usize,
    stress: Stress,
    end: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    match stress {
        Stress::ManagerLinks(shape) => {
            let managers = env.members();
            let mut rules = both_ways(&managers, &managers, LinkRule::Shape(shape));
            rules.retain(|((from, to), _)| from != to);
            env.disturb_links(nth, rules, end).await;
        }
        Stress::SlowDisks(ms) => {
            slow_disk::set_all(env.cluster.layout(), Duration::from_millis(ms))?;
            end.await;
            slow_disk::set_all(env.cluster.layout(), Duration::ZERO)?;
        }
        Stress::LargeService => {
            env.client.create_service(large_spec(env)).await?;
            end.await;
            remove_large_service(&env.client).await?;
        }
        Stress::HostileWorker => {
            let worker = HostileWorker::join(&env.client, env.cluster.layout()).await?;
            let attacks = worker.attack();
            end.await;
            attacks.stop(STOP_GRACE).await;
            HostileWorker::remove(&env.client).await?;
        }
        Stress::UnauthenticatedClients => {
            let leader = env.client.status().await?.leader;
            let load = send_unauthenticated_requests(&env.client, env.cluster.layout(), &leader).await?;
            end.await;
            load.stop().await;
        }
        Stress::StoppedReaders => {
            let readers = start_readers(env)?;
            end.await;
            readers.stop(STOP_GRACE).await;
        }
    }
    Ok(())
}

fn large_spec(env: &Environment<'_>) -> v1::ServiceSpec {
    let workers = usize::from(env.cluster.layout().workers).min(LARGE_REPLICAS.len());
    let mut spec = services::spec(LARGE, LARGE_REPLICAS[workers - 1]);
    let value = "a".repeat(CONSTRAINT_BYTES);
    spec.constraints.push(v1::Constraint::equality("x", true, value));
    spec.env.insert("LARGE".into(), "a".repeat(ENV_BYTES));
    spec
}

/// Follows events and a task's output at every manager, without reading the streams.
fn start_readers(env: &Environment<'_>) -> anyhow::Result<TaskSet> {
    let layout = env.cluster.layout();
    let connector = connector(&layout.credentials())?;
    let readers = TaskSet::new("readers");
    for address in layout.addresses() {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let control = v1::control_client::ControlClient::new(connector.channel(&endpoint));
        for _ in 0..READERS {
            let mut events = control.clone();
            readers.spawn("reader", async move {
                let request = v1::WatchEventsRequest { follow: true, ..Default::default() };
                let _unread = events.watch_events(request).await;
                std::future::pending().await
            });
            let mut logs = control.clone();
            readers.spawn("reader", async move {
                let reference = format!("{STABLE}.1");
                let request = v1::TaskLogsRequest { reference, follow: true, ..Default::default() };
                let _unread = logs.task_logs(request).await;
                std::future::pending().await
            });
        }
    }
    Ok(readers)
}

/// Removes what an interrupted stress may have left.
pub(super) async fn end_stress(env: &Environment<'_>) -> anyhow::Result<()> {
    slow_disk::set_all(env.cluster.layout(), Duration::ZERO)?;
    remove_large_service(&env.client).await?;
    Ok(HostileWorker::remove(&env.client).await?)
}

/// Removes the service and waits until its tasks are gone.
async fn remove_large_service(client: &Client) -> anyhow::Result<()> {
    match client.remove_service(LARGE).await {
        Err(Error::Refused { status, .. }) if status.code() == Code::NotFound => return Ok(()),
        result => drop(result?),
    }
    let patience = Patience::new(REMOVAL_TIMEOUT, POLL_INTERVAL);
    while client.tasks(false).await?.iter().any(|task| task.service == LARGE) {
        patience
            .pause(format!("the removed service {LARGE} still has tasks after {} s", REMOVAL_TIMEOUT.as_secs()))
            .await?;
    }
    Ok(())
}
