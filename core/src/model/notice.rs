//! Notices: the events that the cluster posts to its webhook. A notice is replicated until the receiver has accepted it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::StoredFile;

/// Maximum number of waiting notices. A further one replaces the oldest.
pub const MAX_NOTICES: usize = 256;
pub const MAX_NOTICE_TEXT_BYTES: usize = 1_024;
/// The name of the encrypted file with the webhook's URL, which often contains a token.
pub const WEBHOOK_URL: &str = "webhook";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoticeKind {
    NodeLost,
    LeaderLost,
    /// Not replicated: managers without a leader post it themselves.
    NoLeader,
    UpdateFailed,
    RunFailed,
    BackupFailed,
    BackupLate,
    CertificateExpiring,
    Test,
    /// A backup is far smaller than the last good one.
    BackupShrunk,
    /// A scheduled backup has succeeded with a new warning.
    BackupWarned,
}

/// The content of a notice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub kind: NoticeKind,
    /// The name of the node, manager, service, volume or certificate.
    pub subject: String,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// Its place in the queue.
    pub number: u64,
    /// The same for each delivery, and unique among all clusters.
    pub id: String,
    /// Unix ms, by the replicated clock.
    pub at_ms: u64,
    pub alert: Alert,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// The scheme and the host of the URL.
    pub origin: String,
    /// PEM: authorities of the receiver, in addition to the system's.
    pub authorities: String,
    pub next_number: u64,
    /// The manager that was last known to lead, and its term.
    pub leader: u64,
    pub term: u64,
    /// The keys of the lasting conditions that have had their notice.
    pub announced: BTreeSet<String>,
    /// The number of notices that were given up.
    pub dropped: u64,
    /// Why the last delivery has failed.
    pub error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookChange {
    /// Waiting notices go to the new URL.
    Set {
        origin: String,
        authorities: String,
        url: Box<StoredFile>,
    },
    Remove,
    Test,
    /// Records the leader of a term, once. `alert` is about its predecessor.
    SetLeader {
        manager: u64,
        term: u64,
        alert: Option<Alert>,
    },
    /// Adds the notice of a lasting condition, unless it has had one.
    Announce {
        key: String,
        alert: Alert,
    },
    /// Forgets a condition that has ended.
    Withdraw {
        key: String,
    },
    Delivered {
        number: u64,
    },
    Failed {
        number: u64,
        error: String,
        is_given_up: bool,
    },
}
