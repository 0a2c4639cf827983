//! Triggers heartbeats and snapshots, instead of openraft's timer and snapshot policy.

use std::time::Duration;

use goat_raft_store::LogStore;
use openraft::ServerState;
use tokio::time::{MissedTickBehavior, interval};

use super::roles::RoleWatch;
use crate::raft::Raft;
use crate::raft::diagnostics::with_metrics;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A smaller snapshot is cheap enough to be taken by the number of entries alone.
const SMALL_SNAPSHOT_BYTES: u64 = 1 << 20;

/// Sends the leader's heartbeats at a fixed interval, independent of the deadline of the previous heartbeat.
///
/// Sends heartbeats while this manager leads, until it is cancelled or Raft stops. A peer that has not answered its
/// last heartbeat yet gets the next one after it has.
pub(crate) async fn send_heartbeats(raft: Raft, interval: Duration) {
    let mut roles = RoleWatch::new(&raft);
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_leader = roles.current().state == ServerState::Leader;
        if is_leader {
            ticks.tick().await;
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
        } else if roles.changed().await.is_err() {
            return;
        }
    }
}

/// Whether the log since the last snapshot has `entries` entries and at least the size of that snapshot. A large state is
/// therefore not rewritten for a few small changes.
fn is_snapshot_due(raft: &Raft, store: &LogStore, entries: u64) -> bool {
    let [included, applied] = with_metrics(raft, |metrics| {
        [metrics.snapshot, metrics.last_applied].map(|log_id| log_id.map_or(0, |log_id| log_id.index))
    });
    let is_outgrown = |bytes| {
        bytes <= SMALL_SNAPSHOT_BYTES || (store.size_bytes() > bytes && store.start_of_last(bytes) > Some(included))
    };
    applied.saturating_sub(included) >= entries && is_outgrown(store.snapshot_bytes())
}

/// Takes snapshots when they are due.
///
/// Keeps the log below `max_bytes` until it is cancelled or Raft stops. The log exceeds the limit only while a snapshot is
/// being taken.
pub(crate) async fn limit_log_size(raft: Raft, store: LogStore, entries: u64, max_bytes: u64) {
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if is_snapshot_due(&raft, &store, entries) && raft.trigger().snapshot().await.is_err() {
            return;
        }
        if store.size_bytes() <= max_bytes {
            continue;
        }
        // The second half is kept: a follower that lags behind by less needs no snapshot.
        let deleted = store.start_of_last(max_bytes / 2).and_then(|first| first.checked_sub(1));
        let Some(last_deleted) = deleted else { continue };
        if delete_up_to(&raft, last_deleted).await.is_err() {
            return;
        }
    }
}

/// Deletes the entries up to `last` that are in a snapshot, and takes another one if it does not contain all of them.
async fn delete_up_to(raft: &Raft, last: u64) -> Result<(), openraft::errors::Fatal<goat_raft_store::TypeConfig>> {
    let snapshot = with_metrics(raft, |metrics| metrics.snapshot.map(|log_id| log_id.index));
    if snapshot.is_none_or(|included| included < last) {
        // Has no effect while one is being taken.
        raft.trigger().snapshot().await?;
    }
    raft.trigger().purge_log(last).await
}
