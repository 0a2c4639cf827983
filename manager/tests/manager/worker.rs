//! A simulated worker that runs nothing and sends what the test requires.

use std::collections::BTreeSet;
use std::time::Duration;

use goat_proto::v1::{
    Assignment, Heartbeat, Hello, Inventory, LeaseGrant, ManagerMessage, Resources, TaskReport, TaskReports, Welcome,
    WorkerMessage, manager_message, worker_message,
};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::cluster::{DEADLINE, Manager, wait_for};

/// Shorter than the interval of agents, so that tests are fast.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// A worker's session after the manager's first reply.
pub struct Session {
    to_leader: mpsc::Sender<WorkerMessage>,
    from_leader: Streaming<ManagerMessage>,
    pub term: u64,
}

pub fn hello(node_id: &str, name: &str) -> Hello {
    Hello {
        node_id: node_id.into(),
        name: name.into(),
        address: "127.0.0.1".into(),
        inventory: Some(Inventory {
            total: Some(Resources { cpu_millis: 8_000, memory_bytes: 8 << 30, disk_bytes: 80 << 30 }),
            drivers: vec!["docker".into()],
            disk_free_bytes: 80 << 30,
            ..Inventory::default()
        }),
        ..Hello::default()
    }
}

/// Opens a session; returns it with the manager's first message.
pub async fn open(manager: &Manager, hello: Hello) -> Result<(Session, manager_message::Message), Status> {
    let (to_leader, messages) = mpsc::channel(64);
    let message = WorkerMessage { message: Some(worker_message::Message::Hello(hello)) };
    to_leader.send(message).await.expect("the channel is open");
    let from_leader = manager.dispatcher().await?.session(ReceiverStream::new(messages)).await?.into_inner();
    let mut session = Session { to_leader, from_leader, term: 0 };
    let first = session.next().await?;
    Ok((session, first))
}

/// Like [`open`], with a manager whose first message must be a welcome.
pub async fn welcomed(manager: &Manager, hello: Hello) -> Result<Session, Status> {
    let (session, answer) = open(manager, hello).await?;
    expect_welcome(answer);
    Ok(session)
}

/// Opens a session; `None` unless the manager welcomes the worker.
pub async fn try_welcome(manager: &Manager, hello: Hello) -> Option<Session> {
    let (session, answer) = open(manager, hello).await.ok()?;
    matches!(answer, manager_message::Message::Welcome(_)).then_some(session)
}

pub async fn wait_for_welcome(manager: &Manager, hello: Hello) -> Session {
    wait_for("the manager welcomes the worker", async || try_welcome(manager, hello.clone()).await).await
}

impl Session {
    /// The manager's next message.
    pub async fn next(&mut self) -> Result<manager_message::Message, Status> {
        let message = tokio::time::timeout(DEADLINE, self.from_leader.message())
            .await
            .expect("the manager sends a message in time")?;
        let message = message.ok_or_else(|| Status::unavailable("the session ended"))?;
        self.term = message.term;
        message.message.ok_or_else(|| Status::internal("an empty message"))
    }

    pub async fn send(&self, message: worker_message::Message) {
        let _ = self.to_leader.send(WorkerMessage { message: Some(message) }).await;
    }

    pub async fn send_heartbeat(&self, sequence: u64) {
        self.send(worker_message::Message::Heartbeat(Heartbeat { sequence, ..Heartbeat::default() })).await;
    }

    pub async fn report(&self, sequence: u64, task_id: &str, state: &str) {
        let report = TaskReport { task_id: task_id.into(), state: state.into(), at_ms: 1, ..TaskReport::default() };
        self.send(worker_message::Message::Reports(TaskReports { sequence, reports: vec![report] })).await;
    }

    /// Waits until a batch of reports is durable; earlier batches must have been acknowledged before.
    pub async fn wait_for_ack(&mut self, sequence: u64) {
        loop {
            if let manager_message::Message::Ack(ack) = self.next().await.expect("the session is open") {
                return assert_eq!(ack.sequence, sequence);
            }
        }
    }

    /// Waits for the full set, which must be the first message about tasks.
    pub async fn next_full_set(&mut self) -> Vec<Assignment> {
        loop {
            match self.next().await.expect("the session is open") {
                manager_message::Message::Assignments(all) => return all.tasks,
                manager_message::Message::Peers(_) | manager_message::Message::Managers(_) => {}
                other => panic!("no full set: {other:?}"),
            }
        }
    }

    /// Waits for the next message with the managers' addresses.
    pub async fn next_manager_addresses(&mut self) -> Vec<String> {
        loop {
            if let manager_message::Message::Managers(managers) = self.next().await.expect("the session is open") {
                return managers.addresses;
            }
        }
    }

    pub async fn next_grant(&mut self) -> LeaseGrant {
        loop {
            if let manager_message::Message::Lease(grant) = self.next().await.expect("the session is open") {
                return grant;
            }
        }
    }

    /// Receives assignments until one fits, and returns that one.
    pub async fn next_assignment(&mut self, mut fits: impl FnMut(&Assignment) -> bool) -> Assignment {
        // Lease grants keep arriving, so the session is never silent.
        let next_assignment = async {
            loop {
                let tasks = match self.next().await.expect("the session is open") {
                    manager_message::Message::Assignments(all) => all.tasks,
                    manager_message::Message::Changes(changes) => changes.set,
                    _ => continue,
                };
                if let Some(task) = tasks.into_iter().find(&mut fits) {
                    return task;
                }
            }
        };
        tokio::time::timeout(DEADLINE, next_assignment).await.expect("the assignment arrives in time")
    }

    /// Receives assignments until they include `count` different tasks.
    pub async fn receive_assignments(&mut self, count: usize) {
        let mut seen = BTreeSet::new();
        self.next_assignment(|task| seen.insert(task.task_id.clone()) && seen.len() == count).await;
    }

    /// Sends heartbeats in the background until the session ends or the returned task is aborted.
    pub fn send_heartbeats(&self) -> JoinHandle<()> {
        self.send_heartbeats_from(1)
    }

    pub fn send_heartbeats_from(&self, first: u64) -> JoinHandle<()> {
        let to_leader = self.to_leader.clone();
        tokio::spawn(async move {
            for sequence in first.. {
                let send_heartbeat = worker_message::Message::Heartbeat(Heartbeat { sequence, ..Heartbeat::default() });
                if to_leader.send(WorkerMessage { message: Some(send_heartbeat) }).await.is_err() {
                    return;
                }
                tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            }
        })
    }
}

/// Extracts the welcome from the first reply.
pub fn expect_welcome(answer: manager_message::Message) -> Welcome {
    match answer {
        manager_message::Message::Welcome(welcome) => welcome,
        other => panic!("no welcome: {other:?}"),
    }
}
