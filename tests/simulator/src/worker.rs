//! A worker's machine: its clock, containers, watchdog and disk, and the agent, which may be dead or frozen while the
//! rest runs on.

pub(crate) mod disk;
pub(crate) mod lifecycle;
pub(crate) mod peers;
mod policies;
pub(crate) mod session;
mod task_execution;
pub(crate) mod watchdog;

use std::collections::BTreeMap;

use goat_core::agent::outbox::ReportQueue;
use goat_core::agent::plan::{self, Activity, AssignedTask, LeaseStatus, PlanInput};
use goat_core::lease::{STOP_GRACE_MS, WorkerLease};
use goat_core::model::{Driver, NodeId, OnDisconnect, ServiceId, TaskId, TaskState};
use goat_core::state::command::TaskReport;

use crate::random::Random;
use crate::script::Parameters;
use crate::wire::Assignment;

#[derive(Debug)]
pub(crate) struct Machine {
    pub index: usize,
    /// Changes when the machine joins again after its node was removed.
    pub id: NodeId,
    rejoin_count: u64,
    pub disk: disk::Disk,
    pub is_up: bool,
    /// `false` for an agent of an earlier version, whose tasks keep the policy of their start.
    pub has_task_leases: bool,
    is_suspended: bool,
    rate_ppm: u64,
    offset_ms: u64,
    random: Random,
    /// When the machine runs next; `u64::MAX` if no time is set.
    next_wake_ms: u64,
    pub local_tasks: BTreeMap<TaskId, LocalTask>,
    /// `false` from when the watchdog is killed until it is restarted.
    has_watchdog: bool,
    watchdog_restart_ms: u64,
    /// The content of the lease file.
    lease: Option<WorkerLease>,
    peer_extended_until_ms: u64,
    /// Tasks that the agent has deleted, and whether the tombstone is on disk. It is if the task was started here.
    tombstones: BTreeMap<TaskId, bool>,
    /// The highest term that the agent has accepted. On disk.
    term: u64,
    /// The other workers that the agent knows. On disk.
    peers: Vec<NodeId>,
    agent: Option<Agent>,
    is_agent_frozen: bool,
}

/// Everything that a machine has of a task.
#[derive(Debug)]
pub(crate) struct LocalTask {
    pub service: ServiceId,
    pub slot: u32,
    /// The policy that the task follows now, and that of its spec at its start. On disk.
    pub on_disconnect: OnDisconnect,
    first_policy: OnDisconnect,
    stop_grace_ms: u64,
    has_health: bool,
    // The process and its container.
    pub is_alive: bool,
    has_container: bool,
    /// When the process will end, and with which state.
    scheduled_exit: Option<(u64, TaskState)>,
    /// Until when a process whose lease expired during a suspend may still run.
    wake_grace_until_ms: u64,
    /// The state in which the process has ended.
    exit: Option<TaskState>,
    // On disk.
    journal: Option<TaskState>,
    // In the agent's memory, and lost with it.
    tracked: Option<TrackedTask>,
}

/// The agent's record of a task.
#[derive(Debug)]
struct TrackedTask {
    state: TaskState,
    activity: Activity,
    /// When the task's next change is due.
    next_ms: u64,
    at_ms: u64,
}

#[derive(Debug)]
struct Agent {
    session: Session,
    /// The manager to try next, in turn.
    next_manager: usize,
    /// A leader named by a manager, to be tried before the others.
    leader_hint: Option<usize>,
    /// The last leader hint that was tried.
    tried_hint: Option<usize>,
    /// A manager that may relay the session to the leader.
    relay: Option<usize>,
    assigned: Option<BTreeMap<TaskId, Assignment>>,
    outbox: ReportQueue<TaskReport>,
    probed_ms: u64,
    is_probing: bool,
    last_plan: Option<LastPlan>,
}

/// The last plan of an agent, with all of its inputs that are not constants.
#[derive(Debug)]
struct LastPlan {
    assigned: Option<BTreeMap<TaskId, AssignedTask>>,
    local: BTreeMap<TaskId, plan::LocalTask>,
    lease: LeaseStatus,
    has_watchdog: bool,
    actions: Vec<plan::Action>,
}

#[derive(Debug)]
enum Session {
    None { dial_at_ms: u64 },
    Connecting { connection: u32, until_ms: u64 },
    Open(OpenSession),
}

#[derive(Debug, Default)]
struct OpenSession {
    connection: u32,
    received_ms: u64,
    heartbeat_due_ms: u64,
    last_heartbeat: u64,
    sent: BTreeMap<u64, u64>,
    /// The heartbeat of this session whose grant the lease is based on; 0 if there is none.
    lease_sequence: u64,
    sequence: Option<u64>,
}

impl Machine {
    pub(crate) fn new(index: usize, parameters: &Parameters) -> Self {
        let mut random = Random::new(parameters.seed, 200 + index as u64);
        let error = parameters.rate_error_ppm;
        let rate_ppm = match random.below(3) {
            0 => 1_000_000 - error,
            1 => 1_000_000 + error,
            _ => 1_000_000 - error + random.below(2 * error + 1),
        };
        Self {
            index,
            id: NodeId::from_bits(index as u64 + 1),
            rejoin_count: 0,
            disk: disk::Disk::default(),
            is_up: true,
            has_task_leases: !(parameters.seed + index as u64).is_multiple_of(7),
            is_suspended: false,
            rate_ppm,
            offset_ms: random.below(1 << 40),
            random,
            next_wake_ms: u64::MAX,
            local_tasks: BTreeMap::new(),
            has_watchdog: true,
            watchdog_restart_ms: u64::MAX,
            lease: None,
            peer_extended_until_ms: 0,
            tombstones: BTreeMap::new(),
            term: 0,
            peers: Vec::new(),
            agent: Some(Agent::new(index)),
            is_agent_frozen: false,
        }
    }

    /// `CLOCK_BOOTTIME`, which includes the time of a suspend.
    fn clock_ms(&self, now_ms: u64) -> u64 {
        self.offset_ms + now_ms * self.rate_ppm / 1_000_000
    }

    fn real_ms(&self, clock_ms: u64) -> u64 {
        (clock_ms.saturating_sub(self.offset_ms) * 1_000_000).div_ceil(self.rate_ppm)
    }

    /// Whether the agent receives messages.
    pub(crate) fn is_responsive(&self) -> bool {
        self.is_up && !self.is_suspended && self.agent.is_some() && !self.is_agent_frozen
    }

    fn assignment(&self, task: TaskId) -> Option<&Assignment> {
        self.agent.as_ref()?.assigned.as_ref()?.get(&task)
    }

    /// When a task with this policy must stop, by the machine's clock.
    fn lease_ends_ms(&self, on_disconnect: OnDisconnect) -> u64 {
        let lease_ms = self.lease.map_or(0, |lease| lease.deadline_ms());
        match on_disconnect {
            OnDisconnect::Keep => u64::MAX,
            OnDisconnect::Stop => lease_ms,
            OnDisconnect::StopIfIsolated => lease_ms.max(self.peer_extended_until_ms),
        }
    }

    fn allows(&self, on_disconnect: OnDisconnect, now_ms: u64) -> bool {
        self.clock_ms(now_ms) < self.lease_ends_ms(on_disconnect)
    }

    fn lease_status(&self, now_ms: u64) -> LeaseStatus {
        LeaseStatus {
            is_leased: self.allows(OnDisconnect::Stop, now_ms),
            is_leased_or_extended: self.allows(OnDisconnect::StopIfIsolated, now_ms),
        }
    }

    /// Whether the process runs. One whose lease expired during a suspend does not count until its watchdog has had
    /// time to wake up.
    pub(crate) fn runs(&self, local: &LocalTask, now_ms: u64) -> bool {
        self.is_up && !self.is_suspended && local.is_alive && now_ms >= local.wake_grace_until_ms
    }

    /// Returns the actions that the real agent's planner decides on for this machine.
    fn plan(&mut self, now_ms: u64) -> Vec<plan::Action> {
        let lease = self.lease_status(now_ms);
        let has_watchdog = self.has_watchdog;
        let Some(agent) = &mut self.agent else { return Vec::new() };
        let to_assigned = |&Assignment { task, desired, on_disconnect, lease, .. }: &Assignment| {
            let on_disconnect = lease.policy.map_or(on_disconnect, |policy| policy.stricter(on_disconnect));
            (task, AssignedTask { desired, driver: Driver::Docker, on_disconnect, spec_error: None })
        };
        let assigned = agent.assigned.as_ref().map(|all| all.values().map(to_assigned));
        let local = self.local_tasks.iter().filter_map(|(task, local)| {
            let TrackedTask { state, activity, .. } = *local.tracked.as_ref()?;
            let LocalTask { on_disconnect, stop_grace_ms, .. } = *local;
            Some((*task, plan::LocalTask { state, activity, on_disconnect, stop_grace_ms }))
        });
        // The planner is pure, and most turns only send a heartbeat or follow a grant.
        if let Some(last) = &agent.last_plan
            && last.lease == lease
            && last.has_watchdog == has_watchdog
            && last.assigned.is_some() == assigned.is_some()
            && last.assigned.as_ref().zip(assigned.clone()).is_none_or(|(before, now)| has_entries(before, now))
            && has_entries(&last.local, local.clone())
        {
            return last.actions.clone();
        }
        let assigned: Option<BTreeMap<_, _>> = assigned.map(Iterator::collect);
        let local: BTreeMap<_, _> = local.collect();
        let actions = plan::plan(&PlanInput {
            assigned: assigned.as_ref(),
            local: &local,
            drivers: &[Driver::Docker].into(),
            lease,
            has_watchdog,
            lease_stop_grace_ms: STOP_GRACE_MS,
        });
        agent.last_plan = Some(LastPlan { assigned, local, lease, has_watchdog, actions: actions.clone() });
        actions
    }
}

/// Whether the map has exactly these entries, in this order.
fn has_entries<T: PartialEq>(map: &BTreeMap<TaskId, T>, mut entries: impl Iterator<Item = (TaskId, T)>) -> bool {
    map.iter().all(|(task, value)| entries.next().is_some_and(|other| other.0 == *task && other.1 == *value))
        && entries.next().is_none()
}

impl Session {
    fn connection(&self) -> Option<u32> {
        match self {
            Self::None { .. } => None,
            Self::Connecting { connection, .. } | Self::Open(OpenSession { connection, .. }) => Some(*connection),
        }
    }
}

impl Agent {
    fn new(index: usize) -> Self {
        Self {
            session: Session::None { dial_at_ms: 0 },
            next_manager: index,
            leader_hint: None,
            tried_hint: None,
            relay: None,
            assigned: None,
            outbox: ReportQueue::default(),
            probed_ms: 0,
            is_probing: false,
            last_plan: None,
        }
    }
}
