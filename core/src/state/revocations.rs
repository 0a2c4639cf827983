//! Removed nodes, whose certificates may still be valid.

use serde::{Deserialize, Serialize};

use super::apply::Apply;
use super::keys::Key;
use crate::codec::{Versioned, is_default};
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
        let expired_ms = apply.now_ms.saturating_sub(REVOKED_TTL_MS);
        prune(apply, |row| row.at_ms < expired_ms);
    }
    let version = if apply.state.has_first_format() { Version(0) } else { apply.version };
    let revoked = RevokedNode { at_ms: apply.now_ms, version };
    apply.state.revoked.insert(id, revoked);
    apply.write(Key::Revoked(id), &revoked);
    apply.changes.security = true;
}

/// Deletes revocations older than `version`. Called at the end of a rotation: certificates signed before the
/// current authority began to sign are not trusted any more. Recent ones are kept until the next rotation, because a
/// manager that was stopped or cut off may still propose the registration of a removed node.
pub(super) fn prune_revoked_before(apply: &mut Apply<'_>, version: Version) {
    let keeps_recent = !apply.state.has_first_format();
    let now_ms = apply.now_ms;
    let is_recent = |row: &RevokedNode| keeps_recent && now_ms.saturating_sub(row.at_ms) < LATE_REGISTRATION_MS;
    prune(apply, |row| row.version < version && !is_recent(row));
}

fn prune(apply: &mut Apply<'_>, is_over: impl Fn(&RevokedNode) -> bool) {
    let over: Vec<NodeId> = apply.state.revoked.iter().filter(|(_, row)| is_over(row)).map(|(id, _)| *id).collect();
    for id in over {
        apply.state.revoked.remove(&id);
        apply.delete(Key::Revoked(id));
    }
}
