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

use std::net::Ipv4Addr;

use serde::Serialize;

use super::change::RowChange;
use crate::codec::{self, Versioned};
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

/// The key of a row.
#[derive(Debug, Clone, Copy)]
pub(super) enum Key<'a> {
    Meta,
    Service(ServiceId),
    OldSpec(ServiceId, Version),
    Task(TaskId),
    Node(NodeId),
    Request(RequestId),
    Manager(u64),
    Security,
    Revoked(NodeId),
    Client(&'a str),
    Revisions(ServiceId),
    Runs(ServiceId),
    EncryptionKeys,
    File(FileKind, &'a str),
    Volume(&'a str, NodeId),
    Address(Ipv4Addr),
    Image(&'a str),
    RouteSettings,
    Certificate(&'a str),
    Transfer(TransferId),
    Backups(&'a str),
    Webhook,
    Notice(u64),
    Audit(u64),
}

impl Key<'_> {
    pub fn bytes(self) -> Vec<u8> {
        let numbered = |table: u8, number: u64| [&[table][..], &number.to_be_bytes()].concat();
        let named = |prefix: &[u8], name: &str| [prefix, name.as_bytes()].concat();
        match self {
            Self::Meta => vec![META],
            Self::Service(id) => numbered(SERVICE, id.bits()),
            Self::OldSpec(id, version) => [numbered(OLD_SPEC, id.bits()), version.0.to_be_bytes().into()].concat(),
            Self::Task(id) => numbered(TASK, id.bits()),
            Self::Node(id) => numbered(NODE, id.bits()),
            Self::Request(id) => numbered(REQUEST, id.bits()),
            Self::Manager(id) => numbered(MANAGER, id),
            Self::Security => vec![SECURITY],
            Self::Revoked(id) => numbered(REVOKED, id.bits()),
            Self::Client(name) => named(&[CLIENT], name),
            Self::Revisions(id) => numbered(REVISIONS, id.bits()),
            Self::Runs(id) => numbered(RUNS, id.bits()),
            Self::EncryptionKeys => vec![FILE_KEY],
            Self::File(kind, name) => named(&[FILE, kind as u8], name),
            Self::Volume(name, node) => named(&numbered(VOLUME, node.bits()), name),
            Self::Address(address) => [&[ADDRESS][..], &address.octets()].concat(),
            Self::Image(digest) => named(&[IMAGE], digest),
            Self::RouteSettings => vec![ROUTE_SETTINGS],
            Self::Certificate(name) => named(&[CERTIFICATE], name),
            Self::Transfer(id) => numbered(TRANSFER, id.bits()),
            Self::Backups(volume) => named(&[BACKUPS], volume),
            Self::Webhook => vec![WEBHOOK],
            Self::Notice(number) => numbered(NOTICE, number),
            Self::Audit(number) => numbered(AUDIT, number),
        }
    }

    /// Returns the change that writes the row.
    pub fn write(self, value: &(impl Serialize + Versioned)) -> RowChange {
        RowChange { key: self.bytes(), value: Some(codec::encode(value)) }
    }

    /// Returns the change that deletes the row.
    pub fn delete(self) -> RowChange {
        RowChange { key: self.bytes(), value: None }
    }
}
