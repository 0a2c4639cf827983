//! Compares the replicated states of all managers: the hash that each reports at the same index, and the state on its
//! disk.

use std::time::Duration;

use goat_core::check::check_state;
use goat_core::state::State;
use goat_testcluster::Client;
use goat_testcluster::cluster::layout::manager_index;
use goat_testcluster::patience::Patience;

use crate::committed_log::DiskState;

/// Time limit for all managers to apply the last entry when there are no more writes.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of one manager, as reported by it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaState {
    pub manager: String,
    /// Index of the last applied command.
    pub index: u64,
    pub hash: u64,
}

/// Waits until all managers have applied the same index, and returns their states.
///
/// # Errors
/// If they do not reach the same index in time.
pub async fn wait_for_same_index(client: &Client, managers: &[String]) -> anyhow::Result<Vec<ReplicaState>> {
    let client = client.with_limits(RPC_TIMEOUT, RPC_TIMEOUT);
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let mut states = Vec::new();
        for manager in managers {
            let report = client.debug_of(manager_index(manager)?).await;
            states.extend(report.map(|report| ReplicaState {
                manager: manager.clone(),
                index: report.state_index,
                hash: report.state_hash,
            }));
        }
        if states.len() == managers.len() && states.iter().all(|state| state.index == states[0].index) {
            return Ok(states);
        }
        patience.pause(format!("the managers do not reach the same index: {states:?}")).await?;
    }
}

/// Describes the managers whose state differs from the first manager's.
pub fn describe_differences(states: &[ReplicaState]) -> Vec<String> {
    let Some(first) = states.first() else { return vec!["no manager reported its state".into()] };
    let others = states.iter().filter(|state| state.index == first.index && state.hash != first.hash);
    let describe = |state: &ReplicaState| format!("{} has {:016x}", state.manager, state.hash);
    others.map(|state| format!("at index {} {} and {}", state.index, describe(first), describe(state))).collect()
}

/// Runs core's checker on the state on a disk, and compares its hash with the reported one if both have the same index.
pub fn check_disk(disk: &DiskState, states: &[ReplicaState]) -> Vec<String> {
    let state = match State::from_rows(disk.rows.iter()) {
        Ok(state) => state,
        Err(error) => return vec![format!("the rows of {} are not a valid state: {error}", disk.manager)],
    };
    let violations = check_state(&state).into_iter();
    let mut violations: Vec<_> =
        violations.map(|violation| format!("{}, on its disk: {violation}", disk.manager)).collect();
    let reported = states.iter().find(|reported| reported.index == state.applied_index());
    if let Some(reported) = reported.filter(|reported| reported.hash != state.hash()) {
        violations.push(format!(
            "at index {} {} reported {:016x}, but {} has {:016x} on its disk",
            reported.index,
            reported.manager,
            reported.hash,
            disk.manager,
            state.hash()
        ));
    }
    violations
}

#[cfg(test)]
mod tests {
    use goat_raft_store::EntryId;

    use super::*;
    use crate::committed_log::Rows;

    fn replica_state(manager: &str, index: u64, hash: u64) -> ReplicaState {
        ReplicaState { manager: manager.into(), index, hash }
    }

    #[test]
    fn different_states_at_the_same_index_are_reported() {
        assert!(describe_differences(&[replica_state("m1", 5, 7), replica_state("m2", 5, 7)]).is_empty());
        assert_eq!(
            describe_differences(&[replica_state("m1", 5, 7), replica_state("m2", 5, 7), replica_state("m3", 5, 8)])
                .len(),
            1
        );
        assert_eq!(describe_differences(&[]).len(), 1);
    }

    #[test]
    fn a_disk_that_differs_from_the_reported_state_is_detected() {
        let rows: Rows = State::new().rows().into_iter().filter_map(|row| Some((row.key, row.value?))).collect();
        let disk = DiskState { manager: "m1".into(), applied: EntryId { term: 1, index: 0 }, rows };
        assert!(check_disk(&disk, &[replica_state("m1", 0, State::new().hash())]).is_empty());
        assert_eq!(check_disk(&disk, &[replica_state("m1", 0, 1)]).len(), 1);
        let newer = replica_state("m1", 4, 1);
        assert!(check_disk(&disk, &[newer]).is_empty(), "the disk may be behind");
    }
}
