//! Backups of volumes. restic has their data and their list; the state has their settings, and the result of the last one.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::text::size;
use super::{LifeId, NodeId, Schedule, TransferId, Version};
use crate::codec::is_default;
use crate::schedule::Timetable;

/// Maximum number of volumes with settings for backups.
pub const MAX_BACKUP_SETTINGS: usize = 1_000;
/// Number of failed backups of a volume that are remembered, so that no restore takes what they have left in the store.
pub const KEPT_INCOMPLETE_BACKUPS: usize = 64;
/// Time after its due time at which a backup counts as late.
pub const LATE_AFTER_MS: u64 = 3_600_000;
/// A backup is small if this many of it would not reach the last good one.
const SMALL_PARTS: u64 = 4;

/// A repository of restic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStore {
    /// An absolute path of the node, or `s3:URL`.
    pub repository: String,
    /// The name of the secret with the repository's password.
    pub password_secret: String,
    /// The name of a secret with lines of `AWS_...=VALUE`; empty for none.
    pub credentials_secret: String,
}

/// The way in which a backup gets data that does not change while it is read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupMethod {
    Stop,
    /// The files are as after a crash of the program.
    Pause,
    /// The backup has the output of a command in a task, instead of the files.
    Dump {
        command: Vec<String>,
        /// Empty if only one service mounts the volume.
        service: String,
    },
}

/// The backups that stay, as in `restic forget`. If all numbers are 0, none is deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub last: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSettings {
    pub store: BackupStore,
    pub method: BackupMethod,
    /// Only its times and its time zone apply.
    pub schedule: Option<Schedule>,
    pub retention: Retention,
    /// The stack whose file has these settings; empty if a command has set them.
    pub stack: String,
    /// The command that loads a dump of these backups; empty for none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub load_command: Vec<String>,
}

/// The row of a volume's backups. It outlives the volume, so that a lost one can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeBackups {
    pub volume: String,
    pub settings: BackupSettings,
    /// When the schedule was set (Unix ms, by the replicated clock, as are the other times).
    pub scheduled_since_ms: u64,
    /// The time up to which the schedule has been followed.
    pub scheduled_until_ms: u64,
    /// The newest backup in the store of `settings`.
    pub last: Option<CompletedBackup>,
    /// The failure of the newest attempt. That of the stored method stays until this method succeeds.
    pub failure: Option<BackupFailure>,
    /// The life that was saved to that store last, or restored from it. See [`VolumeBackups::saved_life`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<LifeId>,
    /// The target and the subpath of each mount through which the last regular dump may have read the volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dump_mounts: Vec<(String, String)>,
    /// When a user has last given up the copy in use; 0 if none has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub given_up_at_ms: u64,
    /// The last backups that have failed while they wrote to the store, oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub incomplete: Vec<TransferId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_copy: Option<SavedCopy>,
    /// Set from a change of the store until the next backup or restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_store: Option<FormerStore>,
}

/// The last backup in the store that a volume had before. The new store has nothing with which to compare the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerStore {
    /// See [`BackupStore::place`].
    pub place: String,
    pub life: LifeId,
    pub last: Option<CompletedBackup>,
    pub saved_copy: Option<SavedCopy>,
}

/// The copy of a volume that was saved or restored last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCopy {
    pub node: NodeId,
    /// Its [`last_use`](super::Volume::last_use) at the last backup; 0 after a restore.
    pub last_use: Version,
    pub at_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedBackup {
    pub snapshot: String,
    /// When its data began to be read.
    pub at_ms: u64,
    pub size_bytes: u64,
    /// The size of the last good backup if this one is far smaller; otherwise 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier_bytes: u64,
    /// The end of the dump command's error output.
    #[serde(default, skip_serializing_if = "is_default")]
    pub output: String,
    /// Whether it is a dump by hand, with another command than the stored one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_other_command: bool,
    /// The warnings of its transfer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub warning: String,
    /// Its life, if a restore has given the volume another one since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_life: Option<LifeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    pub at_ms: u64,
    pub error: String,
    /// Whether it is that of a backup by hand, with another method than the schedule or the stack has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_other_method: bool,
}

impl BackupStore {
    /// Whether the repository is a path, which is lost with its node unless a server has it.
    pub fn is_directory(&self) -> bool {
        self.repository.starts_with('/')
    }

    /// Returns the repository in the spelling in which two of them are compared: without `/.`, and repeated or final slashes.
    pub fn place(&self) -> String {
        place_of(&self.repository)
    }

    /// Whether the repository is in the directory in which Docker keeps the files of a volume.
    pub fn is_inside(&self, volume: &str) -> bool {
        let files = Path::new(volume).join("_data");
        self.is_directory() && Path::new(&self.repository).ancestors().any(|dir| dir.ends_with(&files))
    }

    /// Returns the names of the secrets.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        [&self.password_secret, &self.credentials_secret].into_iter().filter(|name| !name.is_empty())
    }
}

/// Returns the number that tells the commands of dumps apart. Stores have it in their tags, so it must not change.
/// The same words may dump another database in another service; `service` is empty if the user has named none.
pub fn checksum_of_command(command: &[String], service: &str) -> u32 {
    crc32fast::hash(command.join("\0").as_bytes()) ^ crc32fast::hash(service.as_bytes())
}

/// See [`BackupStore::place`].
pub fn place_of(repository: &str) -> String {
    Path::new(repository).components().collect::<PathBuf>().to_string_lossy().into_owned()
}

impl BackupSettings {
    /// Whether they belong to a schedule or a stack, so that a backup by hand does not replace them.
    pub fn are_lasting(&self) -> bool {
        self.schedule.is_some() || !self.stack.is_empty()
    }

    /// Whether a backup by hand is a dump that the schedule or stack would not make. It may have only a part of the data.
    pub fn keeps_other_dump(&self, by_hand: &BackupMethod) -> bool {
        self.are_lasting() && matches!(by_hand, BackupMethod::Dump { .. }) && self.method != *by_hand
    }
}

impl VolumeBackups {
    /// Returns the paths at which the last regular dump may have read the volume.
    pub fn dump_targets(&self) -> impl Iterator<Item = &String> {
        self.dump_mounts.iter().map(|(target, _)| target)
    }

    pub fn was_dumped_at(&self, target: &str) -> bool {
        self.dump_targets().any(|dumped| dumped == target)
    }

    /// Returns the life that the backups continue; `None` if none is known to be in the store.
    pub fn saved_life(&self) -> Option<LifeId> {
        self.life.or(self.last.as_ref().map(|_| LifeId::ADOPTED))
    }

    /// Like [`Self::saved_life`], in this store or the former one.
    pub fn life_in_any_store(&self) -> Option<LifeId> {
        self.saved_life().or(self.former_store.as_ref().map(|former| former.life))
    }

    /// Returns the last backup, unless a restore has brought other data since. Only this one may be promised to a user.
    pub fn last_of_saved_life(&self) -> Option<&CompletedBackup> {
        self.last.as_ref().filter(|last| last.other_life.is_none())
    }

    pub fn last_in_any_store(&self) -> Option<&CompletedBackup> {
        self.last.as_ref().or_else(|| self.former_store.as_ref()?.last.as_ref())
    }

    /// Returns the sizes of that backup and of the last good one, if it is far smaller.
    pub fn shrinkage(&self) -> Option<(u64, u64)> {
        let small = self.last_in_any_store().filter(|last| last.earlier_bytes > 0);
        small.map(|last| (last.size_bytes, last.earlier_bytes))
    }

    /// Whether the last backup may lack data although it has succeeded.
    pub fn is_last_doubtful(&self) -> bool {
        self.shrinkage().is_some() || self.last.as_ref().is_some_and(|last| !last.warning.is_empty())
    }

    fn timetable(&self) -> Option<Timetable> {
        Timetable::new(self.settings.schedule.as_ref()?).ok()
    }

    /// Returns the time of the next scheduled backup.
    pub fn next_at_ms(&self) -> Option<u64> {
        self.timetable()?.next_after(self.scheduled_until_ms)
    }

    /// Returns the newest scheduled time that has not been followed. One backup stands for all missed ones.
    pub fn due_at_ms(&self, now_ms: u64) -> Option<u64> {
        self.timetable()?.last_between(self.scheduled_until_ms, now_ms)
    }

    /// Whether the schedule has been followed up to one of its own times, and nothing was saved since.
    pub fn lacks_scheduled_backup(&self) -> bool {
        let saved_ms = self.last.as_ref().map_or(0, |last| last.at_ms).max(self.scheduled_since_ms);
        let due_ms = self.scheduled_until_ms;
        saved_ms < due_ms && self.timetable().and_then(|times| times.next_after(due_ms - 1)) == Some(due_ms)
    }

    /// Returns the scheduled time since which a backup is missing, once [`LATE_AFTER_MS`] have passed.
    pub fn late_since_ms(&self, now_ms: u64) -> Option<u64> {
        let saved_ms = self.last.as_ref().map_or(0, |last| last.at_ms).max(self.scheduled_since_ms);
        self.timetable()?.next_after(saved_ms).filter(|due_ms| due_ms.saturating_add(LATE_AFTER_MS) <= now_ms)
    }
}

/// Returns why a volume that has started empty is not saved, and both ways out.
pub fn empty_start_text(volume: &str) -> String {
    format!(
        "{volume} does not have the data of its backups, as after an empty start, an import, a failed load or the return to an \
         earlier copy, so none is made or deleted; if its disk was only not mounted, do not restore: mount it while the service is \
         stopped, and confirm; otherwise look at the present data, and then discard it with `goatctl volume restore {volume} --force`, or keep it with \
         `goatctl volume backup {volume} --confirm`"
    )
}

pub fn warned_text(volume: &str, warning: &str) -> String {
    format!("the last backup of {volume} has warned: {warning}")
}

/// Whether a backup is small next to the last good one.
pub const fn is_far_smaller(size_bytes: u64, good_bytes: u64) -> bool {
    size_bytes.saturating_mul(SMALL_PARTS) < good_bytes
}

/// Whether a backup that follows a small one is small, too. A little new data does not replace what is missing.
pub const fn is_still_smaller(size_bytes: u64, good_bytes: u64) -> bool {
    size_bytes < good_bytes - good_bytes / SMALL_PARTS
}

/// Returns the warning about a backup that is far smaller than the last good one.
pub fn shrunk_text(volume: &str, size_bytes: u64, earlier_bytes: u64) -> String {
    // Dumps and files have no common measure, so one that follows a small one of the other kind can have any size.
    let finding = match is_still_smaller(size_bytes, earlier_bytes) {
        true => format!("has {}, and an earlier one {}", size(size_bytes), size(earlier_bytes)),
        false => "follows one that is far smaller than an earlier one, so it may lack the same data".to_owned(),
    };
    format!(
        "the last backup of {volume} {finding}; all are kept; if the data is right, run `goatctl volume backup {volume} --confirm`; \
         if it is not, `goatctl volume backups {volume}` lists the backups for a restore"
    )
}
