//! Encoding of the state as rows, and loading it from rows.
//!
//! | key | value |
//! | --- | --- |
//! | `01` | cluster id, clock, applied index and other cluster-wide facts |
//! | `02` service (8 bytes) | service |
//! | `03` service, spec version (8 bytes) | an earlier spec of the service that tasks or revisions still refer to |
//! | `04` task | task |
//! | `05` node | node |
//! | `06` request | cached response with its version |
//! | `07` manager (8 bytes) | manager, removed ones included |
//! | `08` | certificate authorities and join secrets |
//! | `09` node | when the node was revoked (Unix ms, version) |
//! | `0a` client name | the client's certificates, and whether they are revoked |
//! | `0b` service | the service's revisions |
//! | `0c` service | the job's runs |
//! | `0d` | the key that encrypts secrets and configs |
//! | `0e` kind (1 byte), name | a secret or config, encrypted |
//!
//! Numbers are big-endian. Values are in [`crate::codec`]'s encoding.
//!
//! A hash of all rows, to compare the states of managers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::change::RowChange;
use super::requests::CachedResponse;
use super::revisions::Revisions;
use super::runs::Runs;
use super::{Client, Meta, RevokedNode, Service, State, clients, security};
use crate::codec;
use crate::model::{FileKind, Manager, Node, NodeId, RequestId, ServiceId, ServiceSpec, Task, TaskId};

const META: u8 = 1;
const SERVICE: u8 = 2;
const OLD_SPEC: u8 = 3;
const TASK: u8 = 4;
const NODE: u8 = 5;
const REQUEST: u8 = 6;
const MANAGER: u8 = 7;
const SECURITY: u8 = 8;
const REVOKED: u8 = 9;
const CLIENT: u8 = 10;
const REVISIONS: u8 = 11;
const RUNS: u8 = 12;
const FILE_KEY: u8 = 13;
const FILE: u8 = 14;

/// The table of a row, as far as other modules distinguish them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Table {
    Service,
    Task,
    Node,
    /// Any other table known to this build.
    Other,
}

impl Table {
    /// Returns the table of a key, or `None` if this build does not know it.
    pub fn of(key: &[u8]) -> Option<Self> {
        match *key.first()? {
            SERVICE => Some(Self::Service),
            TASK => Some(Self::Task),
            NODE => Some(Self::Node),
            META | OLD_SPEC | REQUEST | MANAGER | SECURITY | REVOKED | CLIENT | REVISIONS | RUNS | FILE_KEY | FILE => {
                Some(Self::Other)
            }
            _ => None,
        }
    }
}

/// The reason why rows cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Codec(#[from] codec::Error),
    #[error("unknown row key {0:02x?}; it was written by a newer build: upgrade this manager")]
    Key(Vec<u8>),
    #[error("the state's rows are inconsistent: {0}")]
    Inconsistent(String),
}

pub(super) fn meta_key() -> Vec<u8> {
    vec![META]
}

fn key(table: u8, id: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(9);
    key.push(table);
    key.extend(id.to_be_bytes());
    key
}

pub(super) fn service_key(id: ServiceId) -> Vec<u8> {
    key(SERVICE, id.bits())
}

pub(super) fn old_spec_key(id: ServiceId, version: u64) -> Vec<u8> {
    let mut key = key(OLD_SPEC, id.bits());
    key.extend(version.to_be_bytes());
    key
}

pub(super) fn task_key(id: TaskId) -> Vec<u8> {
    key(TASK, id.bits())
}

pub(super) fn node_key(id: NodeId) -> Vec<u8> {
    key(NODE, id.bits())
}

pub(super) fn request_key(id: RequestId) -> Vec<u8> {
    key(REQUEST, id.bits())
}

pub(super) fn manager_key(id: u64) -> Vec<u8> {
    key(MANAGER, id)
}

pub(super) fn revoked_key(id: NodeId) -> Vec<u8> {
    key(REVOKED, id.bits())
}

pub(super) fn client_key(name: &str) -> Vec<u8> {
    [&[CLIENT], name.as_bytes()].concat()
}

pub(super) fn revisions_key(id: ServiceId) -> Vec<u8> {
    key(REVISIONS, id.bits())
}

pub(super) fn runs_key(id: ServiceId) -> Vec<u8> {
    key(RUNS, id.bits())
}

/// The key of the row that contains the encryption key.
pub(super) fn file_key_key() -> Vec<u8> {
    vec![FILE_KEY]
}

pub(super) fn file_key(kind: FileKind, name: &str) -> Vec<u8> {
    [&[FILE, kind as u8], name.as_bytes()].concat()
}

pub(super) fn security_key() -> Vec<u8> {
    vec![SECURITY]
}

pub(super) fn revoked_row(id: NodeId, revoked: RevokedNode) -> RowChange {
    RowChange { key: revoked_key(id), value: Some(codec::encode(&revoked)) }
}

fn parse_u64(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

/// Returns [`State::newest_version`] if this row contains it.
pub fn newest_version_in(key: &[u8], value: &[u8]) -> Option<u64> {
    (key == meta_key()).then_some(())?;
    let meta: Meta = codec::decode("meta row", value).ok()?;
    Some(meta.index_base.saturating_add(meta.applied_index))
}

impl State {
    /// Loads a state from its rows, in any order.
    pub fn from_rows<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        rows: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, LoadError> {
        let mut state = Self::new();
        for (key, value) in rows {
            state.load_row(key.as_ref(), value.as_ref())?;
        }
        state.build_indexes()?;
        Ok(state)
    }

    fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let unknown = || LoadError::Key(key.iter().copied().take(32).collect());
        match key.split_first() {
            Some((&META, [])) => self.meta = codec::decode_checked("meta row", value)?,
            Some((&SERVICE, _)) => insert(&mut self.services, "service row", value, |service: &Service| service.id)?,
            Some((&OLD_SPEC, rest)) if rest.len() == 16 => {
                let service = parse_u64(&rest[..8]).ok_or_else(unknown)?;
                let version = parse_u64(&rest[8..]).ok_or_else(unknown)?;
                let spec: ServiceSpec = codec::decode("spec row", value)?;
                self.old_specs.insert((ServiceId::from_bits(service), version), Arc::new(spec));
            }
            Some((&TASK, _)) => insert(&mut self.tasks, "task row", value, |task: &Task| task.id)?,
            Some((&NODE, _)) => insert(&mut self.nodes, "node row", value, |node: &Node| node.id)?,
            Some((&MANAGER, _)) => insert(&mut self.managers, "manager row", value, |manager: &Manager| manager.id)?,
            Some((&REVOKED, rest)) => {
                let id = NodeId::from_bits(parse_u64(rest).ok_or_else(unknown)?);
                self.revoked.insert(id, codec::decode("revoked row", value)?);
            }
            Some((&CLIENT, _)) => {
                insert(&mut self.clients, "client row", value, |client: &Client| client.name.clone())?
            }
            Some((&REVISIONS, rest)) => {
                let id = ServiceId::from_bits(parse_u64(rest).ok_or_else(unknown)?);
                let revisions: Revisions = codec::decode("revisions row", value)?;
                self.revisions.insert(id, revisions);
            }
            Some((&RUNS, rest)) => {
                let id = ServiceId::from_bits(parse_u64(rest).ok_or_else(unknown)?);
                let runs: Runs = codec::decode("runs row", value)?;
                self.runs.insert(id, runs);
            }
            Some((&(FILE_KEY | FILE), _)) => self.files.load(key, value)?,
            Some((&SECURITY, [])) => self.security = Some(security::read(value)?),
            Some((&REQUEST, rest)) => {
                self.load_request(RequestId::from_bits(parse_u64(rest).ok_or_else(unknown)?), value)?;
            }
            _ => return Err(unknown()),
        }
        Ok(())
    }

    fn load_request(&mut self, id: RequestId, value: &[u8]) -> Result<(), LoadError> {
        let response: CachedResponse = codec::decode("request row", value)?;
        self.requests.insert(id, response, value.len());
        Ok(())
    }

    fn build_indexes(&mut self) -> Result<(), LoadError> {
        self.requests.sort();
        for service in self.services.values() {
            self.index.add_service(service);
        }
        for node in self.nodes.values() {
            self.index.add_node(node);
        }
        for task in self.tasks.values() {
            let Some(service) = self.services.get(&task.service) else {
                return Err(LoadError::Inconsistent(format!("task {} has no service {}", task.id, task.service)));
            };
            let is_old = service.spec_version != task.spec_version;
            if is_old && !self.old_specs.contains_key(&(task.service, task.spec_version)) {
                return Err(LoadError::Inconsistent(format!("the spec of task {} is missing", task.id)));
            }
            let tasks = &self.tasks;
            self.index.add_task(task, |id| tasks.get(&id).map_or(0, |task| task.attempt));
        }
        Ok(())
    }

    /// Returns all rows in key order.
    pub fn rows(&self) -> Vec<RowChange> {
        let row = |key, value| RowChange { key, value: Some(value) };
        let mut rows = vec![row(meta_key(), codec::encode(&self.meta))];
        rows.extend(self.services.values().map(|service| row(service_key(service.id), codec::encode(service))));
        rows.extend(
            self.old_specs
                .iter()
                .map(|((service, version), old)| row(old_spec_key(*service, *version), codec::encode(&**old))),
        );
        rows.extend(self.revisions.iter().map(|(id, revisions)| row(revisions_key(*id), codec::encode(revisions))));
        rows.extend(self.runs.iter().map(|(id, runs)| row(runs_key(*id), codec::encode(runs))));
        rows.extend(self.tasks.values().map(|task| row(task_key(task.id), codec::encode(task))));
        rows.extend(self.nodes.values().map(|node| row(node_key(node.id), codec::encode(node))));
        rows.extend(self.managers.values().map(|manager| row(manager_key(manager.id), codec::encode(manager))));
        rows.extend(self.revoked.iter().map(|(id, revoked)| revoked_row(*id, *revoked)));
        rows.extend(self.security.iter().map(security::row));
        rows.extend(self.clients.values().map(clients::row));
        rows.extend(self.files.key.iter().map(|key| row(file_key_key(), codec::encode(key))));
        let files = self.files.by_name.iter();
        rows.extend(files.map(|((kind, name), file)| row(file_key(*kind, name), codec::encode(&**file))));
        rows.extend(self.requests.iter().map(|(id, response)| row(request_key(*id), codec::encode(response))));
        rows.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        rows
    }

    pub(super) fn meta_row(meta: &Meta) -> RowChange {
        RowChange { key: meta_key(), value: Some(codec::encode(meta)) }
    }

    /// Returns a hash of all rows (FNV-1a). It is equal on managers that have applied the same commands.
    pub fn hash(&self) -> u64 {
        let mut hash = RowHash::default();
        for row in self.rows() {
            hash.add(&row.key, row.value.as_deref().unwrap_or_default());
        }
        hash.finish()
    }
}

/// Decodes a row that contains its own key, and adds it to its table.
fn insert<K: Ord, V: DeserializeOwned>(
    table: &mut BTreeMap<K, V>,
    what: &'static str,
    value: &[u8],
    key: impl Fn(&V) -> K,
) -> Result<(), LoadError> {
    let row: V = codec::decode(what, value)?;
    table.insert(key(&row), row);
    Ok(())
}

/// Computes [`State::hash`] from rows in key order, such as rows read from disk.
#[derive(Debug, Clone, Copy)]
pub struct RowHash(u64);

impl Default for RowHash {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl RowHash {
    /// Adds the next row.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        for byte in key.iter().chain(value) {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    /// Returns the hash of all rows so far.
    pub const fn finish(self) -> u64 {
        self.0
    }
}
