//! The gRPC service for moves, backups and restores of volumes, on any manager.

use goat_core::model::access::{Grant, HIDDEN};
use goat_core::model::backup::{BackupSettings, BackupStore, VolumeBackups};
use goat_core::model::transfer::{
    BackupReference, COMMAND_FAILURE, Transfer, TransferChange, TransferPhase, TransferWork, with_warning,
};
use goat_core::model::validate::Invalid;
use goat_core::model::validate::transfers::{
    validate_backup_settings, validate_store, validate_transfer, validate_volume_name,
};
use goat_core::model::{NodeId, TransferId, volume};
use goat_core::state::State;
use goat_core::state::command::{Action, Refusal};
use goat_core::volumes::transfers::{self, MoveRequest};
use goat_core::volumes::{groups, targets};
use goat_proto::convert::WireEnum;
use goat_proto::v1::transfers_server::Transfers as TransfersService;
use goat_proto::{convert, v1};
use tonic::{Request, Response, Status, async_trait};

use super::lookup::{self, Access};
use super::{Control, Reply, refusal_status};
use crate::raft::Group;
use crate::security::credentials::store_environment;
use crate::security::requester;

const SETTINGS_PER_PAGE: usize = 200;
const MAX_SHOWN_SERVICES: usize = 20;

/// The service.
#[derive(Debug, Clone)]
pub struct Transfers(pub Control);

fn invalid(Invalid { field, problem }: Invalid) -> Status {
    refusal_status(&Refusal::Invalid { field: field.into(), problem })
}

/// Checks a store and its secrets. Returns restic's variables.
pub(super) fn open_store(group: &Group, store: &BackupStore) -> Result<Vec<String>, Status> {
    validate_store(store).map_err(invalid)?;
    group.view().read().check_secrets_of(store).map_err(|refusal| refusal_status(&refusal))?;
    store_environment(group, store)
}

/// `has_load_command`: the client knows that field. Otherwise the stored command stays with its dump.
fn parse_settings(
    group: &Group,
    volume: &str,
    wire: v1::BackupSettings,
    has_load_command: bool,
) -> Result<Box<BackupSettings>, Status> {
    let mut settings = BackupSettings::try_from(wire)?;
    if !has_load_command
        && let Some(known) =
            group.view().read().backups_of(volume).filter(|known| known.settings.method == settings.method)
    {
        settings.load_command.clone_from(&known.settings.load_command);
    }
    validate_backup_settings(&settings).map_err(invalid)?;
    open_store(group, &settings.store).map(|_| Box::new(settings))
}

fn optional_node(state: &State, reference: &str) -> Result<Option<NodeId>, Status> {
    (!reference.is_empty()).then(|| lookup::node(state, reference, Access::Change).map(|node| node.id)).transpose()
}

fn node_of(state: &State, volume: &str) -> Result<NodeId, Status> {
    validate_volume_name(volume).map_err(invalid)?;
    state.only_copy(volume).map(|row| row.node).map_err(|refusal| refusal_status(&refusal))
}

fn describe(state: &State, row: &Transfer, now_ms: u64) -> v1::Transfer {
    let name = |id: NodeId| state.node(id).map_or_else(|| id.to_string(), |node| node.name.clone());
    let mut slots = groups::slots_moving(state, &row.volumes);
    // A step that has ended does not run again, and its failure is none of the transfer.
    let is_step = |name: &String| state.services().any(|other| other.spec.placement.after.contains(name));
    slots.retain(|(task, spec)| !(task.state.is_terminal() && is_step(&spec.name)));
    // A service with a volume on each node is stopped too, although it does not follow the volume.
    let untied = row.volumes.iter().flat_map(|name| state.services_mounting(name)).map(|service| &*service.spec);
    let untied = untied.filter(|spec| row.work.stops_tasks() && volume::binding_mounts(spec).next().is_none());
    let specs = slots.iter().map(|(_, spec)| *spec).chain(untied).filter(|spec| spec.job.is_none());
    let mut services: Vec<String> = specs.map(|spec| spec.name.clone()).collect();
    services.dedup();
    services.truncate(MAX_SHOWN_SERVICES);
    let mut progress = row.progress.clone();
    // A service without tasks has no say in the check of a named target.
    let has_placed = row.phase == TransferPhase::Done && row.work.kind().properties().places_volumes;
    let target = state.node(row.node).filter(|_| has_placed);
    if let Some(reason) = target.and_then(|node| targets::unfit_reason(state, &row.volumes, node)) {
        let warning = format!("{reason}, so tasks cannot start with the data until you change that");
        progress.warning = with_warning(&progress.warning, &warning);
    }
    v1::Transfer {
        id: row.id.to_string(),
        kind: row.work.as_str().into(),
        volumes: row.volumes.clone(),
        node: name(row.node),
        from_node: row.source().map(name).unwrap_or_default(),
        phase: row.phase.wire_name().into(),
        progress: Some(progress.into()),
        waits_for: transfers::awaited(state, row, now_ms).unwrap_or_default(),
        error: row.error.clone().unwrap_or_default(),
        started_at_ms: row.started_at_ms,
        phase_since_ms: row.phase_since_ms,
        services,
    }
}

/// The output of a dump or a load may quote rows of a database, which only admins may read.
fn hide_output(rows: &mut [Transfer]) -> Result<(), Status> {
    if !requester::grant()?.has_stack(None) {
        for row in rows.iter_mut() {
            if !row.progress.output.is_empty() {
                row.progress.output = HIDDEN.into();
            }
            row.error = row.error.as_deref().map(without_output);
        }
    }
    Ok(())
}

/// Returns an error without the part in which it quotes the output of a command.
pub(super) fn without_output(error: &str) -> String {
    match error.split_once(COMMAND_FAILURE).and_then(|(start, rest)| Some((start, rest.split_once(": ")?.0))) {
        Some((start, result)) => format!("{start}{COMMAND_FAILURE}{result}: {HIDDEN}"),
        None => error.to_owned(),
    }
}

fn describe_backups(state: &State, row: &VolumeBackups, now_ms: u64, grant: &Grant) -> v1::VolumeBackups {
    let mut settings = v1::BackupSettings::from(row.settings.clone());
    // The arguments of a dump often contain a password.
    let is_hidden = !grant.has_stack(Some(&settings.stack));
    for command in [&mut settings.dump_command, &mut settings.load_command] {
        if is_hidden && command.len() > 1 {
            command.splice(1.., [HIDDEN.to_owned()]);
        }
    }
    let error = row.failure.as_ref().map_or("", |failure| &failure.error);
    v1::VolumeBackups {
        volume: row.volume.clone(),
        settings: Some(settings),
        last_at_ms: row.last.as_ref().map_or(0, |last| last.at_ms),
        last_snapshot: row.last.as_ref().map(|last| last.snapshot.clone()).unwrap_or_default(),
        last_size_bytes: row.last.as_ref().map_or(0, |last| last.size_bytes),
        next_at_ms: row.next_at_ms().unwrap_or(0),
        error: if is_hidden { without_output(error) } else { error.to_owned() },
        is_late: row.late_since_ms(now_ms).is_some(),
        life: row.life_in_any_store().map(|life| life.to_string()).unwrap_or_default(),
        awaits_restore: state.awaits_restore(row),
        is_last_of_other_life: row.last.as_ref().is_some_and(|last| last.other_life.is_some()),
        earlier_bytes: row.last.as_ref().map_or(0, |last| last.earlier_bytes),
        last_output: row.last.as_ref().filter(|_| !is_hidden).map(|last| last.output.clone()).unwrap_or_default(),
    }
}

fn plan_restore(state: &State, id: TransferId, request: v1::RestoreVolumeRequest) -> Result<TransferChange, Status> {
    let volume = if request.new_volume.is_empty() { request.volume.clone() } else { request.new_volume };
    let backup = BackupReference {
        store: request.store.unwrap_or_default().into(),
        volume: request.volume,
        snapshot: request.snapshot,
    };
    let is_load = !request.load_command.is_empty();
    let work = match is_load {
        true => TransferWork::Load { backup, command: request.load_command, service: request.load_service },
        false => TransferWork::Restore { backup, overwrites: request.force },
    };
    let volumes = vec![volume.clone()];
    validate_transfer(&volumes, &work).map_err(invalid)?;
    let to = optional_node(state, &request.node)?;
    if !is_load {
        return targets::plan_replacement(state, id, volume, to, work).map_err(Status::failed_precondition);
    }
    if !request.force {
        return Err(Status::failed_precondition(format!("the load command changes the data of {volume}; add --force")));
    }
    let node = to.map_or_else(|| node_of(state, &volume), Ok)?;
    state.check_transfer(&volumes, node, &work).map_err(|refusal| refusal_status(&refusal))?;
    Ok(TransferChange::start(id, volumes, node, work))
}

fn plan_import(state: &State, id: TransferId, request: v1::ImportVolumeRequest) -> Result<TransferChange, Status> {
    validate_volume_name(&request.volume).map_err(invalid)?;
    let to = optional_node(state, &request.node)?;
    let work = TransferWork::Import { overwrites: request.force };
    targets::plan_replacement(state, id, request.volume, to, work).map_err(Status::failed_precondition)
}

impl Transfers {
    /// Starts a transfer that has the id of its request. A retry finds it, and is not planned again.
    async fn start(
        &self,
        group: &Group,
        request_id: &str,
        plan: impl FnOnce(&State, TransferId) -> Result<TransferChange, Status>,
    ) -> Reply<v1::Transfer> {
        let id = convert::parse("request_id", request_id)?;
        let change = {
            let state = group.view().read();
            state.transfer(id).is_none().then(|| plan(&state, id)).transpose()?
        };
        if let Some(change) = change {
            self.0.mutate(group, request_id, Action::ChangeTransfers(change)).await?;
        }
        self.get(id).await.map(Response::new)
    }

    async fn get(&self, id: TransferId) -> Result<v1::Transfer, Status> {
        let group = self.0.group_cell.linearized().await?;
        let state = group.view().read();
        let row = state.transfer(id).ok_or_else(|| {
            Status::not_found(format!(
                "transfer {id} is not known any more; `goatctl volume ls` shows where the volume is, and `goatctl volume backups \
                 NAME` what is saved"
            ))
        })?;
        let mut rows = [row.clone()];
        hide_output(&mut rows)?;
        Ok(describe(&state, &rows[0], group.view().now_ms()))
    }
}

#[async_trait]
impl TransfersService for Transfers {
    async fn move_volumes(&self, request: Request<v1::MoveVolumesRequest>) -> Reply<v1::Transfer> {
        let v1::MoveVolumesRequest { request_id, volumes, node, force, all } = request.into_inner();
        let plan = |state: &State, id| {
            let to = optional_node(state, &node)?;
            let request = MoveRequest { volumes: volumes.into_iter().collect(), to, overwrites: force, takes_all: all };
            targets::plan_move(state, id, &request).map_err(Status::failed_precondition)
        };
        self.start(&self.0.group_cell.linearized().await?, &request_id, plan).await
    }

    async fn back_up_volume(&self, request: Request<v1::BackUpVolumeRequest>) -> Reply<v1::Transfer> {
        let v1::BackUpVolumeRequest { request_id, volume, settings, is_confirmed, has_load_command } =
            request.into_inner();
        let group = self.0.group_cell.linearized().await?;
        let work =
            TransferWork::Backup(parse_settings(&group, &volume, settings.unwrap_or_default(), has_load_command)?);
        let plan = |state: &State, id| {
            Ok(TransferChange::Start { id, node: node_of(state, &volume)?, volumes: vec![volume], work, is_confirmed })
        };
        self.start(&group, &request_id, plan).await
    }

    async fn restore_volume(&self, request: Request<v1::RestoreVolumeRequest>) -> Reply<v1::Transfer> {
        let request = request.into_inner();
        let group = self.0.group_cell.linearized().await?;
        open_store(&group, &request.store.clone().unwrap_or_default().into())?;
        self.start(&group, &request.request_id.clone(), |state, id| plan_restore(state, id, request)).await
    }

    async fn import_volume(&self, request: Request<v1::ImportVolumeRequest>) -> Reply<v1::Transfer> {
        let request = request.into_inner();
        let group = self.0.group_cell.linearized().await?;
        self.start(&group, &request.request_id.clone(), |state, id| plan_import(state, id, request)).await
    }

    async fn cancel_transfer(&self, request: Request<v1::CancelTransferRequest>) -> Reply<v1::Transfer> {
        let v1::CancelTransferRequest { request_id, id } = request.into_inner();
        let id = convert::parse("id", &id)?;
        self.0.mutate(&self.0.group()?, &request_id, Action::ChangeTransfers(TransferChange::Cancel { id })).await?;
        self.get(id).await.map(Response::new)
    }

    async fn list_transfers(&self, request: Request<v1::ListTransfersRequest>) -> Reply<v1::ListTransfersReply> {
        let id = request.into_inner().id;
        if !id.is_empty() {
            return Ok(Response::new(v1::ListTransfersReply {
                transfers: vec![self.get(convert::parse("id", &id)?).await?],
            }));
        }
        let group = self.0.group_cell.linearized().await?;
        let mut rows: Vec<Transfer> = group.view().read().transfers().cloned().collect();
        hide_output(&mut rows)?;
        rows.sort_by_key(|row| row.started_at_ms);
        Ok(Response::new(v1::ListTransfersReply {
            transfers: rows.iter().map(|row| describe(&group.view().read(), row, group.view().now_ms())).collect(),
        }))
    }

    async fn set_backups(&self, request: Request<v1::SetBackupsRequest>) -> Reply<v1::SetBackupsReply> {
        let v1::SetBackupsRequest { request_id, volume, settings, dry_run, has_load_command } = request.into_inner();
        let group = self.0.group_cell.linearized().await?;
        validate_volume_name(&volume).map_err(invalid)?;
        let settings =
            settings.map(|settings| parse_settings(&group, &volume, settings, has_load_command)).transpose()?;
        if !dry_run {
            self.0
                .mutate(&group, &request_id, Action::ChangeTransfers(TransferChange::SetBackups { volume, settings }))
                .await?;
        }
        Ok(Response::new(v1::SetBackupsReply {}))
    }

    async fn list_backup_settings(
        &self,
        request: Request<v1::ListBackupSettingsRequest>,
    ) -> Reply<v1::ListBackupSettingsReply> {
        let page = request.into_inner().page;
        let group = self.0.group_cell.linearized().await?;
        let now_ms = group.view().now_ms();
        let grant = requester::grant()?;
        let state = group.view().read();
        let mut rows = state.all_backups().skip_while(|row| row.volume < page);
        let volumes =
            rows.by_ref().take(SETTINGS_PER_PAGE).map(|row| describe_backups(&state, row, now_ms, &grant)).collect();
        Ok(Response::new(v1::ListBackupSettingsReply {
            volumes,
            next: rows.next().map(|row| row.volume.clone()).unwrap_or_default(),
        }))
    }
}
