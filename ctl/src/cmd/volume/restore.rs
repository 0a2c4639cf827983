//! `volume restore`. Files replace those of the volume. A dump needs a running task, which may have to start empty first.

mod empty_start;
mod next_task;
mod split;

use goat_core::model::backup::checksum_of_command;
use goat_core::volumes::pg_restore;
use goat_proto::convert::DUMP_METHOD;
use goat_proto::v1::{Backup, BackupSettings, BackupStore, RestoreVolumeRequest, Transfer, Volume, VolumeBackups};

use self::empty_start::{
    check_dump, check_empty_start, check_has_no_transfer, check_has_no_unrecorded_copy, check_last_is_listed,
    check_nodes_have_dump, check_wants_task, removed_spares, start_empty,
};
use super::backup::{self, store_of};
use super::transfer::{self, is_lost};
use super::{databases, host_names, missing_task, nested, parts, set_aside, similar_names, steps, stores, unrecorded};
use crate::cli::RestoreArgs;
use crate::client::{TransfersClient, new_request_id};
use crate::cmd::restore::current_services;
use crate::cmd::second_writers::present_specs;
use crate::cmd::unfinished_updates;
use crate::command_context::CommandContext;
use crate::compose::other_volume_name;
use crate::exit::{Failure, print_stderr};

/// A part of the error of a load without a task.
const NO_TASK: &str = "no running task mounts";
/// A part of the error of a restore of files that finds a dump.
const IS_DUMP: &str = " is a dump;";
/// A part of the error of a restore from a store that lacks the volume.
const NO_BACKUP: &str = "the store has no backup of";
/// A part of the refusal of a load into a volume that does not exist.
const NO_VOLUME: &str = "there is no volume";
const DEPLOY_FIRST_HINT: &str =
    "a dump is loaded in a running task; apply its stack or create its service, and repeat this command";
const OPEN_CONNECTIONS_NOTE: &str = "afterwards run `goatctl service restart NAME` for each service that keeps connections to the database, since their prepared statements can fail";
const LATER_TABLES_NOTE: &str = "tables that were created after the backup stay, except partitions, and their foreign keys make the load fail; if it is older than a migration, see \"Go back to before a migration\" in docs/backups.md";

pub async fn restore(context: &CommandContext, args: RestoreArgs) -> Result<(), Failure> {
    let RestoreArgs { name, backup, to, new_name, force, load, service, store, wait } = args;
    let row = backup::stored(&context.client, &name).await?.unwrap_or_default();
    let known = row.settings.clone().unwrap_or_default();
    if load.as_ref().is_some_and(|command| command.0.is_empty()) {
        return Err(Failure::usage("--load: the command is empty"));
    }
    let store = match store_of(store, known.store.clone(), &name) {
        Err(failure) => return Err(with_name_in_stack(context, &name, failure).await),
        Ok(store) => store,
    };
    warn_if_empty("--backup", backup.as_deref());
    warn_if_empty("--to", to.as_deref());
    let has_target = to.is_some();
    let saved_in = store.clone();
    let has_new_name = new_name.is_some();
    let snapshot = backup.unwrap_or_default();
    let load_command = match load {
        Some(command) => command.0,
        // A dump cannot become another volume, or choose its node.
        None if new_name.is_some() || to.is_some() => Vec::new(),
        None => stored_load_command(context, &name, &snapshot, &row, &store).await?,
    };
    if service.is_some() && load_command.is_empty() {
        return Err(
            Failure::usage("--service is only for a dump").with_hint("omit it, or name the command with --load")
        );
    }
    describe_risks(&name, &load_command, &known, wait.wait.quiet);
    let volumes = compared_with(&snapshot, &row, context.client.list_volumes().await?);
    confirm_releases(context, new_name.as_ref().unwrap_or(&name), &volumes, !load_command.is_empty()).await?;
    if !load_command.is_empty()
        && new_name.is_none()
        && let Some(lost) = volumes.iter().find(|it| it.name == name && is_lost(it))
    {
        let loading = service.as_deref().unwrap_or(&known.dump_service);
        check_before_empty_start(
            context,
            lost,
            &volumes,
            &row,
            Dump { store: &store, id: &snapshot, service: loading },
            force,
        )
        .await?;
        start_empty(context, lost, &removed_spares(&volumes, &name), &wait).await?;
    }
    let request = RestoreVolumeRequest {
        request_id: new_request_id(),
        store: Some(store),
        snapshot,
        node: to.unwrap_or_default(),
        force,
        load_command,
        load_service: service.or(new_name.is_none().then_some(known.dump_service)).unwrap_or_default(),
        new_volume: new_name.unwrap_or_default(),
        volume: name.clone(),
    };
    check_directories_agree(context, &request, &row, &volumes).await?;
    let ways_to_a_task = missing_task::hint(target_of(&request), &volumes);
    let (is_load, target) = (!request.load_command.is_empty(), target_of(&request).clone());
    let started = start(context, request, &volumes).await.map_err(|failure| {
        if is_load && failure.message.contains(NO_VOLUME) { failure.with_hint(DEPLOY_FIRST_HINT) } else { failure }
    })?;
    transfer::finish(context, started, &wait).await.map_err(|failure| match failure.message.contains(NO_TASK) {
        true => failure.with_hint(ways_to_a_task),
        false => with_hint_about_place(failure, &saved_in, has_target, has_new_name),
    })?;
    set_aside::warn_of_return(&context.client, &volumes, &target).await;
    Ok(())
}

/// Each node may have its own directory of that name. If the managers know the last backup, the target notices that it lacks that.
async fn check_directories_agree(
    context: &CommandContext,
    request: &RestoreVolumeRequest,
    row: &VolumeBackups,
    volumes: &[Volume],
) -> Result<(), Failure> {
    let name = &request.volume;
    let Some(store) = request.store.as_ref().filter(|store| store.repository.starts_with('/')) else { return Ok(()) };
    let has_home = volumes.iter().any(|copy| copy.name == *name && !copy.is_spare && copy.node_state == "ready");
    if has_home || !row.last_snapshot.is_empty() || !request.snapshot.is_empty() || !request.load_command.is_empty() {
        return Ok(());
    }
    // The restore itself explains a store that no node can read.
    let Ok(listings) = stores::read(&context.client, name, None, store.clone()).await else { return Ok(()) };
    listings.check_target_has_newest(name, &request.node)
}

/// The dump that a user has asked for.
struct Dump<'a> {
    store: &'a BackupStore,
    /// Empty for the newest one.
    id: &'a str,
    /// The service that loads it; empty for any.
    service: &'a str,
}

/// The record of a lost volume is the only thing that waits for its machine, so it stays unless there is a dump to load.
async fn check_before_empty_start(
    context: &CommandContext,
    lost: &Volume,
    volumes: &[Volume],
    row: &VolumeBackups,
    dump: Dump<'_>,
    force: bool,
) -> Result<(), Failure> {
    let name = &lost.name;
    let listings = stores::read(&context.client, name, None, dump.store.clone()).await?;
    let chosen = check_dump(&listings.backups(), row, lost, dump.id)?;
    check_last_is_listed(&listings.backups(), row, dump.store, dump.id)?;
    parts::warn_about_dump(current_services(context).await?.iter().map(|it| &it.spec), name);
    check_empty_start(lost, volumes, force)?;
    check_has_no_transfer(&context.client, name).await?;
    check_has_no_unrecorded_copy(&context.client, name, volumes).await?;
    check_wants_task(context, lost, dump.service).await?;
    check_nodes_have_dump(context, lost, &listings, &chosen).await
}

/// Explains a failure that comes from the node on which the restore has run.
fn with_hint_about_place(failure: Failure, store: &BackupStore, has_target: bool, has_new_name: bool) -> Failure {
    let may_miss_store = !has_target && has_new_name && store.repository.starts_with('/');
    if has_target && failure.message.contains(IS_DUMP) {
        failure.with_hint("omit --to: a dump is loaded where its task runs")
    } else if may_miss_store && failure.message.contains(NO_BACKUP) {
        failure.with_hint("each node has its own directory; name the one with the backups with --to")
    } else {
        stores::explain_missing(failure, store)
    }
}

/// The managers compare earlier copies with the last backup. Any copy may be newer than another one, which a user has `chosen`.
fn compared_with(chosen: &str, row: &VolumeBackups, mut volumes: Vec<Volume>) -> Vec<Volume> {
    let is_last = row.last_snapshot.starts_with(chosen) || chosen.starts_with(&row.last_snapshot);
    for copy in &mut volumes {
        copy.is_older_than_backup &= is_last;
    }
    volumes
}

/// Asks before the data of a volume changes during an update of its stack. A load restarts no task.
pub(super) async fn confirm_releases(
    context: &CommandContext,
    volume: &str,
    volumes: &[Volume],
    is_load: bool,
) -> Result<(), Failure> {
    let mounting = steps::services_of(volumes, volume);
    let users = steps::with_their_stacks(context, mounting).await?;
    unfinished_updates::confirm_replacement(&context.client, &users, if is_load { &[] } else { mounting }).await
}

/// Says what a load command may leave undone.
fn describe_risks(name: &str, load_command: &[String], known: &BackupSettings, is_quiet: bool) {
    backup::warn_about_load(name, load_command);
    // Another command may be meant for another database, as in a rehearsal.
    if load_command == known.load_command {
        databases::warn_if_other(name, &known.dump_command, load_command);
    }
    if keeps_later_tables(load_command) && !is_quiet {
        print_stderr(LATER_TABLES_NOTE);
        print_stderr(OPEN_CONNECTIONS_NOTE);
    }
}

fn warn_if_empty(flag: &str, value: Option<&str>) {
    if value == Some("") {
        print_stderr(&format!("warning: {flag} is empty, so its default applies"));
    }
}

/// Returns the volume that gets the data.
fn target_of(request: &RestoreVolumeRequest) -> &String {
    if request.new_volume.is_empty() { &request.volume } else { &request.new_volume }
}

async fn start(
    context: &CommandContext,
    request: RestoreVolumeRequest,
    volumes: &[Volume],
) -> Result<Transfer, Failure> {
    if request.force && request.load_command.is_empty() {
        let replaced = target_of(&request);
        if request.node.is_empty() {
            split::check(&present_specs(&context.client).await?, volumes, replaced)?;
        }
        set_aside::confirm_replacement(volumes, std::slice::from_ref(replaced), &request.node)?;
        if volumes.iter().any(|copy| copy.name == *replaced && is_lost(copy)) {
            set_aside::newer_copy_warnings(volumes, replaced).iter().for_each(|text| print_stderr(text));
        }
        set_aside::confirm_unrecorded(&context.client, volumes, replaced, &request.node).await?;
    }
    let name = target_of(&request).clone();
    let is_unknown = request.load_command.is_empty() && volumes.iter().all(|copy| copy.name != name);
    let holders = if is_unknown { unrecorded::nodes_with(&context.client, &name).await? } else { Vec::new() };
    // The managers may choose another node.
    if !request.force && request.node.is_empty() {
        unrecorded::check_none_is_passed_over(&name, &holders)?;
    }
    let started = context.client.unary(request, TransfersClient::restore_volume).await?;
    unrecorded::warn_of_passed_over(&name, &holders, &started.node);
    if let Some(volume) = started.volumes.first() {
        warn_about_users(context, volume, volumes).await?;
    }
    Ok(started)
}

/// Whether a command drops only the tables of its dump.
fn keeps_later_tables(command: &[String]) -> bool {
    let calls = pg_restore::calls(command);
    calls.iter().any(|call| call.has("clean")) && !calls.iter().any(|call| call.has("create"))
}

/// Names the services that will not see restored or imported data, or not run again with it.
pub(super) async fn warn_about_users(
    context: &CommandContext,
    volume: &str,
    volumes: &[Volume],
) -> Result<(), Failure> {
    if let Some(used) = mounted_instead(volumes, volume) {
        print_stderr(&unmounted_warning(volume, &used));
    } else if let Some(outer) = mounted_around(volumes, volume) {
        print_stderr(&format!(
            "warning: no service mounts {volume}, since its directory is now a part of {outer}; to use the new files, save them with \
             `goatctl volume export {volume} DIR`, and copy them into the task with `goatctl cp`"
        ));
    } else if steps::services_of(volumes, volume).is_empty()
        && let Some(warning) = similar_names::warning(&present_specs(&context.client).await?, volume)
    {
        print_stderr(&warning);
    }
    let users = steps::with_their_stacks(context, steps::services_of(volumes, volume)).await?;
    if !users.is_empty() {
        let services = current_services(context).await?;
        host_names::warn(&Vec::from_iter(services.iter().filter(|it| !it.removed).map(|it| &it.spec)), volume);
        nested::warn(services.iter().map(|it| &it.spec), volume, "files that arrive for those paths stay hidden");
    }
    steps::name_completed(context, volume, &users).await
}

fn unmounted_warning(volume: &str, used: &str) -> String {
    format!(
        "warning: no service mounts {volume}, since the stack has {used} for that directory; save that with \
         `goatctl volume export {used} {used}.tar`; a restore into it needs --as and --force, and an import --force, since they replace all its files"
    )
}

/// Returns the other name of a project directory's volume, if services mount only that one.
fn mounted_instead(volumes: &[Volume], name: &str) -> Option<String> {
    let other = other_volume_name(name);
    let is_mounted = |name: &str| !steps::services_of(volumes, name).is_empty();
    (is_mounted(&other) && !is_mounted(name)).then_some(other)
}

/// Returns the mounted volume of a project's directory above that of a volume which no service mounts.
fn mounted_around<'a>(volumes: &'a [Volume], name: &str) -> Option<&'a str> {
    let path = |name: &str| name.replacen("__copy.", "__data.", 1);
    if !path(name).contains("__data.") || !steps::services_of(volumes, name).is_empty() {
        return None;
    }
    let is_around = |outer: &&Volume| !outer.services.is_empty() && path(name).starts_with(&(path(&outer.name) + "."));
    volumes.iter().find(is_around).map(|outer| outer.name.as_str())
}

/// Names the volume of a stack that a user has called by its key in the file.
async fn with_name_in_stack(context: &CommandContext, key: &str, failure: Failure) -> Failure {
    let rows = context.client.list_backup_settings().await.map(|reply| reply.volumes).unwrap_or_default();
    match rows.iter().find(|row| row.volume.ends_with(&format!("_{key}"))) {
        Some(row) => {
            failure.with_hint(format!("the volume of a stack has the stack in its name, as {} has", row.volume))
        }
        None => failure,
    }
}

/// Returns the stored load command if the wanted backup is a dump. The store may also have backups of files.
/// Refuses a dump of another command than the stored one, since it may be of another database.
async fn stored_load_command(
    context: &CommandContext,
    name: &str,
    snapshot: &str,
    row: &VolumeBackups,
    store: &BackupStore,
) -> Result<Vec<String>, Failure> {
    let Some(known) = row.settings.as_ref().filter(|known| !known.load_command.is_empty()) else {
        return Ok(Vec::new());
    };
    let backups = stores::read(&context.client, name, None, store.clone()).await?.backups();
    // The node prefers the saved life, and leaves out what a failed backup has left after the last one.
    let is_last_good = |it: &Backup| !row.error.is_empty() && it.id.starts_with(&row.last_snapshot);
    let wanted = backups.iter().filter(|backup| backup.id.starts_with(snapshot));
    let chosen = wanted.max_by_key(|it| (it.life == row.life, is_last_good(it)));
    let Some(dump) = chosen.filter(|it| it.method == DUMP_METHOD) else { return Ok(Vec::new()) };
    let stored_checksum = checksum_of_command(&known.dump_command, &known.dump_service);
    let has_stored_command =
        |it: &Backup| it.command_checksum.map_or(!it.has_other_command, |sum| sum == stored_checksum);
    if has_stored_command(dump) {
        return Ok(known.load_command.clone());
    }
    let regular = backups
        .iter()
        .rfind(|it| it.method == DUMP_METHOD && it.life == dump.life && !it.is_small && has_stored_command(it));
    let other_way =
        regular.map(|it| format!("; `--backup {:.8}` restores the last regular one", it.id)).unwrap_or_default();
    let text = format!("the dump {:.8} was made with another command or service than the stored one", dump.id);
    Err(Failure::failed(text).with_hint(format!(
        "it may be of another database, so name its load command: `--backup {:.8} --service SERVICE --load COMMAND`; \
         the stored one is `{}`{other_way}",
        dump.id,
        shlex::try_join(known.load_command.iter().map(String::as_str)).unwrap_or_default()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_older_only_than_the_last_backup() {
        let row = VolumeBackups { last_snapshot: "bb22".into(), ..VolumeBackups::default() };
        let copies = || vec![Volume { is_older_than_backup: true, ..Volume::default() }];
        let is_older = |chosen| compared_with(chosen, &row, copies())[0].is_older_than_backup;
        assert_eq!(["", "bb", "bb2233", "aa"].map(is_older), [true, true, true, false]);
    }

    #[test]
    fn the_mounted_volume_of_the_same_directory_is_found() {
        let volumes = [Volume { name: "s__data.up".into(), services: vec!["s-web".into()], ..Volume::default() }];
        for (name, expected) in [("s__copy.up", Some("s__data.up")), ("s__data.up", None), ("s_up", None)] {
            assert_eq!(mounted_instead(&volumes, name).as_deref(), expected);
        }
        assert_eq!(mounted_around(&volumes, "s__copy.up.db"), Some("s__data.up"));
        assert_eq!(mounted_around(&volumes, "s__data.uploads"), None);
    }

    #[test]
    fn only_a_load_into_the_present_database_keeps_later_tables() {
        let keeps = |line: &str| keeps_later_tables(&[line.to_owned()]);
        assert!(keeps("pg_restore -d app --clean"));
        assert!(keeps("pg_restore -cd app") && !keeps("pg_restore --clean -C") && !keeps("sh -c pg_restore"));
        assert!(!keeps("pg_restore -d postgres --clean --create") && !keeps("mysql app"));
    }
}
