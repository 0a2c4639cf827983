//! Networks across nodes. The leader sends an endpoint table, and the agent makes this machine match it, with or without
//! managers. No packet passes through the agent, except for DNS and for ingress ports that the kernel cannot serve. While
//! the table is empty, nothing is examined or changed.
//!
//! ```text
//! session ─► table ─► view ─┬─► links, rules ─► kernel     bridges, tunnel, routes; isolation, virtual IPs, ingress
//!              │       ▲    ├─► ipv6, wireguard            the same for IPv6; the encrypted tunnel
//!              │       │    ├─► Docker networks            one for each bridge
//!              ▼       │    ├─► names ─► dns, standby      on the gateway of each bridge
//!    networks.json     │    ├─► proxy                      ingress ports in user space
//!                      │    ├─► routes                     the table of the HTTP proxy
//!                      │    └─► peers::server              reports the own tasks to other nodes
//!   other nodes ─► peers
//! ```

pub(crate) mod diagnostics;
pub mod dns;
pub mod duty;
mod former_nodes;
pub(crate) mod kernel;
pub(crate) mod machine;
mod metrics;
mod peers;
pub(crate) mod plan;
pub(crate) mod routes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use goat_core::endpoints::{EndpointTable, Entry};
use goat_core::model::network::TaskAddress;
use goat_core::model::{FailureReason, NodeId, TaskId};
use goat_proto::{convert, v1};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::warn;

use crate::persistence::durable;
use crate::runtime::docker::networks::Bridge;
use crate::runtime::host::Host;
use crate::runtime::relay::TaskAddress as RuntimeAddress;
use crate::runtime::{Error, Runtimes};
use crate::task::TaskMeta;
use plan::liveness::Liveness;
use plan::view::{LocalNetwork, View, default_route};

/// Time for which a task waits for its networks. It then fails, and is tried on another node.
const SETUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which the agent of a removed node tries to remove its networks.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval at which the kernel and Docker are compared with the table, and at which other failed setups are repeated.
const AUDIT_INTERVAL: Duration = Duration::from_secs(3);
/// Pause after an error of a socket, such as a lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The name of the table's file in the data directory.
pub(crate) const TABLE_FILE: &str = "networks.json";

/// The contents of the table's file.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct SavedTable {
    entries: EndpointTable,
    #[serde(default)]
    liveness: Liveness,
}

/// Deletes a file that cannot be read. The networks then stay as they are until the leader sends a table.
fn load_table(path: &Path) -> SavedTable {
    match durable::read::<SavedTable>(path) {
        Ok(saved) => saved.unwrap_or_default(),
        Err(error) => {
            let is_removed = durable::remove(path).is_ok();
            warn!(%error, is_removed, "the saved endpoint table cannot be read; names resolve when the leader has sent one");
            SavedTable::default()
        }
    }
}

/// This node as other nodes reach it.
#[derive(Debug)]
struct OwnNode {
    id: NodeId,
    address: Ipv4Addr,
    /// The namespace that has the address.
    host: Host,
    runtimes: Runtimes,
}

/// A task that runs on this node, with its address once the proxy has needed it.
type RunningTask = (TaskMeta, Option<RuntimeAddress>);

/// The result of the last attempt to make the kernel, Docker or the DNS servers match the view.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Progress {
    /// The gateways of the networks that are set up.
    ready: BTreeSet<Ipv4Addr>,
    problem: Option<String>,
    /// Whether the last network was removed without a trace.
    is_clean: bool,
}

/// The output of the kernel's loop.
#[derive(Debug, Default)]
struct KernelStatus {
    /// The view of the last attempt to change the kernel.
    applied: Arc<View>,
    progress: Progress,
    /// The bridges that existed after the last successful attempt; `None` before the first one.
    bridges: Option<Vec<Bridge>>,
    /// Whether only the proxy has been needed, so that the kernel and Docker are untouched.
    is_unused: bool,
    /// How often the rules were missing.
    tables_created: u64,
}

/// A copy of the outputs of all loops.
#[derive(Debug)]
struct Status {
    view: Arc<View>,
    applied: Arc<View>,
    kernel: Progress,
    is_kernel_unused: bool,
    docker: Progress,
    names: Progress,
    own_node: Option<Arc<OwnNode>>,
    port_problems: BTreeMap<u16, String>,
}

impl Status {
    fn problem(&self) -> Option<&str> {
        let problem = [&self.kernel, &self.docker, &self.names].into_iter().find_map(|part| part.problem.as_deref());
        problem.filter(|_| !self.view.networks.is_empty())
    }

    fn is_clean(&self) -> bool {
        self.view.is_empty() && (self.is_kernel_unused || (self.kernel.is_clean && self.docker.is_clean))
    }

    /// Whether the kernel, Docker and the DNS server have a network.
    fn is_set_up(&self, local: &LocalNetwork) -> bool {
        [&self.kernel, &self.docker].iter().all(|progress| progress.ready.contains(&local.gateway))
            && (local.network.is_ingress() || self.names.ready.contains(&local.gateway))
    }

    fn is_ready(&self, task: TaskId, address: &TaskAddress) -> bool {
        self.applied.endpoint(address.address).is_some_and(|endpoint| endpoint.task == task)
            && self.applied.network_of(address.address).is_some_and(|local| self.is_set_up(local))
    }
}

/// Waits until the value of a channel meets a condition.
async fn wait_for<T>(channel: &watch::Sender<T>, condition: impl FnMut(&T) -> bool) {
    // The sender is borrowed, so the channel stays open.
    let _ = channel.subscribe().wait_for(condition).await;
}

/// The agent's handle to its networks. Cheap to clone. Without [`duty::start`], no network ever becomes ready.
#[derive(Debug, Clone, Default)]
pub struct Networks {
    table: watch::Sender<EndpointTable>,
    liveness: watch::Sender<Liveness>,
    // The outputs of the loops, which `duty` lists.
    /// Whether the machine may have something that belongs to a network.
    is_active: watch::Sender<bool>,
    view: watch::Sender<Arc<View>>,
    kernel: watch::Sender<KernelStatus>,
    docker: watch::Sender<Progress>,
    names: watch::Sender<Progress>,
    own_node: watch::Sender<Option<Arc<OwnNode>>>,
    blocked_tunnel: watch::Sender<Option<peers::tunnels::TunnelEnd>>,
    /// The reason for each TCP port on which the agent cannot listen.
    port_problems: Arc<Mutex<BTreeMap<u16, String>>>,
    running: Arc<Mutex<BTreeMap<TaskId, RunningTask>>>,
    meters: Arc<metrics::Meters>,
    pub(crate) routes: routes::Routes,
}

impl Networks {
    fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    fn status(&self) -> Status {
        let view = self.view();
        let docker = self.docker.borrow().clone();
        let names = self.names.borrow().clone();
        let own_node = self.own_node.borrow().clone();
        let port_problems = self.port_problems.lock().clone();
        let KernelStatus { applied, progress, is_unused, .. } = &*self.kernel.borrow();
        let (applied, kernel) = (applied.clone(), progress.clone());
        Status { view, applied, kernel, is_kernel_unused: *is_unused, docker, names, own_node, port_problems }
    }

    /// Returns the first status that meets a condition about the view, the kernel, Docker and the DNS servers.
    async fn wait_for_status(&self, condition: impl Fn(&Status) -> bool) -> Status {
        let (mut view, mut kernel) = (self.view.subscribe(), self.kernel.subscribe());
        let (mut docker, mut names) = (self.docker.subscribe(), self.names.subscribe());
        loop {
            let status = self.status();
            if condition(&status) {
                return status;
            }
            tokio::select! {
                _ = view.changed() => {}
                _ = kernel.changed() => {}
                _ = docker.changed() => {}
                _ = names.changed() => {}
            }
        }
    }

    /// Records whether the agent can listen on a TCP port, and logs a new problem.
    fn set_port_problem(&self, port: u16, problem: Option<String>) {
        let mut problems = self.port_problems.lock();
        let before = problems.remove(&port);
        if let Some(error) = problem {
            if before.is_none() {
                warn!(port, error, "a port of this node's networks is unavailable");
            }
            problems.insert(port, error);
        }
    }

    /// Returns one of the tunnels that probes do not pass.
    pub(crate) fn blocked_tunnel(&self) -> Option<v1::BlockedTunnel> {
        self.blocked_tunnel
            .borrow()
            .map(|end| v1::BlockedTunnel { node: end.node.bits(), udp_port: end.udp_port.into() })
    }

    pub fn has_endpoints(&self) -> bool {
        !self.table.borrow().is_empty()
    }

    /// Adds a part of an update to `parts`, which belongs to one session. The last part changes the table.
    pub fn receive(&self, update: v1::EndpointUpdate, parts: &mut Vec<v1::AddressEntry>) -> Result<(), convert::Error> {
        parts.extend(update.entries);
        if update.more {
            return Ok(());
        }
        let changes = std::mem::take(parts).into_iter().map(convert::read_address_entry);
        let changes = changes.collect::<Result<Vec<_>, _>>()?;
        self.table.send_modify(|table| {
            if update.replaces {
                table.clear();
            }
            for (address, entry) in changes {
                match entry {
                    Some(entry) => table.insert(address, entry),
                    None => table.remove(&address),
                };
            }
        });
        Ok(())
    }

    /// Waits until a container can join the task's networks, and the DNS server knows the task. Returns its address in the
    /// network that must have the default route.
    pub(crate) async fn wait_until_ready(
        &self,
        task: TaskId,
        addresses: &[TaskAddress],
    ) -> Result<Option<Ipv4Addr>, Error> {
        let is_ready = |status: &Status| addresses.iter().all(|address| status.is_ready(task, address));
        if let Ok(status) = tokio::time::timeout(SETUP_TIMEOUT, self.wait_for_status(is_ready)).await {
            return Ok(default_route(task, status.applied.networks.iter()).map(|(_, address)| address));
        }
        let late = || format!("its networks were not set up within {} s", SETUP_TIMEOUT.as_secs());
        let problem = self.status().problem().map_or_else(late, str::to_owned);
        Err(Error::failed(FailureReason::NetworkUnavailable, problem))
    }

    /// Lets the proxy connect to a task that runs on this node.
    pub(crate) fn add_task(&self, meta: &TaskMeta) {
        self.running.lock().insert(meta.task, (meta.clone(), None));
    }

    /// Ends new connections to a task of this node that is being stopped, from all nodes. Does not depend on managers.
    pub(crate) fn withdraw_task(&self, task: TaskId) {
        if self.table.borrow().values().any(|entry| is_endpoint_of(entry, task)) {
            self.liveness.send_if_modified(|liveness| liveness.withdrawn.insert(task));
        }
    }

    /// Removes the endpoints of a task that has ended on this node. Does not depend on managers.
    pub(crate) fn remove_task(&self, task: TaskId) {
        self.running.lock().remove(&task);
        self.table.send_if_modified(|table| {
            let before = table.len();
            table.retain(|_, entry| !is_endpoint_of(entry, task));
            table.len() < before
        });
        self.liveness.send_if_modified(|liveness| liveness.withdrawn.remove(&task));
    }

    /// Removes all networks from this machine. Returns `false` if that takes too long.
    pub(crate) async fn remove_all(&self) -> bool {
        self.table.send_replace(EndpointTable::new());
        tokio::time::timeout(REMOVAL_TIMEOUT, wait_for(&self.is_active, |is_active| !is_active)).await.is_ok()
    }
}

fn is_endpoint_of(entry: &Entry, task: TaskId) -> bool {
    matches!(entry, Entry::Endpoint(endpoint) if endpoint.task == task)
}
