//! Chaos on real processes: managers, agents and one Docker daemon per worker, with several concurrent faults on a
//! schedule that is generated from a seed. Afterwards the containers, the managers' states and every response are
//! checked.
//!
//! ```text
//! fault_schedule: seed ─► scheduled faults ─► Environment ── injects and undoes ──► Cluster (testcluster)
//!                                               └─ Causes: what affected which member ─┐
//! Witness: Docker's events, inspect and /proc ─► task runs ────────────────────────────┼─► checks ─► violations
//! Workload: clients with request ids ─► history ─► order, services, replay ────────────┤
//! Deployments: users of goatctl and docker ─► expectations, files in volumes ──────────┤
//! recovery_checks: after healing: healthy, live under stress, equal replicas ──────────┘
//! ```
//! docs/testing.md lists all rules and their exceptions.

pub mod causes;
pub mod checks;
pub mod clocks;
pub mod deployments;
pub mod environment;
pub mod expectations;
pub mod fault;
mod fault_actions;
pub mod fault_schedule;
mod heal;
mod history_checks;
mod liveness_checks;
mod manual_actions;
mod membership;
pub mod network_conditions;
mod positive_control;
mod recovery_checks;
pub mod replica_state;
pub mod report;
mod round;
pub mod services;
pub mod stress;

use std::path::PathBuf;
use std::time::Duration;

pub use report::Report;

/// One round with one seed.
#[derive(Debug, Clone)]
pub struct Chaos {
    pub seed: u64,
    pub dir: PathBuf,
    /// Length of the fault schedule.
    pub length: Duration,
    /// Number of workers; `None` if the seed decides.
    pub workers: Option<u8>,
    /// Maximum number of concurrent faults. With fewer faults, the checks excuse less.
    pub faults: usize,
    /// A violation that is caused on purpose and must be detected.
    pub control: Option<PositiveControl>,
}

/// Violations that are caused on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum PositiveControl {
    /// Start a container by hand, with the labels of a running task, in the Docker daemon of another worker
    SecondContainer,
    /// Kill an agent together with its watchdog while its machine keeps running, so that nothing stops its tasks when
    /// the lease expires
    NoFence,
    /// Freeze the leader for some seconds after everything was healed, so that the cluster is not live
    FrozenLeader,
    /// Remove the files in all volumes, as if their tasks had started without their data
    LostData,
}

/// Returns the first missing requirement of this machine, or `None` if chaos can run.
pub fn missing_requirement() -> Option<String> {
    let daemons = goat_testcluster::cluster::daemons::missing_requirement().map(str::to_owned);
    let is_missing = |program: &&str| !goat_testcluster::cluster::programs::is_there(program);
    daemons.or_else(|| ["strace", "docker"].into_iter().find(is_missing).map(str::to_owned))
}
