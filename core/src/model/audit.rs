//! The entries of the audit log. They contain names, never values: no variables, arguments or contents.

pub mod words;

use serde::{Deserialize, Serialize};

use super::access::Requester;
use super::text::truncated;
use crate::codec::is_default;
use crate::named_enum;

/// The number of entries that are kept of requests that were carried out.
pub const MAX_DONE_ENTRIES: usize = 10_000;
/// The number of entries that are kept, in addition, of requests that failed or were denied.
pub const MAX_REFUSED_ENTRIES: usize = 2_000;
/// Maximum size of each text of an entry.
pub const MAX_AUDIT_TEXT_BYTES: usize = 256;

named_enum! {
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum AuditOutcome {
        #[default]
        Done = "done",
        /// The request was invalid, or did not fit the state.
        Failed = "failed",
        /// The client lacks the right.
        Denied = "denied",
    }
}

/// A request and its outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditRecord {
    /// In goatctl's words, as in `service scale`.
    pub action: String,
    /// The name of the object; empty for the cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub target: String,
    #[serde(skip_serializing_if = "is_default")]
    pub stack: String,
    /// The particulars of a request that was carried out, or the reason why it was not.
    #[serde(skip_serializing_if = "is_default")]
    pub detail: String,
    #[serde(skip_serializing_if = "is_default")]
    pub outcome: AuditOutcome,
}

impl AuditRecord {
    pub fn new(action: impl Into<String>, target: impl Into<String>) -> Self {
        Self { action: action.into(), target: target.into(), ..Self::default() }
    }

    pub fn with_detail(self, detail: impl ToString) -> Self {
        Self { detail: detail.to_string(), ..self }
    }

    /// Returns the record with texts of at most [`MAX_AUDIT_TEXT_BYTES`].
    pub fn shortened(mut self) -> Self {
        for text in [&mut self.action, &mut self.target, &mut self.stack, &mut self.detail] {
            *text = truncated(std::mem::take(text), MAX_AUDIT_TEXT_BYTES);
            text.shrink_to_fit();
        }
        self
    }
}

/// Returns the detail of an invalid request. The problem is left out, since it may repeat a secret value.
pub fn invalid_field(field: &str) -> String {
    format!("invalid {field}")
}

/// A row of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Counts from 1. A gap shows that entries were dropped.
    pub number: u64,
    /// By the replicated clock (Unix ms).
    pub at_ms: u64,
    pub by: Requester,
    pub record: AuditRecord,
}
