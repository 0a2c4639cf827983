//! Revisions of services. Each change that needs new tasks starts a revision, which records who made the change, and the
//! state of the update that replaces the tasks.
//!
//! ```text
//! updating ─┬─► completed
//!           ├─► paused ─┬─► updating     continued by a user
//!           │           └─► failed       replaced by the next revision after a failure
//!           ├─► failed                   rolled back
//!           └─► superseded               replaced by the next revision
//! ```

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ServiceSpec, Setting, UpdatePolicy};
use crate::codec;
use crate::model::Version;
use crate::named_enum;

/// Maximum number of revisions that are kept of a service.
pub const MAX_REVISIONS: usize = 10;
/// Maximum size of the specs of a service's revisions. Beyond it, only the current revision and the one that a rollback
/// restores are kept.
pub const MAX_REVISION_SPEC_BYTES: u32 = 256 << 10;
/// Maximum length of a user's message.
pub const MAX_MESSAGE_BYTES: usize = 256;

/// The author of a change, and the reason for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeNote {
    /// The name in the user's certificate; empty without one, and for changes made by managers.
    pub author: String,
    pub message: String,
}

named_enum! {
    /// The state of an update.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum UpdateState {
        /// Tasks are being replaced, or the new ones have not run for the monitor time.
        Updating = "updating",
        Paused = "paused",
        Completed = "completed",
        /// Too many new tasks failed, and another revision has followed.
        Failed = "failed",
        /// Another revision has followed before all tasks were replaced.
        Superseded = "superseded",
    }
}

/// A revision of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Counts the revisions of the service from 1.
    pub number: u32,
    /// The version at which the revision began.
    pub version: Version,
    /// The version of the spec. A rollback has the same one as the revision that it restores.
    pub spec_version: Version,
    /// The size of the encoded spec.
    pub spec_bytes: u32,
    pub created_at_ms: u64,
    pub note: ChangeNote,
    /// The revision that this one restores, if it is a rollback.
    pub restores: Option<u32>,
    pub state: UpdateState,
    /// When the update started or was last continued. Earlier failures do not count.
    pub started_at_ms: u64,
    /// When the update left the states `updating` and `paused`.
    pub finished_at_ms: Option<u64>,
    /// Why the update was paused or has failed; `None` if a user paused it, or if it waits after its first slots.
    pub error: Option<String>,
    /// Whether the update has waited after its first slots (see [`UpdatePolicy::canary`]).
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub has_passed_canary: bool,
    /// The settings that this revision changed, without those that were changed again on their own. Only these are taken
    /// back with it. `None` if that was not recorded, which means all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_settings: Option<BTreeSet<Setting>>,
}

impl Revision {
    /// Returns a revision whose update starts now. Its number is set when it is added.
    pub fn new(spec_version: Version, spec: &ServiceSpec, created_at_ms: u64) -> Self {
        Self {
            number: 1,
            version: spec_version,
            spec_version,
            spec_bytes: u32::try_from(codec::encode(spec).len()).unwrap_or(u32::MAX),
            created_at_ms,
            note: ChangeNote::default(),
            restores: None,
            state: UpdateState::Updating,
            started_at_ms: created_at_ms,
            finished_at_ms: None,
            error: None,
            has_passed_canary: false,
            changed_settings: None,
        }
    }

    /// Returns the first revision of a service, whose tasks replace no others.
    pub fn first(spec_version: Version, spec: &ServiceSpec, created_at_ms: u64) -> Self {
        let finished_at_ms = Some(created_at_ms);
        Self { state: UpdateState::Completed, finished_at_ms, ..Self::new(spec_version, spec, created_at_ms) }
    }

    /// Returns the policy for replacing tasks. `spec` is the service's current spec.
    pub const fn policy(&self, spec: &ServiceSpec) -> UpdatePolicy {
        if self.restores.is_some() { spec.rollback } else { spec.update }
    }

    /// Returns the settings that are taken back with this revision.
    pub fn settings_to_revert(&self) -> BTreeSet<Setting> {
        self.changed_settings.clone().unwrap_or_else(|| Setting::ALL.iter().copied().collect())
    }

    /// Whether an automatic rollback may restore this revision in a cluster with this format.
    pub fn has_worked(&self, format: u8) -> bool {
        match format >= codec::SAFETY_FORMAT {
            true => self.state == UpdateState::Completed,
            false => self.state != UpdateState::Failed,
        }
    }

    /// Ends the update because another revision follows.
    pub fn supersede(&mut self, now_ms: u64) {
        self.state = match self.state {
            UpdateState::Updating => UpdateState::Superseded,
            UpdateState::Paused if self.error.is_none() => UpdateState::Superseded,
            UpdateState::Paused => UpdateState::Failed,
            ended => ended,
        };
        self.finished_at_ms.get_or_insert(now_ms);
    }
}

/// Drops the oldest revisions beyond the limits. Keeps the last one and the one that an automatic rollback restores.
/// Returns the spec versions of the dropped revisions.
pub fn drop_oldest_revisions(revisions: &mut Vec<Revision>, format: u8) -> Vec<Version> {
    let mut dropped = Vec::new();
    while revisions.len() > 2 {
        let bytes = revisions.iter().fold(0_u32, |bytes, revision| bytes.saturating_add(revision.spec_bytes));
        if revisions.len() <= MAX_REVISIONS && bytes <= MAX_REVISION_SPEC_BYTES {
            break;
        }
        let earlier = &revisions[..revisions.len() - 1];
        let kept = earlier.iter().rposition(|revision| revision.has_worked(format));
        let oldest = usize::from(kept == Some(0));
        let revision = revisions.remove(oldest);
        // A rollback to the kept revision also takes back the dropped one.
        if let Some(settings) = revisions[oldest].changed_settings.as_mut().filter(|_| oldest > 0) {
            settings.extend(revision.settings_to_revert());
        }
        dropped.push(revision.spec_version);
    }
    dropped
}
