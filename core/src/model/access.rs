//! The roles of clients, and the origin of a request. A certificate only names a client; the state binds the name to a [`Grant`].

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::docker_names::NAME_ANNOTATION;
use super::{ServiceSpec, text};
use crate::named_enum;

/// Maximum number of stacks of one deployer.
pub const MAX_STACKS: usize = 32;
const MAX_STACK_NAME_BYTES: usize = 63;

/// The text in place of a value that the client may not see.
pub const HIDDEN: &str = "<hidden>";

named_enum! {
    /// The roles, from the weakest to the strongest.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum ClientRole {
        /// Reads everything except the values that may be secret.
        Viewer = "viewer",
        /// Also changes the stacks of its grant.
        Deployer = "deployer",
        #[default]
        Admin = "admin",
    }
}

/// Everything that a client may do. The default is an administrator's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grant {
    pub role: ClientRole,
    /// Only of a deployer.
    pub stacks: BTreeSet<String>,
    /// Whether a viewer reads the output of all tasks, or a deployer that of its stacks.
    pub has_logs: bool,
    /// Whether a deployer runs commands and copies files in the tasks of its stacks.
    pub has_exec: bool,
}

impl Grant {
    pub fn viewer() -> Self {
        Self { role: ClientRole::Viewer, ..Self::default() }
    }

    pub fn is_admin(&self) -> bool {
        self.role == ClientRole::Admin
    }

    /// Whether the client may change a stack, and see the values in its specs. `None` stands for services without a stack.
    pub fn has_stack(&self, stack: Option<&str>) -> bool {
        self.is_admin() || stack.is_some_and(|stack| self.stacks.contains(stack))
    }

    pub fn may_read_logs(&self, stack: Option<&str>) -> bool {
        self.is_admin() || (self.has_logs && (self.role == ClientRole::Viewer || self.has_stack(stack)))
    }

    /// Returns why the client may run no command in any task.
    pub fn check_exec(&self) -> Result<(), String> {
        (self.is_admin() || self.has_exec)
            .then_some(())
            .ok_or_else(|| "this needs the role deployer with the right exec".into())
    }

    /// Returns a spec as the client may see it. Outside its stacks, the values that are made for credentials are [`HIDDEN`].
    pub fn visible_spec<'a>(&self, spec: &'a ServiceSpec) -> Cow<'a, ServiceSpec> {
        if self.has_stack(spec.stack()) {
            return Cow::Borrowed(spec);
        }
        let mut spec = spec.clone();
        let of_volumes = spec.mounts.iter_mut().filter_map(|mount| Some(&mut mount.volume.as_mut()?.options));
        let of_probe = spec.health.as_mut().map(|health| &mut health.request.headers);
        for values in [&mut spec.env, &mut spec.container.log_options].into_iter().chain(of_volumes).chain(of_probe) {
            values.values_mut().for_each(|value| *value = HIDDEN.into());
        }
        // Clients keep copies of any field there.
        spec.annotations.retain(|key, _| key == NAME_ANNOTATION);
        Cow::Owned(spec)
    }

    /// Whether the client may do everything that `other` allows.
    pub fn includes(&self, other: &Self) -> bool {
        let has_all_logs = |grant: &Self| grant.may_read_logs(None);
        let has_rights = self.has_logs >= other.has_logs && self.has_exec >= other.has_exec;
        let has_scope = self.stacks.is_superset(&other.stacks) && has_all_logs(self) >= has_all_logs(other);
        self.is_admin() || (self.role >= other.role && has_rights && has_scope)
    }

    /// Returns the names of the rights that the role does not include.
    pub fn rights(&self) -> impl Iterator<Item = &'static str> {
        [("logs", self.has_logs), ("exec", self.has_exec)].into_iter().filter_map(|(name, has)| has.then_some(name))
    }

    /// Returns the field and the problem of a grant whose parts do not fit its role.
    pub fn find_problem(&self) -> Option<(&'static str, String)> {
        let is_name = |name: &&String| {
            let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=MAX_STACK_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_part)
        };
        let count = self.stacks.len();
        Some(match self.role {
            ClientRole::Deployer if count == 0 => ("stacks", "a deployer needs at least one; add --stack NAME".into()),
            ClientRole::Deployer if count > MAX_STACKS => {
                ("stacks", format!("{count} are over the limit of {MAX_STACKS}; use several clients"))
            }
            ClientRole::Deployer => {
                let name = self.stacks.iter().find(|name| !is_name(name))?;
                ("stacks", format!("\"{name:.80}\" is not 1 to {MAX_STACK_NAME_BYTES} letters, digits, - and _"))
            }
            _ if count > 0 => ("stacks", "only a deployer has stacks; use --role deployer".into()),
            ClientRole::Viewer if self.has_exec => {
                ("rights", "a command can change a task and read its secrets; use --role deployer".into())
            }
            ClientRole::Admin if self.has_logs || self.has_exec => {
                ("rights", "an admin has all of them; leave them out".into())
            }
            ClientRole::Viewer | ClientRole::Admin => return None,
        })
    }
}

/// As in `deployer of shop, with logs`.
impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.role.as_str())?;
        if !self.stacks.is_empty() {
            write!(f, " of {}", text::list(&self.stacks))?;
        }
        match Vec::from_iter(self.rights()).join(" and ").as_str() {
            "" => Ok(()),
            rights => write!(f, ", with {rights}"),
        }
    }
}

/// The sender of a request, as the manager that received it has identified it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// The name of a client. All other names have a colon, as in `manager:1` and `node:w1`.
    pub name: String,
    pub kind: RequesterKind,
    /// The IP address of the connection; empty for a Unix socket.
    pub address: String,
    pub uses_docker_api: bool,
}

/// The source of a requester's grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequesterKind {
    /// The client's row. Without one it is an administrator, as before there were roles.
    Client,
    /// The client's row. Without one it has no rights, as after the restore of an older snapshot.
    RestrictedClient,
    /// The cluster's setting for tasks that mount Docker's socket.
    SharedSocket,
    /// Has or gets a manager's data, and so all rights.
    Operator,
}
