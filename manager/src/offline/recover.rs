//! `goat-manager recover`: the only way to recover when a majority of the managers is lost permanently. One remaining
//! manager continues alone, with all its data.
//!
//! ```text
//! read, check ─► report what is kept and what may be lost ─ --yes ─► copy the directory ─► one synced batch
//! ```
//! The command may be interrupted anywhere and repeated: before the batch nothing has changed, after it nothing is left
//! to do.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use goat_core::codec;
use goat_core::model::Manager;
use goat_core::state::command::{Action, Command, Outcome};
use goat_core::state::{LogPosition, State};
use goat_raft_store::{EntryId, Member, Members, OfflineStore, SingleNodeRecovery};
use goat_system::clock;

use super::data_dir_copy::{CopyResult, copy_data_dir};
use super::{OfflineState, replay};

/// Elections that the lost managers may have held unseen. Workers and the lost managers themselves accept the larger
/// term.
const TERMS_SKIPPED: u64 = 1_000_000;
/// Commands that the lost managers may have accepted unseen: the fencing tokens of these commands must not be issued
/// again.
pub(super) const INDEXES_SKIPPED: u64 = 1_000_000_000;

/// A recovery that was planned or performed.
#[derive(Debug)]
pub struct Recovery {
    dir: PathBuf,
    cluster: String,
    own: Manager,
    lost: Vec<Manager>,
    last: EntryId,
    term: u64,
    newest_command_ms: u64,
    services: usize,
    tasks: usize,
    nodes: usize,
    /// Whether this manager already is the only member.
    pub is_done: bool,
}

/// Reads a directory and reports what a recovery from it would keep. Changes nothing. Blocks.
///
/// # Errors
/// If a manager runs on the directory, if it is damaged, or if that manager was removed.
pub fn plan(dir: &Path) -> anyhow::Result<Recovery> {
    let report = super::check::check(dir)?;
    ensure!(
        report.is_healthy(),
        "{} is damaged and cannot be used for a recovery; check another manager's directory first: {}",
        dir.display(),
        report.problems.join("; ")
    );
    let store = OfflineStore::open(dir)?;
    let id = store.identity().node_id;
    let OfflineState { meta, log, state, .. } = replay(&store)?;
    let last =
        log.last.context("its log is empty, so there is nothing to recover; check another manager's directory")?;
    ensure!(
        meta.applied.is_none_or(|applied| applied.index <= last.index),
        "{} has just received a snapshot and has not cleared its log: start `goat-manager run` on it, stop it when it \
         waits for the others, and repeat",
        dir.display()
    );
    let own = state
        .manager(id)
        .with_context(|| format!("its state does not contain manager {id}, which has never been a member"))?;
    ensure!(
        own.is_member(),
        "manager {} (number {id}) was removed from the cluster; use the directory of one that was not",
        own.name
    );
    let lost: Vec<Manager> = state.managers().filter(|other| other.is_member() && other.id != id).cloned().collect();
    Ok(Recovery {
        dir: dir.to_path_buf(),
        cluster: state.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
        own: own.clone(),
        is_done: lost.is_empty() && is_only_member(log.members.as_ref().unwrap_or(&meta.members), id),
        lost,
        last,
        term: meta.vote.map_or(0, |vote| vote.term).max(last.term),
        newest_command_ms: state.clock_ms(),
        services: state.services().len(),
        tasks: state.tasks().len(),
        nodes: state.nodes().len(),
    })
}

/// Returns the term of a recovery. It does not overtake the clock, from which a later restore of an older snapshot takes its term.
pub(super) fn term_after(term: u64, now_ms: u64) -> u64 {
    let skipped = term.saturating_add(TERMS_SKIPPED);
    // Elections take longer than a millisecond, so only a wrong clock is behind a term.
    if now_ms <= term { skipped } else { skipped.min(now_ms) }
}

fn is_only_member(members: &Members, id: u64) -> bool {
    members.voters == [id] && members.all.len() == 1
}

impl Recovery {
    /// Copies the directory if there is enough space, then forms the group. Blocks.
    ///
    /// # Errors
    /// If the directory cannot be written or has changed since it was read. Nothing is changed in that case.
    pub fn perform(&self, advertise: Option<String>) -> anyhow::Result<CopyResult> {
        let command = self.command(advertise.clone())?;
        let copy = copy_data_dir(&self.dir, self.last.index)?;
        let member =
            Member { name: self.own.name.clone(), address: advertise.unwrap_or_else(|| self.own.address.clone()) };
        let recovery = SingleNodeRecovery {
            expected_last: Some(self.last),
            term: term_after(self.term, command.now_ms),
            member,
            commands: vec![codec::encode(&command).into()],
        };
        goat_raft_store::force_single_node(&self.dir, recovery)?;
        Ok(copy)
    }

    /// Applies the command to a copy of the state first: if it were refused in the log, the lost managers would remain
    /// members.
    fn command(&self, address: Option<String>) -> anyhow::Result<Command> {
        let action = Action::Recover { survivor: self.own.id, address, skip_versions: INDEXES_SKIPPED };
        let command = Command { now_ms: clock::now_ms(), request: None, action };
        let store = OfflineStore::open(&self.dir)?;
        let mut state: State = replay(&store)?.state;
        let at = LogPosition { index: self.last.index + 2, term: term_after(self.term, command.now_ms) };
        match state.apply(at, &command, &mut Vec::new()).0 {
            Outcome::Done(_) => Ok(command),
            Outcome::Refused(refusal) => Err(refusal.into()),
        }
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, own, last, .. } = self;
        let newest = std::time::UNIX_EPOCH + std::time::Duration::from_millis(self.newest_command_ms);
        let newest = humantime::format_rfc3339_seconds(newest);
        writeln!(f, "cluster {cluster}, from manager {} (number {}) in {}", own.name, own.id, self.dir.display())?;
        if self.is_done {
            return writeln!(f, "this manager already is the only member: start it with `goat-manager run`");
        }
        writeln!(f, "kept:    all of its log, up to index {} of term {}, of {newest}", last.index, last.term)?;
        writeln!(f, "         {} services, {} tasks, {} nodes", self.services, self.tasks, self.nodes)?;
        for lost in &self.lost {
            writeln!(f, "removed: manager {} (number {}) at {}, permanently", lost.name, lost.id, lost.address)?;
        }
        writeln!(
            f,
            "may be lost: changes acknowledged after index {}, if another manager has more of the log. Compare last_log_term,\n\
             \x20        then last_log_index of all remaining managers with `goat-manager check --json`, and recover only the\n\
             \x20        highest one",
            last.index
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_recovery_overtakes_only_a_wrong_clock() {
        let restored_ms = 1_800_000_000_000;
        assert_eq!(term_after(7, restored_ms), 1_000_007);
        assert_eq!(term_after(restored_ms + 7, restored_ms + 60_000), restored_ms + 60_000);
        assert_eq!(term_after(restored_ms, restored_ms - 60_000), restored_ms + 1_000_000);
    }
}
