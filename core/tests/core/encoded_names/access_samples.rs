//! Samples of the commands and rows of roles and the audit log.

use goat_core::model::access::Grant;
use goat_core::model::audit::{AuditOutcome, AuditRecord};
use goat_core::state::SettingsChange;
use goat_core::state::command::{AccessChange, Action};

use crate::access::{BANK, by, deployer, issue, set_role, team};

/// One sample of each action.
pub fn actions() -> [Action; 2] {
    [by("ann", Action::StopFreeze), issue("ci", Grant { has_logs: true, has_exec: true, ..deployer("shop") })]
}

pub fn further_actions() -> [Action; 3] {
    let record = AuditRecord { outcome: AuditOutcome::Failed, ..AuditRecord::new("exec", "web.1") };
    [
        set_role("ci", Grant::viewer()),
        Action::ChangeAccess(AccessChange::Record(record)),
        Action::ChangeSettings(SettingsChange { is_docker_api_read_only: Some(true), ..Default::default() }),
    ]
}

/// The rows of clients with roles, and of the audit log.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = team();
    leader.refused(by("dora", Action::RemoveService { id: BANK }));
    leader.rows.into_iter().filter(|(key, _)| key[0] == 0x18 || key.ends_with(b"dora")).collect()
}
