//! One hollow worker. It follows the agent's timing of heartbeats, timeouts and reconnects, but never asks for a relay.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{self, manager_message, worker_message};
use goat_system::{backoff, clock};
use goat_tls::Connector;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Streaming;
use tonic::transport::Endpoint;

use super::{Churn, Counters, IMAGES, LABEL, image};

const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_BACKOFF_MS: u64 = 50;
const MAX_BACKOFF_MS: u64 = 500;
const MAX_REPORTS: usize = 500;
const RUNNING: &str = "running";

pub(super) struct HollowWorker {
    node_id: String,
    name: String,
    connector: Connector,
    counters: Arc<Counters>,
    /// The state of each task.
    tasks: HashMap<String, &'static str>,
    /// Tasks whose state has changed since the last report or hello.
    unreported: Vec<String>,
    lease_ends: Option<Instant>,
    interval: Duration,
    scale: u32,
}

struct Session {
    to_leader: mpsc::Sender<worker_message::Message>,
    from_leader: Streaming<v1::ManagerMessage>,
    /// Heartbeats and reports share the numbers.
    sequence: u64,
    /// When each unanswered heartbeat was sent.
    heartbeats: BTreeMap<u64, Instant>,
    next_heartbeat: Instant,
    granted: u64,
    awaits_ack: bool,
}

impl HollowWorker {
    pub fn new(node_id: String, name: String, connector: Connector, counters: Arc<Counters>) -> Self {
        Self {
            node_id,
            name,
            connector,
            counters,
            tasks: HashMap::new(),
            unreported: Vec::new(),
            lease_ends: None,
            interval: Duration::ZERO,
            scale: 1,
        }
    }

    pub async fn run(mut self, managers: Arc<[String]>, mut churn: mpsc::Receiver<Churn>) {
        loop {
            let mut session = Box::pin(self.connect(&managers)).await;
            let has_vanished = self.serve(&mut session, &mut churn).await.is_some();
            self.counters.sessions.fetch_sub(u64::from(session.granted > 0), Relaxed);
            drop(session);
            if has_vanished {
                self.forget(self.tasks.keys().cloned().collect());
                self.lease_ends = None;
                while churn.recv().await.is_some_and(|churn| churn != Churn::Return) {}
            }
            let left = self.lease_ends.map_or(Duration::ZERO, |ends| ends - Instant::now());
            sleep((2 * (self.scale - 1) * self.interval).min(left / 2).mul_f64(rand::random())).await;
        }
    }

    async fn connect(&mut self, managers: &[String]) -> Session {
        let mut backoff_ms = FIRST_BACKOFF_MS;
        loop {
            for address in managers {
                if let Ok(Some(session)) =
                    timeout(REGISTER_TIMEOUT.max(self.interval * self.scale), self.register(address)).await
                {
                    return session;
                }
            }
            sleep(backoff::jittered(backoff_ms) * self.scale).await;
            backoff_ms = (2 * backoff_ms).min(MAX_BACKOFF_MS);
        }
    }

    async fn register(&mut self, address: &str) -> Option<Session> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let channel = endpoint.connect_with_connector(self.connector.clone()).await.ok()?;
        let (to_leader, mut queue) = mpsc::channel(8);
        to_leader.try_send(worker_message::Message::Hello(self.hello())).ok()?;
        let messages = futures::stream::poll_fn(move |cx| {
            queue.poll_recv(cx).map(|next| Some(v1::WorkerMessage { message: Some(next?) }))
        });
        let mut from_leader = DispatcherClient::new(channel).session(messages).await.ok()?.into_inner();
        let manager_message::Message::Welcome(welcome) = from_leader.message().await.ok()??.message? else {
            return None;
        };
        (self.interval, self.scale) =
            (Duration::from_millis(welcome.heartbeat_interval_ms.into()), welcome.lease_scale.max(1));
        self.unreported.clear();
        Some(Session {
            to_leader,
            from_leader,
            sequence: 0,
            heartbeats: BTreeMap::new(),
            next_heartbeat: Instant::now(),
            granted: 0,
            awaits_ack: false,
        })
    }

    fn hello(&self) -> v1::Hello {
        let inventory = v1::Inventory {
            total: Some(v1::Resources { cpu_millis: 64_000, memory_bytes: 256 << 30, disk_bytes: 1 << 40 }),
            drivers: vec!["docker".into()],
            images: (0..IMAGES)
                .map(|number| v1::ImageInfo { reference: image(number), size_bytes: 100 << 20, volumes: Vec::new() })
                .collect(),
            disk_free_bytes: 1 << 40,
            // Nothing listens there. With an address, managers send and refresh lists of peers as for agents.
            agent_address: "127.0.0.2:7701".into(),
            ..Default::default()
        };
        v1::Hello {
            node_id: self.node_id.clone(),
            name: self.name.clone(),
            address: "127.0.0.2".into(),
            labels: [(LABEL.into(), "true".into())].into(),
            inventory: Some(inventory),
            tasks: self.tasks.keys().filter_map(|id| self.report(id)).collect(),
            chunked_assignments: true,
            ..Default::default()
        }
    }

    fn report(&self, id: &str) -> Option<v1::TaskReport> {
        let state = *self.tasks.get(id)?;
        Some(v1::TaskReport {
            task_id: id.into(),
            state: state.into(),
            exit_code: (state != RUNNING).then_some(1),
            container_id: format!("{id:0>64}"),
            at_ms: clock::now_ms(),
            ..Default::default()
        })
    }

    /// Returns `Some` if the worker vanishes, and `None` if its session is lost.
    async fn serve(&mut self, session: &mut Session, churn: &mut mpsc::Receiver<Churn>) -> Option<()> {
        let mut received_at = Instant::now();
        loop {
            let interval = self.interval * self.scale;
            tokio::select! {
                biased;
                message = session.from_leader.message() => {
                    received_at = Instant::now();
                    self.handle(session, message.ok()??.message?)?;
                }
                () = sleep_until(session.next_heartbeat) => session.send_heartbeat(interval)?,
                () = sleep_until(received_at + 2 * interval) => return None,
                Some(churn) = churn.recv() => match churn {
                    Churn::FailTask => self.fail_task(),
                    Churn::Vanish => return Some(()),
                    Churn::Return => {}
                },
            }
            if !session.awaits_ack && !self.unreported.is_empty() {
                let ids = self.unreported.split_off(self.unreported.len().saturating_sub(MAX_REPORTS));
                (session.sequence, session.awaits_ack) = (session.sequence + 1, true);
                let reports = v1::TaskReports {
                    sequence: session.sequence,
                    reports: ids.iter().filter_map(|id| self.report(id)).collect(),
                };
                session.to_leader.try_send(worker_message::Message::Reports(reports)).ok()?;
            }
        }
    }

    fn handle(&mut self, session: &mut Session, message: manager_message::Message) -> Option<()> {
        use manager_message::Message;
        match message {
            Message::Redirect(_) => return None,
            Message::Assignments(all) => self.assign(all.tasks),
            Message::Changes(changes) => {
                self.assign(changes.set);
                self.forget(changes.removed);
            }
            Message::Ack(_) => session.awaits_ack = false,
            Message::Lease(grant) => {
                let sent_at = session.heartbeats.remove(&grant.heartbeat_sequence)?;
                let before = self.lease_ends.replace(sent_at + Duration::from_millis(grant.ttl_ms.into()));
                self.counters
                    .lost_leases
                    .fetch_add(u64::from(before.is_some_and(|ends| ends < Instant::now())), Relaxed);
                self.counters.sessions.fetch_add(u64::from(session.granted == 0), Relaxed);
                (session.granted, self.scale) = (grant.heartbeat_sequence, grant.lease_scale.max(1));
                session.next_heartbeat = session.next_heartbeat.min(Instant::now() + self.interval * self.scale);
            }
            _ => {}
        }
        Some(())
    }

    fn assign(&mut self, assignments: Vec<v1::Assignment>) {
        for v1::Assignment { task_id, desired, .. } in assignments {
            match (self.tasks.get(&task_id).copied(), desired == RUNNING) {
                (None, true) => self.set_state(task_id, RUNNING),
                (None | Some(RUNNING), false) => self.set_state(task_id, "stopped"),
                (Some(_), _) => {}
            }
        }
    }

    fn fail_task(&mut self) {
        if let Some((id, _)) = self.tasks.iter().find(|(_, state)| **state == RUNNING) {
            self.set_state(id.clone(), "failed");
        }
    }

    fn set_state(&mut self, id: String, state: &'static str) {
        let was_running = self.tasks.insert(id.clone(), state) == Some(RUNNING);
        self.counters.running_tasks.fetch_sub(u64::from(was_running), Relaxed);
        self.counters.running_tasks.fetch_add(u64::from(state == RUNNING), Relaxed);
        self.counters.started_tasks.fetch_add(u64::from(state == RUNNING), Relaxed);
        self.unreported.push(id);
    }

    fn forget(&mut self, ids: Vec<String>) {
        let running = ids.iter().filter(|id| self.tasks.remove(*id) == Some(RUNNING)).count();
        self.counters.running_tasks.fetch_sub(running as u64, Relaxed);
    }
}

impl Session {
    fn send_heartbeat(&mut self, interval: Duration) -> Option<()> {
        (self.sequence, self.next_heartbeat) = (self.sequence + 1, Instant::now() + interval);
        self.heartbeats.insert(self.sequence, Instant::now());
        let heartbeat = v1::Heartbeat { sequence: self.sequence, lease_sequence: self.granted, ..Default::default() };
        self.to_leader.try_send(worker_message::Message::Heartbeat(heartbeat)).ok()
    }
}
