//! The replicated state: tables, their indexes, and the commands that change them.
//!
//! Only `apply` writes. It is total and deterministic: the same commands in the same order produce the same rows on
//! every manager, and a stale or invalid command returns a refusal.

mod access;
mod actions;
mod address_plan;
mod addresses;
mod apply;
mod audit;
pub mod change;
mod clients;
mod cluster;
pub mod command;
mod files;
mod formats;
mod handovers;
mod images;
mod index;
mod keys;
mod managers;
mod namespaces;
mod networks;
mod node_index;
mod nodes;
mod notices;
mod plan_steps;
mod queries;
mod readopt;
mod reports;
mod requests;
mod restore;
mod restore_services;
mod revisions;
mod revocations;
mod rivals;
mod routes;
mod rows;
mod runs;
mod security;
mod services;
mod slices;
mod task_leases;
mod updates;
mod volumes;

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{FIRST_FORMAT, SECOND_RELEASE_FORMAT, Versioned, is_default};
use crate::lease::scale::LeaseScale;
use crate::model::backup::VolumeBackups;
use crate::model::certificate::Certificate;
use crate::model::route::RouteSettings;
use crate::model::{
    ClusterId, FileKind, KeyRing, Manager, Node, NodeId, PushedImage, RequestId, Resources, ServiceId, ServiceSpec,
    StoredFile, Task, TaskId, TaskState, Version,
};
use apply::Apply;
use change::{ChangeSet, RowChange};
use command::{Command, Outcome};
use files::Files;
use index::Indexes;
use requests::Requests;
use revisions::Revisions;
use revocations::RevokedNode;
use runs::Runs;

pub use access::{Denial, grant_of, needs_role};
pub use address_plan::{AddressPlan, AddressRow};
pub use audit::AuditLog;
pub use clients::{Client, FIRST_CLIENT_NAME, MAX_CLIENT_NAME_BYTES, MAX_CLIENTS};
pub use cluster::{Freeze, Settings, SettingsChange};
pub(crate) use handovers::{CRASH_LOOP_FAILURES, borrow_from, has_wanted_spec};
pub use index::NodeUse;
pub use keys::{LoadError, Table};
pub use managers::MAX_MANAGERS;
pub use nodes::MAX_REVOKED_NODES;
pub(crate) use queries::allows_node;
pub use reports::is_new_report;
pub use requests::{CACHED_RESPONSE_TTL_MS, MAX_CACHED_RESPONSE_BYTES, MIN_CACHED_RESPONSES};
pub use restore::PendingRestore;
pub use revisions::can_keep_tasks;
pub use rows::{RowHash, newest_version_in};
pub use security::{Rotation, Security};
pub use slices::AddressClaims;
pub use task_leases::confirmed_task;
pub(crate) use volumes::earlier_nodes;
pub use volumes::reports::is_new_volume;
pub use volumes::required_data;
pub use volumes::{VolumeHome, Volumes, lives_of, volumes_of};

/// The position of a command in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
}

/// A service's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub spec: Arc<ServiceSpec>,
    /// The version at which the spec last changed in a way that requires new tasks. Scaling does not change it.
    pub spec_version: Version,
    /// Whether the service is being removed. The row is deleted with the last task.
    pub removed: bool,
    pub created_at_ms: u64,
    pub updated_at_ms: u64,
    /// The version of the last change.
    pub version: Version,
    /// The settings before the last change, if that has replaced no tasks. See [`Self::spec_before_settings`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_settings: Option<Arc<ServiceSpec>>,
}

/// The cluster-wide record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Meta {
    cluster: Option<ClusterId>,
    clock_ms: u64,
    applied_index: u64,
    #[serde(default)]
    freeze: Option<Freeze>,
    /// `None` means the first format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    format: Option<u8>,
    /// Offset from log indexes to versions. Versions and fencing tokens must keep growing even if the log does not:
    /// after a recovery, and after the rows of another log were restored.
    #[serde(default, skip_serializing_if = "is_default")]
    index_base: u64,
    /// Lower bound of the next manager's id; 0 for none.
    #[serde(rename = "next_manager", default, skip_serializing_if = "is_default")]
    next_manager_id: u64,
    /// The highest number that a node has had.
    #[serde(default, skip_serializing_if = "is_default")]
    last_node_number: u32,
    #[serde(rename = "restored", default, skip_serializing_if = "Option::is_none")]
    pending_restore: Option<PendingRestore>,
    #[serde(default, skip_serializing_if = "is_default")]
    settings: Settings,
    #[serde(default, skip_serializing_if = "is_default")]
    lease_scale: LeaseScale,
    /// Services that were created before this time (Unix ms) are older than [`crate::codec::SAFETY_FORMAT`].
    #[serde(default, skip_serializing_if = "is_default")]
    data_guarded_since_ms: u64,
}

impl Versioned for Meta {
    /// Every program that opens the directory reads this row first, so a build that is too old notices immediately.
    fn format(&self) -> u8 {
        self.format.unwrap_or(FIRST_FORMAT)
    }
}

impl Versioned for Service {
    fn format(&self) -> u8 {
        if self.previous_settings.is_some() { crate::codec::SAFETY_FORMAT } else { self.spec.format() }
    }
}

/// All tables with their indexes.
#[derive(Debug, Clone, Default)]
pub struct State {
    meta: Meta,
    services: BTreeMap<ServiceId, Service>,
    /// Earlier specs that tasks, ended ones in the history included, or revisions still refer to.
    old_specs: BTreeMap<(ServiceId, Version), Arc<ServiceSpec>>,
    revisions: BTreeMap<ServiceId, Revisions>,
    runs: BTreeMap<ServiceId, Runs>,
    /// Boxed, because the nodes of the tree are often half empty and move their values.
    tasks: BTreeMap<TaskId, Box<Task>>,
    nodes: BTreeMap<NodeId, Node>,
    managers: BTreeMap<u64, Manager>,
    /// Removed nodes whose certificates may still be valid.
    revoked: BTreeMap<NodeId, RevokedNode>,
    /// `None` if the managers run with `--plaintext`.
    security: Option<Security>,
    /// By name.
    clients: BTreeMap<String, Client>,
    /// Shared with copies of the state until it changes.
    audit: Arc<AuditLog>,
    files: Files,
    volumes: Volumes,
    transfers: volumes::transfers::Transfers,
    /// By the name of their volume.
    backups: BTreeMap<String, VolumeBackups>,
    notices: notices::Notices,
    /// By digest.
    images: BTreeMap<String, PushedImage>,
    route_settings: RouteSettings,
    /// By name.
    certificates: BTreeMap<String, Certificate>,
    address_plan: AddressPlan,
    requests: Requests,
    index: Indexes,
}

impl State {
    /// Creates an empty state.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the log index of the last applied command; 0 if there is none.
    pub const fn applied_index(&self) -> u64 {
        self.meta.applied_index
    }

    /// Returns the largest version or fencing token that a row may have. A command at log index `i` has the version `i`
    /// plus the offsets that recoveries and restores have added.
    pub const fn newest_version(&self) -> Version {
        self.version_at(self.meta.applied_index)
    }

    /// Returns the version of the rows that the command at this log index writes, if no recovery has happened since.
    pub const fn version_at(&self, index: u64) -> Version {
        Version(self.meta.index_base.saturating_add(index))
    }

    /// Returns the replicated clock (Unix ms): the largest time that any command carried.
    pub const fn clock_ms(&self) -> u64 {
        self.meta.clock_ms
    }

    /// Returns the cluster's id; `None` before `InitCluster`.
    pub const fn cluster_id(&self) -> Option<ClusterId> {
        self.meta.cluster
    }

    /// Returns the newest format that commands and rows may have.
    pub fn format(&self) -> u8 {
        Versioned::format(&self.meta)
    }

    /// Whether commands are still applied by the rules of the first release.
    pub fn has_first_format(&self) -> bool {
        self.format() < SECOND_RELEASE_FORMAT
    }

    /// Returns the certificate authorities and join secrets; `None` if the managers run with `--plaintext`.
    pub const fn security(&self) -> Option<&Security> {
        self.security.as_ref()
    }

    pub const fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    pub const fn settings(&self) -> Settings {
        self.meta.settings
    }

    /// Returns the announced outage, if there is one.
    pub const fn freeze(&self) -> Option<Freeze> {
        self.meta.freeze
    }

    /// Returns all services, including removed ones that still have tasks.
    pub fn services(&self) -> impl ExactSizeIterator<Item = &Service> {
        self.services.values()
    }

    pub fn service(&self, id: ServiceId) -> Option<&Service> {
        self.services.get(&id)
    }

    pub fn service_by_name(&self, name: &str) -> Option<&Service> {
        self.index.service_names.get(name).and_then(|id| self.services.get(id))
    }

    /// Returns all tasks, including ended ones in the history.
    pub fn tasks(&self) -> impl ExactSizeIterator<Item = &Task> {
        self.tasks.values().map(AsRef::as_ref)
    }

    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.tasks.get(&id).map(AsRef::as_ref)
    }

    /// Returns the slots of a service that have or had a task, in order, each with its tasks from oldest to newest.
    pub fn slots(&self, service: ServiceId) -> impl Iterator<Item = (u32, &[TaskId])> {
        self.index.slots.get(&service).into_iter().flatten().map(|(slot, tasks)| (*slot, tasks.as_slice()))
    }

    /// Returns the tasks of a slot from oldest to newest.
    pub fn slot(&self, service: ServiceId, slot: u32) -> &[TaskId] {
        self.index.slots.get(&service).and_then(|slots| slots.get(&slot)).map_or(&[], Vec::as_slice)
    }

    /// Like [`Self::slot`], with the rows.
    pub(crate) fn tasks_of_slot(
        &self,
        service: ServiceId,
        slot: u32,
    ) -> impl DoubleEndedIterator<Item = &Task> + Clone {
        self.slot(service, slot).iter().filter_map(|id| self.task(*id))
    }

    /// Returns the tasks of a service ordered by slot, each slot's from oldest to newest.
    pub fn tasks_of_service(&self, service: ServiceId) -> impl Iterator<Item = &Task> {
        self.slots(service).flat_map(|(_, tasks)| tasks).filter_map(|id| self.task(*id))
    }

    /// Returns the tasks of a node, including ended ones in the history, ordered by id.
    pub fn tasks_of_node(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        self.tasks_of_node_in(node, ..)
    }

    /// Returns the tasks that should run and have no node yet, ordered by id.
    pub fn pending(&self) -> impl ExactSizeIterator<Item = TaskId> {
        self.index.pending.iter().copied()
    }

    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.values()
    }

    /// Returns all other nodes in a ring that starts after `id`, so that every node gets different neighbours first.
    pub fn nodes_after(&self, id: NodeId) -> impl Iterator<Item = &Node> {
        let after = self.nodes.range((Bound::Excluded(id), Bound::Unbounded));
        after.chain(self.nodes.range(..id)).map(|(_, node)| node)
    }

    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    pub fn node_by_name(&self, name: &str) -> Option<&Node> {
        self.index.node_names.get(name).and_then(|id| self.nodes.get(id))
    }

    /// Whether the node was removed or revoked and its certificate may still be valid.
    pub fn is_revoked(&self, id: NodeId) -> bool {
        self.revoked.contains_key(&id)
    }

    /// Returns the resources and ports that a node's tasks hold.
    pub fn node_use(&self, node: NodeId) -> &NodeUse {
        static NOTHING: std::sync::LazyLock<NodeUse> = std::sync::LazyLock::new(NodeUse::default);
        self.index.node_use.get(&node).unwrap_or(&NOTHING)
    }

    /// Returns the resources reserved on a node.
    pub fn reserved_on(&self, node: NodeId) -> Resources {
        self.node_use(node).reserved
    }

    /// Returns the number of tasks in each state, including ended ones in the history. States without a task are
    /// omitted.
    pub const fn tasks_by_state(&self) -> &BTreeMap<TaskState, usize> {
        &self.index.by_state
    }

    /// Returns the number of running tasks of a service.
    pub fn running(&self, service: ServiceId) -> u32 {
        self.index.running.get(&service).copied().unwrap_or(0)
    }

    /// Returns all known clients, ordered by name.
    pub fn clients(&self) -> impl ExactSizeIterator<Item = &Client> {
        self.clients.values()
    }

    pub fn client(&self, name: &str) -> Option<&Client> {
        self.clients.get(name)
    }

    /// Whether certificates of this name are rejected.
    pub fn is_client_revoked(&self, name: &str) -> bool {
        self.clients.get(name).is_some_and(|client| client.revoked_at_ms.is_some())
    }

    /// Returns the keys that encrypt secrets and configs; `None` before the first one.
    pub const fn key_ring(&self) -> Option<&KeyRing> {
        self.files.key.as_ref()
    }

    /// Returns the files of a kind, ordered by name.
    pub fn files(&self, kind: FileKind) -> impl Iterator<Item = &Arc<StoredFile>> {
        self.files
            .by_name
            .range((kind, String::new())..)
            .map(|(_, file)| file)
            .take_while(move |file| file.kind == kind)
    }

    pub fn file(&self, kind: FileKind, name: &str) -> Option<&Arc<StoredFile>> {
        self.files.by_name.get(&(kind, name.to_owned()))
    }

    /// Returns all managers ordered by id, removed ones included.
    pub fn managers(&self) -> impl Iterator<Item = &Manager> {
        self.managers.values()
    }

    /// Returns a manager, or `None` if it never existed or was removed long ago.
    pub fn manager(&self, id: u64) -> Option<&Manager> {
        self.managers.get(&id)
    }

    /// Returns the lower bound of the next manager's id; 0 if there is none. Lost managers may have assigned lower ids.
    pub const fn next_manager_id(&self) -> u64 {
        self.meta.next_manager_id
    }

    /// Returns the restore in progress, if workers may still run tasks that the state does not contain.
    pub const fn pending_restore(&self) -> Option<PendingRestore> {
        self.meta.pending_restore
    }

    /// Returns the cached response to a request.
    pub fn cached_response(&self, request: RequestId) -> Option<&Outcome> {
        self.requests.get(request)
    }

    /// Returns the removed or revoked nodes whose certificates may still be valid.
    pub fn revoked_nodes(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.revoked.keys().copied()
    }

    /// Returns the services whose ids are within bounds, ordered by id.
    pub fn services_in(&self, bounds: impl RangeBounds<ServiceId>) -> impl Iterator<Item = &Service> {
        self.services.range(bounds).map(|(_, service)| service)
    }

    /// Returns the tasks whose ids are within bounds, ordered by id.
    pub fn tasks_in(&self, bounds: impl RangeBounds<TaskId>) -> impl Iterator<Item = &Task> {
        self.tasks.range(bounds).map(|(_, task)| &**task)
    }

    /// Returns the tasks of [`State::pending`] whose ids are within bounds.
    pub fn pending_in(&self, bounds: impl RangeBounds<TaskId>) -> impl Iterator<Item = TaskId> {
        self.index.pending.range(bounds).copied()
    }

    /// Returns the slots of a service that are within bounds and have or had a task, in order.
    pub fn slots_in(
        &self,
        service: ServiceId,
        bounds: impl RangeBounds<u32>,
    ) -> impl DoubleEndedIterator<Item = (u32, &[TaskId])> {
        let bounds = (bounds.start_bound().cloned(), bounds.end_bound().cloned());
        let is_empty = matches!(bounds, (Bound::Included(from), Bound::Included(to)) if from > to);
        let slots = self.index.slots.get(&service).filter(|_| !is_empty);
        slots.into_iter().flat_map(move |slots| slots.range(bounds)).map(|(slot, tasks)| (*slot, tasks.as_slice()))
    }

    /// Returns the tasks of a node whose ids are within bounds, ordered by id.
    pub fn tasks_of_node_in(&self, node: NodeId, bounds: impl RangeBounds<TaskId>) -> impl Iterator<Item = &Task> {
        let bounds = (bounds.start_bound().cloned(), bounds.end_bound().cloned());
        let ids = self.index.by_node.get(&node).into_iter().flat_map(move |tasks| tasks.range(bounds));
        ids.filter_map(|id| self.task(*id))
    }

    /// Returns the nodes whose ids are within bounds, ordered by id.
    pub fn nodes_in(&self, bounds: impl RangeBounds<NodeId>) -> impl Iterator<Item = &Node> {
        self.nodes.range(bounds).map(|(_, node)| node)
    }

    /// Applies a command. Appends the changed rows to `rows` and returns the outcome and the change set.
    pub fn apply(&mut self, at: LogPosition, command: &Command, rows: &mut Vec<RowChange>) -> (Outcome, ChangeSet) {
        self.meta.applied_index = at.index;
        self.meta.clock_ms = self.meta.clock_ms.max(command.now_ms);
        rows.push(Self::meta_row(&self.meta));
        if let Some(first) = command.request.and_then(|id| self.requests.get(id)) {
            return (first.clone(), ChangeSet { index: at.index, term: at.term, ..ChangeSet::default() });
        }
        let now_ms = self.meta.clock_ms;
        let changes = ChangeSet { index: at.index, term: at.term, at_ms: now_ms, ..ChangeSet::default() };
        // Versions continue above those of existing rows. The change set keeps the log's own index.
        let version = self.version_at(at.index);
        let mut apply = Apply { state: self, version, now_ms, rows, changes };
        let outcome = match actions::execute(&mut apply, &command.action) {
            Ok(answer) => Outcome::Done(answer),
            Err(refusal) => Outcome::Refused(refusal),
        };
        runs::follow_command(&mut apply, command, &outcome);
        volumes::transfers::follow_command(&mut apply);
        namespaces::follow_command(&mut apply);
        if let Some(request) = command.request {
            requests::cache_response(&mut apply, request, outcome.clone());
        }
        (outcome, apply.changes)
    }
}
