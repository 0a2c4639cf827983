//! Applies the commands of clients: checks the right, applies the action, and writes the audit log.
//!
//! The check uses the grant at the command's place in the log. So no request overtakes a change of its role, and no other command
//! comes between the check of a spec and its effect.

mod confinement;
mod ownership;

use super::apply::{Apply, ApplyResult};
use super::command::{AccessChange, Action, Answer, FileChange, Refusal, member_action};
use super::{Client, Settings, State, audit, clients, images, revisions};
use crate::model::access::{ClientRole, Grant, Requester, RequesterKind};
use crate::model::audit::{AuditOutcome, AuditRecord, invalid_field};
use crate::model::network::NetworkChange;
use crate::model::{FileKind, ImageChange, ServiceId, ServiceSpec, Task, TaskId};
use ownership::Scope;

/// The reason why a client may not do something.
pub type Denial = String;

/// Returns a requester's grant. `client` is the row with its name.
pub fn grant_of(by: &Requester, client: Option<&Client>, settings: Settings) -> Result<Grant, Denial> {
    let name = &by.name;
    match (by.kind, client) {
        (RequesterKind::Operator, _) | (RequesterKind::Client, None) => Ok(Grant::default()),
        (RequesterKind::SharedSocket, _) if !settings.share_docker_api => {
            Err("the Docker API is not shared any more".into())
        }
        (RequesterKind::SharedSocket, _) if settings.is_docker_api_read_only => Ok(Grant::viewer()),
        (RequesterKind::SharedSocket, _) => Ok(Grant::default()),
        (_, Some(client)) if client.revoked_at_ms.is_some() => Err(format!(
            "the certificate of {name} was revoked: issue one for another name (`goatctl cluster issue-client`)"
        )),
        (_, Some(client)) => Ok(client.grant.clone()),
        (RequesterKind::RestrictedClient, None) => Err(format!(
            "{name} has no role, as after the restore of an older snapshot: an admin can run `goatctl cluster client \
             set-role {name} --role ROLE`"
        )),
    }
}

/// Returns the denial of something that needs a stronger role.
pub fn needs_role(role: ClientRole) -> Denial {
    format!("this needs the role {}", role.as_str())
}

impl State {
    /// Checks that a client may change a secret or config, which includes reading a config.
    pub fn authorize_file(&self, grant: &Grant, kind: FileKind, name: &str) -> Result<(), Denial> {
        self.within_scope(grant, |scope| scope.check_file(kind, name))
    }

    /// Checks that a client may delete the data of a volume.
    pub fn authorize_volume(&self, grant: &Grant, name: &str) -> Result<(), Denial> {
        self.within_scope(grant, |scope| scope.check_volume(name))
    }

    /// Checks that a client may run commands in a task. A deployer may not in one whose spec reaches the node.
    pub fn authorize_exec(&self, grant: &Grant, task: &Task) -> Result<(), Denial> {
        grant.check_exec()?;
        self.within_scope(grant, |scope| {
            scope.service(task.service)?;
            let spec = self.spec_of(task).ok_or("the task has no spec")?;
            confinement::check(scope, spec, Some(spec))
                .map_err(|reason| format!("only an admin may enter a task of {}: {reason}", spec.name))
        })
    }

    fn within_scope(&self, grant: &Grant, check: impl FnOnce(&Scope<'_>) -> Result<(), Denial>) -> Result<(), Denial> {
        match grant.role {
            ClientRole::Admin => Ok(()),
            ClientRole::Deployer => check(&Scope::new(self, grant)),
            ClientRole::Viewer => Err(needs_role(ClientRole::Deployer)),
        }
    }
}

pub(super) fn apply_request(
    apply: &mut Apply<'_>,
    by: &Requester,
    action: &Action,
    execute: fn(&mut Apply<'_>, &Action) -> ApplyResult,
) -> ApplyResult {
    if let Action::ChangeAccess(AccessChange::Record(record)) = action {
        audit::append(apply, by, record.clone());
        return Ok(Answer::Nothing);
    }
    let mut records = audit::summarize(apply.state, action);
    let result = authorize(apply.state, by, action).and_then(|grant| {
        clients::check_request(apply.state, by, action)?;
        let new_image = images::added_digest(apply.state, action);
        let answer = execute(apply, action)?;
        if let Some(digest) = new_image {
            images::set_stacks(apply, digest, grant.stacks);
        }
        Ok(answer)
    });
    if let Err(refusal) = &result {
        let (outcome, detail) = match refusal {
            Refusal::Denied { reason, .. } => (AuditOutcome::Denied, reason.clone()),
            Refusal::Invalid { field, .. } => (AuditOutcome::Failed, invalid_field(field)),
            other => (AuditOutcome::Failed, other.to_string()),
        };
        records = Vec::from_iter(records.into_iter().take(1).map(|record| AuditRecord {
            outcome,
            detail: detail.clone(),
            ..record
        }));
    }
    records.into_iter().for_each(|record| audit::append(apply, by, record));
    result
}

fn authorize(state: &State, by: &Requester, action: &Action) -> Result<Grant, Refusal> {
    let denied = |client, reason| Refusal::Denied { client, reason };
    let grant =
        grant_of(by, state.client(&by.name), state.settings()).map_err(|reason| denied(by.name.clone(), reason))?;
    let is_own_renewal = matches!(action, Action::IssueClient { name, .. } if *name == by.name);
    let checked = if matches!(action, Action::Requested { .. }) {
        Err("a request cannot contain another one".into())
    } else if is_own_renewal {
        Ok(())
    } else {
        state.within_scope(&grant, |scope| authorize_deployer(scope, action))
    };
    checked.map_err(|reason| denied(format!("{} ({grant})", by.name), reason))?;
    Ok(grant)
}

#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn authorize_deployer(scope: &Scope<'_>, action: &Action) -> Result<(), Denial> {
    let of_task = |id: &TaskId| scope.state.task(*id).map_or(Ok(()), |task| scope.service(task.service).map(drop));
    match action {
        Action::CreateService { id, spec, .. } | Action::UpdateService { id, spec, .. } => check_spec(scope, *id, spec),
        Action::RestoreServices { changes, .. } => changes.iter().try_for_each(|change| match &change.spec {
            Some(spec) => check_spec(scope, change.id, spec),
            None => scope.service(change.id).map(drop),
        }),
        Action::RollBackService { id, to, .. } => {
            scope.service(*id)?;
            // An earlier revision may have what an administrator has taken away since.
            revisions::rollback_spec(scope.state, *id, *to).map_or(Ok(()), |spec| check_spec(scope, *id, spec))
        }
        Action::ScaleService { id, .. }
        | Action::RemoveService { id }
        | Action::SetUpdatePaused { id, .. }
        | Action::StartRun { id, .. }
        | Action::StopRun { id } => scope.service(*id).map(drop),
        Action::StopTask { id, .. } | Action::RestartTask { id } => of_task(id),
        Action::ChangeFiles(FileChange::Create { file }) => scope.check_new_file(file.kind, &file.name, &file.labels),
        Action::ChangeFiles(FileChange::SetLabels { kind, name, labels }) => {
            scope.check_file(*kind, name).and_then(|()| scope.check_label(labels))
        }
        Action::ChangeFiles(FileChange::Remove { kind, name, .. }) => scope.check_file(*kind, name),
        Action::ChangeNetworks(NetworkChange::Create(new)) => scope.check_new_network(new),
        Action::ChangeNetworks(NetworkChange::Remove { name }) => scope.check_network(name),
        Action::ChangeImages(ImageChange::Add { image }) => scope.check_push(image),
        Action::ChangeImages(ImageChange::Remove { reference }) => scope.check_image_removal(reference),
        Action::RemoveVolume { name, .. } => scope.check_volume(name),
        Action::ReportVolumes { found, .. } => found.iter().try_for_each(|volume| scope.check_volume(&volume.name)),
        Action::SetAvailability { .. }
        | Action::DrainNode { .. }
        | Action::SetNodeLabels { .. }
        | Action::SetNodeState { .. }
        | Action::RevokeNode { .. }
        | Action::RemoveNode { .. }
        | Action::AddManager { .. }
        | Action::SetManager { .. }
        | Action::SetManagerAddress { .. }
        | Action::RotateJoinSecret { .. }
        | Action::AnnounceAuthority { .. }
        | Action::IssueClient { .. }
        | Action::RevokeClient { .. }
        | Action::Freeze { .. }
        | Action::StopFreeze
        | Action::SetFormat { .. }
        | Action::Requested { .. }
        | Action::ChangeAccess(..)
        | Action::ChangeSettings(..)
        | Action::ChangeCertificates(..)
        | Action::ChangeTransfers(..)
        | Action::ChangeWebhook(..)
        | Action::ChangeFiles(
            FileChange::SetKey { .. } | FileChange::RotateKey { .. } | FileChange::Reencrypt { .. },
        )
        | Action::ChangeImages(
            ImageChange::SetKeepers { .. } | ImageChange::Report { .. } | ImageChange::Collect { .. },
        )
        | member_action!() => Err(needs_role(ClientRole::Admin)),
        #[cfg(debug_assertions)]
        Action::ProbeFormat { .. } => Err(needs_role(ClientRole::Admin)),
    }
}

/// A deployer may scale and restart any service of its stacks, also one whose spec only an administrator could write.
fn check_spec(scope: &Scope<'_>, id: ServiceId, spec: &ServiceSpec) -> Result<(), Denial> {
    let current = scope.service(id)?.filter(|row| !row.removed).map(|row| &*row.spec);
    if current.is_some_and(|current| ServiceSpec { mode: current.mode, ..spec.clone() } == *current) {
        return Ok(());
    }
    confinement::check(scope, spec, current).map_err(|reason| format!("{:.80}: {reason}", spec.name))
}
