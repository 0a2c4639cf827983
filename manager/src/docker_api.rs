//! The Docker Engine API, on any manager (see docs/docker-api.md). It translates and decides nothing: reads use the applied
//! state after a read index, and changes are requests to the control API with the caller's identity.
//!
//! ```text
//! listener ─┬► routes (version, role) ─► one file per resource ─► api::Control, api::files::Files, the state
//! tunnel ───┘                                   └─ spec: Docker's service spec ◄─► GOAT's
//! ```
//! Docker's clients repeat no request. The manager therefore repeats a request with the same request id while no manager leads.

mod containers;
mod events;
mod exec;
mod files;
pub mod filters;
mod images;
mod job_status;
pub mod json;
mod keys;
mod listener;
mod log_details;
mod logins;
mod logs;
mod networks;
mod nodes;
mod request;
mod response;
pub mod routes;
mod services;
pub mod spec;
mod swarm;
mod tasks;
pub mod tunnel;
mod usage;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use goat_core::model::RequestId;
use goat_system::task_set::TaskSet;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::api::Control;
use crate::api::files::Files;
use crate::cluster::identity::Identity;
use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use crate::rpc::quota::{Permit, Quota};
use crate::security::gate::Gate;

pub use listener::start;

/// Time for which a request is repeated while no manager leads.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time that a request waits for tasks to start or to stop. docker-py waits 60 s for an answer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Shortest beginning of an id that is accepted.
const MIN_ID_CHARS: usize = 6;
/// Streams of events, logs and commands, in all and of one caller. They leave connections for other requests.
const MAX_STREAMS: (usize, usize) = (256, 128);

/// The parts of the manager that answer requests. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Backend {
    group_cell: GroupCell,
    gate: Gate,
    control: Control,
    files: Files,
    identity: Arc<Identity>,
    commands: exec::Commands,
    streams: Quota,
    tasks: TaskSet,
}

impl Backend {
    /// Connections and commands end when `tasks` is stopped.
    pub fn new(group_cell: GroupCell, gate: Gate, control: Control, identity: Identity, tasks: TaskSet) -> Self {
        let (files, streams) = (Files::new(group_cell.clone()), Quota::new(MAX_STREAMS.0, MAX_STREAMS.1));
        Self {
            group_cell,
            gate,
            control,
            files,
            identity: Arc::new(identity),
            commands: Default::default(),
            streams,
            tasks,
        }
    }

    /// Returns the group, whose state may be outdated.
    fn local_group(&self) -> Result<Group, Status> {
        self.group_cell.joined()
    }

    /// Returns the group after a linearizable read.
    async fn group(&self) -> Result<Group, Status> {
        retry(|| self.group_cell.linearized()).await
    }

    fn reserve_stream(&self, caller: &str) -> Result<Permit, Status> {
        self.streams.take(caller).map_err(|_| {
            let (total, each) = MAX_STREAMS;
            Status::resource_exhausted(format!(
                "the limit of streams of events, logs and commands is reached: {each} for one client, and {total} for \
                 this manager; close some, or use another manager"
            ))
        })
    }
}

/// Repeats an attempt while it fails as unavailable, for up to [`LEADER_TIMEOUT`].
async fn retry<T, F: Future<Output = Result<T, Status>>>(attempt: impl Fn() -> F) -> Result<T, Status> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        match attempt().await {
            Err(status) if status.code() == Code::Unavailable && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

/// Waits for a step that Docker's clients do not expect, such as the end of a removed service that still holds its name. After
/// the timeout, the request that follows is refused with the reason.
async fn wait_while(group: &Group, is_waiting: impl Fn(&goat_core::state::State) -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let check = || is_waiting(&group.view().read());
    while check() && Instant::now() < deadline {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn new_request_id() -> String {
    RequestId::from_bits(rand::random()).to_string()
}

/// Returns an id of the usual form for something that has none, from a text that identifies it.
fn derived_id(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    let bits = digest.as_ref().first_chunk().expect("a digest has 32 bytes");
    RequestId::from_bits(u64::from_be_bytes(*bits)).to_string()
}

/// Returns the id of a secret, a config or a network.
fn object_id(kind: &str, name: &str, created_at_ms: impl std::fmt::Display) -> String {
    derived_id(&format!("{kind} {name} {created_at_ms}"))
}

/// The error for a change that is based on an outdated version. Clients recognize it by its last words.
fn out_of_sequence() -> Status {
    Status::aborted("the object has changed since it was read: update out of sequence")
}

/// Returns the object whose id begins with the reference, if there is exactly one. Shorter references are taken for names.
fn only_match<T>(objects: impl Iterator<Item = T>, reference: &str, id_of: impl Fn(&T) -> String) -> Option<T> {
    let mut found = objects.filter(|object| reference.len() >= MIN_ID_CHARS && id_of(object).starts_with(reference));
    found.next().filter(|_| found.next().is_none())
}
