//! The declaration of each RPC that managers serve: its callers, the size of its requests, and its entry in the audit log.
//!
//! The managers' gate enforces the rules, and the dashboard asks them which buttons to offer. An RPC without a row in the table does
//! not compile.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

pub mod limits;
mod table;

use goat_core::model::access::{ClientRole, Grant};
use goat_core::model::audit::AuditRecord;
use goat_core::state::{Denial, needs_role};

pub use table::*;

/// The declaration of one RPC.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// As in `/goat.v1.Control/GetStatus`.
    pub path: &'static str,
    pub callers: Callers,
    /// Largest message of a request.
    pub max_request_bytes: usize,
    /// Names an encoded request. `None` if all requests have the same entry.
    describe: Option<fn(&[u8]) -> AuditRecord>,
}

/// The callers that may use an RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    Managers,
    /// Workers, and the managers that relay their calls.
    Workers,
    /// The clients that the rule allows, and the managers that relay their calls.
    Clients(ClientRule),
    /// Callers with any certificate, even an expired one.
    AnyCertificate,
    /// All callers: the method itself checks a join token.
    Anyone,
}

/// The right that a client needs.
///
/// The role is the weakest one that gets to the method. Changes are then checked in detail when they are applied (see
/// `goat_core::state`). Methods that return contents or output check the stack and the right themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientRule {
    pub role: ClientRole,
    pub scope: Scope,
    /// Whether the audit log has every request, and not only the denied ones.
    pub is_recorded: bool,
}

/// The object of an operation on a worker, to which a deployer needs a right in addition to its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The role suffices to get to the method.
    Role,
    /// The right to enter the task.
    Task,
    /// The volume's stack.
    Volume,
}

impl ClientRule {
    pub const ANY_ROLE: Self = Self { role: ClientRole::Viewer, scope: Scope::Role, is_recorded: false };
    /// The rule of everything that can read a task's secrets or change it.
    pub const ENTERS_TASK: Self = Self { role: ClientRole::Deployer, scope: Scope::Task, is_recorded: true };

    /// Checks the part of the right that does not depend on the request.
    pub fn check(&self, grant: &Grant) -> Result<(), Denial> {
        match self.scope {
            Scope::Task => grant.check_exec(),
            Scope::Role | Scope::Volume if grant.role >= self.role => Ok(()),
            Scope::Role | Scope::Volume => Err(needs_role(self.role)),
        }
    }
}

impl Rule {
    /// Returns the right that a client needs. The kind of its certificate decides whether it gets that far.
    pub const fn for_clients(&self) -> ClientRule {
        match self.callers {
            Callers::Clients(rule) => rule,
            Callers::Managers | Callers::Workers | Callers::AnyCertificate | Callers::Anyone => ClientRule::ANY_ROLE,
        }
    }

    /// Whether a client may use the RPC on an object of a stack. `None` stands for an object without one.
    pub fn allows(&self, grant: &Grant, stack: Option<&str>) -> bool {
        let Callers::Clients(rule) = self.callers else { return false };
        rule.check(grant).is_ok() && (rule.role == ClientRole::Viewer || grant.has_stack(stack))
    }

    /// Whether [`Rule::describe`] reads the request.
    pub const fn reads_request(&self) -> bool {
        self.describe.is_some()
    }

    /// Returns the entry of an encoded request in the audit log. The request may be cut off, or invalid.
    pub fn describe(&self, request: &[u8]) -> AuditRecord {
        if let Some(describe) = self.describe {
            return describe(request);
        }
        match self.callers {
            Callers::Clients(_) => AuditRecord::new("read", ""),
            Callers::Managers | Callers::Workers | Callers::AnyCertificate | Callers::Anyone => {
                AuditRecord::new("member request", "")
            }
        }
    }
}

/// Returns the rule of a path; `None` if managers have no such RPC.
pub fn find(path: &str) -> Option<&'static Rule> {
    RULES.iter().find(|rule| rule.path == path)
}
