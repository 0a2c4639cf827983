//! Makes the settings of a stack's backups match its file. What the file omits stays as it is.

use std::collections::BTreeMap;

use goat_core::model::backup::{BackupSettings, place_of};
use goat_core::model::volume::local_mounts;
use goat_core::model::{FileKind, Mode, ServiceSpec, TaskState, UpdateState};
use goat_core::service_restore::CurrentService;
use goat_proto::v1;

use super::data::{allows, may_have_volumes};
use super::versions::NewFile;
use crate::client::Client;
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::file;
use crate::cmd::restore::current_services;
use crate::cmd::volume::store_secrets::{self, secrets_of};
use crate::cmd::volume::{backup, databases, parts};
use crate::command_context::CommandContext;
use crate::compose::Stack;
use crate::compose::backups::DeclaredBackup;
use crate::compose::plan::{PlannedService, current_spec};
use crate::exit::{Failure, print_stderr};
use crate::rows::name_of;

#[derive(Debug, Default)]
pub struct BackupChanges {
    /// The new settings by the names of their volumes; `None` deletes them.
    changes: BTreeMap<String, Option<v1::BackupSettings>>,
    earlier: BTreeMap<String, v1::BackupSettings>,
    /// The volumes that have a backup.
    saved: Vec<String>,
}

impl BackupChanges {
    /// Fails if the managers would refuse a change. `new_files` are created before the changes are made.
    pub async fn plan(context: &CommandContext, stack: &Stack, new_files: &[NewFile]) -> Result<Self, Failure> {
        let rows = match context.client.list_backup_settings().await {
            // An older manager has no backups.
            Err(failure) if stack.backups.is_empty() && failure.is_unsupported() => Vec::new(),
            rows => rows?.volumes,
        };
        for row in rows.iter().filter(|row| row.awaits_restore && mounting(stack, &row.volume).next().is_some()) {
            print_stderr(&format!(
                "warning: {} does not have the data of its backups, as after a failed load; `goatctl status` names both ways on",
                row.volume
            ));
        }
        // After a change of the store, only the life shows that the earlier one has backups.
        let has_backup = |row: &&v1::VolumeBackups| !row.last_snapshot.is_empty() || !row.life.is_empty();
        let saved = rows.iter().filter(has_backup).map(|row| row.volume.clone()).collect();
        let stored: BTreeMap<_, _> = rows.into_iter().filter_map(|row| Some((row.volume, row.settings?))).collect();
        let resolved = |settings: &v1::BackupSettings| BackupSettings::try_from(settings.clone()).ok();
        let specs = || stack.services.iter().map(|service| &service.spec);
        let mut changes = BTreeMap::new();
        for (name, declared) in &stack.backups {
            let owner = stored.get(name).map(|it| &it.stack).filter(|it| !it.is_empty() && **it != stack.name);
            if let (DeclaredBackup::Off, Some(owner)) = (declared, owner) {
                print_stderr(&format!(
                    "note: the backups of {name} stay, since the stack {owner} has set them up; `goatctl volume backup {name} --forget` ends them"
                ));
                continue;
            }
            if let Some(owner) = owner {
                print_stderr(&format!(
                    "warning: this file replaces the settings with which the stack {owner} saves {name}; to keep those, remove its `x-goat.backup`"
                ));
            }
            let wanted = wanted_settings(stack, name, declared, stored.get(name));
            if let Some(wanted) = &wanted {
                warn_about_unused_options(stack, name, wanted);
                store_secrets::warn_if_superseded(specs(), name, wanted);
                warn_about_global_writers(&context.client, stack, name).await?;
            }
            if stored.get(name).and_then(resolved) != wanted.as_ref().and_then(resolved) {
                let checked = check(context, stack, name, wanted.as_ref(), new_files).await;
                checked.map_err(|failure| Failure::new(failure.exit, format!("volume {name}: {}", failure.message)))?;
                changes.insert(name.clone(), wanted);
            }
        }
        for (name, settings) in &stored {
            if !stack.backups.contains_key(name) {
                warn_about_absent_service(stack, name, &settings.dump_service);
                store_secrets::warn_if_superseded(specs(), name, settings);
            }
            if settings.stack == stack.name
                && !stack.backups.contains_key(name)
                && mounting(stack, name).next().is_some()
            {
                print_stderr(&format!(
                    "note: the backups of {name} stay, although the file omits them; `x-goat: {{backup: false}}` ends them"
                ));
            }
        }
        Ok(Self { changes, earlier: stored, saved })
    }

    /// Returns the volumes that have a backup.
    pub fn saved(&self) -> &[String] {
        &self.saved
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.changes.iter().map(|(name, settings)| {
            let Some(settings) = settings else { return format!("  - backups of the volume {name}") };
            let changes = self.earlier.get(name).map(|earlier| changed_options(earlier, settings)).unwrap_or_default();
            format!(
                "  ~ backups of the volume {name}{}{}",
                if changes.is_empty() { "" } else { ": " },
                changes.join(", ")
            )
        })
    }

    pub async fn apply(&self, client: &Client) -> Result<(), Failure> {
        for (name, settings) in &self.changes {
            if let Some(settings) = settings {
                backup::warn_about_dump(name, &settings.dump_command);
                backup::warn_about_load(name, &settings.load_command);
                databases::warn_if_other(name, &settings.dump_command, &settings.load_command);
                if settings.schedule.is_empty() {
                    print_stderr(&format!(
                        "note: x-goat.backup of {name} has no schedule, so only `goatctl volume backup {name}` saves it"
                    ));
                }
            }
            backup::set(client, name, settings.clone(), false).await?;
        }
        Ok(())
    }

    /// Takes back the commands for dumps and loads if a failed `apply` has left their server with its earlier spec. They may name
    /// a program, a user or a database that only the failed revision has.
    pub async fn take_back_commands(
        &self,
        context: &CommandContext,
        planned: &[PlannedService],
        before: &[CurrentService],
    ) {
        for (volume, settings) in &self.changes {
            let Some((new, earlier)) = settings.as_ref().zip(self.earlier.get(volume)) else { continue };
            // A schedule that was meant for dumps must not stop the server. The retention belongs to its schedule.
            let timed = if earlier.method == new.method { new } else { earlier };
            let returned = v1::BackupSettings {
                schedule: timed.schedule.clone(),
                time_zone: timed.time_zone.clone(),
                keep_last: timed.keep_last,
                keep_daily: timed.keep_daily,
                keep_weekly: timed.keep_weekly,
                keep_monthly: timed.keep_monthly,
                method: earlier.method.clone(),
                dump_command: earlier.dump_command.clone(),
                load_command: earlier.load_command.clone(),
                dump_service: earlier.dump_service.clone(),
                ..new.clone()
            };
            if new.dump_command.is_empty() || returned == *new {
                continue;
            }
            let runs_commands = |spec: &&ServiceSpec| {
                let writes = spec.mounts.iter().any(|mount| mount.source == *volume && !mount.read_only);
                spec.name == new.dump_service || (new.dump_service.is_empty() && writes && !spec.runs_once())
            };
            let servers = planned.iter().filter_map(PlannedService::new_spec).filter(runs_commands);
            let old_specs: Vec<_> = servers.filter_map(|spec| current_spec(before, &spec.name)).collect();
            if let Err(failure) = set_if_unchanged(context, &old_specs, volume, returned).await {
                print_stderr(&format!(
                    "warning: the backups of {volume} keep their new commands, and may fail: {}",
                    failure.message
                ));
            }
        }
    }

    /// Takes back the settings that were meant for the heirs of a service that has stayed or returned.
    pub async fn take_back(&self, client: &Client, old: &ServiceSpec, heirs: &[&str]) {
        for (volume, settings) in &self.changes {
            let Some(settings) = settings else { continue };
            let names_heir = heirs.contains(&settings.dump_service.as_str());
            let may_mean_heir = settings.dump_service.is_empty() && old.mounts.iter().any(|it| it.source == *volume);
            let returned = match self.earlier.get(volume) {
                Some(earlier) if names_heir || may_mean_heir => earlier.clone(),
                None if names_heir => v1::BackupSettings { dump_service: old.name.clone(), ..settings.clone() },
                _ => continue,
            };
            print_stderr(&match backup::set(client, volume, Some(returned), false).await {
                Ok(()) => format!("note: the backups of {volume} go on with the settings for {}", old.name),
                Err(failure) => format!(
                    "warning: the backups of {volume} keep their new settings, and may fail: {}",
                    failure.message
                ),
            });
        }
    }
}

/// Whether a failure has paused the update of a service, and all of its running tasks have an earlier spec.
async fn is_paused_before_update(client: &Client, name: &str) -> Result<bool, Failure> {
    let services = client.list_services(None).await?.services;
    let has_failed = |it: &v1::Revision| it.state() == Some(UpdateState::Paused) && !it.error.is_empty();
    let paused = services.iter().find(|it| name_of(it) == name && it.revision.as_ref().is_some_and(has_failed));
    let Some(service) = paused else { return Ok(false) };
    let mut tasks =
        client.list_tasks(v1::ListTasksRequest { service: service.id.clone(), ..Default::default() }).await?.tasks;
    tasks.retain(|task| task.state() == Some(TaskState::Running));
    Ok(!tasks.is_empty() && tasks.iter().all(|task| task.spec_version != service.spec_version))
}

/// Stores a volume's earlier commands if these servers still run with their specs, or have been rolled back to them.
async fn set_if_unchanged(
    context: &CommandContext,
    servers: &[&ServiceSpec],
    volume: &str,
    settings: v1::BackupSettings,
) -> Result<(), Failure> {
    let Some(first) = servers.first() else { return Ok(()) };
    let now = current_services(context).await?;
    for old in servers {
        if current_spec(&now, &old.name) != Some(*old) && !is_paused_before_update(&context.client, &old.name).await? {
            return Ok(());
        }
    }
    backup::set(&context.client, volume, Some(settings), false).await?;
    print_stderr(&format!(
        "note: the backups of {volume} keep their earlier method and commands, since {} was not updated; repeat `apply` after \
         its update",
        first.name
    ));
    Ok(())
}

/// Describes the changes of where, how and when backups are made, and of how long they stay.
fn changed_options(old: &v1::BackupSettings, new: &v1::BackupSettings) -> Vec<String> {
    let counts = [
        ("keep_last", old.keep_last, new.keep_last),
        ("keep_daily", old.keep_daily, new.keep_daily),
        ("keep_weekly", old.keep_weekly, new.keep_weekly),
        ("keep_monthly", old.keep_monthly, new.keep_monthly),
    ];
    let counts =
        counts.into_iter().filter(|(_, from, to)| from != to).map(|(key, from, to)| format!("{key} {from} -> {to}"));
    let [old_store, new_store] = [old, new].map(|settings| settings.store.clone().unwrap_or_default());
    let [old_zone, new_zone] = [old, new].map(|it| if it.time_zone.is_empty() { "UTC" } else { &it.time_zone });
    let texts: [(&str, &str, &str); 7] = [
        ("store", &old_store.repository, &new_store.repository),
        ("password_secret", &old_store.password_secret, &new_store.password_secret),
        ("credentials_secret", &old_store.credentials_secret, &new_store.credentials_secret),
        ("method", &old.method, &new.method),
        ("service", &old.dump_service, &new.dump_service),
        ("schedule", &old.schedule, &new.schedule),
        ("time_zone", old_zone, new_zone),
    ];
    let texts =
        texts.into_iter().filter(|(_, from, to)| from != to).map(|(key, from, to)| format!("{key} {from:?} -> {to:?}"));
    // A command may contain a password.
    let commands = [("dump", old.dump_command != new.dump_command), ("load", old.load_command != new.load_command)];
    let commands = commands.into_iter().filter(|(_, differs)| *differs).map(|(key, _)| format!("{key} changes"));
    texts.chain(commands).chain(counts).collect()
}

/// Returns the settings of the file with the stored options that it omits, and names those.
fn wanted_settings(
    stack: &Stack,
    volume: &str,
    declared: &DeclaredBackup,
    stored: Option<&v1::BackupSettings>,
) -> Option<v1::BackupSettings> {
    let DeclaredBackup::On { settings, keys } = declared else { return None };
    let mut wanted = (**settings).clone();
    let Some(stored) = stored else { return Some(wanted) };
    let store = wanted.store.get_or_insert_default();
    let stored_store = stored.store.clone().unwrap_or_default();
    let is_same_store = place_of(&store.repository) == place_of(&stored_store.repository);
    let mut kept = Vec::new();

    let mut texts = vec![("schedule", &mut wanted.schedule, &stored.schedule)];
    // The managers store the default zone by its name.
    if stored.time_zone != goat_proto::convert::DEFAULT_TIME_ZONE {
        texts.push(("time_zone", &mut wanted.time_zone, &stored.time_zone));
    }
    if !wanted.dump_command.is_empty() && stack.services.iter().any(|it| it.spec.name == stored.dump_service) {
        texts.push(("service", &mut wanted.dump_service, &stored.dump_service));
    }
    // The credentials of one store are not sent to another.
    if is_same_store {
        texts.push(("credentials_secret", &mut store.credentials_secret, &stored_store.credentials_secret));
    }
    for (key, value, before) in texts.into_iter().filter(|(key, _, before)| !keys.contains(*key) && !before.is_empty())
    {
        value.clone_from(before);
        kept.push(format!("{key}: {before:?}"));
    }

    // The retention of one store must not delete the backups in another.
    let counts = [
        ("keep_last", &mut wanted.keep_last, stored.keep_last),
        ("keep_daily", &mut wanted.keep_daily, stored.keep_daily),
        ("keep_weekly", &mut wanted.keep_weekly, stored.keep_weekly),
        ("keep_monthly", &mut wanted.keep_monthly, stored.keep_monthly),
    ];
    for (key, value, before) in counts.into_iter().filter(|(key, _, before)| !keys.contains(*key) && *before > 0) {
        if is_same_store {
            *value = before;
            kept.push(format!("{key}: {before}"));
        } else {
            print_stderr(&format!(
                "note: `{key}: {before}` does not apply to the new store of {volume}, since the file omits it"
            ));
        }
    }

    if !keys.contains("load") && !wanted.dump_command.is_empty() && !stored.load_command.is_empty() {
        wanted.load_command.clone_from(&stored.load_command);
        kept.push(format!("load: {:?}", stored.load_command));
    }

    if !kept.is_empty() {
        print_stderr(&format!(
            "note: the backups of {volume} keep what the file omits: {}; the value \"\" or 0 removes an option",
            kept.join(", ")
        ));
    }
    Some(wanted)
}

/// Returns the names of the services that mount a volume.
fn mounting<'a>(stack: &'a Stack, volume: &'a str) -> impl Iterator<Item = &'a String> {
    let specs = stack.services.iter().map(|service| &service.spec);
    specs.filter(move |spec| spec.mounts.iter().any(|mount| mount.source == volume)).map(|spec| &spec.name)
}

fn warn_about_unused_options(stack: &Stack, volume: &str, wanted: &v1::BackupSettings) {
    let warn = |text: String| print_stderr(&format!("warning: the backups of {volume}: {text}"));
    if wanted.schedule.is_empty() && !wanted.time_zone.is_empty() {
        warn("`time_zone` has no effect without `schedule`".into());
    }
    let mounts = stack.services.iter().flat_map(|service| &service.spec.mounts).filter(|mount| mount.source == volume);
    if wanted.dump_command.is_empty()
        && mounts.flat_map(|mount| &mount.volume).any(|it| it.options.contains_key("device"))
    {
        warn("they will fail, since GOAT does not copy the files of a `device`".into());
    }
    let mut local = stack.services.iter().flat_map(|service| local_mounts(&service.spec));
    if mounting(stack, volume).next().is_some() && local.all(|mount| mount.source != volume) {
        warn(
            "they may all fail, since GOAT does not record a volume of NFS or of another driver; try one by hand"
                .into(),
        );
    }
    if !wanted.dump_command.is_empty() {
        parts::warn_about_dump(stack.services.iter().map(|service| &service.spec), volume);
    }
    let service = &wanted.dump_service;
    if !service.is_empty() && !wanted.dump_command.is_empty() && mounting(stack, volume).all(|name| name != service) {
        warn(format!("`service` names {service}, which does not mount the volume in this file"));
    }
    let servers =
        stack.services.iter().map(|service| &service.spec).filter(|spec| !spec.runs_once() && has_tasks(spec));
    let writers = servers.filter(|spec| spec.mounts.iter().any(|mount| mount.source == volume && !mount.read_only));
    if service.is_empty() && !wanted.dump_command.is_empty() && writers.count() > 1 {
        warn("they fail while several services write it; name the one for the dump with `service`".into());
    }
}

/// A backup needs one copy of a volume, and a global service writes one on each of its nodes.
async fn warn_about_global_writers(client: &Client, stack: &Stack, volume: &str) -> Result<(), Failure> {
    for spec in stack.services.iter().map(|service| &service.spec).filter(|spec| spec.mode == Mode::Global) {
        if !local_mounts(spec).any(|mount| mount.source == volume && !mount.read_only) {
            continue;
        }
        let nodes = client.list_nodes(None).await?.nodes;
        let count = nodes.iter().filter(|node| may_have_volumes(node) && allows(spec, node)).count();
        if count > 1 {
            print_stderr(&format!(
                "warning: the backups of {volume}: they fail once several nodes have the volume, and {} is global and may \
                 write it on {count} nodes; constrain it to one node, or use {{{{.Node.Hostname}}}} in the volume's name and \
                 `goatctl volume backup` for each",
                spec.name
            ));
        }
    }
    Ok(())
}

/// Lets a manager check new settings.
async fn check(
    context: &CommandContext,
    stack: &Stack,
    volume: &str,
    wanted: Option<&v1::BackupSettings>,
    new_files: &[NewFile],
) -> Result<(), Failure> {
    let Some(wanted) = wanted else { return backup::set(&context.client, volume, None, true).await };
    let is_planned =
        |name: &str| new_files.iter().any(|new| new.file.kind == FileKind::Secret && new.file.name == name);
    let present = file::list(context, FileKind::Secret).await?;
    let exists = |name: &str| is_planned(name) || present.iter().any(|secret| secret.name == name);
    if let Some(missing) = secrets_of(wanted).find(|name| !exists(name)) {
        let prefixed = format!("{}-{missing}", stack.name);
        let remedy = match exists(&prefixed) {
            true => format!("the stack's secret with that key is named {prefixed}, so write that name"),
            false => format!("create it with `goatctl secret create {missing} FILE`"),
        };
        return Err(Failure::usage(format!("backup: there is no secret named {missing}; {remedy}")));
    }
    // A manager refuses settings whose secrets do not exist yet. It can still check that this client may set them.
    let checked = (!secrets_of(wanted).any(|name| is_planned(name))).then(|| wanted.clone());
    backup::set(&context.client, volume, checked, true).await
}

/// Settings that a command has stored do not follow the rename of their service.
fn warn_about_absent_service(stack: &Stack, volume: &str, service: &str) {
    let mut names = stack.services.iter().map(|it| &it.spec.name).chain(&stack.inactive);
    let is_absent = service.starts_with(&format!("{}-", stack.name)) && !names.any(|name| name == service);
    if is_absent && mounting(stack, volume).next().is_some() {
        print_stderr(&format!(
            "warning: the dumps of {volume} run in {service}, which is not in the file; set them up again with another --service"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_names_changed_commands_without_their_text() {
        let old = v1::BackupSettings {
            dump_command: vec!["pg_dump".into(), "shop".into()],
            time_zone: "UTC".into(),
            ..Default::default()
        };
        let new = v1::BackupSettings {
            store: Some(v1::BackupStore { password_secret: "other".into(), ..Default::default() }),
            dump_command: vec!["pg_dump".into(), "postgres://app:hunter2@db/shop".into()],
            load_command: vec!["psql".into()],
            ..Default::default()
        };
        assert_eq!(changed_options(&old, &new), [r#"password_secret "" -> "other""#, "dump changes", "load changes"]);
    }
}
