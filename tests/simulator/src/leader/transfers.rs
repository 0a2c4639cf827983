//! Moves, backups, restores and loads of volumes. The workers' part takes no time, and its reports go straight to the leader.

use goat_core::codec::LIVES_FORMAT;
use goat_core::model::backup::{BackupMethod, BackupSettings};
use goat_core::model::transfer::{Transfer, TransferKind, TransferPhase, TransferProgress, TransferWork};
use goat_core::model::{LifeId, NodeId, TaskId};
use goat_core::scheduler::mix;
use goat_core::state::command::Action;
use goat_core::volumes::catalogue::{StoredBackup, Wanted};
use goat_core::volumes::transfers::{TransferReport, command_task, plan_report_at, transfers_of};

use crate::invariants;
use crate::invariants::backups::{WHOLE_BYTES, WIPED_BYTES};
use crate::script::Bug;
use crate::worker::disk::VolumeData;
use crate::world::{Purpose, World, log};

/// `None` while the workers cannot complete the phase.
type PhaseResult = Option<Result<(), String>>;

pub(super) fn follow_orders(world: &mut World, manager: usize, term: u64) {
    let state = world.committed_state();
    let is_ordered = |row: &&Transfer| transfers_of(state, row.node).any(|other| other.id == row.id);
    for row in state.active_transfers().filter(is_ordered).cloned().collect::<Vec<_>>() {
        let mut progress = TransferProgress::default();
        let result = match &row.work {
            TransferWork::Backup(settings) => back_up(world, &row, settings),
            TransferWork::Restore { .. } | TransferWork::Load { .. } => restore(world, &row, &mut progress),
            _ => move_volumes(world, &row),
        };
        let Some(result) = result else { continue };
        let report = TransferReport { id: row.id, phase: row.phase, progress, result: Some(result) };
        let replica = &world.managers[manager];
        // A manager continues a replicated clock that is ahead of its own.
        let continued_ms = replica.state.clock_ms() + world.now_ms.saturating_sub(world.checker.last_tick_ms);
        let now_ms = replica.wall_ms(world.now_ms).max(continued_ms);
        if let Some(change) = plan_report_at(&replica.state, row.node, &report, now_ms) {
            log::propose_action(world, manager, term, Action::ChangeTransfers(change), Purpose::Unwatched);
        }
    }
}

/// Returns the machine of a transfer's node, if that gets on with its work now.
fn working_machine(world: &mut World, row: &Transfer) -> Option<usize> {
    let machine = world.machines.iter().position(|machine| machine.id == row.node && machine.is_responsive())?;
    (row.phase != TransferPhase::Stopping && world.random.once_in(2)).then_some(machine)
}

fn is_written(world: &World, machine: usize, name: &String) -> bool {
    world.machines[machine].mounted_data().any(|(_, data)| data.stored.contains(name))
}

fn can_run_command(world: &World, row: &Transfer, machine: usize) -> bool {
    let Some(Ok(task)) = command_task(world.committed_state(), row) else { return false };
    world.machines[machine].mounted_data().any(|(id, data)| id == task.id && data.stored.contains(&row.volumes[0]))
}

/// Returns the life that the managers name for a volume; `None` if they know no lives.
fn life_of(world: &World, name: &str) -> Option<LifeId> {
    let state = world.committed_state();
    let has_lives = state.format() >= LIVES_FORMAT && !world.has_bug(Bug::BackupsWithoutLives);
    state.only_copy(name).ok().map(|copy| copy.life()).filter(|_| has_lives)
}

fn back_up(world: &mut World, row: &Transfer, settings: &BackupSettings) -> PhaseResult {
    let machine = working_machine(world, row)?;
    let name = &row.volumes[0];
    let life = life_of(world, name);
    let disk = &world.machines[machine].disk;
    let data = disk.data.get(name).filter(|_| disk.contents.contains_key(name)).copied();
    let is_wiped = mix(row.id.bits()).is_multiple_of(4);
    let is_dump = matches!(settings.method, BackupMethod::Dump { .. });
    let is_confirmed = row.is_confirmed || life.is_none();
    let new = StoredBackup {
        id: row.id.to_string(),
        time: "2027-01-01T00:00:00Z".into(),
        cluster: String::new(),
        life: life.unwrap_or(LifeId::ADOPTED),
        is_dump,
        size_bytes: Some(if is_wiped { WIPED_BYTES } else { WHOLE_BYTES }),
        is_confirmed,
        is_extra: row.is_extra,
        is_doubtful: is_dump && !is_confirmed && mix(row.id.bits()).is_multiple_of(3),
        has_other_command: false,
        command_checksum: None,
    };
    if row.phase == TransferPhase::Finishing {
        invariants::backups::apply_retention(world, name, &new.id, settings.retention);
        return Some(Ok(()));
    }
    let Some(data) = data else { return Some(Err("the volume does not exist".into())) };
    if row.phase == TransferPhase::Preparing {
        return Some(if new.is_confirmed {
            Ok(())
        } else {
            world.checker.store.catalogue(name).check_life(name, new.life)
        });
    }
    if new.is_dump && !can_run_command(world, row, machine) {
        return Some(Err("the task does not run".into()));
    }
    if settings.method == BackupMethod::Stop && is_written(world, machine, name) {
        return None;
    }
    if !world.is_healed && world.random.once_in(10) {
        return Some(Err("the store is full".into()));
    }
    invariants::backups::add(world, name, new, data.origin);
    Some(Ok(()))
}

fn restore(world: &mut World, row: &Transfer, progress: &mut TransferProgress) -> PhaseResult {
    let machine = working_machine(world, row)?;
    let name = &row.volumes[0];
    let saved_life = world.committed_state().backups_of(name).and_then(|known| known.saved_life());
    let is_dump = row.work.kind() == TransferKind::Load;
    let wanted = Wanted { volume: name, id: "", cluster: "", life: saved_life.or(life_of(world, name)), is_dump };
    let (life, origin) = match world.checker.store.download(row.id, wanted) {
        Ok(found) => found,
        Err(error) => return Some(Err(error)),
    };
    progress.life = Some(life);
    if row.is_loading() {
        return Some(load(world, row, machine, VolumeData { origin, label: Some(life) }));
    }
    if row.phase == TransferPhase::Copying {
        if is_written(world, machine, name) {
            return None;
        }
        let has_lives = world.committed_state().format() >= LIVES_FORMAT;
        let disk = &mut world.machines[machine].disk;
        disk.data.insert(name.clone(), VolumeData { origin, label: has_lives.then_some(life) });
        disk.contents.entry(name.clone()).or_insert(row.node);
        invariants::data::record_restore(world, name);
    }
    Some(Ok(()))
}

fn load(world: &mut World, row: &Transfer, machine: usize, dump: VolumeData) -> Result<(), String> {
    if !can_run_command(world, row, machine) {
        return Err("the task does not run".into());
    }
    // The id decides, since a real worker runs the command once, however often it must report the result.
    let seed = mix(row.id.bits());
    let breaks_off = seed.is_multiple_of(3);
    // A part of a dump is data that no backup has.
    let part = VolumeData { origin: TaskId::from_bits(seed), label: Some(row.new_life()) };
    world.machines[machine].disk.data.insert(row.volumes[0].clone(), if breaks_off { part } else { dump });
    world.coverage.count(if breaks_off { "loads broken off" } else { "dumps loaded" });
    if breaks_off { Err("the load command has failed".into()) } else { Ok(()) }
}

fn move_volumes(world: &mut World, row: &Transfer) -> PhaseResult {
    let find = |node: NodeId| world.machines.iter().position(|machine| machine.id == node && machine.is_responsive());
    let source = find(row.source()?)?;
    let target = find(row.node)?;
    if row.phase == TransferPhase::Stopping || world.random.once_in(2) {
        return None;
    }
    if row.volumes.iter().any(|name| !world.machines[source].disk.contents.contains_key(name)) {
        return Some(Err("the volume does not exist".into()));
    }
    if !world.is_healed && world.random.once_in(10) {
        return Some(Err("the target has no space".into()));
    }
    if row.phase == TransferPhase::Copying {
        // The real source refuses the last pass as long as a container writes.
        if world.machines[source].mounted_data().flat_map(|(_, data)| &data.stored).any(|it| row.volumes.contains(it)) {
            return None;
        }
        world.machines[target].disk.contents.extend(row.volumes.iter().map(|name| (name.clone(), row.node)));
        for name in &row.volumes {
            let data = world.machines[source]
                .disk
                .data
                .get(name)
                .map(|data| VolumeData { label: life_of(world, name), ..*data });
            world.machines[target].disk.data.extend(data.map(|data| (name.clone(), data)));
        }
        invariants::data::record_copy(world, row, source);
    }
    Some(Ok(()))
}
