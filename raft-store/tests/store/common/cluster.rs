//! A Raft group in one process: real stores, real openraft, and function calls instead of a network.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use goat_raft_store::{Error, LogStore, Member, Payload, SnapshotFile, StateMachineStore, TypeConfig};
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{
    ClientWriteError, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;

use super::{KeyValueMachine, Store, reopen};

pub type Raft = openraft::Raft<TypeConfig, StateMachineStore<KeyValueMachine>>;

/// The running managers, by id.
#[derive(Clone, Default)]
pub struct TestNetwork(Arc<Mutex<BTreeMap<u64, (Raft, LogStore)>>>);

pub struct TestConnection {
    net: TestNetwork,
    target: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("manager {0} is not running")]
struct NotRunning(u64);

impl TestConnection {
    fn target(&self) -> Result<(Raft, LogStore), Unreachable<TypeConfig>> {
        self.net.0.lock().get(&self.target).cloned().ok_or_else(|| Unreachable::new(&NotRunning(self.target)))
    }
}

impl RaftNetworkFactory<TypeConfig> for TestNetwork {
    type Network = TestConnection;

    async fn new_client(&mut self, target: u64, _: &Member) -> TestConnection {
        TestConnection { net: self.clone(), target }
    }
}

impl RaftNetworkV2<TypeConfig> for TestConnection {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let (raft, _) = self.target()?;
        Ok(raft.append_entries(request).await.map_err(|error| NetworkError::new(&error))?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let (raft, _) = self.target()?;
        Ok(raft.vote(request).await.map_err(|error| NetworkError::new(&error))?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (raft, log) = self.target()?;
        let received = receive(&log, &snapshot.snapshot).await.map_err(|error| NetworkError::new(&error))?;
        let received = SnapshotOf::<TypeConfig, _> { meta: snapshot.meta, snapshot: received };
        Ok(raft.install_full_snapshot(vote, received).await.map_err(|error| NetworkError::new(&error))?)
    }
}

async fn receive(log: &LogStore, snapshot: &SnapshotFile) -> Result<SnapshotFile, Error> {
    let mut incoming = log.receive_snapshot().await?;
    let mut reader = snapshot.open().await?;
    loop {
        let chunk = reader.read_chunk(64 << 10).await?;
        if chunk.is_empty() {
            return incoming.finish().await;
        }
        incoming.append(&chunk).await?;
    }
}

/// A manager of the group.
pub struct Manager {
    pub raft: Raft,
    pub state_machine: KeyValueMachine,
}

/// Starts manager `id` on its directory.
pub async fn start(net: &TestNetwork, dir: &Path, id: u64) -> Manager {
    let config = Config {
        heartbeat_interval: 50,
        election_timeout_min: 300,
        election_timeout_max: 600,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        max_payload_entries: 512,
        api_batch_capacity: Some(512),
        ..Config::default()
    };
    let config = Arc::new(config.validate().expect("the config is valid"));
    let dir = dir.join(id.to_string());
    let Store { log, machine, state_machine } = tokio::task::spawn_blocking(move || reopen(&dir)).await.unwrap();
    let raft = Raft::new(id, config, net.clone(), log.clone(), machine).await.expect("raft starts");
    net.0.lock().insert(id, (raft.clone(), log));
    Manager { raft, state_machine }
}

/// Starts the managers 1 to `count`.
pub async fn start_all(net: &TestNetwork, dir: &Path, count: u64) -> Vec<Manager> {
    futures::stream::iter(1..=count).then(|id| start(net, dir, id)).collect().await
}

/// Stops the managers, whose ids start at 1, and removes them from the network.
pub async fn stop_all(net: &TestNetwork, managers: Vec<Manager>) {
    for (id, manager) in (1..).zip(managers) {
        net.0.lock().remove(&id);
        manager.raft.shutdown().await.expect("raft stops");
    }
}

/// Waits until the first manager knows a leader, and returns that leader.
pub async fn wait_for_leader(managers: &[Manager]) -> Raft {
    let metrics = managers[0].raft.wait(Some(Duration::from_secs(20)));
    let metrics = metrics.metrics(|metrics| metrics.current_leader.is_some(), "a leader").await;
    let id = metrics.expect("a leader is elected in time").current_leader.expect("there is a leader");
    managers[id as usize - 1].raft.clone()
}

/// Sends `count` writes from each of `clients` concurrent clients; returns the last index.
pub async fn write(raft: &Raft, clients: u64, count: u64, payload_bytes: usize) -> u64 {
    let mut tasks = tokio::task::JoinSet::new();
    for client in 0..clients {
        let raft = raft.clone();
        tasks.spawn(async move {
            let mut last = 0;
            for number in 0..count {
                let mut command = format!("client-{client}={number}.").into_bytes();
                command.resize(payload_bytes.max(command.len()), b'.');
                last = write_one(&raft, command.into()).await;
            }
            last
        });
    }
    tasks.join_all().await.into_iter().max().unwrap_or(0)
}

/// Writes one pair and returns its index. Retries are safe, since writing a pair is idempotent.
async fn write_one(raft: &Raft, command: bytes::Bytes) -> u64 {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match raft.client_write(Payload(command.clone())).await {
            Ok(written) => return written.log_id().index(),
            // A new leader rejects writes until a quorum has confirmed it.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Err(error) => panic!("a write to the leader: {error}"),
        }
    }
}
