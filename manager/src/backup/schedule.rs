//! Saves this manager's view of the state at intervals to a directory that the operator has chosen. Each configured
//! manager does so independently: the managers need not agree, and a remote directory may be reachable from one manager
//! and not from another.
//!
//! ```text
//! newest own file + every ─► any change since? ─► temporary file, synced, read back ─► renamed ─► surplus removed
//!        (or now, if none)      └ no: wait              └ fails: reported, retried
//! ```
//! A failure of the directory must not affect the manager.

use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use goat_core::archive::{self, Reader};
use goat_system::atomic_file::TempFile;
use goat_system::clock;
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use super::files::{BackupSet, Error};
use super::name::BackupName;
use crate::config::Schedule;
use crate::raft::Group;

/// Retry interval after a failure, unless the next backup is due earlier.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// Interval at which the manager checks whether it knows its own name.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest wait between two checks of the wall clock, which may be set.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// The shared status of the periodic backups. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct BackupStatusCell(Arc<Mutex<BackupStatus>>);

/// The status of the periodic backups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// Whether this manager is configured to save its state.
    pub is_on: bool,
    /// When the state was last saved (Unix ms), up to which index, and the size of the file.
    pub saved_at_ms: Option<u64>,
    pub saved_index: u64,
    pub saved_bytes: u64,
    /// Failures since the last success.
    pub failures: u64,
    /// Why the last attempt failed; `None` if it succeeded.
    pub error: Option<String>,
}

impl BackupStatusCell {
    pub fn read(&self) -> BackupStatus {
        self.0.lock().clone()
    }

    fn saved(&self, name: &BackupName, bytes: u64) {
        let mut status = self.0.lock();
        (status.saved_at_ms, status.saved_index) = (Some(name.at_ms()), name.index);
        status.saved_bytes = bytes;
        (status.failures, status.error) = (0, None);
    }

    fn unchanged(&self) {
        let mut status = self.0.lock();
        (status.failures, status.error) = (0, None);
    }

    fn failed(&self, error: String) -> u64 {
        let mut status = self.0.lock();
        status.error = Some(error);
        status.failures += 1;
        status.failures
    }
}

/// Saves the state until it is cancelled.
pub async fn run(group: Group, schedule: Schedule, status_cell: BackupStatusCell) {
    status_cell.0.lock().is_on = true;
    // The name is part of the file names; a manager that has just joined does not know its own yet.
    while group.name().is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut retry_ms = None;
    loop {
        let wait_ms = match retry_ms.take() {
            Some(retry_ms) => retry_ms,
            None => due_in_ms(&group, &schedule, &status_cell).await,
        };
        // The wait is divided into short ones, since the clock may be set.
        if wait_ms > 0 {
            tokio::time::sleep(Duration::from_millis(wait_ms).min(MAX_WAIT)).await;
            if status_cell.read().error.is_none() {
                continue;
            }
        }
        match save(&group, &schedule).await {
            Ok(Some((name, bytes))) => {
                info!(file = %name, bytes, "saved a backup of the state");
                status_cell.saved(&name, bytes);
            }
            // Nothing has changed since the last backup: check again after the normal interval.
            Ok(None) => {
                status_cell.unchanged();
                tokio::time::sleep(schedule.every.min(MAX_WAIT)).await;
            }
            Err(error) => {
                let nth = status_cell.failed(error.to_string());
                if nth == 1 {
                    warn!(%error, "cannot save a backup of the state, retrying");
                } else {
                    debug!(%error, nth, "cannot save a backup of the state, retrying");
                }
                retry_ms = Some(schedule.every.min(RETRY_AFTER).as_millis() as u64);
            }
        }
    }
}

/// Time until the next backup is due, counted from the newest file, so that a restart alone does not cause a backup.
async fn due_in_ms(group: &Group, schedule: &Schedule, status_cell: &BackupStatusCell) -> u64 {
    let (dir, backup_set, now_ms) = (schedule.dir.clone(), BackupSet::of(group), clock::now_ms());
    let look = move || {
        let newest = backup_set.names(&dir, now_ms).ok()?.pop().filter(|newest| newest.at_ms() <= now_ms)?;
        let bytes = fs::metadata(dir.join(newest.to_string())).ok()?.len();
        Some((newest, bytes))
    };
    let Some((newest, bytes)) = tokio::task::spawn_blocking(look).await.ok().flatten() else { return 0 };
    if status_cell.read().saved_at_ms.is_none() {
        status_cell.saved(&newest, bytes);
    }
    let every_ms = schedule.every.as_millis() as u64;
    newest.at_ms().saturating_add(every_ms).saturating_sub(now_ms)
}

/// Saves the state; `None` if nothing has changed since the newest backup.
async fn save(group: &Group, schedule: &Schedule) -> Result<Option<(BackupName, u64)>, Error> {
    let (group, schedule) = (group.clone(), schedule.clone());
    tokio::task::spawn_blocking(move || save_blocking(&group, &schedule)).await.unwrap_or(Err(Error::Ended))
}

fn save_blocking(group: &Group, schedule: &Schedule) -> Result<Option<(BackupName, u64)>, Error> {
    let (dir, backup_set) = (&schedule.dir, BackupSet::of(group));
    backup_set.remove_temp_file(dir)?;
    let newest =
        backup_set.names(dir, clock::now_ms())?.pop().and_then(|name| backup_set.head(&dir.join(name.to_string())));
    if newest.is_some_and(|head| head.newest_version >= group.view().read().newest_version()) {
        return Ok(None);
    }
    let partial = dir.join(backup_set.temp_file());
    let temp_file = TempFile::create(&partial).map_err(Error::io("create", &partial))?;
    let mut failed = None;
    let head = super::write(group, &mut |piece| match (&temp_file.file).write_all(&piece.data) {
        Ok(()) => true,
        Err(error) => {
            failed = Some(error);
            false
        }
    })?;
    failed.map_or(Ok(()), Err).map_err(Error::io("write", &partial))?;

    let bytes = check(&partial)?;
    let name = BackupName::new(&head, &backup_set.manager);
    temp_file.persist(&dir.join(name.to_string())).map_err(Error::io("save", &partial))?;
    backup_set.remove_surplus(dir, schedule.keep, clock::now_ms())?;
    Ok(Some((name, bytes)))
}

/// Reads the file back, before an older one is deleted.
fn check(path: &Path) -> Result<u64, Error> {
    let file = File::open(path).map_err(Error::io("open", path))?;
    let bytes = file.metadata().map_err(Error::io("read", path))?.len();
    let read = || -> Result<(), archive::Error> {
        let mut reader = Reader::begin(BufReader::new(file))?;
        while reader.next_row()?.is_some() {}
        Ok(())
    };
    read().map_err(|source| Error::Check { path: path.to_path_buf(), source })?;
    Ok(bytes)
}
