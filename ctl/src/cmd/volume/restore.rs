//! `volume restore`. Files replace those of the volume. A dump needs a running task, which may have to start empty first.

use goat_core::model::backup::{checksum_of_command, place_of};
use goat_core::model::{LifeId, Mode, ServiceSpec};
use goat_core::volumes::catalogue::{Catalogue, StoredBackup, Wanted};
use goat_core::volumes::pg_restore;
use goat_proto::convert::DUMP_METHOD;
use goat_proto::v1::{
    Backup, BackupSettings, BackupStore, ForgetVolumeRequest, Node, RestoreVolumeRequest, Transfer, Volume,
    VolumeBackups,
};

use super::backup::{self, read_store, store_of};
use super::transfer::{self, is_lost};
use super::{databases, missing_task, nested, parts, set_aside, steps};
use crate::cli::{ConvergeFlags, RestoreArgs};
use crate::client::{Client, Control, TransfersClient, new_request_id};
use crate::cmd::apply::data::{allows, locate};
use crate::cmd::restore::current_services;
use crate::command_context::CommandContext;
use crate::compose::other_volume_name;
use crate::exit::{Failure, print_stderr};
use crate::wait::WaitOutcome;

/// A part of the error of a load without a task.
const NO_TASK: &str = "no running task mounts";
/// A part of the error of a restore of files that finds a dump.
const IS_DUMP: &str = " is a dump;";
/// A part of the error of a restore from a store that lacks the volume.
const NO_BACKUP: &str = "the store has no backup of";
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
    let may_miss_store = !has_target && new_name.is_some() && store.repository.starts_with('/');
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
    let volumes = context.client.list_volumes().await?;
    if !load_command.is_empty()
        && new_name.is_none()
        && let Some(lost) = volumes.iter().find(|it| it.name == name && is_lost(it))
    {
        // The record is the only thing that waits for the machine, so it stays unless there is a dump to load.
        let backups = read_store(context, &name, None, store.clone()).await?;
        check_dump(&backups, lost, &snapshot)?;
        check_last_is_listed(&backups, &row, &store, &snapshot)?;
        parts::warn_about_dump(current_services(context).await?.iter().map(|it| &it.spec), &name);
        check_empty_start(lost, &volumes, force)?;
        check_wants_task(context, lost, service.as_deref().unwrap_or(&known.dump_service)).await?;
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
    let ways_to_a_task = missing_task::hint(target_of(&request), &volumes);
    let started = start(context, request, &volumes).await?;
    transfer::finish(context, started, &wait).await.map_err(|failure| match failure.message.contains(NO_TASK) {
        true => failure.with_hint(ways_to_a_task),
        false if has_target && failure.message.contains(IS_DUMP) => {
            failure.with_hint("omit --to: a dump is loaded where its task runs")
        }
        false if may_miss_store && failure.message.contains(NO_BACKUP) => {
            failure.with_hint("each node has its own directory; name the one with the backups with --to")
        }
        false => failure,
    })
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
        set_aside::confirm_replacement(volumes, std::slice::from_ref(replaced), &request.node)?;
        set_aside::newer_copy_warnings(volumes, replaced).iter().for_each(|text| print_stderr(text));
        set_aside::confirm_unrecorded(&context.client, volumes, replaced, &request.node).await?;
    }
    check_no_node_has(&context.client, &request, volumes).await?;
    let started = context.client.unary(request, TransfersClient::restore_volume).await?;
    if let Some(volume) = started.volumes.first() {
        warn_about_users(context, volume, volumes).await?;
    }
    Ok(started)
}

/// Refuses to restore a volume that the cluster does not know while a node has it. The managers may choose another node.
async fn check_no_node_has(client: &Client, request: &RestoreVolumeRequest, volumes: &[Volume]) -> Result<(), Failure> {
    let name = target_of(request);
    let is_decided = request.force || !request.node.is_empty() || !request.load_command.is_empty();
    if is_decided || volumes.iter().any(|copy| copy.name == *name) {
        return Ok(());
    }
    let Some(found) = locate(client, &[name].into()).await?.pop() else { return Ok(()) };
    let node = found.node.name;
    Err(Failure::failed(format!(
        "{node} has a Docker volume {name}, which the cluster has not recorded; it may be newer than the backup"
    ))
    .with_hint(format!(
        "`goatctl apply` uses that volume, and `--to {node} --force` replaces it; --as NAME restores into another one"
    )))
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
    }
    let users = steps::with_their_stacks(context, steps::services_of(volumes, volume)).await?;
    if !users.is_empty() {
        let services = current_services(context).await?;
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
    let backups = read_store(context, name, None, store.clone()).await?;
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

/// Returns the earlier copies on removed nodes. No command reaches their files, but tasks would wait for them.
fn removed_spares<'a>(volumes: &'a [Volume], name: &str) -> Vec<&'a Volume> {
    volumes.iter().filter(|it| it.name == name && it.is_spare && it.node_state.is_empty()).collect()
}

/// Refuses to give up a lost volume without the user's word, or if its tasks would still not start.
fn check_empty_start(lost: &Volume, volumes: &[Volume], force: bool) -> Result<(), Failure> {
    let Volume { name, node, .. } = lost;
    if !force {
        return Err(Failure::failed(format!(
            "the volume {name} is on {node}, which does not respond and may still write it"
        ))
        .with_hint(
            "if that machine is off, add --force: a task then starts empty on another node, and loads the dump",
        ));
    }
    let removed = removed_spares(volumes, name);
    let spares: Vec<&Volume> = volumes
        .iter()
        .filter(|it| it.name == *name && it.is_spare && !it.is_made_for_reader && !removed.contains(it))
        .collect();
    if let Some(on) = spares.iter().find(|it| it.node_state == "down").map(|it| &it.node) {
        return Err(Failure::failed(format!("{on} has an earlier copy of {name}, so no task would start empty"))
            .with_hint(format!(
                "{on} is down: start it, or give up that copy with `goatctl volume rm {name} --node {on} --forget`; \
                 then repeat this command"
            )));
    }
    // Tasks would wait for a removed node whose copy was used later.
    let first = removed.iter().map(|it| format!("goatctl volume rm {name} --node {} --forget && ", it.node_id));
    let give_up = format!("`{}goatctl volume rm {name} --node {node} --forget`", first.collect::<String>());
    // Tasks would start with that copy, and the dump would be loaded over older data.
    if spares.len() > 1 {
        let several: Vec<&str> = spares.iter().map(|it| it.node.as_str()).collect();
        let other_way = match spares.iter().all(|it| it.is_older_than_backup) {
            true => "they are older than the last backup".into(),
            false => format!(
                "one may be newer than the dump, and {give_up} starts the tasks with the one that was used last"
            ),
        };
        return Err(Failure::failed(format!(
            "{} have earlier copies of {name}, so no task would start empty",
            several.join(", ")
        ))
        .with_hint(format!(
            "{other_way}; to load the dump, save each with `goatctl volume export {name} FILE.tar --node NODE`, delete \
                 each with `goatctl volume rm {name} --node NODE`, which needs --force, and repeat this command"
        )));
    }
    if let Some(spare) = spares.first() {
        let on = &spare.node;
        let reader = if lost.is_per_node { "; first remove the service that reads it on every node" } else { "" };
        let removal = format!(
            "`goatctl volume rm {name} --node {on}` (it needs --force, and also --forget if that node is lost{reader})"
        );
        let hint = if spare.is_older_than_backup {
            format!(
                "that copy is older than the last backup; in case the backup cannot be read, save the copy with `goatctl volume export \
                 {name} {name}-{on}.tar --node {on}`; then delete it with {removal}, and repeat this command"
            )
        } else {
            format!(
                "that copy may have data that the dump lacks: {give_up} starts the tasks with it; \
                 or save it with `goatctl volume export {name} {name}-{on}.tar --node {on}`, and delete it with {removal}"
            )
        };
        return Err(Failure::failed(format!("{on} has an earlier copy of {name}, so no task would start empty"))
            .with_hint(hint));
    }
    let is_needed = |other: &&Volume| other.name != *name && other.services.iter().any(|it| lost.services.contains(it));
    if let Some(other) = volumes.iter().filter(is_needed).find(|other| is_lost(other) && !other.is_per_node) {
        let other = &other.name;
        return Err(Failure::failed(format!(
            "a task can load the dump only with its other volume {other}, which is lost too"
        ))
        .with_hint(format!(
            "if `goatctl volume backups {other}` lists backups of files, first run `goatctl volume restore {other}`; \
             otherwise it must start empty too: run `goatctl volume rm {other} --forget`, repeat this command, and then restore \
             {other} if it has a dump"
        )));
    }
    Ok(())
}

/// Refuses to give up a lost volume whose services would start no task.
async fn check_wants_task(context: &CommandContext, lost: &Volume, chosen: &str) -> Result<(), Failure> {
    let services = current_services(context).await?;
    let mounting = || services.iter().map(|it| &it.spec).filter(|spec| lost.services.contains(&spec.name));
    let is_step = |name: &String| mounting().any(|owner| owner.placement.after.contains(name));
    let servers: Vec<_> = mounting().filter(|spec| spec.job.is_none() && !is_step(&spec.name)).collect();
    let nodes = context.client.list_nodes(None).await?.nodes;
    check_can_load(lost, servers, chosen, &nodes)?;
    steps::check_have_not_failed(context, &lost.services).await
}

/// `chosen` is the value of `--service`, or empty.
fn check_can_load(lost: &Volume, mut servers: Vec<&ServiceSpec>, chosen: &str, nodes: &[Node]) -> Result<(), Failure> {
    if !chosen.is_empty() && !lost.services.iter().any(|name| name == chosen) {
        return Err(Failure::failed(format!("no service {chosen:?} mounts {}", lost.name))
            .with_hint(format!("--service takes one of these: {}", lost.services.join(", "))));
    }
    servers.retain(|spec| chosen.is_empty() || spec.name == chosen);
    let is_excluded = |spec: &ServiceSpec| {
        !spec.placement.constraints.is_empty() && !nodes.iter().any(|node| node.state == "ready" && allows(spec, node))
    };
    match servers.first() {
        Some(first) if servers.iter().copied().all(is_excluded) => Err(Failure::failed(format!(
            "the constraints of {} allow no ready node, so no task would load the dump",
            first.name
        ))
        .with_hint("change them, or add a node that they allow; then repeat this command")),
        Some(first) if servers.iter().all(|spec| spec.mode == Mode::Replicated { replicas: 0 }) => {
            Err(Failure::failed(format!("{} has 0 replicas, so no task would load the dump", first.name))
                .with_hint(format!("run `goatctl service scale {} 1 --detach`, and repeat this command", first.name)))
        }
        _ => Ok(()),
    }
}

/// Refuses what the node would refuse after the empty start.
fn check_dump(backups: &[Backup], lost: &Volume, id: &str) -> Result<(), Failure> {
    let stored = |it: &Backup| StoredBackup {
        id: it.id.clone(),
        time: it.time.clone(),
        cluster: String::new(),
        life: it.life.parse().unwrap_or(LifeId::ADOPTED),
        is_dump: it.method == DUMP_METHOD,
        size_bytes: it.size_bytes,
        is_confirmed: !it.is_small,
        is_extra: false,
        is_doubtful: it.is_doubtful,
        has_other_command: it.has_other_command,
        command_checksum: it.command_checksum,
    };
    let wanted = Wanted { volume: &lost.name, id, cluster: "", life: lost.life.parse().ok(), is_dump: true };
    let catalogue = Catalogue(backups.iter().map(stored).collect());
    let chosen = catalogue.choose(wanted).map_err(Failure::failed)?;
    // The list does not say which backups a user has confirmed, so only the node's verdict is certain.
    if id.is_empty() && !chosen.is_confirmed {
        let text = format!("the newest dump, {:.8}, is far smaller than an earlier backup", chosen.id);
        return Err(Failure::failed(text).with_hint("choose one with --backup"));
    }
    Ok(())
}

/// Refuses a store that has neither the last backup nor a later one, as the node would after the empty start.
fn check_last_is_listed(backups: &[Backup], row: &VolumeBackups, store: &BackupStore, id: &str) -> Result<(), Failure> {
    let VolumeBackups { volume, last_snapshot, last_at_ms, .. } = row;
    let known = row.settings.as_ref().and_then(|settings| settings.store.as_ref());
    let is_same_store = known.is_some_and(|known| place_of(&known.repository) == place_of(&store.repository));
    // A backup gets another id when its tags change.
    let is_recent = |it: &Backup| {
        it.time.parse::<jiff::Timestamp>().is_ok_and(|at| at.as_millisecond().unsigned_abs() >= *last_at_ms)
    };
    let is_listed = backups.iter().any(|it| it.id.starts_with(last_snapshot.as_str()) || is_recent(it));
    if !id.is_empty() || !is_same_store || is_listed {
        return Ok(());
    }
    let text = format!("the last backup of {volume}, {last_snapshot:.8}, is missing or damaged in the store");
    Err(Failure::failed(text).with_hint(format!(
        "if the store is a directory, that backup may be on the lost node; `goatctl volume backups {volume}` lists the older \
         ones, and --backup ID restores one"
    )))
}

/// Gives up a lost copy and those on removed nodes, and waits until its services run with an empty one.
async fn start_empty(
    context: &CommandContext,
    lost: &Volume,
    removed: &[&Volume],
    flags: &ConvergeFlags,
) -> Result<(), Failure> {
    let Volume { name, node, node_id, services, .. } = lost.clone();
    print_stderr(&format!("giving up {name} on {node}; {} starts empty, and then loads the dump", services.join(", ")));
    let repetition = steps::repeat(context, &services).await?;
    steps::name_completed(context, &name, &repetition.others).await?;
    let forget = |node_id: String| {
        let request = ForgetVolumeRequest { request_id: new_request_id(), name: name.clone(), node_id };
        context.client.unary(request, Control::forget_volume)
    };
    // These go first: a repeated command comes here only while the lost copy has its record.
    for spare in removed {
        print_stderr(&format!(
            "giving up the earlier copy of {name} on the removed node {}; its files stay",
            spare.node
        ));
        forget(spare.node_id.clone()).await?;
    }
    forget(node_id).await?;
    let started = async {
        if repetition.wait(context, flags).await? == WaitOutcome::Detached {
            return Ok(WaitOutcome::Detached);
        }
        transfer::wait_for_services(context, &services, flags).await
    };
    let hint = format!(
        "nothing is loaded yet; repeat the command when a task runs on another node than {node}; if {node} returns first, the task \
         finds its data there, and a load would replace that"
    );
    match started.await.map_err(|failure| failure.with_hint(&hint))? {
        WaitOutcome::Reached => {
            for copy in [lost].iter().chain(removed) {
                check_has_not_returned(context, copy).await?;
            }
            Ok(())
        }
        WaitOutcome::Detached => Err(Failure::failed("interrupted before a task had started").with_hint(hint)),
    }
}

/// Refuses to load a dump over the data that the user has given up only because its node was lost.
async fn check_has_not_returned(context: &CommandContext, lost: &Volume) -> Result<(), Failure> {
    let Volume { name, node, .. } = lost;
    // An empty machine may have got the name of the lost one, and the lost one may have got a new identity.
    let has_own_life = lost.life.parse::<LifeId>().is_ok_and(|life| life != LifeId::ADOPTED);
    let is_same = |copy: &Volume| copy.node_id == lost.node_id || (has_own_life && copy.life == lost.life);
    let volumes = context.client.list_volumes().await?;
    if volumes.iter().any(|it| it.name == *name && !it.is_spare && is_same(it)) {
        return Err(Failure::failed(format!(
            "{node} has returned, and the task runs with its {name}, so nothing was loaded"
        ))
        .with_hint("check that data: it may be newer than the dump; repeating the command replaces it"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_store_without_the_last_backup_is_refused_before_the_empty_start() {
        let store = |path: &str| BackupStore { repository: path.into(), ..BackupStore::default() };
        let settings = Some(goat_proto::v1::BackupSettings { store: Some(store("/b")), ..Default::default() });
        let row = VolumeBackups { settings, last_snapshot: "bb".into(), last_at_ms: 5_000, ..Default::default() };
        for (listed, second, path, wanted, is_accepted) in [
            ("aa11", 1, "/b/", "", false),
            ("aa11", 1, "/b", "aa", true),
            ("aa11", 1, "/other", "", true),
            ("bb11", 1, "/b", "", true),
            ("cc11", 9, "/b", "", true),
        ] {
            let backups =
                [Backup { id: listed.into(), time: format!("1970-01-01T00:00:0{second}Z"), ..Backup::default() }];
            let verdict = check_last_is_listed(&backups, &row, &store(path), wanted);
            assert_eq!(verdict.is_ok(), is_accepted, "{listed} {path} {wanted}");
        }
    }

    #[test]
    fn two_lost_volumes_with_dumps_do_not_only_point_at_each_other() {
        let volumes =
            ["a", "b"].map(|name| Volume { name: name.into(), services: vec!["db".into()], ..Volume::default() });
        let refusal = check_empty_start(&volumes[0], &volumes, true).unwrap_err().to_string();
        assert!(refusal.contains("rm b --forget`, repeat this command, and then restore b"), "{refusal}");
    }

    #[test]
    fn a_wrong_service_or_constraint_is_refused_before_the_empty_start() {
        let lost = Volume { services: vec!["db".into()], ..Volume::default() };
        let nodes = [Node { state: "ready".into(), ..Node::default() }];
        for (chosen, needs_label, is_accepted) in [("db", false, true), ("bd", false, false), ("", true, false)] {
            let mut spec = ServiceSpec { name: "db".into(), ..ServiceSpec::default() };
            spec.placement.constraints = vec![goat_core::model::Constraint::equality("disk", needs_label, "ssd")];
            assert_eq!(check_can_load(&lost, vec![&spec], chosen, &nodes).is_ok(), is_accepted, "{chosen}");
        }
    }

    #[test]
    fn the_commands_in_hints_lack_force() {
        let lost = |name: &str| Volume { name: name.into(), services: vec!["db".into()], ..Volume::default() };
        let spare = Volume { is_spare: true, node_state: "ready".into(), ..lost("a") };
        let refusal = |others: &[Volume]| check_empty_start(&lost("a"), others, true).unwrap_err().to_string();
        let spares = [spare.clone(), spare];
        for text in [unmounted_warning("a", "b"), refusal(&spares[..1]), refusal(&spares), refusal(&[lost("b")])] {
            assert!(text.split('`').skip(1).step_by(2).all(|command| !command.contains("--force")), "{text}");
        }
    }

    #[test]
    fn only_a_load_into_the_present_database_keeps_later_tables() {
        let keeps = |line: &str| keeps_later_tables(&[line.to_owned()]);
        assert!(keeps("pg_restore -d app --clean"));
        assert!(keeps("pg_restore -cd app") && !keeps("pg_restore --clean -C") && !keeps("sh -c pg_restore"));
        assert!(!keeps("pg_restore -d postgres --clean --create") && !keeps("mysql app"));
    }

    #[test]
    fn only_copies_on_members_hold_up_a_dump() {
        let copy = |node: &str, state: &str| Volume {
            name: "data".into(),
            node: node.into(),
            node_id: format!("id-{node}"),
            node_state: state.into(),
            is_spare: node != "a",
            ..Volume::default()
        };
        let lost = copy("a", "");
        let volumes = [lost.clone(), copy("c", ""), Volume { name: "other".into(), ..copy("c", "") }];
        assert_eq!(removed_spares(&volumes, "data"), [&volumes[1]]);
        assert_eq!(check_empty_start(&lost, &volumes, true), Ok(()));
        assert!(check_empty_start(&lost, &volumes, false).is_err());
        for (state, remedy) in [("ready", "--node id-c --forget && "), ("down", "--node b --forget`")] {
            let refusal = check_empty_start(&lost, &[copy("c", ""), copy("b", state)], true).unwrap_err().to_string();
            assert!(refusal.contains("b has an earlier copy") && refusal.contains(remedy), "{refusal}");
            assert_eq!(refusal.contains("export"), state == "ready");
        }
        let refusal =
            check_empty_start(&lost, &[copy("b", "ready"), copy("c", "ready")], true).unwrap_err().to_string();
        assert!(refusal.contains("--forget` starts the tasks with the one that was used last"), "{refusal}");
    }
}
