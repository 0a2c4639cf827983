//! The commands for roles and the audit log.

use serde::{Deserialize, Serialize};

use crate::model::access::Grant;
use crate::model::audit::AuditRecord;

/// A change of clients, or of the audit log alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Records a certificate, and the grant of a new name. Refused if the name has another grant.
    IssueClient { name: String, expires_at_ms: u64, grant: Grant },
    /// Applies to all certificates of the name.
    SetGrant { name: String, grant: Grant },
    /// Records a request that has no command of its own, such as an exec or a refusal.
    Record(AuditRecord),
}
