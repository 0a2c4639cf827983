//! The table of [backups](crate::model::backup): their settings, and the result of the last one of each volume.

use std::collections::BTreeSet;

use crate::codec::LIVES_FORMAT;
use crate::model::backup::{
    BackupFailure, BackupMethod, BackupSettings, BackupStore, CompletedBackup, FormerStore, KEPT_INCOMPLETE_BACKUPS,
    MAX_BACKUP_SETTINGS, SavedCopy, VolumeBackups, empty_start_text, is_still_smaller, shrunk_text, warned_text,
};
use crate::model::notice::NoticeKind;
use crate::model::transfer::{Transfer, TransferPhase, TransferProgress, TransferWork};
use crate::model::validate::transfers::{validate_backup_settings, validate_volume_name};
use crate::model::volume::{MAX_PER_SERVICE, may_be_named};
use crate::model::{FileKind, LifeId, ServiceSpec, Version, Volume};
use crate::state::apply::{Apply, ApplyResult};
use crate::state::command::{Answer, Refusal};
use crate::state::keys::Key;
use crate::state::{State, notices};

impl State {
    /// Returns the volumes with settings for backups, ordered by name.
    pub fn all_backups(&self) -> impl Iterator<Item = &VolumeBackups> {
        self.backups.values()
    }

    pub fn backups_of(&self, volume: &str) -> Option<&VolumeBackups> {
        self.backups.get(volume)
    }

    /// Returns the row of a volume's backups if it is about this store.
    pub fn backups_in(&self, volume: &str, store: &BackupStore) -> Option<&VolumeBackups> {
        self.backups_of(volume).filter(|row| self.is_same_store(&row.settings.store, store))
    }

    /// Managers of earlier formats take each spelling for another store.
    fn is_same_store(&self, one: &BackupStore, other: &BackupStore) -> bool {
        if self.format() >= LIVES_FORMAT { one.place() == other.place() } else { one.repository == other.repository }
    }

    /// Whether the volume in use is not the one that its backups have: it has started empty since, or is an earlier copy. Nothing
    /// is saved or deleted then.
    pub fn awaits_restore(&self, row: &VolumeBackups) -> bool {
        let (Some(saved), Ok(copy)) = (row.life_in_any_store(), self.only_copy(&row.volume)) else { return false };
        // All volumes that other programs have created have the same life.
        let saved_copy = row.saved_copy.or_else(|| row.former_store.as_ref()?.saved_copy);
        let is_given_up = saved_copy.is_some_and(|saved| saved.at_ms < row.given_up_at_ms);
        let is_substitute = saved == LifeId::ADOPTED && is_given_up && copy.created_at_ms >= row.given_up_at_ms;
        self.format() >= LIVES_FORMAT && (saved != copy.life() || is_substitute)
    }

    /// Whether a spare copy was set aside, or found, before the last backup.
    pub fn is_older_than_backup(&self, copy: &Volume) -> bool {
        let since_ms = if copy.left_at_ms > 0 { copy.left_at_ms } else { copy.created_at_ms };
        let Some(row) = self.backups_of(&copy.name).filter(|_| copy.is_spare) else { return false };
        // A copy that was forgotten and found again has only its last use.
        let was_left =
            |saved: SavedCopy| saved.node != copy.node && (Version(1)..saved.last_use).contains(&copy.last_use);
        row.last_in_any_store().is_some_and(|last| since_ms < last.at_ms) || row.saved_copy.is_some_and(was_left)
    }

    /// Refuses to delete or replace the files of a volume whose directory contains a store of backups.
    pub fn check_has_no_store(&self, volume: &str, further: Option<&BackupStore>) -> Result<(), Refusal> {
        let mut stores = self.all_backups().map(|row| &row.settings.store).chain(further);
        let Some(store) = stores.find(|store| store.is_inside(volume)) else { return Ok(()) };
        let what = format!(
            "the volume {volume} contains the store {}, whose backups would be deleted; move that directory, and name its new place \
             with --store, or run `goatctl volume backup NAME --forget`",
            store.repository
        );
        Err(Refusal::Impossible { what })
    }

    /// Returns the directories that are stores, in order: those of settings, former ones, and those of transfers in progress.
    pub fn store_paths(&self) -> Vec<String> {
        let mut places: BTreeSet<String> = self.all_backups().map(|row| row.settings.store.place()).collect();
        places.extend(self.all_backups().filter_map(|row| Some(row.former_store.as_ref()?.place.clone())));
        places.extend(self.active_transfers().filter_map(|row| row.work.store()).map(BackupStore::place));
        places.into_iter().filter(|place| place.starts_with('/')).collect()
    }

    /// Returns a volume whose backups need a secret.
    pub(in crate::state) fn volume_saved_with(&self, secret: &str) -> Option<&String> {
        let needs_secret = |store: &BackupStore| store.secrets().any(|name| name == secret);
        if let Some(row) = self.all_backups().find(|row| needs_secret(&row.settings.store)) {
            return Some(&row.volume);
        }
        // A transfer in progress may use a store that no settings name.
        let transfer = self.active_transfers().find(|row| row.work.store().is_some_and(needs_secret))?;
        transfer.volumes.first()
    }

    /// Refuses a store whose secrets do not exist.
    pub fn check_secrets_of(&self, store: &BackupStore) -> Result<(), Refusal> {
        let Some(name) = store.secrets().find(|name| self.file(FileKind::Secret, name).is_none()) else {
            return Ok(());
        };
        let problem = format!("there is no secret named {name}; create it with `goatctl secret create {name} FILE`");
        Err(Refusal::Invalid { field: "backup".into(), problem })
    }
}

pub(in crate::state) fn set_backups(
    apply: &mut Apply<'_>,
    volume: &str,
    settings: Option<&BackupSettings>,
) -> ApplyResult {
    validate_volume_name(volume)?;
    let Some(settings) = settings else {
        apply.delete(Key::Backups(volume));
        apply.state.backups.remove(volume);
        return Ok(Answer::Nothing);
    };
    validate_backup_settings(settings)?;
    apply.state.check_secrets_of(&settings.store)?;
    let before = apply.state.backups_of(volume);
    if before.is_none() && apply.state.backups.len() >= MAX_BACKUP_SETTINGS {
        let what = format!(
            "{MAX_BACKUP_SETTINGS} volumes can have backups; remove some with `goatctl volume backup --forget`"
        );
        return Err(Refusal::Impossible { what });
    }
    let mut row = VolumeBackups {
        volume: volume.to_owned(),
        settings: settings.clone(),
        scheduled_since_ms: apply.now_ms,
        scheduled_until_ms: apply.now_ms,
        last: None,
        failure: None,
        life: None,
        dump_mounts: before.map(|before| before.dump_mounts.clone()).unwrap_or_default(),
        given_up_at_ms: before.map_or(0, |before| before.given_up_at_ms),
        incomplete: before.map(|before| before.incomplete.clone()).unwrap_or_default(),
        saved_copy: None,
        former_store: before.and_then(|before| before.former_store.clone()),
    };
    if let Some(before) = before {
        // The same schedule continues, so that a backup that is due stays due. Another one begins now.
        if before.settings.schedule == settings.schedule {
            row.scheduled_since_ms = before.scheduled_since_ms;
            row.scheduled_until_ms = before.scheduled_until_ms;
        }
        // The last backup and the last failure say nothing about another repository.
        if apply.state.is_same_store(&before.settings.store, &settings.store) {
            row.last = before.last.clone();
            row.life = before.life;
            row.saved_copy = before.saved_copy;
            row.failure = before.failure.clone();
        } else if let Some(former) = row.former_store.take_if(|former| former.place == settings.store.place()) {
            // The other store was a typing error.
            row.last = former.last;
            row.life = Some(former.life);
            row.saved_copy = former.saved_copy;
        } else if let Some(life) = before.saved_life().filter(|_| apply.state.format() >= LIVES_FORMAT) {
            // Another store does not make the data right.
            row.former_store.get_or_insert_with(|| FormerStore {
                place: before.settings.store.place(),
                life,
                last: before.last.clone(),
                saved_copy: before.saved_copy,
            });
            row.life = apply.state.awaits_restore(before).then_some(life);
        }
    }
    put(apply, row);
    Ok(Answer::Nothing)
}

pub(in crate::state) fn put(apply: &mut Apply<'_>, row: VolumeBackups) {
    super::put_backups(apply.state, apply.rows, row);
}

/// Returns the volume's row if it is about the store of these settings.
fn row_of_store(apply: &Apply<'_>, volume: &str, settings: &BackupSettings) -> Option<VolumeBackups> {
    apply.state.backups_in(volume, &settings.store).cloned()
}

/// Whether a dump by hand has another command than the schedule or stack, and so says nothing about their backups.
fn is_other_dump(state: &State, row: &VolumeBackups, settings: &BackupSettings) -> bool {
    state.format() >= LIVES_FORMAT && row.settings.keeps_other_dump(&settings.method)
}

/// Whether a backup by hand has another method than the schedule or stack, and so does not show that theirs works.
fn has_other_method(state: &State, row: &VolumeBackups, settings: &BackupSettings) -> bool {
    state.format() >= LIVES_FORMAT && row.settings.are_lasting() && row.settings.method != settings.method
}

/// Records a backup. Its settings have worked, so they become those of a volume without a schedule.
/// Returns [`Transfer::earlier_backups`].
pub(super) fn record_success(
    apply: &mut Apply<'_>,
    transfer: &Transfer,
    settings: &BackupSettings,
) -> Option<VolumeBackups> {
    let volume = transfer.volumes[0].as_str();
    let has_lasting_settings = apply.state.backups_of(volume).is_some_and(|row| row.settings.are_lasting());
    if !settings.are_lasting() && !has_lasting_settings && !transfer.has_outdated_settings {
        // In a full table the backup has no record, and exists all the same.
        let _ = set_backups(apply, volume, Some(settings));
    }
    let before = row_of_store(apply, volume, settings)?;
    let has_lives = apply.state.format() >= LIVES_FORMAT;
    let life = apply.state.only_copy(volume).ok().and_then(|copy| copy.life);
    let mut row = VolumeBackups { life, saved_copy: saved_copy(apply, volume), former_store: None, ..before.clone() };
    let is_other = is_other_dump(apply.state, &before, settings);
    // The schedule and a restore still use the stored secrets, which this backup has not tried.
    let has_other_secrets = has_lives && before.settings.store.secrets().ne(settings.store.secrets());
    let is_stored_method = !has_other_method(apply.state, &before, settings);
    row.failure.take_if(|failure| {
        let is_disproved = !has_other_secrets && !is_other && (is_stored_method || failure.has_other_method);
        // A refusal since an empty start ends with any backup of the new life.
        is_disproved || failure.error.contains(&empty_start_text(volume))
    });
    if has_lives && let BackupMethod::Dump { service, .. } = &settings.method {
        // Next to a schedule of files, the dumps by hand are the only ones.
        if !is_other || !matches!(before.settings.method, BackupMethod::Dump { .. }) {
            row.dump_mounts = mounts_of(apply.state, volume, service);
        }
    }
    if is_other && before.last.as_ref().is_some_and(|last| !last.has_other_command) && before.life == life {
        // It may have only a part of the data, so it stands for no earlier backup or copy.
        row.saved_copy = before.saved_copy.map(|saved| SavedCopy { at_ms: apply.now_ms, ..saved });
    } else {
        let TransferProgress { snapshot, total_bytes: size_bytes, output, warning, .. } = transfer.progress.clone();
        // The warning about a small backup stays until the worker has compared this one.
        let good_bytes = before.last.as_ref().map_or(0, |last| last.earlier_bytes);
        let is_small = !transfer.is_confirmed && is_still_smaller(size_bytes, good_bytes);
        let earlier_bytes = if is_small { good_bytes } else { 0 };
        row.last = Some(CompletedBackup {
            snapshot,
            at_ms: transfer.phase_since_ms,
            size_bytes,
            earlier_bytes,
            output,
            has_other_command: is_other,
            warning,
            other_life: None,
        });
    }
    put(apply, row);
    has_lives.then_some(before)
}

fn saved_copy(apply: &Apply<'_>, volume: &str) -> Option<SavedCopy> {
    let copy = apply.state.only_copy(volume).ok().filter(|_| apply.state.format() >= LIVES_FORMAT)?;
    Some(SavedCopy { node: copy.node, last_use: copy.last_use, at_ms: apply.now_ms })
}

/// Returns the first few targets and subpaths with which the tasks of a service mount a volume. If `service` is empty,
/// those of the servers that write it, since the dump has run in one of them.
fn mounts_of(state: &State, name: &str, service: &str) -> Vec<(String, String)> {
    let names = [name.to_owned()];
    let specs = state.tasks_mounting(&names).filter_map(|task| state.spec_of(task));
    let mut specs: Vec<_> = specs.filter(|spec| service.is_empty() || spec.name == service).collect();
    // Jobs count last, then readers, then services that may be migrations.
    let rank = |spec: &ServiceSpec| {
        let writes = spec.mounts.iter().any(|mount| !mount.read_only && may_be_named(mount, spec, name));
        (spec.job.is_none(), writes, !spec.runs_once())
    };
    let best = specs.iter().map(|spec| rank(spec)).max();
    specs.retain(|spec| Some(rank(spec)) == best);
    let mounts = specs.iter().flat_map(|spec| spec.mounts.iter().filter(|mount| may_be_named(mount, spec, name)));
    let paths: BTreeSet<_> = mounts.map(|mount| (mount.target.clone(), mount.subpath.clone())).collect();
    paths.into_iter().take(MAX_PER_SERVICE).collect()
}

/// Records what the worker has learned about a saved backup from the store: its final id, and whether it is lost or far smaller.
pub(super) fn record_review(apply: &mut Apply<'_>, transfer: &Transfer) {
    let TransferWork::Backup(settings) = &transfer.work else { return };
    let volume = transfer.volumes[0].as_str();
    let TransferProgress { snapshot, total_bytes, earlier_bytes, is_lost, warning, .. } = transfer.progress.clone();
    if is_lost {
        if let Some(row) = row_of_store(apply, volume, settings)
            && let Some(earlier) = transfer.earlier_backups.as_deref()
        {
            let VolumeBackups { last, life, saved_copy, former_store, .. } = earlier.clone();
            put(apply, VolumeBackups { last, life, saved_copy, former_store, ..row });
        }
        return record_incomplete(apply, transfer);
    }
    // The worker may not have compared it yet.
    if transfer.phase == TransferPhase::Failed && earlier_bytes == 0 {
        return;
    }
    // After a dump with another command, the last backup is an earlier one.
    if let Some(mut row) = row_of_store(apply, volume, settings)
        && let Some(last) =
            row.last.as_mut().filter(|last| !snapshot.is_empty() && last.at_ms >= transfer.started_at_ms)
    {
        last.snapshot = snapshot;
        last.earlier_bytes = earlier_bytes;
        last.warning.clone_from(&warning);
        put(apply, row);
    }
    // Nobody watches a scheduled backup. A warning that lasts is posted once, although its sizes and counts change.
    let earlier = transfer.earlier_backups.as_deref().and_then(|row| row.last.as_ref());
    if !transfer.is_extra
        && !warning.is_empty()
        && earlier.is_none_or(|last| !differ_only_in_numbers(&last.warning, &warning))
    {
        notices::notify(apply, NoticeKind::BackupWarned, volume, warned_text(volume, &warning));
    }
    if earlier_bytes > 0 {
        let recorded = row_of_store(apply, volume, settings).and_then(|row| row.shrinkage());
        let (size_bytes, earlier_bytes) = recorded.unwrap_or((total_bytes, earlier_bytes));
        notices::notify(apply, NoticeKind::BackupShrunk, volume, shrunk_text(volume, size_bytes, earlier_bytes));
    }
}

fn differ_only_in_numbers(one: &str, other: &str) -> bool {
    let has_no_digit = |word: &&str| !word.contains(|it: char| it.is_ascii_digit());
    one.split(' ').filter(has_no_digit).eq(other.split(' ').filter(has_no_digit))
}

/// Lets the backups of a volume continue the life that a restore or a load has brought back.
pub(in crate::state) fn record_restore(apply: &mut Apply<'_>, volume: &str, life: LifeId) {
    if let Some(row) = apply.state.backups_of(volume).cloned() {
        // A refusal since the empty start has lost its reason.
        let failure = row.failure.clone().filter(|failure| failure.error != empty_start_text(volume));
        // A copy that the restore has set aside may be newer than the backup.
        let saved_copy = saved_copy(apply, volume).map(|saved| SavedCopy { last_use: Version(0), ..saved });
        let last = row.last.clone().map(|last| CompletedBackup {
            other_life: last.other_life.or(row.saved_life()).filter(|own| *own != life),
            ..last
        });
        put(apply, VolumeBackups { last, life: Some(life), failure, saved_copy, former_store: None, ..row });
    }
}

pub(in crate::state) fn record_failure(apply: &mut Apply<'_>, volume: &str, settings: &BackupSettings, error: &str) {
    if let Some(row) = row_of_store(apply, volume, settings).filter(|row| !is_other_dump(apply.state, row, settings)) {
        let has_other_method = has_other_method(apply.state, &row, settings);
        if !has_other_method || row.failure.as_ref().is_none_or(|earlier| earlier.has_other_method) {
            let failure = Some(BackupFailure { at_ms: apply.now_ms, error: error.to_owned(), has_other_method });
            put(apply, VolumeBackups { failure, ..row });
        }
    }
    notices::notify(apply, NoticeKind::BackupFailed, volume, format!("the backup of {volume} has failed: {error}"));
}

/// Records a backup that has failed or was cancelled while it copied, or that the store has lost.
pub(super) fn record_incomplete(apply: &mut Apply<'_>, transfer: &Transfer) {
    if let TransferWork::Backup(settings) = &transfer.work
        && apply.state.format() >= LIVES_FORMAT
        && let Some(mut row) = row_of_store(apply, &transfer.volumes[0], settings)
    {
        row.incomplete.push(transfer.id);
        row.incomplete.drain(..row.incomplete.len().saturating_sub(KEPT_INCOMPLETE_BACKUPS));
        put(apply, row);
    }
}
