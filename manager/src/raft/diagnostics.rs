//! Read-only diagnostics of this manager's Raft node.

use std::time::Duration;

use goat_core::codec;
use goat_proto::v1::{PeerLink, ProgressReply};
use openraft::type_config::async_runtime::watch::WatchReceiver;

use super::{Group, LinkStats, Metrics, PeerInfo, Raft};
use crate::locks::HeldLock;

/// A write of the log that runs for longer hangs: five times the slowest supported fsync.
const SLOW_WRITE: Duration = Duration::from_secs(1);
/// Interval at which a write that hangs is examined again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const WAITING: &str = "waiting";
const MEMBER: &str = "member";

/// Passes Raft's current metrics to `look`, under their lock: `look` must be short and must not take another lock
/// ([`crate::locks`]). All reads of the metrics go through this function, so that no guard outlives its line.
#[track_caller]
pub(super) fn with_metrics<T>(raft: &Raft, look: impl FnOnce(&Metrics) -> T) -> T {
    let _held = HeldLock::enter("Raft's metrics");
    let metrics = raft.metrics();
    #[expect(clippy::disallowed_methods, reason = "the only place that reads the metrics")]
    let metrics = metrics.borrow_watched();
    look(&metrics)
}

impl Group {
    /// Passes Raft's current metrics to `look`, which must be short and must not take another lock.
    #[track_caller]
    pub fn with_metrics<T>(&self, look: impl FnOnce(&Metrics) -> T) -> T {
        with_metrics(self.raft(), look)
    }

    /// Returns a function that takes and releases the lock of the state and then that of Raft's metrics. It blocks
    /// forever if one of them is never released. It keeps only these two locks alive, not the group.
    pub fn lock_probe(&self) -> impl Fn() + Send + use<> {
        let (view, metrics) = (self.view().clone(), self.raft().metrics());
        move || {
            drop(view.read());
            #[expect(clippy::disallowed_methods, reason = "the guard does not outlive the line")]
            drop(metrics.borrow_watched());
        }
    }

    /// Returns once Raft, the state machine and the disk respond. Waits for as long as one of them hangs. `None` if Raft has
    /// stopped.
    pub async fn check_response(&self) -> Option<()> {
        while self.store().running_write_time() > SLOW_WRITE {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.raft().with_raft_state(|_| ()).await.ok()?;
        self.raft().with_state_machine(|_| Box::pin(async {})).await.ok()
    }

    /// The reason why Raft has stopped by itself; `None` while it runs.
    pub fn fatal_error(&self) -> Option<String> {
        self.with_metrics(|metrics| metrics.running_state.as_ref().err().map(ToString::to_string))
    }

    /// The state of the link to another member, as measured by this manager's heartbeats and votes.
    pub fn link_stats(&self, id: u64) -> LinkStats {
        self.network().reachability.stats(id)
    }

    /// The members that did not answer the last heartbeat or vote.
    pub fn unreachable_peers(&self) -> Vec<PeerInfo> {
        let is_unreachable = |member: &PeerInfo| self.network().reachability.is_unreachable(member.id);
        self.members().into_iter().filter(is_unreachable).collect()
    }

    pub(super) fn record_handover(&self) {
        self.inner.handover_ms.store(goat_system::clock::boot_ms(), std::sync::atomic::Ordering::Relaxed);
    }

    /// Whether a leader has just handed over, so that an election now does not mean its loss.
    pub fn has_recent_handover(&self) -> bool {
        const RECENT_MS: u64 = 2_000;
        let at_ms = self.inner.handover_ms.load(std::sync::atomic::Ordering::Relaxed);
        at_ms > 0 && goat_system::clock::boot_ms() - at_ms < RECENT_MS
    }

    /// The end of an error message that names the unreachable managers; empty if there are none.
    pub fn unreachable_text(&self) -> String {
        let unreachable_peers: Vec<_> =
            self.unreachable_peers().iter().map(|peer| format!("{} ({})", peer.name, peer.address)).collect();
        match unreachable_peers.is_empty() {
            true => String::new(),
            false => format!("; unreachable from here: {}", unreachable_peers.join(", ")),
        }
    }

    /// The index up to which the other manager's log is known to match; this manager must lead.
    pub fn matched(&self, id: u64) -> Option<u64> {
        self.with_metrics(|metrics| {
            metrics.replication.as_ref()?.get(&id).copied().flatten().map(|log_id| log_id.index)
        })
    }

    /// The silence after which this manager counts its leader as lost. `None` if it leads or has no leader.
    pub fn silence_limit(&self) -> Option<Duration> {
        let has_leader = self.leader().is_some_and(|leader| !leader.is_self);
        has_leader.then(|| self.network().contact.silence_limit())
    }

    /// This manager's progress in the log, for other managers and for status reports.
    pub fn progress(&self) -> ProgressReply {
        let of_raft = self.with_metrics(|metrics| ProgressReply {
            term: metrics.current_term,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |log_id| log_id.index),
            phase: if super::has_members(metrics) { MEMBER } else { WAITING }.to_owned(),
            ..build_info()
        });
        ProgressReply {
            id: self.id(),
            name: self.name(),
            cluster_id: self.cluster_id().to_string(),
            stance: self.peers().trust_digest(),

            fsync_us: self.store().sync_time().as_micros() as u64,
            links: self.links(),
            silence_limit_ms: self.silence_limit().map_or(0, |limit| limit.as_millis() as u64),
            is_locked: self.view().unlock_key().is_missing(self.view().directory().key_ring()),
            ..of_raft
        }
    }

    /// The leader's links to the other members; empty if this manager does not lead.
    fn links(&self) -> Vec<PeerLink> {
        let matched: Vec<_> = self.with_metrics(|metrics| {
            let matched = metrics.replication.iter().flatten().filter(|(id, _)| **id != self.id());
            matched.map(|(id, matched)| (*id, matched.as_ref().map_or(0, |log_id| log_id.index))).collect()
        });
        let link = |(id, matched_index)| {
            let stats = self.network().reachability.stats(id);
            PeerLink {
                id,
                is_reached: stats.is_reached,
                silent_ms: stats.silent_ms.unwrap_or(0),
                round_trip_us: stats.round_trip_us,
                append_timeout_ms: stats.append_timeout_ms,
                matched_index,
            }
        };
        matched.into_iter().map(link).collect()
    }
}

pub(super) fn build_info() -> ProgressReply {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    ProgressReply { version, format: codec::newest_format().into(), ..ProgressReply::default() }
}
