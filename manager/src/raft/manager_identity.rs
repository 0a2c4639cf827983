//! The identity in a data directory, and the peers that a manager knows before Raft runs.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use goat_core::model::{ClusterId, Manager};
use goat_core::state::State;
use goat_raft_store::Identity;

use super::Error;
use super::machine::View;
use crate::config::Config;

/// The identity that a data directory is marked with: the manager's id and its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagerIdentity {
    pub id: u64,
    pub cluster: ClusterId,
}

impl ManagerIdentity {
    /// Reads the identity that `init` or `join` wrote; `None` if neither has run.
    pub fn of(dir: &Path) -> Result<Option<Self>, Error> {
        let Some(Identity { node_id, cluster_id }) = goat_raft_store::identity(dir)? else { return Ok(None) };
        let cluster = cluster_id.and_then(|id| id.parse().ok());
        let cluster = cluster.ok_or_else(|| Error::Empty(dir.display().to_string()))?;
        Ok(Some(Self { id: node_id, cluster }))
    }

    /// Marks an empty directory with this identity.
    pub fn claim(self, dir: &Path) -> Result<(), Error> {
        goat_raft_store::init_data_dir(dir, &self.identity())?;
        // The state contains the certificate authority's private key.
        let private = std::fs::Permissions::from_mode(0o700);
        std::fs::set_permissions(dir, private).map_err(|error| Error::Private(dir.display().to_string(), error))
    }

    pub(crate) fn identity(self) -> Identity {
        Identity { cluster_id: Some(self.cluster.to_string()), node_id: self.id }
    }
}

/// The cluster's other managers, as known before Raft runs.
#[derive(Debug)]
pub struct KnownPeers {
    pub(crate) id: u64,
    pub(crate) cluster: String,
    pub(crate) dir: String,
    /// Addresses of the other managers.
    pub(crate) others: Vec<String>,
}

impl KnownPeers {
    /// Reads the peers from the rows on disk.
    pub(super) fn new(config: &Config, identity: ManagerIdentity, view: &View) -> Self {
        let is_other = |manager: &&Manager| manager.is_member() && manager.id != identity.id;
        let addresses = |state: &State| state.managers().filter(is_other).map(|other| other.address.clone()).collect();
        let others = addresses(&view.read());
        Self {
            id: identity.id,
            cluster: identity.cluster.to_string(),
            dir: config.data_dir.display().to_string(),
            others,
        }
    }
}
