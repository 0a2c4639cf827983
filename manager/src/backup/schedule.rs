//! Saves this manager's view of the state at intervals to a directory that the operator has chosen. Each configured
//! manager does so independently: the managers need not agree, and a remote directory may be reachable from one manager
//! and not from another.
//!
//! ```text
//! newest own file + every ─► any change since? ─► temporary file, synced, read back ─► renamed ─► surplus removed
//!        (or now, if none)      └ no: wait              └ fails: reported, retried
//! ```
//! A failure of the directory must not affect the manager.

use std::fs::File;
use std::io::{BufReader, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use goat_core::archive::{self, Reader};
use goat_system::atomic_file::TempFile;
use goat_system::clock;
use tracing::{debug, info, warn};

use super::files::{BackupSet, Error};
use super::name::BackupName;
use crate::config::Schedule;
use crate::problems::Problems;
use crate::raft::Group;

/// Retry interval after a failure, unless the next backup is due earlier.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// Interval at which the manager checks whether it knows its own name.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest wait between two checks of the wall clock, which may be set.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Saves the state until it is cancelled.
pub async fn run(group: Group, schedule: Schedule, problems: Arc<Problems>) {
    // The name is part of the file names; a manager that has just joined does not know its own yet.
    while group.name().is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut retry_ms = None;
    let mut failures = 0_u64;
    loop {
        let wait_ms = match retry_ms.take() {
            Some(retry_ms) => retry_ms,
            None => due_in_ms(&group, &schedule).await,
        };
        // The wait is divided into short ones, since the clock may be set.
        if wait_ms > 0 {
            tokio::time::sleep(Duration::from_millis(wait_ms).min(MAX_WAIT)).await;
            if failures == 0 {
                continue;
            }
        }
        let saved = save(&group, &schedule).await;
        failures = if saved.is_ok() { 0 } else { failures + 1 };
        *problems.backup.lock() = saved.as_ref().err().map(ToString::to_string);
        match saved {
            Ok(Some((name, bytes))) => info!(file = %name, bytes, "saved a backup of the state"),
            // Nothing has changed since the last backup: check again after the normal interval.
            Ok(None) => tokio::time::sleep(schedule.every.min(MAX_WAIT)).await,
            Err(error) => {
                if failures == 1 {
                    warn!(%error, "cannot save a backup of the state, retrying");
                } else {
                    debug!(%error, nth = failures, "cannot save a backup of the state, retrying");
                }
                retry_ms = Some(schedule.every.min(RETRY_AFTER).as_millis() as u64);
            }
        }
    }
}

/// Time until the next backup is due, counted from the newest file, so that a restart alone does not cause a backup.
async fn due_in_ms(group: &Group, schedule: &Schedule) -> u64 {
    let (dir, backup_set, now_ms) = (schedule.dir.clone(), BackupSet::of(group), clock::now_ms());
    let look = move || {
        let newest = backup_set.names(&dir, now_ms).ok()?.pop().filter(|newest| newest.at_ms() <= now_ms)?;
        dir.join(newest.to_string()).exists().then_some(newest)
    };
    let Some(newest) = tokio::task::spawn_blocking(look).await.ok().flatten() else { return 0 };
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
