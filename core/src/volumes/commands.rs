//! Chooses the service in which the command of a dump or a load runs. Readiness has no part in that, since the command would run
//! in a sidecar while its database is down.

use std::collections::BTreeSet;
use std::path::Path;

use super::node_data::stands_for;
use crate::model::backup::BackupMethod;
use crate::model::transfer::{Transfer, TransferKind, TransferWork};
use crate::model::{Mode, Mount, RestartCondition, ServiceSpec, TaskState, volume};
use crate::state::{Service, State};

/// Returns the service that a dump or a load names, which may be empty. `None` if the transfer runs no command.
pub(super) fn command_service(row: &Transfer) -> Option<&str> {
    match &row.work {
        TransferWork::Load { service, .. } => Some(service),
        TransferWork::Backup(settings) => match &settings.method {
            BackupMethod::Dump { service, .. } => Some(service),
            BackupMethod::Stop | BackupMethod::Pause => None,
        },
        TransferWork::Move { .. } | TransferWork::Restore { .. } | TransferWork::Import { .. } => None,
    }
}

/// Returns the names of the services that a command may be meant for. If there are several, the user must choose.
pub(super) fn candidates<'a>(state: &'a State, row: &'a Transfer) -> BTreeSet<&'a str> {
    if let Some(named) = command_service(row).filter(|name| !name.is_empty()) {
        return BTreeSet::from([named]);
    }
    let name = &row.volumes[0];
    let is_load = row.work.kind() == TransferKind::Load;
    let is_writer = |service: &Service| writes(&service.spec, name);
    let mut services: Vec<&Service> = state.services_mounting(name).filter(|it| !it.removed).collect();
    prefer(&mut services, |it| mounts_of(&it.spec, name).any(|mount| stands_for(state, it, mount, name)));
    if is_load {
        prefer(&mut services, is_writer);
    }
    prefer(&mut services, |it| it.spec.job.is_none() && !is_step(state, &it.spec));
    // The service that has made the dump stays the choice while it has no replicas.
    if let Some(known) = state.backups_of(name) {
        let has_path = |it: &Service| mounts_of(&it.spec, name).any(|mount| known.was_dumped_at(&mount.target));
        // A writer that has taken its place can dump. A reader with another path would dump something else.
        prefer(&mut services, |it| has_path(it) || (!is_load && is_writer(it)));
    }
    prefer(&mut services, |it| !is_idle(state, it));
    prefer(&mut services, is_writer);
    // A migration may have no service that comes after it.
    prefer(&mut services, |it| !it.spec.runs_once());
    services.into_iter().map(|it| it.spec.name.as_str()).collect()
}

/// Keeps the services that pass a test, unless none does.
fn prefer(services: &mut Vec<&Service>, is_better: impl Fn(&Service) -> bool) {
    if services.iter().copied().any(&is_better) {
        services.retain(|service| is_better(service));
    }
}

fn mounts_of<'a>(spec: &'a ServiceSpec, name: &'a str) -> impl Iterator<Item = &'a Mount> {
    spec.mounts.iter().filter(move |mount| volume::may_be_named(mount, spec, name))
}

pub(super) fn writes(spec: &ServiceSpec, name: &str) -> bool {
    mounts_of(spec, name).any(|mount| !mount.read_only)
}

/// Whether a service is meant to have no running task.
pub(super) fn is_idle(state: &State, service: &Service) -> bool {
    let mut newest = state.slots(service.id).filter_map(|(slot, _)| state.incumbent(service.id, slot));
    let has_completed = newest.all(|task| task.state == TaskState::Complete);
    let may_complete = matches!(service.spec.restart.condition, RestartCondition::No | RestartCondition::OnFailure);
    (may_complete && has_completed) || service.spec.mode == Mode::Replicated { replicas: 0 }
}

pub(super) fn is_step(state: &State, spec: &ServiceSpec) -> bool {
    state.services().any(|other| other.spec.placement.after.contains(&spec.name))
}

/// Refuses a load that would succeed in a task with this spec, and leave the volume as it is.
pub(super) fn check_load(state: &State, row: &Transfer, spec: &ServiceSpec) -> Result<(), String> {
    let TransferWork::Load { command, backup, .. } = &row.work else { return Ok(()) };
    let name = &row.volumes[0];
    // The command may be the client of a server in another task.
    if !state.tasks_mounting(&row.volumes).filter_map(|task| state.spec_of(task)).any(|it| writes(it, name)) {
        return Err(format!(
            "{} mounts {name} read-only, and no other task writes it, so nothing can be loaded",
            spec.name
        ));
    }
    if let Some(source) =
        state.backups_of(&backup.volume).filter(|it| it.volume != *name && it.settings.load_command == *command)
        && mounts_of(spec, &source.volume).any(|mount| !mount.read_only && source.was_dumped_at(&mount.target))
    {
        return Err(format!(
            "in {}, this command loads into {1}, and not into {name}; pass another one, or use a service that does not write {1}",
            spec.name, source.volume
        ));
    }
    let Some(known) = state.backups_of(name) else { return Ok(()) };
    let words: Vec<&str> = command.iter().flat_map(|word| word.split([' ', '<', '>', '=', ';', '"', '\''])).collect();
    let is_mounted = |word: &&str| spec.mounts.iter().any(|mount| Path::new(word).starts_with(&mount.target));
    let former = words.iter().find(|word| known.dump_targets().any(|target| Path::new(word).starts_with(target)));
    match former {
        Some(path) if !words.iter().any(is_mounted) => Err(format!(
            "the command names {path:?}, where {} no longer mounts {name}; pass one with the present path to --load",
            spec.name
        )),
        _ => Ok(()),
    }
}

/// Whether one of two paths contains the other.
pub(super) fn overlaps(one: &str, other: &str) -> bool {
    Path::new(one).starts_with(other) || Path::new(other).starts_with(one)
}

/// Refuses a dump or a load in a task that has another part of the volume than the last dump has read.
pub(super) fn check_subpaths(state: &State, row: &Transfer, spec: &ServiceSpec) -> Result<(), String> {
    let name = &row.volumes[0];
    let Some(known) = state.backups_of(name) else { return Ok(()) };
    let remedy = match &row.work {
        // A dump with another command or service belongs to another series.
        TransferWork::Backup(settings) if !row.is_confirmed && settings.method == known.settings.method => {
            format!("to let its dumps displace the earlier ones, run `goatctl volume backup {name} --confirm`")
        }
        // A major upgrade loads into another subpath on purpose.
        TransferWork::Load { service, .. } if service.is_empty() => {
            format!("to replace that data, add --service {}", spec.name)
        }
        _ => return Ok(()),
    };
    let dumped = &known.dump_mounts;
    let has_dumped_data =
        mounts_of(spec, name).any(|it| dumped.iter().any(|(_, subpath)| overlaps(&it.subpath, subpath)));
    for mount in mounts_of(spec, name).filter(|it| !dumped.contains(&(it.target.clone(), it.subpath.clone()))) {
        // A read-only mount, or one at a new target, is harmless while the task still has the data.
        let replaces = |target: &String| !has_dumped_data || (*target == mount.target && !mount.read_only);
        if let Some((_, earlier)) = dumped.iter().find(|(target, _)| replaces(target)) {
            return Err(format!(
                "{} mounts the subpath {:?} of {name}, but the last dump is of {earlier:?}, so the command may reach other data; {remedy}",
                spec.name, mount.subpath
            ));
        }
    }
    Ok(())
}
