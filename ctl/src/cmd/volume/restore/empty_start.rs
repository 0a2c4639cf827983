//! Lets a task start empty after the loss of its volume, so that it can load a dump. Every refusal comes before the volume is given up.

use goat_core::model::backup::place_of;
use goat_core::model::text::list;
use goat_core::model::{LifeId, Mode, ServiceSpec};
use goat_core::volumes::catalogue::{Catalogue, StoredBackup, Wanted};
use goat_proto::convert::DUMP_METHOD;
use goat_proto::v1::{Backup, BackupStore, ForgetVolumeRequest, Node, Volume, VolumeBackups};

use super::next_task;
use crate::cli::ConvergeFlags;
use crate::client::{Client, Control, new_request_id};
use crate::cmd::apply::data::allows;
use crate::cmd::restore::current_services;
use crate::cmd::second_writers::present_specs;
use crate::cmd::volume::steps;
use crate::cmd::volume::stores::Listings;
use crate::cmd::volume::transfer::{self, is_lost};
use crate::cmd::volume::unrecorded::nodes_with_unrecorded;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::wait::WaitOutcome;

/// Returns the earlier copies on removed nodes. No command reaches their files, but tasks would wait for them.
pub(super) fn removed_spares<'a>(volumes: &'a [Volume], name: &str) -> Vec<&'a Volume> {
    volumes.iter().filter(|it| it.name == name && it.is_spare && it.node_state.is_empty()).collect()
}

/// Refuses to give up a lost volume without the user's word, or if its tasks would still not start.
pub(super) fn check_empty_start(lost: &Volume, volumes: &[Volume], force: bool) -> Result<(), Failure> {
    let Volume { name, node, .. } = lost;
    if !force {
        return Err(Failure::failed(format!(
            "the volume {name} is on {node}, which does not respond and may still write it"
        ))
        .with_hint(
            "if that machine is off, add --force: a task then starts empty on another node, and loads the dump",
        ));
    }
    check_is_only_copy(lost, volumes)?;
    check_has_no_earlier_copy(lost, volumes)?;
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

/// A global service, or one that allows empty volumes, has its own data on each node. The dump would be loaded over that.
fn check_is_only_copy(lost: &Volume, volumes: &[Volume]) -> Result<(), Failure> {
    let Volume { name, node, node_id, .. } = lost;
    let is_other = |it: &&Volume| it.name == *name && !it.is_spare && it.node_id != *node_id;
    let Some(on) = volumes.iter().find(is_other).map(|it| &it.node) else { return Ok(()) };
    Err(Failure::failed(format!("{on} has its own {name} in use, so no task would start empty")).with_hint(format!(
        "to load the dump over that data, save it with `goatctl volume export {name} {name}-{on}.tar --node {on}`, give up the lost \
         copy with `goatctl volume rm {name} --node {node} --forget`, and repeat this command"
    )))
}

/// Tasks would start with such a copy, and the dump would be loaded over older data.
fn check_has_no_earlier_copy(lost: &Volume, volumes: &[Volume]) -> Result<(), Failure> {
    let Volume { name, node, .. } = lost;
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
        let reader = if spare.is_per_node { "; first remove the service that reads it on every node" } else { "" };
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
                "that copy may be older or newer than the dump, so save it first with `goatctl volume export {name} {name}-{on}.tar \
                 --node {on}`; to load the dump, delete the copy with {removal}, and repeat this command; to go on with the copy \
                 instead, run {give_up}"
            )
        };
        return Err(Failure::failed(format!("{on} has an earlier copy of {name}, so no task would start empty"))
            .with_hint(hint));
    }
    Ok(())
}

/// Refuses to give up a lost volume while a task could start with a copy that the cluster has not recorded, as on an old disk.
pub(super) async fn check_has_no_unrecorded_copy(
    client: &Client,
    name: &String,
    volumes: &[Volume],
) -> Result<(), Failure> {
    let found = nodes_with_unrecorded(client, name, volumes).await?.into_iter();
    let nodes = Vec::from_iter(found.filter(|it| it.availability == "active").map(|it| it.name));
    let Some(first) = nodes.first() else { return Ok(()) };
    Err(Failure::failed(format!(
        "a task might not start empty: the cluster has not recorded the Docker volume {name} on {}",
        nodes.join(" and ")
    ))
    .with_hint(format!(
        "save it with `goatctl volume export {name} {name}-{first}.tar --node {first}`, delete it with `docker volume rm {name}` on \
         that machine, and repeat this command; `goatctl node pause {first}` keeps the task away instead, and all \
         other new tasks until `goatctl node activate {first}`"
    )))
}

/// Refuses a volume with a transfer, such as a move that waits for its lost source. The managers would not give it up.
pub(super) async fn check_has_no_transfer(client: &Client, name: &String) -> Result<(), Failure> {
    let mut transfers = transfer::list(client).await?.into_iter();
    let Some(running) = transfers.find(|it| transfer::is_active(it) && it.volumes.contains(name)) else {
        return Ok(());
    };
    Err(Failure::failed(format!("the {} of {name} has not ended", running.kind))
        .with_hint(format!("run `goatctl volume cancel {name}`, and repeat this command")))
}

/// Refuses to give up a lost volume whose services would start no task.
pub(super) async fn check_wants_task(context: &CommandContext, lost: &Volume, chosen: &str) -> Result<(), Failure> {
    let services = current_services(context).await?;
    let mounting = || services.iter().map(|it| &it.spec).filter(|spec| lost.services.contains(&spec.name));
    let is_step = |name: &String| mounting().any(|owner| owner.placement.after.contains(name));
    let servers: Vec<_> = mounting().filter(|spec| spec.job.is_none() && !is_step(&spec.name)).collect();
    let nodes = context.client.list_nodes(None).await?.nodes;
    check_can_load(lost, servers.clone(), chosen, &nodes)?;
    steps::check_have_not_failed(context, &lost.services).await?;
    let loading = Vec::from_iter(servers.into_iter().filter(|spec| chosen.is_empty() || spec.name == chosen));
    next_task::check_has_replica(lost, &loading)?;
    next_task::check_fits(&context.client, lost, &loading).await
}

/// `chosen` is the value of `--service`, or empty.
fn check_can_load(lost: &Volume, mut servers: Vec<&ServiceSpec>, chosen: &str, nodes: &[Node]) -> Result<(), Failure> {
    if !chosen.is_empty() && !lost.services.iter().any(|name| name == chosen) {
        return Err(Failure::failed(format!("no service {chosen:?} mounts {}", lost.name))
            .with_hint(format!("--service takes one of these: {}", lost.services.join(", "))));
    }
    servers.retain(|spec| chosen.is_empty() || spec.name == chosen);
    let is_of_node = |spec: &&ServiceSpec| {
        let mut candidates = spec.mounts.iter().filter(|it| it.source == lost.name || it.source.contains("{{"));
        candidates.clone().next().is_some() && candidates.all(|it| it.source.contains(".Node."))
    };
    if !servers.is_empty() && servers.iter().all(is_of_node) {
        return Err(Failure::failed(format!("{} is named after its node, so no other task would mount it", lost.name))
            .with_hint("to load its dump into the volume of another node, add --as with that name, and --load"));
    }
    let is_excluded = |spec: &ServiceSpec| {
        !spec.placement.constraints.is_empty() && !nodes.iter().any(|node| node.state == "ready" && allows(spec, node))
    };
    let is_kept_away = |spec: &ServiceSpec| {
        let mut allowed = nodes.iter().filter(|node| node.state == "ready" && allows(spec, node));
        allowed.clone().next().is_some() && allowed.all(|node| node.availability != "active")
    };
    match servers.first() {
        Some(first) if servers.iter().copied().all(is_excluded) => Err(Failure::failed(format!(
            "the constraints of {} allow no ready node, so no task would load the dump",
            first.name
        ))
        .with_hint("change them, or add a node that they allow; then repeat this command")),
        Some(first) if servers.iter().copied().all(is_kept_away) => Err(Failure::failed(format!(
            "each ready node that {} may use is paused or drained, so no task would load the dump",
            first.name
        ))
        .with_hint("run `goatctl node activate` for one of them, and repeat this command")),
        Some(first) if servers.iter().all(|spec| spec.mode == Mode::Replicated { replicas: 0 }) => {
            Err(Failure::failed(format!("{} has 0 replicas, so no task would load the dump", first.name))
                .with_hint(format!("run `goatctl service scale {} 1 --detach`, and repeat this command", first.name)))
        }
        _ => Ok(()),
    }
}

/// Refuses an empty start that may happen on a node whose directory lacks the dump.
pub(super) async fn check_nodes_have_dump(
    context: &CommandContext,
    lost: &Volume,
    listings: &Listings,
    id: &str,
) -> Result<(), Failure> {
    let mut users = present_specs(&context.client).await?;
    users.retain(|spec| lost.services.contains(&spec.name));
    let (having, mut lacking) = listings.nodes_by_backup(id);
    lacking.retain(|node| node.availability == "active" && users.iter().all(|spec| allows(spec, node)));
    if lacking.is_empty() {
        return Ok(());
    }
    let names = |nodes: &[&Node]| list(nodes.iter().map(|node| &node.name));
    let pauses = Vec::from_iter(lacking.iter().map(|node| format!("goatctl node pause {}", node.name))).join(" && ");
    Err(Failure::failed(format!(
        "the task might start on {}, but the dump {id:.8} can be read only on {}",
        names(&lacking),
        names(&having)
    ))
    .with_hint(format!(
        "run `{pauses}`, repeat this command, and then use `goatctl node activate`; or copy the store's directory to each node"
    )))
}

/// Refuses what the node would refuse after the empty start. Returns the id of the dump.
pub(super) fn check_dump(backups: &[Backup], row: &VolumeBackups, lost: &Volume, id: &str) -> Result<String, Failure> {
    let stored = |it: &Backup| StoredBackup {
        id: it.id.clone(),
        time: it.time.clone(),
        cluster: it.cluster_id.clone(),
        life: it.life.parse().unwrap_or(LifeId::ADOPTED),
        is_dump: it.method == DUMP_METHOD,
        size_bytes: it.size_bytes,
        is_confirmed: !it.is_small,
        is_extra: false,
        is_doubtful: it.is_doubtful,
        has_other_command: it.has_other_command,
        command_checksum: it.command_checksum,
    };
    let last = backups.iter().find(|it| !row.last_snapshot.is_empty() && it.id.starts_with(&row.last_snapshot));
    let saved_life = row.life.parse().ok();
    let wanted = Wanted {
        volume: &lost.name,
        id,
        cluster: last.map_or("", |it| &it.cluster_id),
        life: saved_life.or_else(|| lost.life.parse().ok()),
        is_dump: true,
    };
    let catalogue = Catalogue(backups.iter().map(stored).collect());
    let chosen = catalogue.choose(wanted).map_err(Failure::failed)?;
    // The life in the row says nothing about another store.
    if last.is_some() && saved_life.is_some() {
        chosen.check_life(wanted).map_err(Failure::failed)?;
    }
    catalogue.check_skips_no_later_life(chosen, wanted).map_err(Failure::failed)?;
    // The list does not say which backups a user has confirmed, so only the node's verdict is certain.
    if id.is_empty() && !chosen.is_confirmed {
        let text = format!("the newest dump, {:.8}, is far smaller than an earlier backup", chosen.id);
        return Err(Failure::failed(text).with_hint("choose one with --backup"));
    }
    Ok(chosen.id.clone())
}

/// Refuses a store that has neither the last backup nor a later one, as the node would after the empty start.
pub(super) fn check_last_is_listed(
    backups: &[Backup],
    row: &VolumeBackups,
    store: &BackupStore,
    id: &str,
) -> Result<(), Failure> {
    let VolumeBackups { volume, last_snapshot, last_at_ms, .. } = row;
    let known = row.settings.as_ref().and_then(|settings| settings.store.as_ref());
    let is_same_store = known.is_some_and(|known| place_of(&known.repository) == place_of(&store.repository));
    // A backup gets another id when its tags change.
    let is_recent = |it: &Backup| {
        it.time.parse::<jiff::Timestamp>().is_ok_and(|at| at.as_millisecond().unsigned_abs() >= *last_at_ms)
    };
    let is_listed = backups.iter().any(|it| it.id.starts_with(last_snapshot.as_str()) || is_recent(it));
    if !id.is_empty() || is_listed {
        return Ok(());
    }
    if !is_same_store {
        let text = format!("this store has only older backups of {volume} than {last_snapshot:.8}");
        return Err(Failure::failed(text).with_hint(format!(
            "omit --store, or choose one with --backup from `goatctl volume backups {volume}` with the same --store"
        )));
    }
    let text = format!("the last backup of {volume}, {last_snapshot:.8}, is missing or damaged in the store");
    Err(Failure::failed(text).with_hint(format!(
        "if the store is a directory, that backup may be on the lost node; `goatctl volume backups {volume}` lists the older \
         ones, and --backup ID restores one"
    )))
}

/// Gives up a lost copy and those on removed nodes, and waits until its services run with an empty one.
pub(super) async fn start_empty(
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
        "nothing is loaded yet; repeat the command when a task runs on another node than {node}; if {node} returns first, see \
         `goatctl volume ls`: a task that was still waiting gets the data there, and a load would replace that"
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
    let Some(copy) = volumes.iter().find(|it| it.name == *name && !it.is_spare && is_same(it)) else { return Ok(()) };
    let finding = if copy.node == *node {
        format!("{node} has returned, and the task runs with its {name}")
    } else {
        format!("{} has a copy of {name} in use, which has not started empty", copy.node)
    };
    Err(Failure::failed(format!("{finding}, so nothing was loaded"))
        .with_hint("check that data: it may be newer than the dump; repeating the command replaces it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_without_the_last_backup_is_refused_before_the_empty_start() {
        let store = |path: &str| BackupStore { repository: path.into(), ..BackupStore::default() };
        let settings = Some(goat_proto::v1::BackupSettings { store: Some(store("/b")), ..Default::default() });
        let row = VolumeBackups { settings, last_snapshot: "bb".into(), last_at_ms: 5_000, ..Default::default() };
        for (listed, second, path, wanted, is_accepted) in [
            ("aa11", 1, "/b/", "", false),
            ("aa11", 1, "/b", "aa", true),
            ("aa11", 1, "/other", "", false),
            ("aa11", 1, "/other", "aa", true),
            ("cc11", 9, "/other", "", true),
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
    fn a_dump_of_another_life_is_refused_before_the_empty_start() {
        let life = |bits| LifeId::from_bits(bits).to_string();
        let dump = |id: &str, bits| Backup {
            id: id.into(),
            method: DUMP_METHOD.into(),
            cluster_id: "own".into(),
            life: life(bits),
            ..Backup::default()
        };
        let backups = [dump("aa", 1), dump("bb", 2)];
        for (restored, id, expected) in [
            (2, "", Ok("bb")),
            (1, "", Err("is newer, and has other data")),
            (1, "aa", Ok("aa")),
            (3, "", Err("no backup of the data that data has had last")),
        ] {
            let row = VolumeBackups { life: life(restored), last_snapshot: "bb".into(), ..Default::default() };
            let lost = Volume { name: "data".into(), life: life(restored), ..Volume::default() };
            match (check_dump(&backups, &row, &lost, id), expected) {
                (Ok(chosen), Ok(expected)) => assert_eq!(chosen, expected),
                (Err(refusal), Err(expected)) => assert!(refusal.message.contains(expected), "{refusal}"),
                (found, _) => panic!("{restored} {id}: {found:?}"),
            }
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
        let nodes = [Node { state: "ready".into(), availability: "active".into(), ..Node::default() }];
        for (chosen, needs_label, is_accepted) in [("db", false, true), ("bd", false, false), ("", true, false)] {
            let mut spec = ServiceSpec { name: "db".into(), ..ServiceSpec::default() };
            spec.placement.constraints = vec![goat_core::model::Constraint::equality("disk", needs_label, "ssd")];
            assert_eq!(check_can_load(&lost, vec![&spec], chosen, &nodes).is_ok(), is_accepted, "{chosen}");
        }
    }

    #[test]
    fn a_volume_with_the_name_of_its_node_is_not_given_up() {
        let lost = Volume { name: "data-w1".into(), services: vec!["db".into()], ..Volume::default() };
        for (source, is_accepted) in
            [("data-{{.Node.Hostname}}", false), ("data-w{{.Task.Slot}}", true), ("data-w1", true)]
        {
            let mounts = vec![goat_core::model::Mount { source: source.into(), ..Default::default() }];
            let spec = ServiceSpec { mounts, ..ServiceSpec::default() };
            assert_eq!(check_can_load(&lost, vec![&spec], "", &[]).is_ok(), is_accepted, "{source}");
        }
    }

    #[test]
    fn the_commands_in_hints_lack_force() {
        let lost = |name: &str| Volume { name: name.into(), services: vec!["db".into()], ..Volume::default() };
        let spare = Volume { is_spare: true, node_state: "ready".into(), ..lost("a") };
        let refusal = |others: &[Volume]| check_empty_start(&lost("a"), others, true).unwrap_err().to_string();
        let spares = [spare.clone(), spare];
        for text in
            [super::super::unmounted_warning("a", "b"), refusal(&spares[..1]), refusal(&spares), refusal(&[lost("b")])]
        {
            assert!(text.split('`').skip(1).step_by(2).all(|command| !command.contains("--force")), "{text}");
        }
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
