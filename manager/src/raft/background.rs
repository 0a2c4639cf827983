//! Starts the background tasks of a Raft node.

use std::time::Duration;

use goat_raft_store::LogStore;
use goat_system::task_set::TaskSet;

use super::network::Network;
use super::{Raft, election, heartbeat, leader_process, log_size, open_connections};
use crate::config::Config;
use crate::duty::Duty;

/// Starts the duties in `tasks`.
pub(super) fn spawn(config: &Config, raft: &Raft, network: &Network, store: &LogStore, tasks: &TaskSet) {
    tasks.spawn_duty(Duty::Elections, election::run(raft.clone(), network.clone(), store.clone()));
    tasks.spawn_duty(Duty::LeaderProcess, leader_process::run(raft.clone(), network.clone()));
    let interval = Duration::from_millis(config.heartbeat_interval_ms);
    tasks.spawn_duty(Duty::Heartbeats, heartbeat::run(raft.clone(), interval));
    tasks.spawn_duty(Duty::Connections, open_connections::run(raft.clone(), network.clone()));
    tasks.spawn_duty(Duty::LogSize, log_size::run(raft.clone(), store.clone(), config.snapshot_mib << 20));
}
