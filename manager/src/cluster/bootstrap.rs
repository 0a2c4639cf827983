//! `goat-manager init`: creates a cluster of one manager in a data directory and exits. The log and the rows then
//! contain everything that the manager needs later, as if it had been running.
//!
//! After an interruption it can be repeated: each step checks whether it has already been done.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use goat_core::codec;
use goat_core::model::{ClusterId, JoinSecrets, Secret};
use goat_core::state::FIRST_CLIENT_NAME;
use goat_core::state::Security;
use goat_core::state::command::{Action, Outcome};
use goat_raft_store::Storage;
use goat_system::task_set::TaskSet;
use goat_tls::token::new_secret;
use goat_tls::{Role, Transport};

use super::identity::is_already_applied;
use super::join::NewManager;
use crate::config::{Config, Options};
use crate::raft::machine::View;
use crate::raft::proposer::Error;
use crate::raft::transport::peers::Peers;
use crate::raft::{Group, ManagerIdentity};
use crate::security;
use crate::security::issue::{issue, new_authority};

/// The id of the first manager.
const FIRST_MANAGER_ID: u64 = 1;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Creates the cluster and returns its id. `client`: the file for the first user's credentials.
/// `storage`: the database, if not RocksDB.
pub async fn bootstrap_on(manager: &NewManager, client: &Path, storage: Option<Storage>) -> anyhow::Result<ClusterId> {
    let identity = ManagerIdentity { id: FIRST_MANAGER_ID, cluster: prepare_data_dir(manager)? };
    let view = View::new();
    let peers = Peers::new(Transport::plaintext(), None);
    let group =
        Group::start(&single_node_config(manager)?, identity, peers, view, storage, &TaskSet::new("init")).await?;
    let outcome = write_initial_state(&group, manager, client).await;
    group.shutdown().await;
    outcome.map(|()| identity.cluster)
}

/// The cluster's id: a new one, or that of an interrupted attempt.
fn prepare_data_dir(manager: &NewManager) -> anyhow::Result<ClusterId> {
    let dir = &manager.data_dir;
    match ManagerIdentity::of(dir)? {
        Some(ManagerIdentity { id: FIRST_MANAGER_ID, cluster }) => Ok(cluster),
        Some(other) => Err(already_claimed(dir, other)),
        None => {
            let cluster = ClusterId::from_bits(rand::random());
            ManagerIdentity { id: FIRST_MANAGER_ID, cluster }.claim(dir)?;
            Ok(cluster)
        }
    }
}

pub(crate) fn already_claimed(dir: &Path, ManagerIdentity { id, cluster }: ManagerIdentity) -> anyhow::Error {
    anyhow::anyhow!(
        "{} belongs to manager number {id} of cluster {cluster} already: start it with `goat-manager run`, or give an \
         empty directory",
        dir.display()
    )
}

/// A single node need not wait long before it elects itself.
fn single_node_config(manager: &NewManager) -> anyhow::Result<Config> {
    let options = Options {
        data_dir: Some(manager.data_dir.clone()),
        heartbeat_interval_ms: Some(20),
        election_timeout_min_ms: Some(50),
        election_timeout_max_ms: Some(100),
        ..Options::default()
    };
    Ok(options.into_config()?)
}

async fn write_initial_state(group: &Group, manager: &NewManager, client: &Path) -> anyhow::Result<()> {
    let is_complete = manager.is_plaintext || security::path(&manager.data_dir).exists();
    if group.view().read().manager(FIRST_MANAGER_ID).is_some() && is_complete {
        anyhow::bail!(
            "{} belongs to the first manager of cluster {} already: start it with `goat-manager run`, or give an empty \
             directory",
            manager.data_dir.display(),
            group.cluster_id()
        );
    }
    group.initialize(&manager.name, &manager.address).await?;
    let deadline = tokio::time::Instant::now() + ELECTION_TIMEOUT;
    while !group.leader().is_some_and(|leader| leader.is_self) {
        anyhow::ensure!(
            tokio::time::Instant::now() < deadline,
            "this single manager does not become the leader; check the disk"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut actions = vec![Action::InitCluster { id: group.cluster_id() }];
    // No older manager has to read the new format yet.
    if group.view().read().format() < codec::newest_format() {
        actions.push(Action::SetFormat { format: codec::newest_format() });
    }
    if group.view().read().manager(FIRST_MANAGER_ID).is_none() {
        actions.push(Action::AddManager { name: manager.name.clone(), address: manager.address.clone() });
    }
    if !manager.is_plaintext {
        let authority = new_authority(group.cluster_id())?;
        let secrets = JoinSecrets { manager: Secret::new(new_secret()?), worker: Secret::new(new_secret()?) };
        actions.push(Action::InitSecurity { authority, secrets });
    }
    for action in actions {
        propose(group, action, deadline).await.context("cannot write the first log entries; check the disk")?;
    }
    if !manager.is_plaintext {
        let security = group.view().read().security().cloned();
        let security = security.context("the certificate authority is not in the state")?;
        let identity = ManagerIdentity { id: FIRST_MANAGER_ID, cluster: group.cluster_id() };
        write_credentials(&security, identity, &manager.data_dir, client)?;
    }
    Ok(())
}

/// The manager's own credentials are written last: they mark the directory as complete.
pub(crate) fn write_credentials(
    security: &Security,
    identity: ManagerIdentity,
    data_dir: &Path,
    client: &Path,
) -> anyhow::Result<()> {
    let ManagerIdentity { id, cluster } = identity;
    issue(security, cluster, Role::Client, FIRST_CLIENT_NAME)?.save(client)?;
    issue(security, cluster, Role::Manager, &id.to_string())?.save(&security::path(data_dir))?;
    Ok(())
}

/// A newly elected leader cannot propose for a moment.
async fn propose(group: &Group, action: Action, deadline: tokio::time::Instant) -> anyhow::Result<()> {
    loop {
        match group.propose_locally(action.clone()).await {
            Ok(applied) => {
                return match applied.outcome {
                    Outcome::Done(_) => Ok(()),
                    Outcome::Refused(refusal) if is_already_applied(&refusal) => Ok(()),
                    Outcome::Refused(refusal) => Err(refusal.into()),
                };
            }
            Err(Error::NotLeader) if tokio::time::Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => return Err(error.into()),
        }
    }
}
