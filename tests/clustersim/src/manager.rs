//! The program of a manager's host: creates or joins a cluster as an administrator does, then runs goat-manager.

use std::path::PathBuf;
use std::time::Duration;

use goat_manager::cluster::bootstrap;
use goat_manager::cluster::join::{self, NewManager};
use goat_manager::config::{Config, LogFormat};
use goat_manager::raft::admission;
use goat_manager::raft::{self, ManagerIdentity};
use goat_manager::server::{self, Environment};
use goat_observe::LogBuffer;
use goat_raft_store::Storage;
use goat_system::task_set::DutyInterrupts;
use goat_tls::Network;
use tokio_util::sync::CancellationToken;

use crate::invariants::InvariantChecker;
use crate::kernel::HostId;

/// Options of a manager.
pub(crate) struct ManagerOptions {
    pub(crate) host: HostId,
    pub(crate) dir: PathBuf,
    pub(crate) addresses: Vec<String>,
    pub(crate) network: Network,
    pub(crate) storage: Storage,
    pub(crate) snapshot_entries: u64,
    pub(crate) interrupts: DutyInterrupts,
}

/// The name of a manager.
pub(crate) fn name(host: HostId) -> String {
    format!("m{host}")
}

/// Runs a manager. At the first start, host 0 creates the cluster and the other managers join it.
pub(crate) async fn run(options: ManagerOptions) -> anyhow::Result<()> {
    create_or_join(&options).await?;
    let ManagerOptions { host, dir, addresses, network, storage, snapshot_entries, interrupts } = options;
    let config = Config {
        listen: addresses[host].parse()?,
        data_dir: dir,
        plaintext: true,
        bind_source: None,
        heartbeat_interval_ms: 100,
        election_timeout_min_ms: 250,
        election_timeout_max_ms: 450,
        worker_heartbeat_ms: 500,
        lease_ttl_ms: 2_500,
        snapshot_entries,
        snapshot_mib: 256,
        http_listen: None,
        docker_listen: None,
        docker_names: Vec::new(),
        docker_socket: None,
        backup: None,
        otlp_endpoint: None,
        log_level: "info".into(),
        log_format: LogFormat::Text,
    };
    let environment = Environment::simulated(network, storage, interrupts);
    server::run(config, LogBuffer::default(), environment, CancellationToken::new()).await
}

async fn create_or_join(options: &ManagerOptions) -> anyhow::Result<()> {
    let ManagerOptions { host, dir, addresses, network, storage, .. } = options;
    let address = addresses[*host].clone();
    let manager = NewManager { data_dir: dir.clone(), name: name(*host), address, is_plaintext: true };
    // A manager that was killed while it created the cluster continues with the creation.
    let is_created = dir.join("created").exists();
    match (host, is_created, ManagerIdentity::of(dir)?) {
        (0, false, _) => {
            let result = bootstrap::bootstrap_on(&manager, &dir.join("client.pem"), Some(storage.clone())).await;
            if let Err(error) = result
                && !error.to_string().contains("already")
            {
                return Err(error);
            }
            std::fs::write(dir.join("created"), "")?;
            // In production a separate process creates the cluster. Here its remaining tasks need time to end.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        (1.., _, None) => {
            join::join_cluster_over(&manager, addresses, None, None, network.clone()).await?;
        }
        _ => {}
    }
    Ok(())
}

/// Checks why a manager has exited. It may exit because of its disk, but not because it was removed or its disk is
/// older than expected: simulated disks lose no synced data, and clients remove no managers.
pub(crate) fn check_exit(invariants: &InvariantChecker, host: HostId, error: &anyhow::Error) {
    let is_rejected =
        error.is::<admission::Error>() || matches!(error.downcast_ref(), Some(raft::Error::NotAdmitted(_)));
    if is_rejected {
        invariants.violation(format!("host {host} is not admitted again: {error:#}"));
    }
}
