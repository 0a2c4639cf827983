//! Removes the networks of this machine's former nodes. A worker that joins again with an empty directory is a new node, and
//! the tunnel, routes and Docker networks of the old one keep it from having its own.
//!
//! Networks of another cluster, of a running agent or with a running container stay. An agent that returns creates its own again.

use std::collections::BTreeSet;

use goat_core::model::{ClusterId, NodeId};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::dns::standby::end_standby_of;
use super::kernel::{self, Kernel};
use super::plan::observed::{Interface, Observed};
use super::plan::view::{Naming, TABLE_PREFIX, View};
use super::{AUDIT_INTERVAL, Networks, routes};
use crate::runtime::docker::networks::DockerNetworks;
use crate::runtime::host::Host;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Docker(#[from] crate::runtime::Error),
    #[error(transparent)]
    Kernel(#[from] kernel::Error),
}

pub(super) struct FormerNodes<'a> {
    pub host: &'a Host,
    /// The Docker daemon's.
    pub socket: &'a str,
    pub cluster: ClusterId,
    /// The present node.
    pub node: NodeId,
}

impl FormerNodes<'_> {
    /// Looks for former nodes whenever a network is unavailable. Never returns.
    pub async fn run(self, networks: &Networks) {
        loop {
            networks.wait_for_status(|status| status.problem().is_some()).await;
            if let Err(error) = self.remove_unused().await {
                debug!(%error, "the networks of former nodes could not be removed");
            }
            sleep(AUDIT_INTERVAL).await;
        }
    }

    async fn remove_unused(&self) -> Result<(), Error> {
        // A reboot leaves only Docker's networks, and `docker network prune` only the rest.
        let mut nodes = DockerNetworks::new(self.cluster, self.node, self.socket).nodes_of_cluster().await?;
        nodes.extend(self.nodes_with_tunnel().await?);
        nodes.remove(&self.node);
        for node in nodes {
            let docker = DockerNetworks::new(self.cluster, node, self.socket);
            if docker.are_in_use().await? || !docker.reconcile(&[]).await?.remaining.is_empty() {
                continue;
            }
            // Its proxy and its DNS server keep their ports as long as its directory exists.
            if let Err(error) = routes::remove_memory(&routes::memory_dir(node)) {
                warn!(node_id = %node, %error, "the HTTP proxy of a former node could not be ended");
            }
            let _ = tokio::task::spawn_blocking(move || end_standby_of(node)).await;
            Kernel::new(self.host, &Naming::new(self.cluster, node)).apply(&View::default(), true).await?;
            warn!(node_id = %node, "removed the networks of a former node of this machine");
        }
        Ok(())
    }

    /// The name of a table has the node's id, and the identifier of that node's tunnel follows from its cluster.
    async fn nodes_with_tunnel(&self) -> Result<BTreeSet<NodeId>, Error> {
        let tables = self.host.run(&["nft", "list", "tables"], "").await?;
        let interfaces: Vec<Interface> = self.host.list(&["ip", "-json", "-details", "address"]).await?;
        let observed = Observed { interfaces, ..Observed::default() };
        let is_of_cluster = |node: &NodeId| {
            let naming = Naming::new(self.cluster, *node);
            observed.interface(&naming.tunnel()).is_some_and(|tunnel| tunnel.linkinfo["info_data"]["id"] == naming.vni)
        };
        let nodes = tables.split_whitespace().filter_map(|word| word.strip_prefix(TABLE_PREFIX)?.parse().ok());
        Ok(nodes.filter(is_of_cluster).collect())
    }
}
