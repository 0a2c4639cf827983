//! Proposes commands from any manager.

pub(super) mod forwarding;

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use goat_core::codec::{self, Versioned as _};
use goat_core::model::RequestId;
use goat_core::state::command::{Action, Command, MAX_COMMAND_BYTES, Outcome};
use serde::{Deserialize, Serialize};

use goat_raft_store::Payload;
use openraft::Instant as _;
use openraft::errors::ClientWriteError;
use openraft::raft::WriteOption;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tonic::{Code, Status};
use tracing::Instrument;

use super::coalescer::Coalescer;
use super::timing::HEARTBEAT_TIMEOUT;
use super::{Group, LEADER_WAIT, Leader};
use crate::inject;

/// Longest wait for a commit, however slow links and disks are. The wait ends earlier if a majority stops answering
/// heartbeats.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a request and its reply between a follower and the leader, in addition to the leader's processing time.
pub(super) const FORWARDING_TIME: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Silence after which a majority counts as lost. A heartbeat may take [`HEARTBEAT_TIMEOUT`].
const QUORUM_LOST_AFTER: Duration = HEARTBEAT_TIMEOUT.saturating_add(Duration::from_millis(500));
/// Time that a write waits for a lost majority to return.
const QUORUM_RETURN_WAIT: Duration = Duration::from_secs(1);

/// The result of a command that was applied: its outcome may be a refusal or a cached response.
#[derive(Debug)]
pub struct Applied {
    pub index: u64,
    pub outcome: Outcome,
}

impl Applied {
    fn decode((index, outcome): (u64, Bytes)) -> Result<Self, Error> {
        Ok(Self {
            index,
            outcome: codec::decode("outcome", &outcome).map_err(|error| Error::Stopped(error.to_string()))?,
        })
    }
}

/// The log index and the encoded outcome of a command.
type Written = Result<(u64, Bytes), Error>;
/// Concurrent commands share an append, an fsync and a message to each other manager.
pub(super) type Batches = Coalescer<Bytes, Written>;

/// Why a command or a read failed. After `NoQuorum`, the command may still take effect later.
#[derive(Debug, Clone, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("this manager does not lead")]
    NotLeader,
    #[error("no leader")]
    NoLeader,
    #[error("the leader cannot reach a majority of the managers")]
    NoQuorum,
    #[error(
        "this manager has applied {applied} of {needed} log entries that the read needs; ask another manager, or use \
         --stale"
    )]
    Behind { applied: u64, needed: u64 },
    #[error("the membership could not be changed: {0}")]
    Membership(String),
    #[error("raft has stopped on this manager: {0}")]
    Stopped(String),
    #[error(
        "this needs format {needed}, and the cluster uses {in_use}: when all managers are of the new version, run \
         `goatctl cluster upgrade`"
    )]
    Format { needed: u8, in_use: u8 },
    #[error(
        "the change has {bytes} bytes, over the limit of {MAX_COMMAND_BYTES} bytes for one change: make it smaller, or \
         split it"
    )]
    TooLarge { bytes: usize },
}

impl Error {
    /// The gRPC status for the client; it names the unreachable managers.
    pub fn into_status(self, group: &Group) -> Status {
        let hint = match self {
            Self::Format { needed, in_use } => return format_status(&self, needed, in_use),
            Self::Membership(_) => return Status::failed_precondition(self.to_string()),
            Self::Behind { .. } => return Status::unavailable(self.to_string()),
            Self::TooLarge { .. } => return Status::resource_exhausted(self.to_string()),
            Self::NotLeader | Self::NoLeader => "no manager leads at present",
            Self::NoQuorum => {
                "the leader cannot reach a majority, and it is not known whether the request took effect: repeat it"
            }
            Self::Stopped(_) => "this manager is stopping",
        };
        Status::unavailable(format!("{hint}{}", group.unreachable_text()))
    }

    /// The error for a command that a follower has forwarded, from the leader's status.
    fn from_leader_status(status: &Status) -> Self {
        match status.code() {
            Code::FailedPrecondition => parse_format_status(status).unwrap_or(Self::NotLeader),
            // The command may have been carried out before the connection broke.
            _ => Self::NoQuorum,
        }
    }
}

/// Metadata key that lets a follower recognise this refusal.
const FORMATS_KEY: &str = "goat-formats";

fn format_status(error: &Error, needed: u8, in_use: u8) -> Status {
    let mut status = Status::failed_precondition(error.to_string());
    let formats = format!("{needed},{in_use}").parse().expect("digits and a comma are ASCII");
    status.metadata_mut().insert(FORMATS_KEY, formats);
    status
}

fn parse_format_status(status: &Status) -> Option<Error> {
    let (needed, in_use) = status.metadata().get(FORMATS_KEY)?.to_str().ok()?.split_once(',')?;
    Some(Error::Format { needed: needed.parse().ok()?, in_use: in_use.parse().ok()? })
}

/// Encodes a command. Refuses one that is too large before it reaches the log: an entry that does not fit into a
/// message to the other managers would block the replication of everything after it.
fn encoded(command: &Command) -> Result<Vec<u8>, Error> {
    let bytes = codec::encode(command);
    if bytes.len() > MAX_COMMAND_BYTES { Err(Error::TooLarge { bytes: bytes.len() }) } else { Ok(bytes) }
}

/// Appends commands in order. Returns fewer results if Raft stops.
async fn write_batch(group: Group, commands: Vec<Bytes>) -> Vec<Written> {
    let Ok(results) = group.raft().client_write_many(commands.into_iter().map(Payload), WriteOption::default()).await
    else {
        return Vec::new();
    };
    let results = results.map(|result| match result {
        Ok(Ok(written)) => Ok((written.log_id.index, written.response.0)),
        Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(Error::NotLeader),
        // The entry was in the log, and another leader may or may not have dropped it: a retry is safe only with a request id.
        Ok(Err(_)) => Err(Error::NoQuorum),
        Err(fatal) => Err(Error::Stopped(fatal.to_string())),
    });
    results.collect().await
}

impl Group {
    /// Proposes an action at the current leader, which may be another manager. While the leader changes, an action with
    /// a request id is retried; one without is retried only if it certainly did not take effect.
    pub async fn propose(&self, request: Option<RequestId>, action: Action) -> Result<Applied, Error> {
        // The leader replaces the time.
        let command = Command { now_ms: self.view().now_ms(), request, action };
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            let result = match self.leader() {
                None => Err(Error::NoLeader),
                Some(leader) if leader.is_self => {
                    self.propose_locally_within(request, command.action.clone(), COMMIT_TIMEOUT).await
                }
                Some(_) => forwarding::forward(self, &command).await,
            };
            let error = match result {
                Ok(applied) => return Ok(applied),
                Err(error) => error,
            };
            let may_repeat = match error {
                Error::NotLeader | Error::NoLeader => true,
                Error::NoQuorum => request.is_some(),
                Error::Stopped(_)
                | Error::Format { .. }
                | Error::Membership(_)
                | Error::TooLarge { .. }
                | Error::Behind { .. } => false,
            };
            if !may_repeat || Instant::now() >= deadline {
                return Err(error);
            }
            self.wait_for_leader_change(deadline - LEADER_WAIT).await;
        }
    }

    /// Proposes at this manager, which must be the leader.
    pub async fn propose_locally(&self, action: Action) -> Result<Applied, Error> {
        self.propose_locally_within(None, action, COMMIT_TIMEOUT).await
    }

    /// Proposes at this manager, which must be the leader, and waits at most `timeout` for the outcome.
    pub async fn propose_locally_within(
        &self,
        request: Option<RequestId>,
        action: Action,
        timeout: Duration,
    ) -> Result<Applied, Error> {
        if inject::is_uncommitted(&action) {
            tokio::time::sleep(timeout).await;
            return Err(Error::NoQuorum);
        }
        let since = Instant::now();
        let result = self.write(request, action, timeout).await;
        self.meters().record_proposal(&result, since.elapsed());
        result
    }

    async fn write(&self, request: Option<RequestId>, action: Action, timeout: Duration) -> Result<Applied, Error> {
        // Only the leader's clock counts: the state's clock never goes back, so another manager's wrong clock would
        // advance it permanently.
        let command = Command { now_ms: self.view().now_ms(), request, action };
        let (needed, in_use) = (command.format(), self.view().directory().format());
        if needed > in_use {
            return Err(Error::Format { needed, in_use });
        }
        let bytes = encoded(&command)?;
        let span = goat_observe::child_span!("commit", manager = self.name());
        let trace = goat_observe::traces::traceparent(&span);
        let group = self.clone();
        let write = self
            .shared_calls()
            .proposals
            .call(self.tasks(), bytes.into(), |commands| write_batch(group, commands))
            .instrument(span);
        self.await_quorum().await?;
        let written = tokio::select! {
            written = tokio::time::timeout(timeout, write) => written.map_err(|_| Error::NoQuorum)?,
            () = self.quorum_lost() => return Err(Error::NoQuorum),
        };
        let applied =
            Applied::decode(written.unwrap_or_else(|| Err(Error::Stopped("this manager is stopping".into())))?)?;
        if let Some(trace) = trace {
            let version = self.view().read().version_at(applied.index);
            self.view().trace_links().record(version, trace);
        }
        Ok(applied)
    }

    /// Returns when a newer leader is known, so that callers need not wait for one that is frozen or cut off.
    pub(super) async fn wait_until_replaced(&self, leader: &Leader) {
        self.wait_for_leader(|now| now.is_some_and(|now| now.term > leader.term)).await;
    }

    /// `began`: the time of the first attempt. The first waits are short, since a transfer takes only milliseconds.
    pub(super) async fn wait_for_leader_change(&self, began: Instant) {
        let before = self.leader();
        let changed = self.wait_for_leader(|now| now != before.as_ref());
        // The leader may be the right one but not ready yet, so this returns after a short time even without a change.
        let _ = tokio::time::timeout((began.elapsed() / 8).clamp(RETRY_AFTER / 20, RETRY_AFTER), changed).await;
    }

    /// Time since a majority, including this manager, last answered; counted from `from` if none has answered since
    /// this manager became leader.
    fn quorum_silence(&self, from: Instant) -> Duration {
        self.with_metrics(|metrics| {
            if metrics.membership_config.membership().voter_ids().count() <= 1 {
                return Duration::ZERO;
            }
            metrics.last_quorum_acked.map_or(from.elapsed(), |acked| acked.elapsed())
        })
    }

    /// Returns the leader unless it is silent, or is this manager and has lost its majority. Without an election, Raft goes on
    /// naming the last one.
    pub(crate) fn live_leader(&self) -> Option<Leader> {
        self.leader().filter(|leader| match leader.is_self {
            true => self.quorum_silence(Instant::now()) < QUORUM_LOST_AFTER,
            false => self.network().contact.is_leader_alive(goat_system::clock::boot_ms()),
        })
    }

    /// Returns once a majority has been silent for [`QUORUM_LOST_AFTER`].
    pub(super) async fn quorum_lost(&self) {
        let from = Instant::now();
        loop {
            let left = QUORUM_LOST_AFTER.saturating_sub(self.quorum_silence(from));
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left).await;
        }
    }

    /// Fails before anything is written if the majority is lost and does not return soon: entries that are appended in
    /// the meantime could only be retried.
    pub(super) async fn await_quorum(&self) -> Result<(), Error> {
        let from = Instant::now();
        let is_lost = || self.quorum_silence(from) >= QUORUM_LOST_AFTER;
        if !is_lost() {
            return Ok(());
        }
        let mut metrics = self.metrics();
        let returns = async { while is_lost() && metrics.changed().await.is_ok() {} };
        tokio::time::timeout(QUORUM_RETURN_WAIT, returns).await.map_err(|_| Error::NoQuorum)
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::{ClusterId, ServiceId, ServiceSpec};
    use goat_core::state::command::{Action, ServiceChange};

    use goat_core::model::Version;

    use super::*;

    #[test]
    fn a_follower_reports_that_a_command_needs_a_newer_format() {
        let refused = Error::Format { needed: 3, in_use: 2 };
        let forwarded = Error::from_leader_status(&format_status(&refused, 3, 2));
        assert!(matches!(forwarded, Error::Format { needed: 3, in_use: 2 }), "{forwarded}");
        let misdirected = Error::from_leader_status(&Status::failed_precondition("the request is for another manager"));
        assert!(matches!(misdirected, Error::NotLeader), "{misdirected}");
        let broken = Error::from_leader_status(&Status::unavailable("the connection broke"));
        assert!(matches!(broken, Error::NoQuorum), "{broken}");
    }

    #[test]
    fn a_command_that_is_too_large_is_refused_with_its_size_and_the_limit() {
        let command = |action| Command { now_ms: 1, request: None, action };
        encoded(&command(Action::InitCluster { id: ClusterId::from_bits(1) })).expect("the size is within the limit");
        let change = |bytes: usize| {
            let env = [("A".to_owned(), "a".repeat(bytes))].into();
            let spec = Some(Box::new(ServiceSpec { env, ..ServiceSpec::default() }));
            ServiceChange { id: ServiceId::from_bits(1), seen_version: Version(0), spec }
        };
        let restore = |bytes| command(Action::restore_services(vec![change(bytes)]));
        encoded(&restore(MAX_COMMAND_BYTES - 2_000)).expect("the size is within the limit");
        let error = encoded(&restore(MAX_COMMAND_BYTES)).expect_err("the command is too large");
        assert!(matches!(error, Error::TooLarge { bytes } if bytes > MAX_COMMAND_BYTES), "{error}");
        let text = error.to_string();
        assert!(text.contains("over the limit of 1048576 bytes") && text.contains("split it"), "{text}");
    }
}
