//! The simulated cluster: its clock, its event queue, its machines and the network between them. The modules below
//! handle the events, one for each kind of actor.

pub(crate) mod elections;
pub(crate) mod false_reports;
mod faults;
pub(crate) mod log;
pub(crate) mod manager;
mod network;
mod queue;
mod requests;
pub(crate) mod trace;

use std::collections::BTreeMap;

use goat_core::lease::LeasePolicy;
use goat_core::membership::is_quorum;
use goat_core::scheduler::mix;
use goat_core::state::State;

use crate::coverage::Coverage;
use crate::faults::{Host, MAX_MANAGERS};
use crate::invariants::{InvariantChecker, recovery};
use crate::leader::{self, Leadership};
use crate::random::Random;
use crate::script::{Bug, Script};
use crate::wire::Connections;
use crate::worker::{Machine, peers, watchdog};
use log::Raft;
use network::Network;
use queue::Queue;
use requests::ClientRequest;

pub(crate) use log::{CommittedEntry, Purpose};
pub(crate) use manager::{EPOCH_MS, Manager};

/// Time limit from the end of the last fault until the cluster has recovered. It covers the longest freeze, a full
/// lease for each node, backoffs and rolling updates.
const RECOVERY_LIMIT_MS: u64 = 240_000;
/// The further time that the manual gives a backup while another replica is down.
const REPLICA_WAIT_MS: u64 = 600_000;
const RECOVERY_CHECK_INTERVAL_MS: u64 = 500;

/// An event in simulated time.
#[derive(Debug)]
pub(crate) enum Event {
    /// The next action of the script.
    ScheduledAction(usize),
    Heal,
    CheckRecovery,
    Deliver {
        connection: u32,
        is_to_manager: bool,
    },
    Machine(usize),
    /// The log's next entry may be committed.
    Commit,
    Election,
    BecomeLeader {
        manager: usize,
        term: u64,
    },
    LearnLeader {
        manager: usize,
        term: u64,
    },
    Manager(usize, ManagerEvent),
    SendRequest(usize),
    Response(usize),
    /// The peers' answers have arrived, or their timeout has expired.
    PeerAnswers {
        worker: usize,
        probed_ms: u64,
        grant_ages_ms: Vec<Option<u64>>,
    },
}

/// An event in a manager's process. A frozen manager handles it later.
#[derive(Debug)]
pub(crate) enum ManagerEvent {
    Apply,
    Timeout {
        proposal: u64,
    },
    /// Dropped unless the manager still leads in this term.
    Leader {
        term: u64,
        event: LeaderEvent,
    },
    /// A user's request arrives, from its client or forwarded by another manager.
    Request {
        request: usize,
        attempt: u32,
        is_forwarded: bool,
    },
}

/// An event of a leader's loops.
#[derive(Debug)]
pub(crate) enum LeaderEvent {
    CheckQuorum,
    QuorumResult {
        is_confirmed: bool,
    },
    Leases,
    Planner,
    IndirectProbe,
    Membership,
    RefreshPeers {
        session: u64,
    },
    /// The next message of a session whose last increment was lost. `sends_full_set` if the leader has noticed the
    /// loss.
    AfterLostMessage {
        connection: u32,
        sends_full_set: bool,
    },
}

#[derive(Debug)]
pub struct World {
    pub(crate) script: Script,
    pub(crate) now_ms: u64,
    queue: Queue,
    pub(crate) is_healed: bool,
    /// Whether users follow the remedy of a task that lacks its data, and restore it.
    pub(crate) restores_data: bool,
    pub(crate) policy: LeasePolicy,
    last_event_ms: u64,
    same_time_events: u64,
    pub(crate) random: Random,
    pub(crate) network: Network,
    pub(crate) connections: Connections,
    pub(crate) raft: Raft,
    pub(crate) managers: Vec<Manager>,
    pub(crate) machines: Vec<Machine>,
    requests: Vec<ClientRequest>,
    /// The state that a user has saved last.
    snapshot: Option<State>,
    /// Proposals that wait for their outcome.
    waiters: BTreeMap<u64, log::ProposalWaiter>,
    pub(crate) checker: InvariantChecker,
    pub(crate) coverage: Coverage,
    /// Whether committed commands and their effects are printed.
    pub is_traced: bool,
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct RunResult {
    /// The violated invariant; `None` if the run succeeded.
    pub failure: Option<String>,
    pub simulated_ms: u64,
    pub coverage: Coverage,
    /// The hash of the committed state at the end. The same script always gives the same hash.
    pub hash: u64,
}

impl World {
    pub fn new(script: Script) -> Self {
        let parameters = &script.parameters;
        let policy = LeasePolicy { rate_error_ppm: parameters.rate_error_ppm, ..LeasePolicy::default() };
        let mut world = Self {
            now_ms: 0,
            queue: Queue::default(),
            is_healed: false,
            restores_data: false,
            policy,
            last_event_ms: 0,
            same_time_events: 0,
            random: Random::new(parameters.seed, 3),
            network: Network::new(parameters),
            connections: Connections::default(),
            raft: Raft::new(parameters),
            managers: (0..MAX_MANAGERS).map(|index| Manager::new(index, parameters)).collect(),
            machines: (0..parameters.workers).map(|index| Machine::new(index, parameters)).collect(),
            requests: Vec::new(),
            snapshot: None,
            waiters: BTreeMap::new(),
            checker: InvariantChecker::default(),
            coverage: Coverage::default(),
            is_traced: false,
            script,
        };
        world.bootstrap();
        world
    }

    /// Schedules the first events.
    fn bootstrap(&mut self) {
        self.schedule_at(self.script.parameters.heal_at_ms, Event::Heal);
        elections::elect(self, 0);
        for index in 0..self.machines.len() {
            watchdog::wake_machine(self, index, 100 + 37 * index as u64);
        }
    }

    pub fn run(mut self) -> RunResult {
        let mut limit_ms = RECOVERY_LIMIT_MS;
        while self.checker.failure.is_none() && !self.checker.is_finished {
            let Some((at_ms, event)) = self.queue.next(&self.script) else { break };
            self.now_ms = at_ms;
            let healed_ms = at_ms.saturating_sub(self.script.parameters.heal_at_ms);
            if healed_ms > limit_ms && recovery::has_backup_next_to_unplaced_replica(self.committed_state()) {
                limit_ms = RECOVERY_LIMIT_MS + REPLICA_WAIT_MS;
            }
            if healed_ms > limit_ms {
                let blocker = recovery::recovery_blocker(&self).unwrap_or_else(|| "nodes are not ready".into());
                self.fail(format!("not recovered {limit_ms} ms after the last fault ended: {blocker}"));
                break;
            }
            self.reseed();
            self.handle_event(event);
        }
        RunResult {
            failure: self.checker.failure.take().map(|text| format!("at {} ms: {text}", self.now_ms)),
            simulated_ms: self.now_ms,
            hash: self.checker.committed_state.hash(),
            coverage: self.coverage,
        }
    }

    /// Handles all events up to a time.
    pub(crate) fn run_until(&mut self, until_ms: u64) {
        // Without a further event, the clock would pass that time.
        self.schedule_at(until_ms, Event::Commit);
        while self.now_ms < until_ms
            && let Some((at_ms, event)) = self.queue.next(&self.script)
        {
            self.now_ms = at_ms;
            self.reseed();
            self.handle_event(event);
        }
    }

    /// Random numbers depend only on the current time, not on earlier events. A run without some of its events
    /// therefore stays the same otherwise.
    fn reseed(&mut self) {
        self.same_time_events = if self.last_event_ms == self.now_ms { self.same_time_events + 1 } else { 0 };
        self.last_event_ms = self.now_ms;
        let seed = mix(self.script.parameters.seed ^ mix(self.now_ms ^ (self.same_time_events << 40)));
        self.random = Random::new(seed, 3);
        self.network.reseed(seed);
        self.raft.reseed(seed);
    }

    pub(crate) fn schedule_at(&mut self, at_ms: u64, event: Event) {
        self.queue.push(at_ms.max(self.now_ms), event);
    }

    pub(crate) fn schedule_in(&mut self, wait_ms: u64, event: Event) {
        self.schedule_at(self.now_ms + wait_ms, event);
    }

    /// Schedules an event for the manager's present term as leader, if it leads.
    pub(crate) fn schedule_for_leader(&mut self, manager: usize, wait_ms: u64, event: LeaderEvent) {
        if let Some(term) = self.managers[manager].led_term() {
            self.schedule_in(wait_ms, Event::Manager(manager, ManagerEvent::Leader { term, event }));
        }
    }

    pub(crate) fn has_bug(&self, bug: Bug) -> bool {
        self.script.parameters.bug == Some(bug)
    }

    /// Records a failure. Only the first one counts, because it may cause others.
    pub(crate) fn fail(&mut self, text: String) {
        self.checker.failure.get_or_insert(text);
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::ScheduledAction(index) => faults::apply_action(self, index),
            Event::Heal => faults::heal(self),
            Event::CheckRecovery => self.check_recovery(),
            Event::Deliver { connection, is_to_manager } => self.deliver(connection, is_to_manager),
            Event::Machine(index) => watchdog::run_machine(self, index),
            Event::Commit => log::commit(self),
            Event::Election => elections::hold_election(self),
            Event::BecomeLeader { manager, term } => leader::become_leader(self, manager, term),
            Event::LearnLeader { manager, term } => elections::learn_leader(self, manager, term),
            Event::Manager(manager, event) => manager::manager_event(self, manager, event),
            Event::SendRequest(request) => requests::send_request(self, request),
            Event::Response(request) => requests::on_response(self, request),
            Event::PeerAnswers { worker, probed_ms, grant_ages_ms } => {
                peers::on_peer_answers(self, worker, probed_ms, grant_ages_ms)
            }
        }
    }

    fn check_recovery(&mut self) {
        if faults::is_recovered(self) {
            recovery::check_final_state(self);
            self.checker.is_finished = true;
        } else {
            self.schedule_in(RECOVERY_CHECK_INTERVAL_MS, Event::CheckRecovery);
        }
    }

    pub(super) fn clock_ms(&self, manager: usize) -> u64 {
        self.managers[manager].clock_ms(self.now_ms)
    }

    pub(crate) fn leadership(&mut self, manager: usize) -> Option<&mut Leadership> {
        self.managers[manager].leadership.as_deref_mut()
    }

    /// Whether the manager exchanges messages with a majority of the voters, itself included.
    pub(crate) fn has_quorum(&self, manager: usize) -> bool {
        let reached = self.raft.voters.iter().filter(|voter| self.reaches(manager, **voter));
        self.managers[manager].is_responsive() && is_quorum(reached.count(), self.raft.voters.len())
    }

    /// Whether another manager answers the messages of this one.
    pub(crate) fn reaches(&self, manager: usize, other: usize) -> bool {
        self.managers[other].is_responsive()
            && self.network.is_open_both_ways(Host::Manager(manager), Host::Manager(other))
    }

    /// The state after all committed entries.
    pub(crate) fn committed_state(&self) -> &State {
        &self.checker.committed_state
    }
}
