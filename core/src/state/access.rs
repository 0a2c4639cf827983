//! Applies the commands of clients: checks the right, applies the action, and writes the audit log.
//!
//! The check uses the grant at the command's place in the log. So no request overtakes a change of its role, and no other command
//! comes between the check of a spec and its effect.

mod confinement;
pub(super) mod deployer;
mod ownership;

use super::apply::{Apply, ApplyResult};
use super::command::{AccessChange, Action, Answer, Refusal};
use super::{Client, Settings, State, audit, clients, images};
use crate::model::access::{ClientRole, Grant, Requester, RequesterKind};
use crate::model::audit::{AuditOutcome, AuditRecord, invalid_field};
use crate::model::{FileKind, Task};
pub(super) use ownership::Scope;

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

/// Denies an action to a deployer.
pub(super) fn only_admins() -> Result<(), Denial> {
    Err(needs_role(ClientRole::Admin))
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

/// The columns of the table of actions that a client's request passes through.
#[derive(Clone, Copy)]
pub(super) struct RequestRules {
    pub authorize_deployer: fn(&Scope<'_>, &Action) -> Result<(), Denial>,
    pub summarize: fn(&State, &Action) -> Vec<AuditRecord>,
    pub execute: fn(&mut Apply<'_>, &Action) -> ApplyResult,
}

pub(super) fn apply_request(
    apply: &mut Apply<'_>,
    by: &Requester,
    action: &Action,
    rules: RequestRules,
) -> ApplyResult {
    if let Action::ChangeAccess(AccessChange::Record(record)) = action {
        audit::append(apply, by, record.clone());
        return Ok(Answer::Nothing);
    }
    let mut records = (rules.summarize)(apply.state, action);
    let result = authorize(apply.state, by, action, rules).and_then(|grant| {
        clients::check_request(apply.state, by, action)?;
        let new_image = images::added_digest(apply.state, action);
        let answer = (rules.execute)(apply, action)?;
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

fn authorize(state: &State, by: &Requester, action: &Action, rules: RequestRules) -> Result<Grant, Refusal> {
    let denied = |client, reason| Refusal::Denied { client, reason };
    let grant =
        grant_of(by, state.client(&by.name), state.settings()).map_err(|reason| denied(by.name.clone(), reason))?;
    let is_own_renewal = matches!(action, Action::IssueClient { name, .. } if *name == by.name);
    let checked = if matches!(action, Action::Requested { .. }) {
        Err("a request cannot contain another one".into())
    } else if is_own_renewal {
        Ok(())
    } else {
        state.within_scope(&grant, |scope| (rules.authorize_deployer)(scope, action))
    };
    checked.map_err(|reason| denied(format!("{} ({grant})", by.name), reason))?;
    Ok(grant)
}
