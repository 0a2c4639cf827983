//! All code that replaces a mechanism of openraft, or relies on behaviour that openraft does not specify. openraft is pinned
//! to one version. `raft-store/tests/store/assumptions.rs` has a test for each assumption.
//!
//! | module | assumption about openraft |
//! | --- | --- |
//! | [`raft_config`] | It derives the deadlines of its calls from its intervals, and `Raft::new` does not call `Config::validate`. |
//! | [`triggers`] | With its own timers off, it still sends heartbeats and takes snapshots on request. |
//! | [`election`] | A leadership transfer to a manager that does not exist ends the leader's lease, and does nothing else. A follower has that lease after a restart, too. |
//! | [`follower`] | A heartbeat does not wait for the fsync of later entries. |
//! | [`confirm`] | A follower answers an append without entries and without a previous entry by its vote alone. A leader that has begun a transfer sends no more heartbeats. |
//! | [`network`] | A new leader first sends its own first entry, and continues where a follower's hint says. An answer confirms no read that began after its request. |

pub(crate) mod confirm;
pub(super) mod election;
pub(super) mod follower;
pub(super) mod network;
pub(super) mod roles;
mod snapshot_transfer;
pub(super) mod triggers;

use openraft::{Config as RaftConfig, SnapshotPolicy};

use super::timing::{ElectionTiming, HEARTBEAT_TIMEOUT, SNAPSHOT_CHUNK_TIMEOUT};
use crate::config::Config;

/// openraft's configuration. The deadlines are chosen first, and openraft gets intervals that result in them. It is not
/// passed through `Config::validate`, which checks relations for deadlines that are derived from intervals.
pub(super) fn raft_config(config: &Config) -> RaftConfig {
    let election = ElectionTiming::new(config);
    RaftConfig {
        cluster_name: "goat".into(),
        // The deadline of a heartbeat. `triggers` decides when heartbeats are sent.
        heartbeat_interval: HEARTBEAT_TIMEOUT.as_millis() as u64,
        enable_heartbeat: false,
        // The leader's lease, during which a manager does not vote for other candidates.
        election_timeout_max: election.lease_ms,
        // The deadline of a vote, which openraft requires to be shorter than the lease. That is enough for one round trip
        // and one fsync, but not for a new connection: `failover::open_connections`. `election` decides when votes are
        // requested.
        election_timeout_min: election.lease_ms - 1,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A restarted leader has to win an election like any other manager.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        max_payload_entries: 512,
        api_batch_capacity: Some(512),
        // `triggers` decides when snapshots are taken.
        snapshot_policy: SnapshotPolicy::Never,
        // A follower that was away for fewer entries gets the end of the log instead of a whole snapshot.
        max_in_snapshot_log_to_keep: config.snapshot_entries,
        replication_lag_threshold: config.snapshot_entries * 2,
        install_snapshot_timeout: SNAPSHOT_CHUNK_TIMEOUT.as_millis() as u64,
        ..RaftConfig::default()
    }
}
