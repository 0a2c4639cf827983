//! Warnings about the backups of volumes for `goatctl status`.

use crate::model::NodeState;
use crate::model::backup::{BackupMethod, VolumeBackups, empty_start_text, shrunk_text, warned_text};
use crate::model::text::rough_duration;
use crate::state::State;

/// Volumes whose problems are shown one by one.
const MAX_WARNINGS: usize = 5;

/// Returns one warning for each volume whose backups need a person.
pub fn backup_warnings(state: &State, now_ms: u64) -> Vec<String> {
    // Users restore in this order, and the services of other volumes may need their database to become healthy.
    let (dumps, files): (Vec<_>, Vec<_>) =
        state.all_backups().partition(|row| matches!(row.settings.method, BackupMethod::Dump { .. }));
    let (mut failures, mut lasting) = (Vec::new(), Vec::new());
    for row in dumps.into_iter().chain(files) {
        match warning(state, row, now_ms) {
            Some(failure) => failures.push(failure),
            None => lasting.extend(warning_of_last(row)),
        }
    }
    // Backups that have succeeded come last, since their warnings can last, and must not hide a failure.
    let mut problems = failures.into_iter().chain(lasting);
    let mut warnings: Vec<String> = problems.by_ref().take(MAX_WARNINGS).collect();
    let more = Some(problems.count()).filter(|count| *count > 0);
    warnings.extend(more.map(|count| format!("{count} more backups need attention: `goatctl volume backups`")));
    warnings
}

/// A cause comes before the failures that follow from it.
fn warning(state: &State, row: &VolumeBackups, now_ms: u64) -> Option<String> {
    let volume = &row.volume;
    // In a new cluster, only the node has seen the backups of the earlier life.
    let has_found_earlier_life = row.failure.as_ref().is_some_and(|it| it.error.contains(&empty_start_text(volume)));
    if state.awaits_restore(row) || has_found_earlier_life {
        return Some(empty_start_text(volume));
    }
    let late = row.late_since_ms(now_ms).map(|since_ms| format!("is {} late", rough_duration(now_ms - since_ms)));
    let failed = row.failure.as_ref().map(|failure| format!("has failed: {}", failure.error));
    let problem = Vec::from_iter(late.into_iter().chain(failed)).join(", and ");
    let problem = (!problem.is_empty()).then(|| format!("the backup of {volume} {problem}"));
    if let Some(way_back) = way_back(state, row, now_ms) {
        return Some(Vec::from_iter(problem.into_iter().chain([way_back])).join("; "));
    }
    let exists = state.volumes().copies(volume.clone()).next().is_some();
    let is_unmounted = (state.only_copy(volume).is_ok() || !exists) && state.services_mounting(volume).next().is_none();
    if row.settings.schedule.is_some() && is_unmounted {
        let fact = if exists { "no service mounts" } else { "does not exist" };
        let unused = format!(
            "a schedule saves the volume {volume}, which {fact}; if another volume has taken its place, set up backups \
             for that; `goatctl volume backup {volume} --forget` ends these"
        );
        return Some(Vec::from_iter(problem.into_iter().chain([unused])).join("; "));
    }
    if let Some(problem) = problem {
        return Some(format!("{problem}; `goatctl volume backup {volume}` repeats it"));
    }
    row.shrinkage().map(|(size_bytes, earlier_bytes)| shrunk_text(volume, size_bytes, earlier_bytes))
}

/// Repeats the warning of the last backup. Nobody watches one that a schedule makes.
fn warning_of_last(row: &VolumeBackups) -> Option<String> {
    let last = row.last.as_ref().filter(|last| row.settings.schedule.is_some() && !last.warning.is_empty())?;
    Some(warned_text(&row.volume, &last.warning))
}

/// Returns the command that restores a volume that a service needs, if its node is down or gone.
fn way_back(state: &State, row: &VolumeBackups, now_ms: u64) -> Option<String> {
    let volume = &row.volume;
    let copy = state.only_copy(volume).ok()?;
    let is_lost = state.node(copy.node).is_none_or(|node| node.state == NodeState::Down);
    if !is_lost || state.transfer_of(volume).is_some() || state.services_mounting(volume).next().is_none() {
        return None;
    }
    let fate = if state.is_node_gone(copy.node) { "has left the cluster with it" } else { "is down" };
    if row.last.is_some() && row.last_of_saved_life().is_none() {
        return Some(format!(
            "the volume {volume} is on {}, which {fate}, and its last backup is of the data that a restore has replaced; \
             `goatctl volume backups {volume}` lists its backups, and `goatctl volume restore {volume} --backup ID` takes one; \
             if the data came with --as, repeat that restore",
            copy.node_name
        ));
    }
    let Some(last) = &row.last else {
        return Some(format!(
            "the volume {volume} is on {}, which {fate}, and this cluster has made no backup of it; `goatctl volume backups \
             {volume}` lists those that an earlier one has left in its store",
            copy.node_name
        ));
    };
    let needs_command =
        matches!(row.settings.method, BackupMethod::Dump { .. }) && row.settings.load_command.is_empty();
    let latest = state.volumes().latest_spares(volume);
    let newer = state.copies_newer_than_backup(volume, None).find(|spare| latest.contains(spare)).map(|spare| {
        format!(
            "; but the earlier copy on {} may be newer, and tasks start with it after `goatctl volume rm {volume} --node {} --forget`{}",
            spare.node_name, copy.node_name, super::copies::activation(state, spare)
        )
    });
    let store = &row.settings.store;
    let doubt = store.is_directory().then(|| {
        if let Some(other) = row.saved_copy.filter(|saved| saved.node != copy.node).and_then(|it| state.node(it.node)) {
            return format!("; that backup is in the directory {:?} of {}", store.repository, other.name);
        }
        format!(
            "; but that backup is in the directory {:?} of the same machine, unless a file server has it, so keep that disk until \
             `goatctl volume backups {volume}` lists it",
            store.repository
        )
    });
    Some(format!(
        "the volume {volume} is on {}, which {fate}, and has a backup that is {} old; if that machine is off and will not return, \
         run `goatctl volume restore {volume} --force{}`{}{}",
        copy.node_name,
        rough_duration(now_ms.saturating_sub(last.at_ms)),
        if needs_command { " --load COMMAND" } else { "" },
        doubt.unwrap_or_default(),
        newer.unwrap_or_default()
    ))
}
