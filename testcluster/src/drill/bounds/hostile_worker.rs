//! A malicious worker with a valid certificate sends oversized messages, incomplete requests, and floods of sessions,
//! inventories and logs. The managers' memory must stay bounded, and the cluster must keep working.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use goat_proto::v1;
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_system::task_set::TaskSet;
use goat_tls::{Connector, Credentials, Role, Transport};
use tokio::process::Command;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use super::{Memory, Period, incomplete_request};
use crate::Error;
use crate::client::Client;
use crate::cluster::layout::Layout;
use crate::cluster::{Options, programs};
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;

const NAME: &str = "w99";
const PUSH_LOGS: &str = "/goat.v1.Dispatcher/PushLogs";
const LENGTH_S: u64 = 20;
const LABEL_BYTES: usize = 7 << 20;
const IMAGES: usize = 500_000;
/// Number of concurrent session streams.
const SESSIONS: usize = 200;
const LOG_STREAMS: usize = 500;
/// Announced and actually sent size of a log message.
const LOG_BYTES: (usize, usize) = (8 << 20, 1 << 20);
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const STOP_GRACE: Duration = Duration::from_secs(5);
/// Timeout until the node is reported as down and can be removed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A worker that has a valid certificate, but runs no agent.
#[derive(Debug)]
pub struct HostileWorker {
    node_id: String,
    /// One channel to each manager.
    channels: Vec<Channel>,
}

impl HostileWorker {
    /// Joins the cluster.
    ///
    /// # Errors
    /// If no manager admits the worker.
    pub async fn join(client: &Client, layout: &Layout) -> Result<Self, Error> {
        let dir = layout.dir.join(NAME);
        // The directory may be left from an earlier attack, whose node was removed.
        let _ = std::fs::remove_dir_all(&dir);
        let (connector, node_id) = load_identity(&join_worker(client, layout, &dir).await?)?;
        let mut channels = Vec::new();
        for member in layout.first_managers() {
            let endpoint = Endpoint::from_shared(format!("http://{}", layout.listen(member)));
            let endpoint = endpoint.map_err(|error| Error::failed(error.to_string()))?;
            channels.push(connector.channel(&endpoint));
        }
        // A registration during the attack could take effect after the attempt to remove the node.
        for channel in &channels {
            if tokio::time::timeout(CONNECT_TIMEOUT, register(channel.clone(), &node_id)).await == Ok(true) {
                return Ok(Self { node_id, channels });
            }
        }
        Err(Error::failed(format!("no manager has registered {NAME}")))
    }

    /// Attacks all managers until the returned tasks are stopped.
    pub fn attack(&self) -> TaskSet {
        let attacks = TaskSet::new("attacks");
        self.channels.iter().for_each(|channel| attack(&attacks, channel, &self.node_id));
        attacks
    }

    /// Removes the node, if the managers know it.
    ///
    /// # Errors
    /// If the node is not reported as down within a minute.
    pub async fn remove(client: &Client) -> Result<(), Error> {
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        loop {
            match client.remove_node(NAME).await {
                Err(Error::Refused { status, .. })
                    if status.code() == Code::FailedPrecondition && Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(Error::Refused { status, .. }) if status.code() == Code::NotFound => return Ok(()),
                result => return result.map(drop),
            }
        }
    }
}

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let worker = HostileWorker::join(ctx.client(), ctx.control().layout()).await?;
    let what = format!("hostile worker {NAME}");
    let memory = Memory::begin(ctx).await?;
    let period = Period::begin(ctx, &what).await?;
    ctx.timeline.record(&what);
    let attacks = worker.attack();
    tokio::time::sleep(ctx.failure_duration(LENGTH_S)).await;
    memory.check(ctx, &what);
    let gap_ms = period.end(ctx).await?;
    attacks.stop(STOP_GRACE).await;
    HostileWorker::remove(ctx.client()).await?;
    let healed = ctx.measure_recovery().await?;
    Ok(vec![("write gap", gap_ms), ("attack end to healthy", healed)])
}

/// Joins a worker without starting it. Returns the path of its identity file.
async fn join_worker(client: &Client, layout: &Layout, dir: &Path) -> Result<PathBuf, Error> {
    let token = client.join_token("worker").await?;
    let program = Options::binaries()?.join("goat-worker");
    let join = Command::new(&program)
        .args(["join", "--data-dir"])
        .arg(dir)
        .args(layout.addresses())
        .env("GOAT_JOIN_TOKEN", token)
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(JOIN_TIMEOUT, join).await;
    let output = output.map_err(|_| Error::failed("`goat-worker join` timed out"))?;
    let output = output.map_err(Error::io("start", &program))?;
    programs::stdout_of("`goat-worker join`", &output)?;
    Ok(dir.join("identity.pem"))
}

/// Returns a connector with the worker's credentials, and its node id.
fn load_identity(path: &Path) -> Result<(Connector, String), Error> {
    let credentials = Credentials::load(path).map_err(|error| Error::failed(error.to_string()))?;
    let credentials = credentials.ok_or_else(|| Error::failed(format!("{} is missing", path.display())))?;
    let id = credentials.subject().id.clone();
    let transport = Transport::new(credentials).map_err(|error| Error::failed(error.to_string()))?;
    Ok((Connector::new(transport, Role::Manager, None, CONNECT_TIMEOUT), id))
}

/// Starts all attacks on one manager.
fn attack(attacks: &TaskSet, channel: &Channel, id: &str) {
    let large = v1::Hello { labels: [("x".to_owned(), "a".repeat(LABEL_BYTES))].into(), ..hello(id) };
    attacks.spawn("attack", open_sessions(channel.clone(), vec![hello_message(large)]));
    let images = v1::Inventory { images: vec![v1::ImageInfo::default(); IMAGES], ..Default::default() };
    let inventory = v1::WorkerMessage { message: Some(v1::worker_message::Message::Inventory(images)) };
    attacks
        .spawn("attack", open_sessions(channel.clone(), vec![hello_message(hello(id)), inventory.clone(), inventory]));
    for nth in 0..SESSIONS {
        // A follower relays sessions that request it and redirects the others.
        let hello = v1::Hello { relay: nth % 2 == 0, ..hello(id) };
        attacks.spawn("attack", open_sessions(channel.clone(), vec![hello_message(hello)]));
    }
    let message = incomplete_request::message(LOG_BYTES.0, LOG_BYTES.1);
    for _ in 0..LOG_STREAMS {
        attacks.spawn("attack", incomplete_request::send_repeatedly(channel.clone(), PUSH_LOGS, message.clone()));
    }
}

fn hello(id: &str) -> v1::Hello {
    v1::Hello { node_id: id.into(), name: NAME.into(), address: "127.0.0.1".into(), relay: true, ..Default::default() }
}

fn hello_message(hello: v1::Hello) -> v1::WorkerMessage {
    v1::WorkerMessage { message: Some(v1::worker_message::Message::Hello(hello)) }
}

/// Opens one session. Returns whether the leader has welcomed the worker.
async fn register(channel: Channel, id: &str) -> bool {
    let outbound = stream::iter([hello_message(hello(id))]).chain(stream::pending());
    let Ok(answer) = DispatcherClient::new(channel).session(outbound).await else { return false };
    let first = answer.into_inner().message().await.ok().flatten().and_then(|first| first.message);
    matches!(first, Some(v1::manager_message::Message::Welcome(_)))
}

/// Opens a session with the given messages and reads all responses. Opens a new one whenever it ends, until dropped.
async fn open_sessions(channel: Channel, messages: Vec<v1::WorkerMessage>) {
    let mut client = DispatcherClient::new(channel).max_encoding_message_size(usize::MAX);
    loop {
        let outbound = stream::iter(messages.clone()).chain(stream::pending());
        if let Ok(answer) = client.session(outbound).await {
            let mut inbound = answer.into_inner();
            while let Ok(Some(_)) = inbound.message().await {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
