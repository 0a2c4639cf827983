//! Converts the assignments of a worker to messages of bounded size. Pure.
//!
//! A [`Batch`] is collected while the state is locked and encoded afterwards: encoding the specs of a large node takes
//! milliseconds. The tasks of a batch are sorted by service, and each message contains the spec of a service and
//! version once.

use std::iter::Peekable;
use std::sync::Arc;
use std::vec;

use goat_core::assignments::{NodeTask, SentAssignments};
use goat_core::endpoints::addresses_of;
use goat_core::model::{NodeId, ServiceSpec, TaskId, TaskState};
use goat_core::state::State;
use goat_core::state::command::TaskReport;
use goat_proto::v1::{self, manager_message};
use goat_proto::{MAX_MESSAGE_BYTES, convert};
use prost::Message as _;

use crate::raft::machine::trace_links::{self, TraceLinks};

/// A message with assignments ends with the one that exceeds this size. Lease grants are sent between two messages, so
/// a message must not take long on a slow link.
const CHUNK_BYTES: usize = 128 << 10;
/// Ids of removed tasks in one message, 14 bytes each.
const REMOVED_PER_CHUNK: usize = 5_000;
/// Space for the other fields of a full set that is sent as a single message.
const ENVELOPE_BYTES: usize = 4 << 10;

/// The assignments that the worker has received.
#[derive(Debug)]
pub(crate) struct AssignmentTracker {
    /// Whether the worker supports full sets in several messages, and shared specs.
    is_chunked: bool,
    sequence: u64,
    sent: SentAssignments,
}

/// One task of a batch.
#[derive(Debug)]
struct Item {
    assignment: v1::Assignment,
    spec: Arc<ServiceSpec>,
}

/// Assignments to send, not encoded yet.
#[derive(Debug)]
pub(crate) struct Batch {
    /// Whether this is the full set, which replaces everything that was sent before.
    is_full: bool,
    has_started: bool,
    set: Peekable<vec::IntoIter<Item>>,
    removed: Vec<TaskId>,
}

/// The full set does not fit into the single message that the worker's version needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the assignments of this worker have {bytes} bytes, over the limit of {MAX_MESSAGE_BYTES} for the single message \
     that its version supports: upgrade goat-worker on it"
)]
pub(crate) struct TooLarge {
    bytes: usize,
}

impl Batch {
    fn new(is_full: bool, mut set: Vec<Item>, removed: Vec<TaskId>) -> Self {
        let key = |item: &Item| (item.assignment.service_id.clone(), item.assignment.spec_version);
        set.sort_by_cached_key(key);
        Self { is_full, has_started: false, set: set.into_iter().peekable(), removed }
    }

    /// Removes the held tasks, for a worker that would start them at once. Returns reports that they are prepared, so that
    /// their incumbents stop as they did before there were successors.
    pub(crate) fn withhold_held_tasks(&mut self, now_ms: u64) -> Vec<TaskReport> {
        let (held, others): (Vec<Item>, Vec<Item>) = self.set.by_ref().partition(|item| item.assignment.is_held);
        self.set = others.into_iter().peekable();
        let report = |task| TaskReport {
            task,
            state: TaskState::Starting,
            exit_code: None,
            reason: None,
            error: None,
            container_id: None,
            at_ms: now_ms,
        };
        held.iter().filter_map(|item| item.assignment.task_id.parse().ok()).map(report).collect()
    }

    /// Whether the whole batch has been converted to messages.
    fn is_finished(&mut self) -> bool {
        self.set.peek().is_none() && self.removed.is_empty() && (self.has_started || !self.is_full)
    }
}

impl AssignmentTracker {
    pub(crate) fn new(node: NodeId, is_chunked: bool) -> Self {
        Self { is_chunked, sequence: 0, sent: SentAssignments::new(node) }
    }

    /// The full set: the first batch of a session, and the next one whenever changes were missed.
    pub(crate) fn full(&mut self, state: &State, trace_links: &TraceLinks) -> Batch {
        Batch::new(true, items(state, self.sent.full(state), trace_links), Vec::new())
    }

    /// The changes of these tasks; may be empty.
    pub(crate) fn changes(
        &mut self,
        state: &State,
        dirty: impl IntoIterator<Item = TaskId>,
        trace_links: &TraceLinks,
    ) -> Batch {
        let (set, removed) = self.sent.changes(state, dirty);
        Batch::new(false, items(state, set, trace_links), removed)
    }

    /// The next message of a batch; `None` after the last.
    ///
    /// # Errors
    /// [`TooLarge`], only for workers of an older version.
    pub(crate) fn next_message(&mut self, batch: &mut Batch) -> Result<Option<manager_message::Message>, TooLarge> {
        if batch.is_finished() {
            return Ok(None);
        }
        self.sequence += 1;
        let sequence = self.sequence;
        if !batch.is_full {
            let cut = batch.removed.len().saturating_sub(REMOVED_PER_CHUNK);
            let removed: Vec<String> = batch.removed.drain(cut..).map(|id| id.to_string()).collect();
            let (set, specs) = self.chunk(&mut batch.set, removed.len() * 14, CHUNK_BYTES);
            return Ok(Some(manager_message::Message::Changes(v1::AssignmentChanges {
                sequence,
                set,
                removed,
                specs,
            })));
        }
        let continues = std::mem::replace(&mut batch.has_started, true);
        let max_bytes = if self.is_chunked { CHUNK_BYTES } else { MAX_MESSAGE_BYTES - ENVELOPE_BYTES };
        let (tasks, specs) = self.chunk(&mut batch.set, 0, max_bytes);
        let more = batch.set.peek().is_some();
        if more && !self.is_chunked {
            let left = batch.set.by_ref().map(|item| with_spec(item).encoded_len()).sum::<usize>();
            return Err(TooLarge { bytes: max_bytes + left });
        }
        Ok(Some(manager_message::Message::Assignments(v1::Assignments { sequence, tasks, continues, more, specs })))
    }

    /// Takes as many items as fit into `max_bytes`, but at least one.
    fn chunk(
        &self,
        items: &mut Peekable<vec::IntoIter<Item>>,
        mut bytes: usize,
        max_bytes: usize,
    ) -> (Vec<v1::Assignment>, Vec<v1::SharedSpec>) {
        let (mut set, mut specs): (Vec<_>, Vec<v1::SharedSpec>) = (Vec::new(), Vec::new());
        let mut last: Option<Arc<ServiceSpec>> = None;
        while let Some(item) = items.peek() {
            let is_shared = self.is_chunked && last.as_ref().is_some_and(|last| Arc::ptr_eq(last, &item.spec));
            let spec = (!is_shared).then(|| convert::assigned_spec(&item.spec));
            let spec_bytes = spec.as_ref().map_or(0, |spec| spec.encoded_len() + OVERHEAD_BYTES);
            bytes += item.assignment.encoded_len() + OVERHEAD_BYTES + spec_bytes;
            if bytes > max_bytes && !set.is_empty() {
                break;
            }
            let Some(Item { mut assignment, spec: shared }) = items.next() else { break };
            match spec {
                Some(spec) if self.is_chunked => {
                    let (service_id, spec_version) = (assignment.service_id.clone(), assignment.spec_version);
                    specs.push(v1::SharedSpec { service_id, spec_version, spec: Some(spec) });
                }
                spec => assignment.spec = spec,
            }
            last = Some(shared);
            set.push(assignment);
        }
        (set, specs)
    }
}

/// Overhead of an assignment in a message: tags and lengths, an id and a version.
const OVERHEAD_BYTES: usize = 40;

fn with_spec(item: Item) -> v1::Assignment {
    v1::Assignment { spec: Some(convert::assigned_spec(&item.spec)), ..item.assignment }
}

fn items(state: &State, tasks: Vec<NodeTask<'_>>, trace_links: &TraceLinks) -> Vec<Item> {
    let item = |NodeTask { task, service, spec, desired, lease, is_held }| {
        let mut assignment = convert::assignment(&state.with_borrowed(task), &service.spec.name, desired);
        assignment.is_held = is_held && desired == goat_core::model::Desired::Running;
        assignment.arriving_volumes = state.arriving_volumes(task);
        assignment.resumed_container = state.resumed_container(task).unwrap_or_default().into();
        assignment.updated_archives = goat_core::volumes::node_data::updated_archives(state, task);
        assignment.is_job = spec.job.is_some();
        assignment.archive_servers = goat_core::volumes::job_archives::archive_servers(state, spec).collect();
        let lives = goat_core::state::lives_of(state, task).into_iter();
        assignment.volume_lives = lives.map(|(name, life)| (name, life.to_string())).collect();
        assignment.may_load_long = goat_core::volumes::node_data::may_load_long(state, task, spec);
        assignment.records_use = state.counts_uses_of(spec);
        assignment.lease_policy = lease.policy.map(convert::WireEnum::wire_name).unwrap_or_default().into();
        assignment.unconfirmed_version = lease.unconfirmed_version.map_or(0, |version| version.0);
        assignment.docker_name = spec.unusual_task_name(task.slot, task.node, task.id).unwrap_or_default();
        assignment.has_cluster_api =
            spec.mounts_docker_socket() && task.node.is_some_and(|node| state.shares_docker_api_with(node));
        assignment.is_api_for_viewers = assignment.has_cluster_api && state.settings().is_docker_api_read_only;
        assignment.addresses = addresses_of(state, task).into_iter().map(Into::into).collect();
        let required = goat_core::state::required_data(state, task).into_iter();
        assignment.required_data = required
            .map(|data| v1::RequiredData { source: data.source, node: data.node_name, is_marked: data.is_marked })
            .collect();
        if let Some(version) = trace_links::causing_version(task, service) {
            assignment.traceparent = trace_links.assignment_header(version, &assignment.task_id).unwrap_or_default();
        }
        Item { assignment, spec: spec.clone() }
    };
    tasks.into_iter().map(item).collect()
}

#[cfg(test)]
mod tests;
