//! The state that the fake managers of a test share: services, tasks and nodes.
//!
//! Tasks change when they are read, so that tests do not depend on time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use goat_proto::v1::*;
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};
use tonic::Status as Refusal;

/// Small, so that tests need several pages.
pub const TASKS_PER_PAGE: usize = 5;
pub const CREATED_MS: u64 = 1_700_000_000_000;

/// How the tasks of a service behave.
#[derive(Debug, Clone, Default)]
pub enum TaskBehavior {
    #[default]
    Run,
    /// They keep this state and error, even when they should stop.
    Stay(&'static str, &'static str),
    /// They exit with this code and are not restarted.
    End(i32),
    /// They are running at one read, have exited with this code at the next, and are restarted.
    Crash(i32),
}

pub const PREPARING: TaskBehavior = TaskBehavior::Stay("preparing", "");

#[derive(Debug, Default)]
pub struct ClusterState {
    pub behavior: TaskBehavior,
    pub services: Vec<Service>,
    pub tasks: Vec<Task>,
    pub nodes: Vec<Node>,
    pub peers: Vec<Peer>,
    pub status: Status,
    pub past: Vec<Event>,
    /// Name and request ID of each received mutation, including retries.
    pub mutations: Vec<(&'static str, String)>,
    pub log_requests: Vec<TaskLogsRequest>,
    /// Replaces the two lines that `task logs` returns by default.
    pub long_log: Option<LongLog>,
    pub updates: Vec<UpdateServiceRequest>,
    /// An environment variable that another client sets just before the next update.
    pub concurrent_env: Option<(&'static str, &'static str)>,
    /// Replies by request ID.
    pub answers: HashMap<String, ServiceReply>,
    /// Contents of a saved snapshot; `breaks_stream` makes the stream fail at the end.
    pub pieces: Vec<SnapshotPiece>,
    pub breaks_stream: bool,
    /// Debug reports of the managers.
    pub reports: Vec<DebugReport>,
    pub restores: Vec<RestoreServicesRequest>,
    index: u64,
}

/// Output in pieces of several lines.
#[derive(Debug, Clone)]
pub struct LongLog {
    pub line: &'static str,
    pub lines_per_piece: usize,
    pub pieces: usize,
    /// The reader counts as stalled after this time without progress; then `is_stalled` is notified.
    pub stalled: Duration,
    pub is_stalled: Arc<Notify>,
}

/// The cluster behind all fake managers of a test.
#[derive(Debug)]
pub struct FakeCluster {
    pub state: Mutex<ClusterState>,
    pub events: broadcast::Sender<Event>,
}

impl FakeCluster {
    pub fn new() -> Arc<Self> {
        let state =
            ClusterState { index: 100, status: status(), nodes: vec![node("w1", 2)], ..ClusterState::default() };
        Arc::new(Self { state: Mutex::new(state), events: broadcast::channel(64).0 })
    }
}

impl ClusterState {
    pub fn next_index(&mut self) -> u64 {
        self.index += 1;
        self.index
    }

    pub fn create(&mut self, spec: ServiceSpec) -> ServiceReply {
        let index = self.next_index();
        self.services.push(Service {
            id: format!("service{index:05}"),
            replicas_desired: spec.replicas,
            spec: Some(spec),
            spec_version: index,
            version: index,
            created_at_ms: CREATED_MS,
            updated_at_ms: CREATED_MS,
            ..Default::default()
        });
        self.update_tasks();
        self.reply(self.services.len() - 1, index)
    }

    /// Returns the reply to a change of this service.
    pub fn reply(&self, at: usize, index: u64) -> ServiceReply {
        let (id, spec) = (self.services[at].id.clone(), self.services[at].spec.as_ref());
        let name = spec.map(|spec| spec.name.clone()).unwrap_or_default();
        ServiceReply { id, version: index, index, name, ..Default::default() }
    }

    /// Creates, updates and removes tasks according to the services and to `behavior`.
    pub fn update_tasks(&mut self) {
        let wish = |service: &Service| {
            let name = service.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
            (service.id.clone(), (name, if service.removed { 0 } else { service.replicas_desired }))
        };
        let wanted: HashMap<String, (String, u32)> = self.services.iter().map(wish).collect();
        self.tasks.retain(|task| wanted.get(&task.service_id).is_some_and(|(_, replicas)| task.slot <= *replicas));
        for (id, (name, replicas)) in &wanted {
            for slot in 1..=*replicas {
                if !self.tasks.iter().any(|task| task.service_id == *id && task.slot == slot) {
                    let index = self.next_index();
                    self.tasks.push(task(name, id, slot, index));
                }
            }
        }
        for task in self.tasks.iter_mut().filter(|task| task.exit_code.is_none()) {
            match &self.behavior {
                TaskBehavior::Crash(_) => break,
                TaskBehavior::Run => task.state = "running".into(),
                TaskBehavior::Stay(state, error) => {
                    task.state = (*state).into();
                    task.error = (*error).into();
                }
                TaskBehavior::End(code) => {
                    task.state = if *code == 0 { "complete" } else { "failed" }.into();
                    task.exit_code = Some(*code);
                }
            }
        }
        self.advance_crash_loops();
        for service in &mut self.services {
            let running = self.tasks.iter().filter(|task| task.service_id == service.id && task.state == "running");
            service.replicas_running = running.count() as u32;
        }
    }

    /// In a crash loop, fails running tasks and restarts failed ones.
    fn advance_crash_loops(&mut self) {
        let TaskBehavior::Crash(code) = self.behavior else { return };
        let mut next = Vec::new();
        for at in 0..self.tasks.len() {
            let task = self.tasks[at].clone();
            let is_newest = !self.tasks.iter().any(|other| other.slot == task.slot && other.attempt > task.attempt);
            match task.exit_code {
                Some(_) if is_newest => {
                    let index = self.next_index();
                    let attempt = task.attempt + 1;
                    let text = Task { attempt, exit_code: None, error: String::new(), ..task };
                    let (id, state) = (format!("task{index:08}"), "running".into());
                    next.push(Task { id, state, fencing_token: index, version: index, ..text });
                }
                Some(_) => {}
                None => {
                    self.tasks[at].state = "failed".into();
                    self.tasks[at].exit_code = Some(code);
                    self.tasks[at].error = format!("container {} exited", self.tasks[at].id);
                }
            }
        }
        self.tasks.extend(next);
    }

    pub fn tasks_stay(&self) -> bool {
        matches!(self.behavior, TaskBehavior::Stay(..))
    }

    pub fn find(&self, reference: &str) -> Result<usize, Refusal> {
        let names = |service: &Service| service.spec.as_ref().is_some_and(|spec| spec.name == reference);
        let found = self.services.iter().position(|service| service.id == reference || names(service));
        found.ok_or_else(|| Refusal::not_found(format!("no service {reference:?}")))
    }

    pub fn list_tasks(&self, request: &ListTasksRequest) -> ListTasksReply {
        let fits = |task: &&Task| {
            (request.service.is_empty() || [&task.service, &task.service_id].contains(&&request.service))
                && (request.node.is_empty() || [&task.node, &task.node_id].contains(&&request.node))
                && (request.all || !matches!(task.state.as_str(), "failed" | "complete" | "stopped"))
        };
        let from: usize = request.page.parse().unwrap_or(0);
        let mut tasks: Vec<_> = self.tasks.iter().filter(fits).skip(from).cloned().collect();
        let next = if tasks.len() > TASKS_PER_PAGE { (from + TASKS_PER_PAGE).to_string() } else { String::new() };
        tasks.truncate(TASKS_PER_PAGE);
        ListTasksReply { read: None, tasks, next }
    }

    /// Applies the concurrent change of another client, if there is one. Returns the log index for the update.
    pub fn apply_concurrent_change(&mut self, at: usize, index: u64) -> u64 {
        let Some((key, value)) = self.concurrent_env.take() else { return index };
        let service = &mut self.services[at];
        service.spec.get_or_insert_default().env.insert(key.into(), value.into());
        service.version = index;
        self.next_index()
    }

    pub fn set_manager(&mut self, request: &SetManagerRequest) -> Result<SetManagerReply, Refusal> {
        let at = self.peers.iter().position(|peer| peer.name == request.reference);
        let at = at.ok_or_else(|| Refusal::not_found(format!("no manager {:?}", request.reference)))?;
        let id = self.peers[at].id;
        let name = self.peers[at].name.clone();
        match request.standing.as_str() {
            "removed" => drop(self.peers.remove(at)),
            "learner" => self.peers[at].role = "learner".into(),
            _ => self.peers[at].role = "follower".into(),
        }
        let voters = self.peers.iter().filter(|peer| peer.role != "learner").count();
        let advice = if voters % 2 == 0 { format!("{voters} voting managers") } else { String::new() };
        Ok(SetManagerReply { id, name, index: 9, advice })
    }

    pub fn remove_node(&mut self, reference: &str) -> Result<NodeReply, Refusal> {
        let (index, node) = (self.next_index(), self.node(reference)?.clone());
        if node.state != "down" {
            let text = format!(
                "node {:?} is ready; only a node that is down, or drained and empty, can be removed",
                node.name
            );
            return Err(Refusal::failed_precondition(text));
        }
        self.nodes.retain(|other| other.id != node.id);
        Ok(NodeReply { id: node.id, version: index, index, name: node.name, warnings: Vec::new() })
    }

    pub fn node(&mut self, reference: &str) -> Result<&mut Node, Refusal> {
        let found = self.nodes.iter_mut().find(|node| node.id == reference || node.name == reference);
        found.ok_or_else(|| Refusal::not_found(format!("no node {reference:?}")))
    }
}

pub fn task(service: &str, service_id: &str, slot: u32, index: u64) -> Task {
    Task {
        id: format!("task{index:08}"),
        service: service.into(),
        service_id: service_id.into(),
        slot,
        node: "w1".into(),
        node_id: "node0000000w1".into(),
        state: "running".into(),
        desired: "running".into(),
        attempt: 1,
        created_at_ms: CREATED_MS,
        started_at_ms: Some(CREATED_MS + 1_500),
        container_id: "c0ffee".into(),
        cause: "user".into(),
        fencing_token: index,
        version: index,
        ..Default::default()
    }
}

pub fn node(name: &str, tasks: u32) -> Node {
    Node {
        id: format!("node0000000{name}"),
        name: name.into(),
        state: "ready".into(),
        availability: "active".into(),
        address: "127.0.0.2".into(),
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        tasks,
        inventory: Some(Inventory { drivers: vec!["docker".into()], ..Default::default() }),
        ..Default::default()
    }
}

fn status() -> Status {
    Status {
        cluster_id: "cluster00000".into(),
        leader: "m1".into(),
        term: 3,
        managers: Some(Managers { total: 3, reachable: 2, locked: 0 }),
        nodes: [("ready".into(), 1), ("total".into(), 1)].into(),
        services: 1,
        tasks: [("running".into(), 2), ("total".into(), 2)].into(),
        ..Default::default()
    }
}
