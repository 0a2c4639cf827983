//! The managers' replicated log, with Raft's guarantees: one order for all, one leader per term, no commit without a
//! quorum, and no committed entry is lost. Entries that a replaced leader had not committed may survive it, in their
//! order.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use goat_core::lease::proposals::{Proposal, ProposalKey};
use goat_core::state::LogPosition;
use goat_core::state::command::{Action, Command, Outcome};

use super::{Event, ManagerEvent, World, requests};
use crate::faults::Host;
use crate::random::Random;
use crate::script::Parameters;
use crate::{invariants, leader};

/// A proposal that takes longer has lost its quorum. The same value as in the managers.
pub(crate) const COMMIT_TIMEOUT_MS: u64 = 1_800;

#[derive(Debug)]
pub(crate) struct CommittedEntry {
    pub index: u64,
    pub term: u64,
    pub command: Command,
    pub proposal: u64,
}

#[derive(Debug)]
pub(super) struct UncommittedEntry {
    proposal: u64,
    command: Command,
    ready_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Raft {
    pub term: u64,
    /// The winner of the last election. It may have crashed, or not know yet.
    pub leader: usize,
    /// Whether the leader has crashed since. After a restart it must be elected again.
    pub is_leaderless: bool,
    pub log: Vec<Rc<CommittedEntry>>,
    pub(super) last_index: u64,
    pub(super) pending: VecDeque<UncommittedEntry>,
    pub voters: BTreeSet<usize>,
    pub learners: BTreeSet<usize>,
    proposals: u64,
    pub(super) is_election_due: bool,
    pub(super) random: Random,
}

impl Raft {
    pub(super) fn new(parameters: &Parameters) -> Self {
        Self {
            term: 0,
            leader: 0,
            is_leaderless: false,
            log: Vec::new(),
            last_index: 0,
            pending: VecDeque::new(),
            voters: (0..parameters.managers).collect(),
            learners: BTreeSet::new(),
            proposals: 0,
            is_election_due: false,
            random: Random::new(parameters.seed, 5),
        }
    }

    pub(super) fn reseed(&mut self, seed: u64) {
        self.random = Random::new(seed, 5);
    }

    pub(crate) fn is_member(&self, manager: usize) -> bool {
        self.voters.contains(&manager) || self.learners.contains(&manager)
    }
}

/// The reason for a proposal, which determines who receives its outcome.
#[derive(Debug, Clone)]
pub(crate) enum Purpose {
    Unwatched,
    Request(usize),
    Register { session: u64 },
    RegistrationReports { session: u64 },
    Reports { session: u64, sequence: u64 },
    Plan,
    Lease { key: ProposalKey, proposal: Proposal },
    FalseReports,
    Confirmations { session: u64 },
}

#[derive(Debug)]
pub(super) struct ProposalWaiter {
    pub manager: usize,
    pub term: u64,
    pub purpose: Purpose,
}

pub(super) fn is_led(world: &World) -> bool {
    !world.raft.is_leaderless && world.has_quorum(world.raft.leader)
}

/// Proposes a command as the leader of `term`. If the manager no longer leads, the proposal times out.
pub(crate) fn propose(world: &mut World, manager: usize, term: u64, command: Command, purpose: Purpose) {
    world.raft.proposals += 1;
    let proposal = world.raft.proposals;
    world.waiters.insert(proposal, ProposalWaiter { manager, term, purpose });
    world.schedule_in(COMMIT_TIMEOUT_MS, Event::Manager(manager, ManagerEvent::Timeout { proposal }));
    if (world.raft.leader, world.raft.term) != (manager, term) {
        return;
    }
    let raft = &mut world.raft;
    let duration_ms = if raft.random.once_in(30) { raft.random.below(300) } else { 1 + raft.random.below(6) };
    let after_ms = raft.pending.back().map_or(0, |last| last.ready_ms);
    let ready_ms = after_ms.max(world.now_ms + duration_ms);
    raft.pending.push_back(UncommittedEntry { proposal, command, ready_ms });
    world.schedule_at(ready_ms, Event::Commit);
}

pub(crate) fn propose_action(world: &mut World, manager: usize, term: u64, action: Action, purpose: Purpose) {
    let now_ms = world.managers[manager].wall_ms(world.now_ms);
    propose(world, manager, term, Command { now_ms, request: None, action }, purpose);
}

/// Proposes an action at the winner of the last election.
pub(crate) fn propose_at_leader(world: &mut World, action: Action, purpose: Purpose) {
    propose_action(world, world.raft.leader, world.raft.term, action, purpose);
}

pub(super) fn commit(world: &mut World) {
    while world.raft.pending.front().is_some_and(|first| first.ready_ms <= world.now_ms) {
        if !is_led(world) {
            // The next change of a manager or link tries again.
            return;
        }
        let Some(first) = world.raft.pending.pop_front() else { return };
        append(world, first);
    }
}

pub(super) fn append(world: &mut World, pending: UncommittedEntry) {
    let raft = &mut world.raft;
    raft.last_index += 1;
    let UncommittedEntry { proposal, command, .. } = pending;
    let entry = Rc::new(CommittedEntry { index: raft.last_index, term: raft.term, command, proposal });
    raft.log.push(entry.clone());
    invariants::on_committed(world, &entry);
    for manager in 0..world.managers.len() {
        schedule_apply(world, manager);
    }
}

/// Schedules the next entries on a manager that the leader can reach. Each manager applies them at its own speed.
pub(crate) fn schedule_apply(world: &mut World, manager: usize) {
    let leader = world.raft.leader;
    let replica = &world.managers[manager];
    let is_behind = replica.applied < world.raft.log.len() && replica.is_responsive() && world.raft.is_member(manager);
    if !is_behind || replica.is_apply_due || !world.network.is_open(Host::Manager(leader), Host::Manager(manager)) {
        return;
    }
    let max_delay_ms = if manager == leader { 3 } else { replica.max_apply_delay_ms };
    let wait_ms = 1 + world.raft.random.below(max_delay_ms);
    world.managers[manager].is_apply_due = true;
    world.schedule_in(wait_ms, Event::Manager(manager, ManagerEvent::Apply));
}

pub(super) fn timed_out(world: &mut World, proposal: u64) {
    if let Some(waiter) = world.waiters.remove(&proposal)
        && world.managers[waiter.manager].led_term() == Some(waiter.term)
    {
        leader::proposal_failed(world, waiter.manager, waiter.purpose);
    }
}

/// Applies one entry as in production: the rows are written to disk, and the changes are sent to the leader's
/// loops.
pub(super) fn apply_one(world: &mut World, manager: usize) {
    let entry = world.raft.log[world.managers[manager].applied].clone();
    let replica = &mut world.managers[manager];
    let mut rows = Vec::new();
    let position = LogPosition { index: entry.index, term: entry.term };
    let (outcome, changes) = replica.state.apply(position, &entry.command, &mut rows);
    replica.applied += 1;
    replica.write(rows);
    invariants::check_outcome(world, manager, &entry, &outcome);
    if world.managers[manager].leadership.is_some() {
        leader::on_leader_applied(world, manager, Rc::new(changes));
    }
    if let Some(waiter) = world.waiters.remove(&entry.proposal) {
        if waiter.manager == manager {
            deliver_outcome(world, waiter, entry.index, outcome);
        } else {
            world.waiters.insert(entry.proposal, waiter);
        }
    }
}

fn deliver_outcome(world: &mut World, waiter: ProposalWaiter, index: u64, outcome: Outcome) {
    if let Purpose::Request(request) = waiter.purpose {
        return requests::respond(world, request, index, outcome);
    }
    if world.managers[waiter.manager].led_term() == Some(waiter.term) {
        leader::proposal_done(world, waiter.manager, waiter.purpose, outcome);
    }
}
