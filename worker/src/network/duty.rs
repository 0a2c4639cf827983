//! Keeps this machine's networks as the endpoint table describes them. The loops for the kernel, for Docker and for the
//! disk do not wait for each other, so a daemon that hangs does not delay a change of endpoints.
//!
//! The table's file is written before the first change of the machine and deleted after the last one was undone. An agent
//! that finds the file continues from it, also without managers.
//!
//! Each loop has at most one output, a field of [`Networks`]. Only [`Duty::run`] resets them, after their loops have ended.
//!
//! | loop | input | output | changes |
//! | --- | --- | --- | --- |
//! | [`Duty::run`] | `table`, the status | `is_active` | runs the others, but the last, while there are networks |
//! | [`Duty::build_views`] | `table`, `liveness` | `view` | |
//! | [`Duty::save_changes`] | `table`, `liveness` | | the table's file |
//! | [`Duty::keep_machine`], then [`Duty::keep_kernel`] | `view` | `kernel` | interfaces, routes, rules |
//! | [`Duty::keep_docker`] | `kernel` | `docker` | Docker's networks |
//! | [`FormerNodes::run`] | the status | | removes the networks of this machine's former nodes |
//! | [`dns::serve_all`] | `view`, `kernel` | `names` | DNS sockets |
//! | [`Duty::keep_peers`] | `view` | `own_node` | runs the loops of the next three rows |
//! | [`peers::watch_all`] | `view` | the peers in `liveness` | |
//! | [`tunnels::probe_all`] | `view` | `blocked_tunnel` | |
//! | [`server::serve`], [`proxy::serve`] | `view` | each its own ports in `port_problems` | listeners |
//! | [`StandbySupervisor::run`] | `names` | | the standby DNS server |
//! | [`move_flows`] | `kernel` | | the kernel's record of flows |
//! | [`report_problems`] | the status | the node's condition | |

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{FutureExt, OptionFuture};
use goat_core::endpoints::EndpointTable;
use goat_core::model::ClusterId;
use goat_system::task_set::TaskSet;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use super::dns::standby::StandbySupervisor;
use super::former_nodes::FormerNodes;
use super::kernel::wireguard::KeyPair;
use super::kernel::{Kernel, move_flows};
use super::peers::{self, proxy, server, tunnels};
use super::plan::liveness::Liveness;
use super::plan::observed::network_mtu;
use super::plan::view::{LocalNetwork, Naming, View};
use super::{
    AUDIT_INTERVAL, KernelStatus, Networks, OwnNode, Progress, SavedTable, Status, TABLE_FILE, dns, load_table,
    wait_for,
};
use crate::persistence::durable;
use crate::persistence::identity::Identity;
use crate::resources::inventory::NodeHealth;
use crate::runtime::Runtimes;
use crate::runtime::docker::networks::{Bridge, DockerNetworks, Reconciled};
use crate::runtime::host::Host;

/// Minimum time between two writes of the table's file.
const SAVE_INTERVAL: Duration = Duration::from_millis(250);

struct Duty {
    networks: Networks,
    identity: Arc<Identity>,
    socket: String,
    path: PathBuf,
    /// Held during a write of the file, which continues if its future is dropped.
    writing: Arc<Mutex<()>>,
    runtimes: Runtimes,
    standby: StandbySupervisor,
}

/// Starts to keep the networks. `socket` is the Docker daemon's, and `program` is `goat-worker`.
pub fn start(
    identity: &Arc<Identity>,
    socket: &str,
    runtimes: &Runtimes,
    program: PathBuf,
    health: &watch::Sender<NodeHealth>,
    tasks: &TaskSet,
) -> Networks {
    let (networks, path) = (Networks::default(), identity.root().join(TABLE_FILE));
    let SavedTable { entries, liveness } = load_table(&path);
    networks.table.send_replace(entries);
    // A task whose stop this agent continues is withdrawn again.
    networks.liveness.send_replace(Liveness { withdrawn: BTreeSet::new(), ..liveness });
    super::routes::start(&networks, identity, program.clone(), tasks);
    let standby = StandbySupervisor { dir: identity.root().to_owned(), program, node: identity.node_id() };
    let (identity, runtimes, writing) = (identity.clone(), runtimes.clone(), Arc::default());
    let duty = Duty { networks: networks.clone(), identity, socket: socket.into(), path, writing, runtimes, standby };
    tasks.spawn_duty("network-condition", report_problems(networks.clone(), health.clone()));
    tasks.spawn_duty("networks", duty.run());
    networks
}

async fn report_problems(networks: Networks, health: watch::Sender<NodeHealth>) {
    let mut known: Option<String> = None;
    loop {
        let status = networks.wait_for_status(|now| now.problem() != known.as_deref()).await;
        let problem = status.problem().map(str::to_owned);
        match &problem {
            Some(error) => warn!(error, "a network is unavailable on this node"),
            None => info!("all networks of this node are available"),
        }
        health.send_modify(|health| health.is_network_unavailable = problem.is_some());
        known = problem;
    }
}

impl Duty {
    async fn run(self) {
        let networks = &self.networks;
        let mut table = networks.table.subscribe();
        loop {
            if !self.path.exists() {
                let _ = table.wait_for(|table| !table.is_empty()).await;
            }
            let mut liveness = self.networks.liveness.subscribe();
            networks.is_active.send_replace(true);
            networks.view.send_replace(self.view_of(&mut table, &mut liveness));
            self.save().await;
            let keep_all = async {
                let views = self.build_views(&mut table, &mut liveness);
                tokio::join!(views, self.save_changes(), self.keep_machine().boxed(), self.keep_peers().boxed())
            };
            tokio::select! {
                _ = networks.wait_for_status(Status::is_clean) => {}
                _ = keep_all => {}
            }
            networks.view.send_replace(Arc::default());
            networks.kernel.send_replace(KernelStatus::default());
            networks.docker.send_replace(Progress::default());
            networks.names.send_replace(Progress::default());
            networks.own_node.send_replace(None);
            networks.blocked_tunnel.send_replace(None);
            networks.port_problems.lock().clear();
            networks.is_active.send_replace(false);
            drop(self.writing.lock().await);
            if let Err(error) = durable::remove(&self.path).and_then(|()| self.standby.dismiss()) {
                warn!(%error, "the endpoint table's file could not be removed");
            }
            if !self.networks.has_endpoints() {
                let _ = table.wait_for(|table| !table.is_empty()).await;
            } else if View::of(&table.borrow_and_update(), self.identity.node_id()).is_empty() {
                let _ = table.changed().await;
            }
        }
    }

    fn view_of(
        &self,
        table: &mut watch::Receiver<EndpointTable>,
        liveness: &mut watch::Receiver<Liveness>,
    ) -> Arc<View> {
        // An ended task leaves the table before it stops being withdrawn, so the table is read last.
        let liveness = liveness.borrow_and_update().clone();
        Arc::new(View::with_liveness(&table.borrow_and_update(), self.identity.node_id(), &liveness))
    }

    async fn build_views(&self, table: &mut watch::Receiver<EndpointTable>, liveness: &mut watch::Receiver<Liveness>) {
        loop {
            either_changed(table, liveness).await;
            self.networks.view.send_replace(self.view_of(table, liveness));
        }
    }

    async fn save(&self) {
        let (path, liveness) = (self.path.clone(), self.networks.liveness.borrow().clone());
        let saved = SavedTable { entries: self.networks.table.borrow().clone(), liveness };
        let writing = self.writing.clone().lock_owned().await;
        let write = move || {
            let _writing = writing;
            durable::write(&path, &saved)
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            warn!(%error, "the endpoint table could not be saved");
        }
    }

    async fn save_changes(&self) {
        let (mut table, mut liveness) = (self.networks.table.subscribe(), self.networks.liveness.subscribe());
        loop {
            self.save().await;
            sleep(SAVE_INTERVAL).await;
            either_changed(&mut table, &mut liveness).await;
        }
    }

    /// Watches other nodes, answers them, and runs the proxy. Begins again if the node's address changes.
    async fn keep_peers(&self) {
        let networks = &self.networks;
        let own_address = |view: &View| view.all().next().map(|local| local.tunnel_address);
        loop {
            let known = own_address(&networks.view());
            let serve = async |address| {
                let (id, host, runtimes) =
                    (self.identity.node_id(), self.host_of(address).await, self.runtimes.clone());
                let own = Arc::new(OwnNode { id, address, host, runtimes });
                networks.port_problems.lock().clear();
                networks.blocked_tunnel.send_replace(None);
                networks.own_node.send_replace(Some(own.clone()));
                let (watching, proxy) =
                    (peers::watch_all(networks, &own).boxed(), proxy::serve(networks, &own).boxed());
                let probing = tunnels::probe_all(networks, &own).boxed();
                tokio::join!(watching, probing, proxy, server::serve(networks, &own).boxed());
            };
            tokio::select! {
                () = wait_for(&networks.view, |view| own_address(view) != known) => {}
                Some(()) = OptionFuture::from(known.map(serve)) => {}
            }
        }
    }

    /// Returns the namespace with the node's address: the Docker daemon's if the tunnel is there, else the agent's own.
    async fn host_of(&self, address: Ipv4Addr) -> Host {
        while !address.is_loopback() && self.networks.view().proxied.is_none() {
            match Host::of_daemon(&self.socket).await {
                Ok(host) => return host,
                Err(_) => sleep(AUDIT_INTERVAL).await,
            }
        }
        Host::OWN
    }

    async fn keep_machine(&self) {
        let (status, view) = (&self.networks.kernel, self.networks.view());
        // The proxy needs neither root nor Docker.
        if view.networks.is_empty() && view.proxied.is_some() {
            status.send_modify(|status| status.is_unused = true);
            wait_for(&self.networks.view, |view| !view.networks.is_empty()).await;
            status.send_modify(|status| status.is_unused = false);
        }
        let (host, cluster) = loop {
            match (Host::of_daemon(&self.socket).await, self.identity.cluster_id()) {
                (Ok(host), Some(cluster)) => break (host, cluster),
                (Err(error), _) if error.kind() == ErrorKind::PermissionDenied => {
                    let problem =
                        format!("the Docker daemon's network cannot be entered ({error}); run the agent as root");
                    status.send_modify(|status| status.progress.problem = Some(problem));
                }
                // The node has the condition `runtime-down`.
                _ => {}
            }
            sleep(AUDIT_INTERVAL).await;
        };
        let node = self.identity.node_id();
        let naming = Naming::new(cluster, node);
        let former_nodes = FormerNodes { host: &host, socket: &self.socket, cluster, node }.run(&self.networks).boxed();
        let kernel = self.keep_kernel(&host, &naming).boxed();
        let names = dns::serve_all(&self.networks, &host, self.standby.inherit_sockets()).boxed();
        let docker = self.keep_docker(cluster).boxed();
        let standby = self.standby.run(&host, &self.networks).boxed();
        tokio::join!(kernel, names, standby, docker, former_nodes, move_flows(&self.networks, &host).boxed());
    }

    async fn keep_kernel(&self, host: &Host, naming: &Naming) {
        let (mut kernel, mut audit_at, status) = (Kernel::new(host, naming), Instant::now(), &self.networks.kernel);
        let mut views = self.networks.view.subscribe();
        loop {
            // The agent may still be generating the key.
            kernel.key = kernel.key.take().or_else(|| KeyPair::load(&self.identity));
            status.send_if_modified(|now| std::mem::take(&mut now.progress.is_clean));
            let (view, began) = (views.borrow_and_update().clone(), Instant::now());
            let is_audit = began >= audit_at;
            let result = match kernel.apply(&view, is_audit).await {
                // Another program may have changed the kernel since it was read.
                Err(_) => kernel.apply(&view, true).await,
                applied => applied,
            };
            self.networks.meters.apply_finished(result.is_ok(), (!is_audit).then(|| began.elapsed()));
            if is_audit {
                audit_at = Instant::now() + AUDIT_INTERVAL;
            }
            status.send_modify(|status| {
                match result {
                    Ok(progress) => {
                        let ready = view.networks.iter().filter(|local| progress.ready.contains(&local.gateway));
                        status.bridges = Some(ready.map(|local| bridge(local, naming, kernel.interface_mtu)).collect());
                        status.progress = progress;
                    }
                    Err(error) => status.progress.problem = Some(error.to_string()),
                }
                status.applied = view.clone();
                status.tables_created = kernel.tables_created;
            });
            tokio::select! {
                _ = views.changed() => {}
                () = sleep_until(audit_at) => {}
            }
        }
    }

    async fn keep_docker(&self, cluster: ClusterId) {
        let (docker, status) =
            (DockerNetworks::new(cluster, self.identity.node_id(), &self.socket), &self.networks.docker);
        loop {
            let wanted = self.networks.kernel.borrow().bridges.clone();
            if let Some(wanted) = &wanted {
                status.send_if_modified(|now| std::mem::take(&mut now.is_clean));
                // The node has the condition `runtime-down` if the daemon does not answer.
                if let Ok(Reconciled { ready, problem, remaining }) = docker.reconcile(wanted).await {
                    let is_clean = wanted.is_empty() && remaining.is_empty();
                    status.send_replace(Progress { ready, problem, is_clean });
                }
            }
            let _ = tokio::time::timeout(AUDIT_INTERVAL, wait_for(&self.networks.kernel, |now| now.bridges != wanted))
                .await;
        }
    }
}

async fn either_changed(table: &mut watch::Receiver<EndpointTable>, liveness: &mut watch::Receiver<Liveness>) {
    // The duty has the senders, so the channels stay open.
    tokio::select! {
        _ = table.changed() => {}
        _ = liveness.changed() => {}
    }
}

fn bridge(local: &LocalNetwork, naming: &Naming, interface_mtu: u32) -> Bridge {
    Bridge {
        network: local.network.clone(),
        name: naming.bridge(local),
        tunnel: naming.tunnel_of(local),
        gateway: local.gateway,
        mtu: network_mtu(&local.network, interface_mtu),
    }
}
