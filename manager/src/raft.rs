//! The Raft group as the rest of the manager sees it: proposals, reads, the current leader, leadership transfer.
//!
//! ```text
//! propose ─► leader? ─yes► openraft client_write ─► outcome, index
//!               └──no────► the leader's Propose ───┘    Retried while a leader is being elected, but only if the
//!                                                       command has a request id or may safely take effect twice.
//! ```

pub mod admission;
mod coalescer;
mod diagnostics;
pub(crate) mod failover;
pub mod group_cell;
pub mod machine;
mod manager_identity;
pub(crate) mod membership;
pub mod meters;
pub(crate) mod overrides;
pub mod own_address;
pub mod proposer;
pub(crate) mod reads;
pub mod service;
mod timing;
pub mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use goat_core::model::ClusterId;

use goat_raft_store::{LogEnds, LogStore, Member, Options, StateMachineStore, Storage, TypeConfig};
use goat_system::clock;
use goat_system::task_set::TaskSet;
use openraft::alias::WatchReceiverOf;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use openraft::{Instant, RaftMetrics, ServerState};

use tracing::info;

use crate::config::Config;
use crate::duty::Duty;
use admission::LocalLog;
use coalescer::Coalescer;
use failover::leader_transfer::Resignation;
use failover::{leader_process, open_connections};
use machine::{Machine, View};
use manager_identity::KnownPeers;
use meters::{RaftMeters, WriteStages};
use overrides::network::Network;
use overrides::roles::RoleWatch;
use overrides::{confirm, election, triggers};
use timing::{ElectionTiming, FORWARDED_BATCHES};
use transport::leader_contact::LeaderContact;
use transport::peers::Peers;
use transport::reachability::PeerReachability;

pub use manager_identity::ManagerIdentity;

pub use transport::reachability::LinkStats;

pub type Raft = openraft::Raft<TypeConfig, StateMachineStore<Machine>>;
pub type Metrics = RaftMetrics<TypeConfig>;

/// Time that a request waits for a leader before it fails with [`proposer::Error::NoLeader`].
pub const LEADER_WAIT: Duration = Duration::from_millis(1_800);

/// Raft's own tasks end at their next await.
const STOP_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] goat_raft_store::Error),
    #[error(transparent)]
    NotAdmitted(#[from] admission::Error),
    #[error(
        "{0} holds no manager's data: make a new cluster with `goat-manager init`, or join one with `goat-manager \
         join`; if this is the wrong directory, correct data_dir"
    )]
    Empty(String),
    #[error("cannot restrict access to {0} to its owner: {1}")]
    Private(String, std::io::Error),
    #[error("raft: {0}")]
    Raft(String),
}

/// The leader that this manager knows of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    pub id: u64,
    pub name: String,
    pub address: String,
    pub term: u64,
    /// Whether this manager is the leader.
    pub is_self: bool,
}

/// A member of the group and its role.
#[derive(Debug, Clone)]
pub struct PeerInfo {
    pub id: u64,
    pub name: String,
    pub address: String,
    pub is_voter: bool,
}

/// A handle to this manager's Raft node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    raft: Raft,
    network: Network,
    shared: SharedCalls,
    tasks: TaskSet,
    meters: RaftMeters,
    /// When a leader last sent entries or a heartbeat (CLOCK_BOOTTIME, ms); 0 if it never did.
    leader_contact_ms: AtomicU64,
    /// When a leader last announced that it hands over, by the same clock.
    handover_ms: AtomicU64,
    resignation: Resignation,
}

/// The calls that concurrent requests share.
#[derive(Debug)]
struct SharedCalls {
    rounds: confirm::Rounds,
    proposals: Arc<proposer::Batches>,
    forwarded: Arc<proposer::Batches>,
    read_indexes: Arc<reads::Batches>,
}

impl SharedCalls {
    fn new(stages: &WriteStages) -> Self {
        Self {
            rounds: confirm::Rounds::default(),
            proposals: Coalescer::new(1, stages.proposing.clone()),
            forwarded: Coalescer::new(FORWARDED_BATCHES, stages.forwarding.clone()),
            read_indexes: Arc::default(),
        }
    }
}

impl Group {
    /// Opens the store (in `storage`, or in RocksDB if that is `None`) and starts Raft on it. Fails if the other
    /// managers report that this one may not take part. Raft's background tasks belong to `tasks`.
    pub async fn start(
        config: &Config,
        identity: ManagerIdentity,
        peers: Peers,
        view: View,
        storage: Option<Storage>,
        tasks: &TaskSet,
    ) -> Result<Self, Error> {
        let ManagerIdentity { id, cluster } = identity;
        let options = goat_raft_store::Options {
            dir: config.data_dir.clone(),
            identity: identity.identity(),
            ..goat_raft_store::Options::default()
        };
        let (machine, began) = (Machine::new(view.clone()), clock::boot_ms());
        let (store, machine) = open_store(options, machine, storage).await?;
        let ends = store.ends();
        let own = LocalLog { last_index: ends.last.map_or(0, |last| last.index), vote_term: store.vote_term() };
        log_startup_read(clock::boot_ms().saturating_sub(began), ends, &view);
        admission::check(&KnownPeers::new(config, identity, &view), &peers, own).await?;
        let network = Network {
            id,
            peers,
            cluster,
            reachability: PeerReachability::default(),
            view,
            store: store.clone(),
            stages: WriteStages::default(),
            contact: Arc::new(LeaderContact::new(ElectionTiming::new(config))),
        };
        let raft = Raft::new(id, Arc::new(overrides::raft_config(config)), network.clone(), store.clone(), machine)
            .await
            .map_err(|error| Error::Raft(error.to_string()))?;
        election::end_restored_lease(&raft).await.map_err(|error| Error::Raft(error.to_string()))?;
        let tasks = tasks.child("raft");
        spawn_duties(config, &raft, &network, &tasks);
        let meters = RaftMeters::new(diagnostics::with_metrics(&raft, |metrics| metrics.current_term));
        let shared = SharedCalls::new(&network.stages);
        let inner = Inner {
            raft,
            network,
            shared,
            tasks,
            meters,
            leader_contact_ms: AtomicU64::new(0),
            handover_ms: AtomicU64::new(0),
            resignation: Resignation::default(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Forms a group of this manager alone, unless the log already contains a membership.
    pub async fn initialize(&self, name: &str, address: &str) -> Result<(), Error> {
        if self.has_members() {
            return Ok(());
        }
        let member = Member { name: name.to_owned(), address: address.to_owned() };
        let members = BTreeMap::from([(self.id(), member)]);
        self.inner.raft.initialize(members).await.map_err(|error| Error::Raft(error.to_string()))
    }

    /// Returns once the log contains a membership.
    pub async fn wait_for_members(&self) -> Result<(), Error> {
        let found = self.inner.raft.wait(None).metrics(has_members, "a membership").await;
        found.map(|_| ()).map_err(|error| Error::Raft(error.to_string()))
    }

    /// This manager's id.
    pub fn id(&self) -> u64 {
        self.inner.network.id
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    fn network(&self) -> &Network {
        &self.inner.network
    }

    fn shared_calls(&self) -> &SharedCalls {
        &self.inner.shared
    }

    /// Raft's own tasks, which end with it.
    fn tasks(&self) -> &TaskSet {
        &self.inner.tasks
    }

    /// The metrics of elections and proposals.
    pub fn meters(&self) -> &RaftMeters {
        &self.inner.meters
    }

    /// The metrics of the stages of writes.
    pub fn write_stages(&self) -> &WriteStages {
        &self.inner.network.stages
    }

    /// The Raft log and its database, for diagnostics.
    pub fn store(&self) -> &LogStore {
        &self.inner.network.store
    }

    /// The applied state.
    pub fn view(&self) -> &View {
        &self.inner.network.view
    }

    /// Connections to the other managers.
    pub fn peers(&self) -> &Peers {
        &self.inner.network.peers
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.inner.network.cluster
    }

    /// This manager's name; empty until its own row is applied.
    pub fn name(&self) -> String {
        self.view().directory().name(self.id()).unwrap_or_default().to_owned()
    }

    /// Raft's metrics, as a watch channel.
    pub fn metrics(&self) -> WatchReceiverOf<TypeConfig, Metrics> {
        self.inner.raft.metrics()
    }

    /// Whether a membership is in the log.
    pub fn has_members(&self) -> bool {
        self.with_metrics(has_members)
    }

    /// Records that a message from a leader has just arrived.
    pub(crate) fn record_leader_contact(&self) {
        self.inner.leader_contact_ms.store(clock::boot_ms(), Ordering::Relaxed);
    }

    /// The largest possible age of this manager's state (ms): the time since a quorum last acknowledged this leader, or
    /// since a follower last received a message from its leader. `None` if neither has ever happened.
    pub fn staleness_ms(&self) -> Option<u64> {
        if self.leader().is_some_and(|leader| leader.is_self) {
            let acked = self.with_metrics(|metrics| metrics.last_quorum_acked)?;
            return Some(acked.elapsed().as_millis() as u64);
        }
        match self.inner.leader_contact_ms.load(Ordering::Relaxed) {
            0 => None,
            leader_contact_ms => Some(clock::boot_ms().saturating_sub(leader_contact_ms)),
        }
    }

    fn resignation(&self) -> &Resignation {
        &self.inner.resignation
    }

    /// The current leader, as far as this manager knows.
    pub fn leader(&self) -> Option<Leader> {
        self.with_metrics(|metrics| leader_of(metrics, self.id()))
    }

    /// Returns the leader as soon as `is_wanted` accepts it; never if Raft has stopped before. Unlike a wait for
    /// [`Self::metrics`], it does not ask again for entries and heartbeats.
    pub async fn wait_for_leader(&self, is_wanted: impl Fn(Option<&Leader>) -> bool) -> Option<Leader> {
        let mut roles = RoleWatch::new(self.raft());
        let mut metrics = self.metrics();
        loop {
            let role = {
                let role = roles.current();
                (role.state, role.current_leader, role.vote, *role.membership_config.log_id())
            };
            let (leader, is_current) = self.with_metrics(|now| {
                let shown = (now.state, now.current_leader, now.vote, *now.membership_config.log_id());
                (leader_of(now, self.id()), shown == role)
            });
            if is_wanted(leader.as_ref()) {
                return leader;
            }
            // Raft publishes a new role a moment before the metrics that show it.
            let changed = if is_current { roles.changed().await } else { metrics.changed().await };
            if changed.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// The addresses of all members.
    pub fn member_addresses(&self) -> Vec<String> {
        self.members().into_iter().map(|peer| peer.address).collect()
    }

    /// Returns when Raft has stopped by itself, with the reason.
    pub async fn wait_until_stopped(&self) -> String {
        let mut roles = RoleWatch::new(self.raft());
        while roles.changed().await.is_ok() {}
        self.fatal_error().unwrap_or_else(|| "its task has ended".into())
    }

    /// Stops Raft. Acknowledged entries are already durable.
    pub async fn shutdown(&self) {
        self.inner.tasks.stop(STOP_GRACE).await;
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
    }

    /// Whether the manager was removed; its messages are then refused. While a removal is only requested, the manager
    /// is still a member and may even lead.
    pub fn is_removed(&self, id: u64) -> bool {
        // Called for each Raft message, so it must not take the state's lock.
        id != 0 && self.view().directory().is_removed_manager(id) && !self.is_member(id)
    }

    /// Whether the manager is a voter or a learner.
    pub fn is_member(&self, id: u64) -> bool {
        self.with_metrics(|metrics| metrics.membership_config.membership().get_node(&id).is_some())
    }

    /// All members. During a joint configuration, the voters are the old ones: the cluster cannot lose more than before.
    pub fn members(&self) -> Vec<PeerInfo> {
        self.with_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            let voters = membership.get_joint_config().first();
            let members = membership.nodes().map(|(id, member)| PeerInfo {
                id: *id,
                name: member.name.clone(),
                address: member.address.clone(),
                is_voter: voters.is_some_and(|voters| voters.contains(id)),
            });
            members.collect()
        })
    }
}

/// Starts the background tasks of a Raft node in `tasks`.
fn spawn_duties(config: &Config, raft: &Raft, network: &Network, tasks: &TaskSet) {
    tasks.spawn_duty(Duty::Elections, election::run(raft.clone(), network.clone()));
    tasks.spawn_duty(Duty::LeaderProcess, leader_process::run(raft.clone(), network.clone()));
    let interval = Duration::from_millis(config.heartbeat_interval_ms);
    tasks.spawn_duty(Duty::Heartbeats, triggers::send_heartbeats(raft.clone(), interval));
    tasks.spawn_duty(Duty::Connections, open_connections::run(raft.clone(), network.clone()));
    let (entries, max_bytes) = (config.snapshot_entries, config.snapshot_mib << 20);
    tasks.spawn_duty(Duty::LogSize, triggers::limit_log_size(raft.clone(), network.store.clone(), entries, max_bytes));
}

fn has_members(metrics: &Metrics) -> bool {
    metrics.membership_config.membership().voter_ids().next().is_some()
}

/// The leader according to these metrics.
pub fn leader_of(metrics: &Metrics, own_id: u64) -> Option<Leader> {
    let id = metrics.current_leader?;
    let is_self = id == own_id;
    if is_self && metrics.state != ServerState::Leader {
        return None;
    }
    let member = metrics.membership_config.membership().get_node(&id)?;
    Some(Leader { id, name: member.name.clone(), address: member.address.clone(), term: metrics.current_term, is_self })
}

type Store = (LogStore, StateMachineStore<Machine>);

/// Logs what was read at the start: the rows, and the part of the log that has yet to be applied.
fn log_startup_read(took_ms: u64, ends: LogEnds, view: &View) {
    let state = view.read();
    info!(
        took_ms,
        tasks = state.tasks().len(),
        applied_index = state.applied_index(),
        first_log_index = ends.purged.map_or(0, |purged| purged.index + 1),
        last_log_index = ends.last.map_or(0, |last| last.index),
        "read the data directory"
    );
}

/// Opens the store, in RocksDB if no other storage is given.
async fn open_store(options: Options, machine: Machine, storage: Option<Storage>) -> Result<Store, Error> {
    match storage {
        Some(storage) => Ok(goat_raft_store::open_with_storage(options, machine, storage)?),
        None => {
            let opened = tokio::task::spawn_blocking(move || goat_raft_store::open(options, machine)).await;
            Ok(opened.map_err(|error| crate::raft::Error::Raft(error.to_string()))??)
        }
    }
}
