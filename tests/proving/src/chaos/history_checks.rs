//! The checks of what clients were answered during a round: final reads, the managers' logs, and the whole history.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::patience::Patience;

use super::environment::Environment;
use super::fault_schedule::ClusterVariant;
use super::replica_state::{self, ReplicaState};
use crate::checks::{Findings, order, replay, services};
use crate::committed_log::CommittedLog;
use crate::history::{Attempt, Call};
use crate::workload::{Workload, is_workload_service};

const READ_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Stops the writers, reads everything once more through every manager, and returns the managers' states.
pub(super) async fn read_final_state(
    environment: &Environment<'_>,
    workload: &Workload,
) -> anyhow::Result<Vec<ReplicaState>> {
    workload.finish().await?;
    let members = environment.members();
    let mut calls: Vec<Call> = vec![Call::List { is_stale: false }];
    let names: BTreeSet<String> =
        workload.recorder.history().iter().filter_map(|attempt| attempt.call.name().map(str::to_owned)).collect();
    calls.extend(names.into_iter().map(|name| Call::Get { name, is_stale: false }));
    let patience = Patience::new(READ_TIMEOUT, POLL_INTERVAL);
    for (nth, call) in calls.into_iter().enumerate() {
        // Each manager returns the list; the single services are distributed over the managers.
        let readers: &[String] = if nth == 0 { &members } else { &members[nth % members.len()..][..1] };
        for manager in readers {
            workload.read_at(&environment.client, manager, &call, patience).await?;
        }
    }
    replica_state::wait_for_same_index(&environment.client, &members).await
}

/// Kills the managers and reads their logs and rows.
pub(super) async fn read_logs(environment: &Environment<'_>) -> anyhow::Result<CommittedLog> {
    let (layout, mut committed_log) = (environment.cluster.layout(), CommittedLog::default());
    for name in environment.members() {
        environment.cluster.kill(&name, false).await?;
        committed_log.add(&name, &layout.data_dir_of(&name)?).context("after the round")?;
    }
    Ok(committed_log)
}

/// Checks the responses to clients. Returns the index of the last replayed log entry.
pub(super) fn check_history(
    history: &[Attempt],
    committed_log: &CommittedLog,
    states: &[ReplicaState],
    variant: &ClusterVariant,
    violations: &mut Vec<String>,
) -> Option<u64> {
    violations.extend(committed_log.disks.iter().flat_map(|disk| replica_state::check_disk(disk, states)));
    let mut findings = Findings::default();
    order::check(history, &mut findings);
    services::check(history, &mut findings);
    // With snapshots, the beginning of the log has been purged.
    let replayed = match committed_log.first_gap() {
        _ if variant.has_snapshots || committed_log.disks.is_empty() => None,
        Some(index) => {
            findings.add(format!("no manager has entry {index}"));
            None
        }
        None => Some(replay::check_with_foreign_writes(
            committed_log,
            history,
            &|name| !is_workload_service(name),
            &mut findings,
        )),
    };
    violations.extend(findings.violations);
    replayed
}
