//! Transfers: moves, backups and restores of volumes. Managers record their phases, and one worker does their work.
//!
//! ```text
//! preparing ──► stopping ──► copying ──► finishing ──► done          failed, from any phase
//! tasks run     │◄── no task starts ──►│ retention
//! ```
//! | work | preparing | stopping | copying | at the end of copying |
//! | --- | --- | --- | --- | --- |
//! | move | copies files and images | yes | copies the rest, and verifies | the volume is on the new node |
//! | restore | downloads and verifies | yes | replaces the files | the same |
//! | backup | opens the store | by its method | runs restic | the backup is recorded |
//! | import | receives an archive | yes | replaces the files | the volume is on that node |
//! | load | downloads and verifies | no | runs the user's command | |
//!
//! Stopping begins with a held successor for each task that serves. The tasks stop only when all successors are prepared.
//!
//! A phase never returns. A failure before the end of copying leaves the volume where it was.

use serde::{Deserialize, Serialize};

use super::Version;
use super::backup::{BackupMethod, BackupSettings, BackupStore, VolumeBackups};
use super::id::{LifeId, NodeId, TaskId, TransferId};
use super::volume::MAX_PER_SERVICE;
use crate::codec::is_default;
use crate::named_enum;

/// Maximum number of transfers in progress.
pub const MAX_ACTIVE_TRANSFERS: usize = 64;
/// Number of ended transfers that are kept.
pub const KEPT_TRANSFERS: usize = 64;
/// The error of a transfer that a recovery has ended. Stored rows are compared with it.
pub(crate) const ABANDONED: &str = "the managers were recovered from an earlier state; check `goatctl volume ls`";
/// Maximum length of a worker's text about a transfer.
pub const MAX_TRANSFER_TEXT_BYTES: usize = 1_024;
/// A part of the error about a dump or a load, in all releases. After the next colon, that error quotes the command's output.
pub const COMMAND_FAILURE: &str = "command has ended with exit code ";

named_enum! {
    /// The kind of a [`TransferWork`].
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum TransferKind {
        Move = "move",
        Backup = "backup",
        Restore = "restore",
        Load = "load",
        Import = "import",
    }
}

/// The properties that all transfers of a kind have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindProperties {
    /// The name of its start in the audit log.
    pub audit_words: &'static str,
    /// The text for its success. `{node}`, `{from}`, `{backup}` and `{detail}` stand for the transfer's values.
    pub result: &'static str,
    pub max_volumes: usize,
    /// Whether its volumes are on its node afterwards, so that their tasks go there.
    pub places_volumes: bool,
    /// Whether it waits for a lost node while it prepares, instead of failing.
    pub waits_for_lost_node: bool,
}

impl TransferKind {
    /// The table of kinds.
    pub const fn properties(self) -> KindProperties {
        match self {
            Self::Move => KindProperties {
                audit_words: "volume move",
                result: "moved from {from} to {node}",
                max_volumes: MAX_PER_SERVICE,
                places_volumes: true,
                waits_for_lost_node: true,
            },
            Self::Backup => KindProperties {
                audit_words: "volume backup",
                result: "saved as {backup} ({detail})",
                max_volumes: 1,
                places_volumes: false,
                waits_for_lost_node: false,
            },
            Self::Restore => KindProperties {
                audit_words: "volume restore",
                result: "restored on {node} from {backup}",
                max_volumes: 1,
                places_volumes: true,
                waits_for_lost_node: true,
            },
            Self::Load => KindProperties {
                audit_words: "volume load",
                result: "loaded from {backup}",
                max_volumes: 1,
                places_volumes: false,
                waits_for_lost_node: true,
            },
            Self::Import => KindProperties {
                audit_words: "volume import",
                result: "imported on {node}",
                max_volumes: 1,
                places_volumes: true,
                waits_for_lost_node: false,
            },
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub id: TransferId,
    /// Only a move has several.
    pub volumes: Vec<String>,
    /// The node that does the work: the target of a move or a restore, otherwise the node of the volume.
    pub node: NodeId,
    pub work: TransferWork,
    pub phase: TransferPhase,
    pub progress: TransferProgress,
    /// Unix ms, by the replicated clock.
    pub started_at_ms: u64,
    pub phase_since_ms: u64,
    pub error: Option<String>,
    /// The tasks that start on `node` when the transfer holds no tasks any more. Empty afterwards.
    #[serde(default, skip_serializing_if = "is_default")]
    pub successors: Vec<TaskId>,
    /// Of a backup: whether a user has said that the data is right, although it has started empty or has shrunk. Of work that
    /// overwrites: whether a user has chosen the node, so that a volume of it that has no row may be replaced, too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_confirmed: bool,
    /// Of a backup: whether a user has made it by hand.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_extra: bool,
    /// The nodes whose copies a restore or an import sets aside, and that were ready at its start. No user has said that they are off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub live_homes: Vec<NodeId>,
    /// Whether no copy of the volume was in use at the start.
    #[serde(default, skip_serializing_if = "is_default")]
    pub creates_volume: bool,
    /// Of a backup: whether a user has changed or removed the volume's settings since its start. Its own are then not stored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_outdated_settings: bool,
    /// Of a backup in its last phase: the row from before it, which returns if the store has lost the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_backups: Option<Box<VolumeBackups>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferWork {
    Move {
        from: NodeId,
        /// Whether a copy on the target may be replaced.
        overwrites: bool,
    },
    Backup(Box<BackupSettings>),
    Restore {
        backup: BackupReference,
        /// Whether present data may be replaced, or set aside on another node.
        overwrites: bool,
    },
    /// Passes a dump to a command in the task that mounts the volume.
    Load {
        backup: BackupReference,
        command: Vec<String>,
        /// Empty if only one service mounts the volume.
        service: String,
    },
    /// Replaces the files with those of an archive, which a client sends to the node.
    Import {
        /// As for a restore.
        overwrites: bool,
    },
}

/// One backup in a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReference {
    pub store: BackupStore,
    /// The name of the volume that was saved.
    pub volume: String,
    /// The beginning of restic's id; empty for the newest one.
    pub snapshot: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransferPhase {
    Preparing,
    Stopping,
    Copying,
    Finishing,
    Done,
    Failed,
}

/// The worker's account of the present phase.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferProgress {
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// The present step, or the problem after which it is repeated.
    pub note: String,
    /// restic's id of the backup that was written or read.
    pub snapshot: String,
    /// The life of the backup that was read, or the one that an import without files has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<LifeId>,
    /// The end of the error output of the user's command.
    #[serde(default, skip_serializing_if = "is_default")]
    pub output: String,
    /// The size of the last good backup if the new one is far smaller; otherwise 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier_bytes: u64,
    /// A step that was left out of a transfer that has succeeded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub warning: String,
    /// Whether the store has lost the new backup, or a part of it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_lost: bool,
}

impl TransferProgress {
    /// Returns the parts that formats before [`LIVES_FORMAT`](crate::codec::LIVES_FORMAT) can hold.
    #[must_use]
    pub fn without_results(self) -> Self {
        Self { life: None, output: String::new(), earlier_bytes: 0, warning: String::new(), is_lost: false, ..self }
    }

    pub fn has_results(&self) -> bool {
        self.life.is_some()
            || !self.output.is_empty()
            || self.earlier_bytes > 0
            || !self.warning.is_empty()
            || self.is_lost
    }
}

/// A change of the table of transfers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferChange {
    Start {
        id: TransferId,
        volumes: Vec<String>,
        node: NodeId,
        work: TransferWork,
        #[serde(default, skip_serializing_if = "is_default")]
        is_confirmed: bool,
    },
    /// Starts the backup that a volume's schedule has at this time (Unix ms), or records why it cannot start.
    StartScheduled {
        id: TransferId,
        volume: String,
        due_at_ms: u64,
    },
    /// Ignored unless the transfer is in this phase, as are `Complete` and `Fail`.
    Report {
        id: TransferId,
        phase: TransferPhase,
        progress: TransferProgress,
    },
    Complete {
        id: TransferId,
        phase: TransferPhase,
        progress: TransferProgress,
    },
    /// Completes the preparation, unless a task with the volumes has been assigned since the leader's checks, at `checked_at`.
    /// That may be a job, which the transfer must wait for.
    Proceed {
        id: TransferId,
        progress: TransferProgress,
        checked_at: Version,
    },
    Fail {
        id: TransferId,
        phase: TransferPhase,
        error: String,
    },
    Cancel {
        id: TransferId,
    },
    /// `None` deletes the settings, and the record of the last backup.
    SetBackups {
        volume: String,
        settings: Option<Box<BackupSettings>>,
    },
}

impl TransferChange {
    /// Returns the start of a transfer that needs no confirmation.
    pub const fn start(id: TransferId, volumes: Vec<String>, node: NodeId, work: TransferWork) -> Self {
        Self::Start { id, volumes, node, work, is_confirmed: false }
    }
}

impl TransferWork {
    /// Returns the backup that the work reads.
    pub const fn wanted_backup(&self) -> Option<&BackupReference> {
        match self {
            Self::Restore { backup, .. } | Self::Load { backup, .. } => Some(backup),
            Self::Move { .. } | Self::Backup(_) | Self::Import { .. } => None,
        }
    }

    pub const fn kind(&self) -> TransferKind {
        match self {
            Self::Move { .. } => TransferKind::Move,
            Self::Backup(_) => TransferKind::Backup,
            Self::Restore { .. } => TransferKind::Restore,
            Self::Load { .. } => TransferKind::Load,
            Self::Import { .. } => TransferKind::Import,
        }
    }

    pub const fn as_str(&self) -> &'static str {
        self.kind().as_str()
    }

    pub fn stops_tasks(&self) -> bool {
        match self {
            Self::Move { .. } | Self::Restore { .. } | Self::Import { .. } => true,
            Self::Backup(settings) => settings.method == BackupMethod::Stop,
            Self::Load { .. } => false,
        }
    }

    pub fn store(&self) -> Option<&BackupStore> {
        match self {
            Self::Move { .. } | Self::Import { .. } => None,
            Self::Backup(settings) => Some(&settings.store),
            Self::Restore { backup, .. } | Self::Load { backup, .. } => Some(&backup.store),
        }
    }
}

impl Transfer {
    pub fn is_active(&self) -> bool {
        self.phase < TransferPhase::Done
    }

    /// Whether a recovery of the managers has ended it, without knowing its result.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.error.as_deref() == Some(ABANDONED)
    }

    /// Whether the command of a load may be running.
    pub fn is_loading(&self) -> bool {
        self.phase == TransferPhase::Copying && self.work.kind() == TransferKind::Load
    }

    /// Whether no task with one of its volumes may start.
    pub fn holds_tasks(&self) -> bool {
        match (self.phase, &self.work) {
            // A task would create the volume, empty.
            (
                TransferPhase::Preparing,
                TransferWork::Restore { overwrites, .. } | TransferWork::Import { overwrites },
            ) => !overwrites || self.creates_volume,
            _ if self.pauses_tasks() => true,
            (TransferPhase::Stopping | TransferPhase::Copying, work) => work.stops_tasks(),
            _ => false,
        }
    }

    /// Whether the tasks that write the volume are frozen now.
    pub fn pauses_tasks(&self) -> bool {
        let pauses = matches!(&self.work, TransferWork::Backup(settings) if settings.method == BackupMethod::Pause);
        pauses && self.phase == TransferPhase::Copying
    }

    /// Returns the life that an import or a failed load begins. Nothing shows that their data is that of the backups.
    pub fn new_life(&self) -> LifeId {
        LifeId::beginning_with(self.id.bits(), &self.volumes[0])
    }

    /// Returns the node that a move copies from.
    pub const fn source(&self) -> Option<NodeId> {
        match self.work {
            TransferWork::Move { from, .. } => Some(from),
            TransferWork::Backup(_)
            | TransferWork::Restore { .. }
            | TransferWork::Load { .. }
            | TransferWork::Import { .. } => None,
        }
    }

    /// Returns the nodes that take part.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.source().into_iter().chain([self.node])
    }

    /// Returns a text such as `the move of pgdata`.
    pub fn title(&self) -> String {
        let more = if self.volumes.len() > 1 { " and others" } else { "" };
        format!("the {} of {}{more}", self.work.as_str(), self.volumes.first().map_or("", String::as_str))
    }
}

/// Returns the warnings of a transfer with one more, unless they have it.
pub fn with_warning(warnings: &str, new: &str) -> String {
    if warnings.contains(new) {
        return warnings.to_owned();
    }
    let separator = if warnings.is_empty() { "" } else { "; " };
    super::text::truncated(format!("{warnings}{separator}{new}"), MAX_TRANSFER_TEXT_BYTES)
}
