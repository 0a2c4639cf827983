//! The services of the deployer, and the changes that it makes to each.

use goat_proto::v1;

use crate::cluster_spec::ClusterSpec;
use crate::machine::WORK_MS;
use crate::promises::Mobility;
use crate::worker;

pub(super) const START_FIRST: &str = "start-first";
pub(super) const STOP_FIRST: &str = "stop-first";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Update,
    /// Switches between stop-first and start-first, and updates.
    UpdateInOtherOrder,
    /// Scales up, and down while the first slot is being replaced, so that the second one stays. Then updates.
    UpdateInSecondSlot,
    UpdateDuringDrain,
    Canary,
    /// Starts an update and takes it back.
    RollBack,
    MissingImage,
    UnreachableRegistry,
    FitsNowhere,
    /// Corrects a spec that fits nowhere, with a missing image.
    TwoMistakes,
    Scale,
    Rebalance,
    /// Removes the service and creates it again. Its volumes stay.
    Recreate,
    Run,
    /// Adds or removes nodes, so that the cluster's leases become longer or shorter.
    ScaleLeases,
}

/// A service of the deployer.
#[derive(Debug)]
pub(super) struct Deployment {
    /// The spec when the service last settled.
    pub spec: v1::ServiceSpec,
    /// The number of that revision.
    pub revision: u32,
    pub mobility: Mobility,
    pub changes: Vec<Change>,
}

impl Deployment {
    pub fn is_job(&self) -> bool {
        self.spec.job.is_some()
    }
}

/// Returns the number of instances that a spec allows at once.
pub(super) fn limit(cluster: ClusterSpec, spec: &v1::ServiceSpec) -> usize {
    let surge = usize::from(spec.update.as_ref().is_some_and(|update| update.order == START_FIRST));
    match &spec.job {
        Some(job) => job.max_concurrent.max(1) as usize,
        None if spec.mode == "global" => cluster.workers + surge,
        None => spec.replicas as usize + surge,
    }
}

/// Returns a spec whose updates are rolled back if they fail. Tasks also fail because of the faults, so a rollback
/// continues after failures.
fn spec(name: &str, replicas: u32, on_disconnect: &str) -> v1::ServiceSpec {
    let policy = |failure_action: &str| v1::UpdatePolicy {
        monitor_ms: Some(1_000),
        progress_deadline_ms: Some(10_000),
        failure_action: failure_action.into(),
        ..Default::default()
    };
    v1::ServiceSpec {
        name: name.into(),
        image: format!("{name}:0"),
        replicas,
        on_disconnect: on_disconnect.into(),
        stop_grace_ms: Some(2_000),
        restart: Some(v1::RestartPolicy { max_delay_ms: Some(4_000), ..Default::default() }),
        update: Some(policy("rollback")),
        rollback: Some(policy("continue")),
        ..Default::default()
    }
}

fn job(spec: v1::ServiceSpec, mode: &str, restart: &str, job: v1::Job) -> v1::ServiceSpec {
    v1::ServiceSpec {
        mode: mode.into(),
        job: Some(job),
        env: [(WORK_MS.to_owned(), "3000".to_owned())].into(),
        restart: Some(v1::RestartPolicy { condition: restart.into(), ..Default::default() }),
        update: None,
        rollback: None,
        ..spec
    }
}

pub(super) fn deployments(cluster: ClusterSpec) -> Vec<Deployment> {
    use Change::*;
    use Mobility::{Kept, Leased, Tied};
    let mount = |source: &str| vec![v1::Mount { source: source.into(), target: "/data".into(), ..Default::default() }];
    let on_first_worker = vec![v1::Constraint::equality("node.name", true, worker::name(cluster.managers))];
    let db = v1::ServiceSpec { mounts: mount("db-data"), ..spec("db", 1, "") };
    let shards = v1::ServiceSpec { mounts: mount("shard-{{.Task.Slot}}"), ..spec("shards", 2, "") };
    let pinned = v1::ServiceSpec { constraints: on_first_worker.clone(), ..spec("pinned", 1, "") };
    let agent = v1::ServiceSpec { mode: "global".into(), ..spec("agent", 0, "") };
    let two_at_once = v1::Job { max_concurrent: 2, ..Default::default() };
    let batch = job(spec("batch", 3, "stop"), "replicated-job", "on-failure", two_at_once);
    let schedule = Some(v1::Schedule { cron: "* * * * *".into(), ..Default::default() });
    let sweep = v1::ServiceSpec { constraints: on_first_worker, ..spec("sweep", 0, "stop") };
    let sweep = job(sweep, "global-job", "no", v1::Job { schedule, ..Default::default() });
    let is_alone = cluster.workers == 1 && !cluster.scales_leases;
    let deployment = |spec, mobility, changes: &[Change]| {
        // The changes that only this service has are twice as likely.
        let mut deployment = Deployment { spec, revision: 0, mobility, changes: changes.repeat(2) };
        if !deployment.is_job() {
            deployment.changes.extend([Update, UpdateDuringDrain, RollBack]);
            deployment.changes.extend([MissingImage, UnreachableRegistry, FitsNowhere, TwoMistakes]);
        }
        if cluster.scales_leases {
            deployment.changes.extend([ScaleLeases; 2]);
        }
        deployment
    };
    vec![
        deployment(db, Tied, &[Recreate]),
        deployment(shards, Tied, &[Canary, Scale, Rebalance]),
        deployment(pinned, Tied, &[]),
        deployment(spec("web", 2, "keep"), Kept, &[UpdateInOtherOrder, Scale, Rebalance]),
        deployment(spec("one", 1, "stop"), Leased, &[UpdateInSecondSlot, Rebalance]),
        deployment(spec("solo", 1, ""), if is_alone { Tied } else { Kept }, &[UpdateInOtherOrder]),
        deployment(agent, Kept, &[UpdateInOtherOrder]),
        deployment(batch, Leased, &[Run]),
        deployment(sweep, Leased, &[Run]),
    ]
}
