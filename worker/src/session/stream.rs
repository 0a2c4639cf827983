//! Runs one session: one loop receives and the others send. The session ends with the first loop that ends.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use goat_core::model::Inventory;

use goat_proto::v1::manager_message::Message;
use goat_proto::v1::{self, worker_message};
use goat_system::clock;
use goat_system::task_set::TaskSet;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tracing::debug;

use super::assignments::AssignmentAssembler;
use super::direct_route::{DirectRoute, QUICK};
use super::slow_leader::{Phase, SharedPhase};
use super::{LoopResult, OpenSession, SessionDeps, SessionEnd, exec, image_queries, logs, send};
use crate::persistence::identity::PeerWorker;

/// Number of unanswered heartbeats after which the worker connects again. It must reach a leader,
/// if necessary through another manager, before the lease expires.
const SILENT_HEARTBEATS: u32 = 2;
const MIN_SILENCE: Duration = Duration::from_secs(1);
/// Maximum extension of the limit for a leader whose grants take long because the other managers are far away.
const MAX_GRANT_DELAY_MS: u64 = 1_000;
/// Minimum interval between inventories.
const INVENTORY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of heartbeats kept while their grants are outstanding.
const MAX_UNANSWERED: usize = 1_000;
/// How long log streams and image queries may take to stop after their session has ended.
const REQUESTS_STOP_TIMEOUT: Duration = Duration::from_millis(200);

struct Session<'a> {
    deps: &'a SessionDeps,
    phase: &'a SharedPhase,
    /// The manager at the other end of the session.
    address: String,
    to_leader: mpsc::Sender<v1::WorkerMessage>,
    term: u64,
    /// The authorities that were trusted when the connection was opened.
    authorities: Vec<String>,
    heartbeat_interval: Duration,
    lease_ttl_ms: u64,
    /// Notified when the next heartbeat must not wait for the interval.
    heartbeat_due: Notify,
    /// When each unanswered heartbeat was sent (CLOCK_BOOTTIME, ms).
    sent_heartbeats: Mutex<BTreeMap<u64, u64>>,
    /// Recent maximum delay from a heartbeat to its grant (ms). It decays by an eighth with each faster grant.
    grant_delay_ms: AtomicU64,
    /// The heartbeat whose grant started the current lease; 0 before the first grant of this session.
    granted_heartbeat: AtomicU64,
    /// Answers requests of the leader: log streams and image queries.
    requests: TaskSet,
}

/// How long the leader may send nothing before it counts as lost, or as slow if it answers pings.
fn silence_limit(heartbeat_interval: Duration, grant_delay_ms: u64) -> Duration {
    let delay = Duration::from_millis(grant_delay_ms.min(MAX_GRANT_DELAY_MS));
    (heartbeat_interval * SILENT_HEARTBEATS).max(MIN_SILENCE) + delay
}

/// Runs the session until it ends.
pub(super) async fn run(
    opened: OpenSession,
    direct_route: Option<DirectRoute>,
    phase: &SharedPhase,
    deps: &SessionDeps,
) -> SessionEnd {
    let session = Session {
        deps,
        phase,
        address: opened.address,
        to_leader: opened.to_leader,
        term: opened.term,
        authorities: opened.authorities,
        heartbeat_interval: opened.heartbeat_interval,
        lease_ttl_ms: opened.lease_ttl_ms,
        heartbeat_due: Notify::new(),
        sent_heartbeats: Mutex::default(),
        grant_delay_ms: AtomicU64::new(0),
        granted_heartbeat: AtomicU64::new(0),
        requests: deps.tasks.child("session-requests"),
    };
    deps.outbox.begin_session();
    let Err(end) = tokio::select! {
        end = session.receive(opened.from_leader) => end,
        end = session.send_heartbeats() => end,
        end = session.send_reports() => end,
        end = super::volumes::send_reports(deps, &session.to_leader) => end,
        end = session.send_held_images() => end,
        end = super::volumes::send_transfer_reports(deps, &session.to_leader) => end,
        end = session.send_inventory(opened.accepts_free_disk) => end,
        end = session.leave_relay(direct_route) => end,
        _ = phase.wait_for(&[Phase::Ended]) => Err(SessionEnd::Superseded),
    };
    session.requests.stop(REQUESTS_STOP_TIMEOUT).await;
    end
}

impl Session<'_> {
    async fn send_heartbeats(&self) -> LoopResult {
        for sequence in 1.. {
            let interval = tokio::time::sleep(self.heartbeat_interval * self.deps.lease.scale());
            if self.is_authority_removed() {
                return Err(SessionEnd::AuthorityRemoved);
            }
            {
                let mut sent_heartbeats = self.sent_heartbeats.lock();
                // The time is taken before the heartbeat is queued: however long it then waits, the lease never ends
                // too late.
                sent_heartbeats.insert(sequence, clock::boot_ms());
                if sent_heartbeats.len() > MAX_UNANSWERED {
                    sent_heartbeats.pop_first();
                }
            }
            let stance = self.deps.connector.credentials().map(|own| own.trust_digest()).unwrap_or_default();
            let lease_sequence = self.granted_heartbeat.load(Ordering::Acquire);
            let blocked_tunnel = self.deps.signals.networks.blocked_tunnel();
            let proxy = self.deps.signals.networks.routes.proxy_status();
            let heartbeat = v1::Heartbeat { sequence, stance, lease_sequence, blocked_tunnel, proxy };
            send(&self.to_leader, worker_message::Message::Heartbeat(heartbeat)).await?;
            tokio::select! {
                () = interval => {}
                () = self.heartbeat_due.notified() => {}
            }
        }
        Err(SessionEnd::Stopping)
    }

    /// Whether the manager at the other end may have identified itself with a certificate that is not valid any more.
    /// Open connections are not checked again, so a removed manager could otherwise keep its session with this worker.
    fn is_authority_removed(&self) -> bool {
        let trusted = self.deps.authorities();
        self.authorities.iter().any(|authority| !trusted.contains(authority))
    }

    async fn leave_relay(&self, direct_route: Option<DirectRoute>) -> LoopResult {
        let Some(mut route) = direct_route else { return std::future::pending().await };
        loop {
            route.wait_until_open(self.deps).await;
            let grant_delay = Duration::from_millis(self.grant_delay_ms.load(Ordering::Relaxed));
            if self.granted_heartbeat.load(Ordering::Acquire) > 0 && grant_delay <= QUICK {
                return Err(SessionEnd::DirectRoute { leader: route.leader });
            }
        }
    }

    async fn send_reports(&self) -> LoopResult {
        loop {
            let batch = self.deps.outbox.next_batch().await;
            send(&self.to_leader, worker_message::Message::Reports(batch)).await?;
        }
    }

    async fn send_held_images(&self) -> LoopResult {
        let Some(mut held) = self.deps.signals.images.held() else { return std::future::pending().await };
        loop {
            let digests = held.borrow_and_update().iter().map(ToString::to_string).collect();
            send(&self.to_leader, worker_message::Message::HeldImages(v1::ImageDigests { digests })).await?;
            held.changed().await.map_err(|_| SessionEnd::Stopping)?;
        }
    }

    async fn send_inventory(&self, accepts_free_disk: bool) -> LoopResult {
        let mut inventory = self.deps.inventory.clone();
        // The inventory in the hello may be outdated by now, so it is sent again.
        let mut last_sent: Option<Inventory> = None;
        loop {
            let now = inventory.borrow_and_update().clone();
            if last_sent.as_ref() != Some(&now) {
                let message =
                    match accepts_free_disk && last_sent.is_some_and(|sent| sent.differs_only_in_free_disk(&now)) {
                        true => worker_message::Message::DiskFreeBytes(now.disk_free_bytes),
                        false => worker_message::Message::Inventory((&now).into()),
                    };
                send(&self.to_leader, message).await?;
                last_sent = Some(now);
                tokio::time::sleep(INVENTORY_INTERVAL).await;
            }
            inventory.changed().await.map_err(|_| SessionEnd::Stopping)?;
        }
    }

    async fn receive(&self, mut from_leader: tonic::Streaming<v1::ManagerMessage>) -> LoopResult {
        let mut assembler = AssignmentAssembler::default();
        loop {
            let has_pong = AtomicBool::new(false);
            let message = tokio::select! {
                biased;
                message = self.next_message(&mut from_leader, &has_pong) => message?,
                end = self.watch_silence(&has_pong) => return Err(end),
            };
            let Some(message) = message else { continue };
            self.handle_message(message, &mut assembler).await?;
            self.phase.set(Phase::Timely);
        }
    }

    /// Returns the next message that is not a pong; `None` if only newer workers know it.
    async fn next_message(
        &self,
        from_leader: &mut tonic::Streaming<v1::ManagerMessage>,
        has_pong: &AtomicBool,
    ) -> Result<Option<Message>, SessionEnd> {
        loop {
            let message =
                from_leader.message().await.map_err(|status| SessionEnd::Lost(status.message().to_owned()))?;
            let message = message.ok_or_else(|| SessionEnd::Lost("the leader ended the session".into()))?;
            self.check_term(message.term)?;
            match message.message {
                Some(Message::Pong(_)) => has_pong.store(true, Ordering::Relaxed),
                other => return Ok(other),
            }
        }
    }

    /// Returns when a silence that begins now ends the session: at the limit, or later while the leader answers each ping.
    async fn watch_silence(&self, has_pong: &AtomicBool) -> SessionEnd {
        let scale = self.deps.lease.scale();
        let limit = silence_limit(self.heartbeat_interval * scale, self.grant_delay_ms.load(Ordering::Relaxed));
        // A grant that takes longer than a lease renews nothing.
        let longest = Duration::from_millis(self.lease_ttl_ms) * scale;
        // A timely grant arrives within half of the limit, and so before the first ping.
        let ping_time = limit * 2 / 5;
        let mut silence = limit - ping_time;
        tokio::time::sleep(silence).await;
        loop {
            // A ping that does not fit into the queue counts as unanswered.
            let ping = worker_message::Message::Ping(v1::SessionPing {});
            let _ = self.to_leader.try_send(v1::WorkerMessage { message: Some(ping) });
            tokio::time::sleep(ping_time).await;
            silence += ping_time;
            if !has_pong.swap(false, Ordering::Relaxed) || silence >= longest {
                return SessionEnd::Timeout(silence.as_millis() as u64);
            }
            self.phase.set(Phase::Slow);
        }
    }

    fn check_term(&self, term: u64) -> Result<(), SessionEnd> {
        let identity = &self.deps.node.identity;
        if identity.accept_term(term, &self.authorities) {
            return Ok(());
        }
        Err(SessionEnd::StaleTerm { got: term, highest: identity.term(&self.authorities) })
    }

    fn learn_workers(&self, peers: v1::Peers) {
        let worker =
            |peer: v1::PeerWorker| Some(PeerWorker { node: peer.node_id.parse().ok()?, address: peer.address });
        let workers = peers.workers.into_iter().filter_map(worker).collect();
        self.deps.node.identity.learn_workers(workers);
    }

    /// Passes on the trust digest that the leader wants this worker's certificate to have.
    fn set_desired_trust_digest(&self, wanted: String) {
        self.deps.signals.desired_trust_digest.send_if_modified(|known| std::mem::replace(known, wanted) != *known);
    }

    async fn handle_message(&self, message: Message, assembler: &mut AssignmentAssembler) -> Result<(), SessionEnd> {
        match message {
            Message::Welcome(_) => return Err(SessionEnd::ProtocolError("the leader sent a second welcome".into())),
            // Only meaningful before the welcome.
            Message::Registering(_) => {}
            // Only meaningful during a silence.
            Message::Pong(_) => {}
            Message::Redirect(redirect) => return Err(SessionEnd::Redirected { leader: redirect.leader_address }),
            Message::Assignments(all) => {
                if let Some(all) = assembler.add_full_set(all)? {
                    self.deps.reconciler.assign_all(all).await?;
                }
            }
            Message::Changes(changes) => {
                let (set, removed) = assembler.add_changes(changes)?;
                self.deps.reconciler.assign_changes(set, removed).await?;
            }
            Message::Endpoints(update) => {
                let received = self.deps.signals.networks.receive(update, &mut assembler.endpoints);
                received.map_err(|error| SessionEnd::ProtocolError(error.to_string()))?;
            }
            Message::Sites(update) => {
                let received = self.deps.signals.networks.routes.receive(update, &mut assembler.sites);
                received.map_err(|error| SessionEnd::ProtocolError(error.to_string()))?;
            }
            Message::Lease(grant) => self.handle_grant(&grant),
            Message::Heartbeat(_) => self.heartbeat_due.notify_one(),
            Message::Ack(ack) => self.deps.outbox.acked(ack.sequence),
            Message::Stance(stance) => self.set_desired_trust_digest(stance.wanted),
            Message::KeptImages(kept) => self.deps.signals.images.set_kept(&kept.digests),
            Message::Transfers(orders) => self.deps.signals.transfers.set_orders(orders),
            Message::Peers(peers) => self.learn_workers(peers),
            Message::Managers(managers) => self.deps.node.identity.learn_managers(managers.addresses),
            Message::Logs(wanted) => {
                debug!(task_id = wanted.task_id, "logs were requested");
                self.requests.spawn("logs", logs::push(wanted, self.address.clone(), self.deps.clone()));
            }
            // Does not end with the session, so that a new leader does not interrupt a user.
            Message::Exec(wanted) => {
                self.deps.tasks.spawn("exec", exec::run(wanted, self.address.clone(), self.deps.clone()));
            }
            Message::Image(query) => {
                let answer = image_queries::answer(query, self.deps.runtimes.clone(), self.to_leader.clone());
                self.requests.spawn("image-query", answer);
            }
        }
        Ok(())
    }

    fn handle_grant(&self, grant: &v1::LeaseGrant) {
        let heartbeat_sequence = grant.heartbeat_sequence;
        let mut sent_heartbeats = self.sent_heartbeats.lock();
        let Some(sent_ms) = sent_heartbeats.get(&heartbeat_sequence).copied() else {
            return;
        };
        let later = sent_heartbeats.split_off(&(heartbeat_sequence + 1));
        *sent_heartbeats = later;
        drop(sent_heartbeats);
        let delay_ms = clock::boot_ms().saturating_sub(sent_ms);
        let longest_ms = self.grant_delay_ms.load(Ordering::Relaxed);
        self.grant_delay_ms.store(delay_ms.max(longest_ms - longest_ms / 8), Ordering::Relaxed);
        debug!(raft_term = self.term, heartbeat_sequence, "the lease was renewed");
        // The current interval may be longer than the lease of a smaller scale.
        if grant.lease_scale < self.deps.lease.scale() && self.deps.lease.scale() > 1 {
            self.heartbeat_due.notify_one();
        }
        self.deps.lease.set_scale(grant.lease_scale);
        let ttl_ms = if grant.ttl_ms == 0 { self.lease_ttl_ms } else { u64::from(grant.ttl_ms) };
        if self.deps.lease.record_grant(sent_ms, ttl_ms) {
            self.granted_heartbeat.store(heartbeat_sequence, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_silence_limit_allows_for_slow_grants() {
        let every = Duration::from_millis(500);
        assert_eq!(silence_limit(every, 0), Duration::from_secs(1));
        assert_eq!(silence_limit(every, 600), Duration::from_millis(1_600));
        assert_eq!(
            silence_limit(every, 60_000),
            Duration::from_secs(2),
            "the lease must outlast the search for another way"
        );
        assert_eq!(silence_limit(Duration::from_secs(2), 0), Duration::from_secs(4));
    }
}
