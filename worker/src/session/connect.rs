//! Finds the leader through any manager.
//!
//! Managers are tried one after the other: the next one immediately after a rejection, or after a short delay if a
//! manager does not answer at all, so that a dead manager costs little time. If other managers name a leader that
//! cannot be reached from here, the session is relayed through one of them after the other. If no manager leads to a
//! session, the next attempt follows after a backoff: short while managers answer (an election is going on), up to a
//! second while none does. All these times grow with the lease scale.

mod relays;

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use goat_system::backoff;
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::register::{Registration, RegistrationError, register};
use super::{OpenSession, SessionDeps};
use relays::Relays;

/// How long a manager may stay silent before the next one is tried as well.
const STAGGER: Duration = Duration::from_millis(150);
/// How long a named leader has to answer before it is contacted through the manager that named it. The leader confirms
/// its leadership in one round trip (up to 300 ms) and then reports that it is registering this worker.
const RELAY_AFTER: Duration = Duration::from_millis(600);
/// How long to wait for silent managers after another one has answered.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);
/// The number of first rounds in which the lost manager gets only [`STAGGER`] during an election. A longer wait for it would use up
/// the lease. Later rounds give it its full time, in case it leads behind a slow link.
const HURRIED_ROUNDS: u32 = 4;
/// First backoff between attempts; it doubles each time.
const FIRST_BACKOFF_MS: u64 = 25;
/// Maximum backoff while managers answer but there is no leader.
const ELECTION_BACKOFF_MS: u64 = 100;
/// Maximum backoff while no manager answers, or all reject this worker. With jitter up to a second.
const UNREACHABLE_BACKOFF_MS: u64 = 500;

/// Keeps the order in which to try the managers.
#[derive(Debug, Default)]
pub(super) struct Dialer {
    /// Address to try first.
    leader_hint: Option<String>,
    /// The manager whose session was lost. It is tried last, and only through a relay if other managers name it as the
    /// leader.
    lost_manager: Option<String>,
    /// The manager that has relayed the lost session. Only `lost_manager` is tried after it.
    lost_relay: Option<String>,
    reported_problem: Option<String>,
}

/// The answers of all managers when none of them led to a session.
#[derive(Debug, Default)]
struct RoundSummary {
    has_answer: bool,
    rejection: Option<String>,
    unreachable: Option<String>,
    has_named_leader: bool,
    /// The managers whose attempt has ended.
    ended: BTreeSet<String>,
}

impl RoundSummary {
    fn record(&mut self, answer: &Registration) {
        self.ended.insert(answer.from.clone());
        match &answer.result {
            Err(RegistrationError::NoLeader) => self.has_answer = true,
            Err(RegistrationError::Unreachable(problem)) => self.unreachable = Some(problem.clone()),
            Err(RegistrationError::Rejected(problem)) => self.rejection = Some(problem.clone()),
            Err(RegistrationError::Redirect(redirect)) => {
                self.has_answer = true;
                self.has_named_leader |= !redirect.leader_address.is_empty();
            }
            Ok(_) | Err(RegistrationError::Stopping | RegistrationError::Removed) => {}
        }
    }
}

/// Why trying all managers did not lead to a session.
enum RoundEnd {
    Stopping,
    Removed,
    NoneReached(RoundSummary),
}

/// Why no session can be established any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectError {
    Stopping,
    /// This node was removed from the cluster.
    Removed,
}

impl Dialer {
    /// Records that the session with `address` was lost, so that other managers are tried first.
    pub(super) fn mark_lost(&mut self, address: &str) {
        self.lost_manager = Some(address.to_owned());
        self.lost_relay = None;
        self.leader_hint = None;
    }

    /// Records that a session through `relay` was lost. The lease is too short to wait for that leader again before the next relay.
    pub(super) fn mark_lost_relay(&mut self, relay: &str, leader: &str) {
        self.mark_lost(leader);
        self.lost_relay = Some(relay.to_owned());
    }

    pub(super) fn set_leader_hint(&mut self, leader: &str) {
        self.leader_hint = (!leader.is_empty()).then(|| leader.to_owned());
    }

    /// Records that `leader` answers again. It gets its time before a relay is tried, whose session would end its own.
    pub(super) fn mark_reachable(&mut self, leader: &str) {
        self.lost_manager = None;
        self.set_leader_hint(leader);
    }

    /// Retries until a leader has accepted this worker.
    pub(super) async fn connect(&mut self, deps: &SessionDeps) -> Result<OpenSession, ConnectError> {
        let mut rounds: u32 = 0;
        loop {
            match self.try_all_managers(deps, rounds).await {
                Ok(opened) => {
                    self.leader_hint = Some(opened.address.clone());
                    self.reported_problem = None;
                    return Ok(opened);
                }
                Err(RoundEnd::Stopping) => return Err(ConnectError::Stopping),
                Err(RoundEnd::Removed) => return Err(ConnectError::Removed),
                Err(RoundEnd::NoneReached(summary)) => {
                    // The leader of an open session refuses a second one, which is no problem.
                    if deps.signals.current_session.borrow().is_none() {
                        self.report_problem(&summary);
                    }
                    rounds += 1;
                    // In a large cluster, quick retries would keep an overloaded leader from ever catching up.
                    let cap_ms = if summary.has_answer && deps.lease.scale() == 1 {
                        ELECTION_BACKOFF_MS
                    } else {
                        UNREACHABLE_BACKOFF_MS
                    };
                    let wait_ms = (FIRST_BACKOFF_MS << rounds.min(10)).min(cap_ms);
                    tokio::time::sleep(backoff::jittered(wait_ms) * deps.lease.scale()).await;
                }
            }
        }
    }

    /// Logs a problem once, not after every attempt.
    fn report_problem(&mut self, summary: &RoundSummary) {
        let problem = match summary {
            RoundSummary { rejection: Some(rejection), .. } => rejection.clone(),
            RoundSummary { has_answer: true, .. } => "no leader".to_owned(),
            RoundSummary { unreachable, .. } => unreachable.clone().unwrap_or_default(),
        };
        // Connection errors differ from manager to manager and are treated as one problem.
        let kind =
            if summary.rejection.is_some() || summary.has_answer { problem.clone() } else { "unreachable".into() };
        if self.reported_problem.as_ref() == Some(&kind) {
            return;
        }
        match summary {
            RoundSummary { rejection: Some(_), .. } => error!(error = problem, "the managers reject this worker"),
            RoundSummary { has_answer: true, .. } => info!("the managers have no leader at present"),
            _ => warn!(error = problem, "no manager can be reached"),
        }
        self.reported_problem = Some(kind);
    }

    /// The configured addresses and those received from managers, in the order in which to try them.
    fn addresses(&self, deps: &SessionDeps) -> VecDeque<String> {
        let learned = deps.node.identity.managers();
        let mut addresses: Vec<&String> = deps.managers.iter().chain(&learned).collect();
        let rank = |address: &&String| match *address {
            address if Some(address) == self.leader_hint.as_ref() => 0,
            address if Some(address) == self.lost_manager.as_ref() => 3,
            address if Some(address) == self.lost_relay.as_ref() => 2,
            _ => 1,
        };
        addresses.sort_by_key(rank);
        let mut added = BTreeSet::new();
        let ordered = self.leader_hint.iter().chain(addresses);
        ordered.filter(|address| added.insert((*address).clone())).cloned().collect()
    }

    /// Returns how long a round waits for this many silent managers, after another one has answered.
    fn patience(&self, round: u32, summary: &RoundSummary, silent: usize) -> Duration {
        let is_only_lost = silent == 1 && self.lost_manager.as_ref().is_some_and(|lost| !summary.ended.contains(lost));
        if is_only_lost && !summary.has_named_leader && round < HURRIED_ROUNDS { STAGGER } else { ANSWER_TIMEOUT }
    }

    /// Tries every manager once, including those that redirects name.
    async fn try_all_managers(&mut self, deps: &SessionDeps, round: u32) -> Result<OpenSession, RoundEnd> {
        let mut queue = self.addresses(deps);
        // No manager is tried twice at a time: two sessions with one leader would end each other.
        let mut contacted: BTreeSet<String> = queue.iter().cloned().collect();
        let registering = AtomicU32::new(0);
        let mut attempts: FuturesUnordered<_> = FuturesUnordered::new();
        let mut summary = RoundSummary::default();
        let mut relays = Relays::new(RELAY_AFTER * deps.lease.scale());
        let mut last_answer_at = Instant::now();
        loop {
            // While a leader is registering this worker, another session would only end that one.
            let is_registering = || registering.load(Ordering::Relaxed) > 0;
            if attempts.is_empty() {
                let Some((address, is_relayed)) = next_attempt(&mut queue, &mut relays) else {
                    return Err(RoundEnd::NoneReached(summary));
                };
                attempts.push(register(address, is_relayed, &registering, deps));
            }
            let may_give_up = summary.has_answer && queue.is_empty() && relays.due().is_none();
            let patience = self.patience(round, &summary, attempts.len());
            let answer = tokio::select! {
                Some(answer) = attempts.next() => answer,
                () = tokio::time::sleep(STAGGER * deps.lease.scale()), if !queue.is_empty() => {
                    attempts.extend(queue.pop_front().map(|address| register(address, false, &registering, deps)));
                    continue;
                }
                () = sleep_until_due(relays.due()), if !is_registering() => {
                    if is_registering() {
                        continue;
                    }
                    last_answer_at = Instant::now();
                    attempts.extend(relays.take(last_answer_at).map(|through| register(through, true, &registering, deps)));
                    continue;
                }
                () = tokio::time::sleep_until(last_answer_at + patience * deps.lease.scale()), if may_give_up && !is_registering() => {
                    if is_registering() {
                        continue;
                    }
                    return Err(RoundEnd::NoneReached(summary));
                }
            };
            last_answer_at = Instant::now();
            record_answer(&answer, &mut summary, &mut relays);
            match answer.result {
                Ok(opened) => return Ok(opened),
                Err(RegistrationError::Stopping) => return Err(RoundEnd::Stopping),
                Err(RegistrationError::Removed) => return Err(RoundEnd::Removed),
                Err(RegistrationError::Redirect(redirect)) => {
                    deps.node.identity.learn_managers(redirect.managers);
                    let leader = redirect.leader_address;
                    let is_queued = queue.contains(&leader);
                    queue.retain(|address| *address != leader);
                    if !leader.is_empty() {
                        let is_lost = self.lost_manager.as_ref() == Some(&leader);
                        relays.offer(&answer.from, &leader, is_lost, last_answer_at);
                        if is_lost {
                            // This manager may win the election, and must be asked again when another one names it.
                            contacted.remove(&answer.from);
                        } else if is_queued || contacted.insert(leader.clone()) {
                            attempts.push(register(leader, false, &registering, deps));
                        }
                    }
                }
                Err(_) => {}
            }
            // After a rejection the next manager is tried immediately.
            attempts.extend(queue.pop_front().map(|address| register(address, false, &registering, deps)));
        }
    }
}

fn record_answer(answer: &Registration, summary: &mut RoundSummary, relays: &mut Relays) {
    summary.record(answer);
    if !matches!(answer.result, Err(RegistrationError::Unreachable(_))) {
        relays.record_answer(&answer.from);
    }
}

/// Returns a manager's address, and whether it is to relay the session.
fn next_attempt(queue: &mut VecDeque<String>, relays: &mut Relays) -> Option<(String, bool)> {
    queue.pop_front().map(|address| (address, false)).or_else(|| Some((relays.take(Instant::now())?, true)))
}

/// Waits forever if there is no deadline.
async fn sleep_until_due(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn during_an_election_only_the_lost_manager_gets_less_time() {
        let mut dialer = Dialer::default();
        dialer.mark_lost("m1");
        let mut summary = RoundSummary::default();
        let no_leader = |from: &str| Registration { from: from.into(), result: Err(RegistrationError::NoLeader) };
        summary.record(&no_leader("m2"));
        assert_eq!(dialer.patience(0, &summary, 2), ANSWER_TIMEOUT);
        assert_eq!(dialer.patience(0, &summary, 1), STAGGER);
        assert_eq!(dialer.patience(HURRIED_ROUNDS, &summary, 1), ANSWER_TIMEOUT);
        summary.record(&no_leader("m1"));
        assert_eq!(dialer.patience(0, &summary, 1), ANSWER_TIMEOUT);
    }
}
