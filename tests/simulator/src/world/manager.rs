//! A manager's process: its rows, state and clocks, and its leadership if it leads.

use std::collections::BTreeMap;

use goat_core::state::State;
use goat_core::state::change::RowChange;

use super::{Event, LeaderEvent, ManagerEvent, World, elections, log, requests};
use crate::faults::Host;
use crate::leader::{Leadership, indirect_probe, leases, members, peer_discovery, planner, sessions};
use crate::random::Random;
use crate::script::Parameters;

#[derive(Debug, Default)]
pub(crate) struct Manager {
    /// Whether the process runs.
    pub is_up: bool,
    pub is_frozen: bool,
    frozen_at_ms: u64,
    /// Duration of the last freeze, until the lease loop has noticed it.
    pub stalled_ms: u64,
    pub state: State,
    /// The rows on disk.
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Number of log entries that the rows contain.
    pub applied: usize,
    pub is_apply_due: bool,
    /// Maximum delay before new entries are applied.
    pub max_apply_delay_ms: u64,
    rate_ppm: u64,
    pub(super) wall_offset_ms: u64,
    pub leadership: Option<Box<Leadership>>,
    /// The leader that the manager knows, and its term.
    pub known_leader: Option<(usize, u64)>,
    /// Events that arrived while the process was frozen.
    deferred_events: Vec<ManagerEvent>,
}

/// The time of day at the start of the run, in Unix milliseconds.
pub(crate) const EPOCH_MS: u64 = 1_700_000_000_000;
/// Number of entries by which a manager lags at most after a batch. The slowest one applies ten in a second, and a real one thousands.
const MAX_BACKLOG: usize = 1_000;

impl Manager {
    pub(super) fn new(index: usize, parameters: &Parameters) -> Self {
        let mut random = Random::new(parameters.seed, 100 + index as u64);
        let error = parameters.rate_error_ppm;
        Self {
            is_up: index < parameters.managers,
            max_apply_delay_ms: random.pick(&[3, 20, 200, 2_000]),
            rate_ppm: 1_000_000 - error + random.below(2 * error + 1),
            wall_offset_ms: random.below(parameters.wall_error_ms + 1),
            ..Self::default()
        }
    }

    /// The monotonic clock.
    pub(crate) fn clock_ms(&self, now_ms: u64) -> u64 {
        1_000_000 + now_ms * self.rate_ppm / 1_000_000
    }

    /// The simulated time at which the monotonic clock reaches `clock_ms`.
    pub(crate) fn real_ms(&self, clock_ms: u64) -> u64 {
        (clock_ms.saturating_sub(1_000_000) * 1_000_000).div_ceil(self.rate_ppm)
    }

    /// The time of day, as this manager sees it.
    pub(crate) fn wall_ms(&self, now_ms: u64) -> u64 {
        EPOCH_MS + self.wall_offset_ms + now_ms
    }

    /// The simulated time at which the manager's time of day reaches `wall_ms`.
    pub(crate) fn real_ms_of_wall(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_sub(EPOCH_MS + self.wall_offset_ms)
    }

    /// Whether the process runs and is not frozen.
    pub(crate) fn is_responsive(&self) -> bool {
        self.is_up && !self.is_frozen
    }

    /// The term in which the manager believes that it leads.
    pub(crate) fn led_term(&self) -> Option<u64> {
        self.leadership.as_ref().map(|leadership| leadership.term)
    }

    pub(super) fn write(&mut self, rows: Vec<RowChange>) {
        for row in rows {
            match row.value {
                Some(value) => drop(self.rows.insert(row.key, value)),
                None => drop(self.rows.remove(&row.key)),
            }
        }
    }

    /// The state that a restarted manager loads from its rows.
    pub(crate) fn load_rows(&self) -> Result<State, String> {
        State::from_rows(&self.rows).map_err(|error| error.to_string())
    }
}

pub(super) fn manager_event(world: &mut World, manager: usize, event: ManagerEvent) {
    let replica = &mut world.managers[manager];
    if replica.is_frozen {
        replica.deferred_events.push(event);
        return;
    }
    match event {
        ManagerEvent::Apply => apply(world, manager),
        ManagerEvent::Timeout { proposal } => log::timed_out(world, proposal),
        ManagerEvent::Request { request, attempt, is_forwarded } => {
            requests::receive_request(world, manager, request, attempt, is_forwarded);
        }
        ManagerEvent::Leader { term, event } if replica.led_term() == Some(term) => leader_event(world, manager, event),
        ManagerEvent::Leader { .. } => {}
    }
}

fn leader_event(world: &mut World, manager: usize, event: LeaderEvent) {
    match event {
        LeaderEvent::CheckQuorum => leases::check_quorum(world, manager),
        LeaderEvent::QuorumResult { is_confirmed } => leases::on_quorum_result(world, manager, is_confirmed),
        LeaderEvent::Leases => leases::run_lease_turn(world, manager),
        LeaderEvent::Planner => planner::run_planner(world, manager),
        LeaderEvent::IndirectProbe => indirect_probe::probe_suspects(world, manager),
        LeaderEvent::Membership => members::update_membership(world, manager),
        LeaderEvent::RefreshPeers { session } => peer_discovery::refresh_peers(world, manager, session),
        LeaderEvent::AfterLostMessage { connection, sends_full_set } => {
            sessions::send_after_loss(world, manager, connection, sends_full_set);
        }
    }
}

fn apply(world: &mut World, manager: usize) {
    world.managers[manager].is_apply_due = false;
    let backlog = world.raft.log.len() - world.managers[manager].applied;
    let max_entries = (1 + world.random.below(20) as usize).max(backlog.saturating_sub(MAX_BACKLOG));
    for _ in 0..max_entries {
        let replica = &world.managers[manager];
        if !replica.is_up || replica.applied >= world.raft.log.len() {
            return;
        }
        log::apply_one(world, manager);
    }
    log::schedule_apply(world, manager);
}

/// Stops a manager that was removed from the cluster.
pub(crate) fn remove_manager(world: &mut World, manager: usize) {
    elections::step_down(world, manager);
    crash_manager(world, manager);
}

pub(super) fn crash_manager(world: &mut World, manager: usize) {
    if !world.managers[manager].is_up {
        return;
    }
    world.drop_connections_of(Host::Manager(manager));
    world.waiters.retain(|_, waiter| waiter.manager != manager);
    let replica = &mut world.managers[manager];
    (replica.is_up, replica.is_frozen, replica.is_apply_due, replica.stalled_ms) = (false, false, false, 0);
    (replica.leadership, replica.known_leader) = (None, None);
    replica.deferred_events.clear();
    world.raft.is_leaderless |= world.raft.leader == manager;
    elections::update_raft(world);
}

/// Starts a manager from its rows. It receives the rest of the log from the others.
pub(super) fn start_manager(world: &mut World, manager: usize) {
    let replica = &mut world.managers[manager];
    if replica.is_up || !world.raft.is_member(manager) {
        return;
    }
    replica.is_up = true;
    if !replica.rows.is_empty() {
        match replica.load_rows() {
            Ok(state) => replica.state = state,
            Err(error) => return world.fail(format!("m{manager} cannot load its own rows: {error}")),
        }
        world.coverage.count("managers restarted from disk");
    }
    elections::update_raft(world);
}

/// Starts a new manager with an empty disk, from a snapshot of `from`.
pub(crate) fn start_joining_manager(world: &mut World, manager: usize, from: usize) {
    let snapshot = (world.managers[from].load_rows(), world.managers[from].rows.clone(), world.managers[from].applied);
    let replica = &mut world.managers[manager];
    let (Ok(state), rows, applied) = snapshot else {
        return world.fail(format!("the snapshot of m{from} cannot be loaded"));
    };
    (replica.state, replica.rows, replica.applied) = (state, rows, applied);
    (replica.is_up, replica.is_frozen, replica.is_apply_due, replica.leadership, replica.known_leader) =
        (true, false, false, None, None);
    elections::update_raft(world);
}

pub(super) fn freeze_manager(world: &mut World, manager: usize) {
    let replica = &mut world.managers[manager];
    if replica.is_responsive() {
        (replica.is_frozen, replica.frozen_at_ms) = (true, world.now_ms);
        elections::update_raft(world);
    }
}

pub(super) fn thaw_manager(world: &mut World, manager: usize) {
    let now_ms = world.now_ms;
    let replica = &mut world.managers[manager];
    if !replica.is_frozen {
        return;
    }
    replica.is_frozen = false;
    replica.stalled_ms = now_ms - replica.frozen_at_ms;
    for event in std::mem::take(&mut replica.deferred_events) {
        world.schedule_at(now_ms, Event::Manager(manager, event));
    }
    world.resume_streams();
    elections::update_raft(world);
}
