//! Conversions of roles and of entries of the audit log.

use goat_core::model::access::{ClientRole, Grant};
use goat_core::model::audit::{AuditEntry, AuditRecord};
use tonic::Status;

use crate::v1;

impl From<&Grant> for v1::Grant {
    fn from(grant: &Grant) -> Self {
        Self {
            role: grant.role.as_str().into(),
            stacks: grant.stacks.iter().cloned().collect(),
            rights: grant.rights().map(str::to_owned).collect(),
        }
    }
}

impl TryFrom<v1::Grant> for Grant {
    type Error = Status;

    fn try_from(v1::Grant { role, stacks, rights }: v1::Grant) -> Result<Self, Status> {
        let invalid = |field: &str, problem: String| Status::invalid_argument(format!("{field}: {problem}"));
        let found = ClientRole::ALL.into_iter().find(|known| known.as_str() == role);
        let role =
            found.ok_or_else(|| invalid("role", format!("\"{role:.40}\" is none of viewer, deployer, admin")))?;
        if let Some(right) = rights.iter().find(|right| !["logs", "exec"].contains(&right.as_str())) {
            return Err(invalid("rights", format!("\"{right:.40}\" is neither logs nor exec")));
        }
        let has = |name: &str| role != ClientRole::Admin && rights.iter().any(|right| right == name);
        let grant = Self { role, stacks: stacks.into_iter().collect(), has_logs: has("logs"), has_exec: has("exec") };
        grant.find_problem().map_or(Ok(grant), |(field, problem)| Err(invalid(field, problem)))
    }
}

impl From<&AuditEntry> for v1::AuditEntry {
    fn from(AuditEntry { number, at_ms, by, record }: &AuditEntry) -> Self {
        let AuditRecord { action, target, stack, detail, outcome } = record.clone();
        Self {
            number: *number,
            at_ms: *at_ms,
            client: by.name.clone(),
            address: by.address.clone(),
            uses_docker_api: by.uses_docker_api,
            action,
            target,
            stack,
            outcome: outcome.as_str().into(),
            detail,
        }
    }
}
