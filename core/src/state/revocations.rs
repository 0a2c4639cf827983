//! Removed nodes, whose certificates may still be valid.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::apply::Apply;
use super::change::RowChange;
use super::keys::revoked_key;
use crate::codec::{self, Versioned, is_default};
use crate::model::{NodeId, Version};

/// Longer than a worker's certificate is valid. Under the first format, revocations are deleted after this time.
const REVOKED_TTL_MS: u64 = 120 * 24 * 3_600_000;

/// Longer than a manager is expected to be cut off or stopped with the registration of a node that is removed meanwhile.
const LATE_REGISTRATION_MS: u64 = 3_600_000;

/// A removed node's row.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct RevokedNode {
    pub at_ms: u64,
    /// The version at which the node was removed; 0 under the first format.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: Version,
}

impl Versioned for RevokedNode {}

/// Revokes the node's certificate until the authority that signed it is no longer trusted. The expiry of the
/// certificate is not considered, because clocks may be wrong.
pub(super) fn revoke(apply: &mut Apply<'_>, id: NodeId) {
    if apply.state.has_first_format() {
        prune_expired(apply);
    }
    let version = if apply.state.has_first_format() { Version(0) } else { apply.version };
    let revoked = RevokedNode { at_ms: apply.now_ms, version };
    apply.state.revoked.insert(id, revoked);
    apply.rows.push(revoked_row(id, revoked));
    apply.changes.security = true;
}

/// Deletes revocations older than `version`. Called at the end of a rotation: certificates signed before the
/// current authority began to sign are not trusted any more. Recent ones are kept until the next rotation, because a
/// manager that was stopped or cut off may still propose the registration of a removed node.
pub(super) fn prune_revoked_before(apply: &mut Apply<'_>, version: Version) {
    let keeps_recent = !apply.state.has_first_format();
    let is_recent = |row: &RevokedNode| keeps_recent && apply.now_ms.saturating_sub(row.at_ms) < LATE_REGISTRATION_MS;
    let (before, left) = std::mem::take(&mut apply.state.revoked)
        .into_iter()
        .partition(|(_, row)| row.version < version && !is_recent(row));
    apply.state.revoked = left;
    let before: BTreeMap<NodeId, RevokedNode> = before;
    before.into_keys().for_each(|id| apply.delete(revoked_key(id)));
}

fn prune_expired(apply: &mut Apply<'_>) {
    let expired_ms = apply.now_ms.saturating_sub(REVOKED_TTL_MS);
    let expired: Vec<NodeId> =
        apply.state.revoked.iter().filter(|(_, row)| row.at_ms < expired_ms).map(|(id, _)| *id).collect();
    for old in expired {
        apply.state.revoked.remove(&old);
        apply.delete(revoked_key(old));
    }
}

pub(super) fn revoked_row(id: NodeId, revoked: RevokedNode) -> RowChange {
    RowChange { key: revoked_key(id), value: Some(codec::encode(&revoked)) }
}
