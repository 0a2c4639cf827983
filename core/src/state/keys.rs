//! The keys of the rows.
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
//! | `0a` client name | the client's role, its certificates, and whether they are revoked |
//! | `0b` service | the service's revisions |
//! | `0c` service | the job's runs |
//! | `0d` | the key that encrypts secrets and configs |
//! | `0e` kind (1 byte), name | a secret, a config or the key of a certificate, encrypted |
//! | `0f` node, name | a local volume |
//! | `10` IPv4 address | a network, a virtual IP or a slice |
//! | `11` digest | a pushed image |
//! | `12` | the settings of routes, unless they are the defaults |
//! | `13` name | a certificate with its order |
//! | `14` transfer | a move, a backup or a restore |
//! | `15` volume name | the settings and the last result of its backups |
//! | `16` | the webhook, if there is one |
//! | `17` number (8 bytes) | a notice that waits for its delivery |
//! | `18` number (8 bytes) | an entry of the audit log |
//!
//! Numbers are big-endian. Values are in [`crate::codec`]'s encoding.

use crate::codec;
use crate::model::{FileKind, NodeId, RequestId, ServiceId, TaskId, TransferId, Version};

pub(super) const META: u8 = 1;
pub(super) const SERVICE: u8 = 2;
pub(super) const OLD_SPEC: u8 = 3;
pub(super) const TASK: u8 = 4;
pub(super) const NODE: u8 = 5;
pub(super) const REQUEST: u8 = 6;
pub(super) const MANAGER: u8 = 7;
pub(super) const SECURITY: u8 = 8;
pub(super) const REVOKED: u8 = 9;
pub(super) const CLIENT: u8 = 10;
pub(super) const REVISIONS: u8 = 11;
pub(super) const RUNS: u8 = 12;
pub(super) const FILE_KEY: u8 = 13;
pub(super) const FILE: u8 = 14;
pub(super) const VOLUME: u8 = 15;
pub(super) const ADDRESS: u8 = 16;
pub(super) const IMAGE: u8 = 17;
pub(super) const ROUTE_SETTINGS: u8 = 18;
pub(super) const CERTIFICATE: u8 = 19;
pub(super) const TRANSFER: u8 = 20;
pub(super) const BACKUPS: u8 = 21;
pub(super) const WEBHOOK: u8 = 22;
pub(super) const NOTICE: u8 = 23;
pub(super) const AUDIT: u8 = 24;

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
            META | OLD_SPEC | REQUEST | MANAGER | SECURITY | REVOKED | CLIENT | REVISIONS | RUNS | FILE_KEY | FILE
            | VOLUME | ADDRESS | IMAGE | ROUTE_SETTINGS | CERTIFICATE | TRANSFER | BACKUPS | WEBHOOK | NOTICE
            | AUDIT => Some(Self::Other),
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

pub(super) fn key(table: u8, id: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(9);
    key.push(table);
    key.extend(id.to_be_bytes());
    key
}

pub(super) fn service_key(id: ServiceId) -> Vec<u8> {
    key(SERVICE, id.bits())
}

pub(super) fn old_spec_key(id: ServiceId, version: Version) -> Vec<u8> {
    let mut key = key(OLD_SPEC, id.bits());
    key.extend(version.0.to_be_bytes());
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

pub(super) fn volume_key(name: &str, node: NodeId) -> Vec<u8> {
    [&key(VOLUME, node.bits()), name.as_bytes()].concat()
}

pub(super) fn address_key(address: std::net::Ipv4Addr) -> Vec<u8> {
    [&[ADDRESS][..], &address.octets()].concat()
}

pub(super) fn image_key(digest: &str) -> Vec<u8> {
    [&[IMAGE], digest.as_bytes()].concat()
}

pub(super) fn security_key() -> Vec<u8> {
    vec![SECURITY]
}

pub(super) fn route_settings_key() -> Vec<u8> {
    vec![ROUTE_SETTINGS]
}

pub(super) fn certificate_row_key(name: &str) -> Vec<u8> {
    [&[CERTIFICATE], name.as_bytes()].concat()
}

pub(super) fn transfer_key(id: TransferId) -> Vec<u8> {
    key(TRANSFER, id.bits())
}

pub(super) fn backups_key(volume: &str) -> Vec<u8> {
    [&[BACKUPS], volume.as_bytes()].concat()
}

pub(super) fn webhook_key() -> Vec<u8> {
    vec![WEBHOOK]
}

pub(super) fn notice_key(number: u64) -> Vec<u8> {
    key(NOTICE, number)
}

pub(super) fn audit_key(number: u64) -> Vec<u8> {
    key(AUDIT, number)
}
