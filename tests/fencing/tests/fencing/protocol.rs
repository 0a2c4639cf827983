//! The rules of the protocol, complete or with a defect: how each action changes a state.

use std::collections::BTreeMap;

use super::arithmetic::{EVIDENCE_TICKS, FAST, SLOW, first_tick, is_down, is_expired, is_silent, policy, renewed};
use super::exemption::{self, Row};
use super::world::{Action, Isolation, Message, World};
use goat_core::lease::LeasePolicy;

/// The rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    None,
    /// Any manager that has been a leader grants heartbeats without asking a quorum.
    RenewsWithoutAQuorum,
    /// A new leader assumes that no earlier leader has granted anything.
    NewLeaderDoesNotWait,
    /// A leader marks a worker as down even if no other worker has found this leader yet.
    WaitsFromElection,
    /// A worker counts its lease from the receipt of the grant.
    CountsFromReceipt,
    NoWatchdog,
    /// The leader does not add the time for killing tasks.
    IgnoresKillTime,
    /// The leader does not add the clocks' rate errors.
    IgnoresClockErrors,
    /// Evidence from another worker never expires.
    EvidenceNeverExpires,
    /// The leader never marks a node as down.
    NeverMarksDown,
    /// The leader gives away the slot of a lost task whose lease is not confirmed.
    DoesNotAwait,
    /// The task counts as leased as soon as the leader has noticed that a rival is possible.
    NeedsNoConfirmation,
    /// A confirmation also counts for a later lease of the task.
    AcceptsOldConfirmations,
    /// The worker confirms a lease that has expired, although it then needs time to stop the task.
    ConfirmsWithoutALease,
    /// Only the leader that exempted a task knows that.
    ExemptionIsNotReplicated,
}

/// The service's policy, and the faults that can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// `stop`: all faults can happen to both workers.
    Stop,
    /// `stop-if-isolated`: all faults can happen to the first worker. The second always reaches the leader and finds a
    /// new one within `finds_within` ticks.
    StopIfIsolated { finds_within: u8 },
}

#[derive(Debug, Clone)]
pub struct Protocol {
    pub scenario: Scenario,
    pub defect: Defect,
    /// Whether a rival can become impossible, and the first worker's task [exempt](exemption).
    pub has_exemptions: bool,
    /// The first tick at which a lease has expired, and at which a node is marked as down, by clock rate.
    expired_at: BTreeMap<u8, u8>,
    down_at: BTreeMap<u8, u8>,
    /// Upper bounds of the ages. Higher ages make no difference.
    pub oldest_lease: u8,
    pub oldest_silence: u8,
}

impl Protocol {
    pub fn new(scenario: Scenario, defect: Defect) -> Self {
        let policy = policy();
        let leaders_policy = match defect {
            Defect::IgnoresKillTime => LeasePolicy { kill_ms: 0, ..policy },
            Defect::IgnoresClockErrors => LeasePolicy { rate_error_ppm: 0, ..policy },
            _ => policy,
        };
        let table = |first: &dyn Fn(u8) -> u8| [SLOW, FAST].map(|pace| (pace, first(pace))).into();
        let expired_at: BTreeMap<u8, u8> = table(&|pace| first_tick(|ticks| is_expired(&policy, ticks, pace)));
        let down_at: BTreeMap<u8, u8> = table(&|pace| first_tick(|ticks| is_down(&leaders_policy, ticks, pace)));
        let (oldest_lease, oldest_silence) = (expired_at[&SLOW], down_at[&SLOW]);
        Self { scenario, defect, has_exemptions: false, expired_at, down_at, oldest_lease, oldest_silence }
    }

    pub fn with_exemptions(defect: Defect) -> Self {
        Self { has_exemptions: true, ..Self::new(Scenario::StopIfIsolated { finds_within: 2 }, defect) }
    }

    pub fn is_expired(&self, world: &World, w: usize) -> bool {
        world.workers[w].lease >= self.expired_at[&world.workers_pace[w]]
    }

    /// Whether the worker has to stop its task now.
    pub fn must_stop(&self, world: &World, w: usize) -> bool {
        let worker = &world.workers[w];
        let has_valid_evidence = self.scenario != Scenario::Stop && worker.has_valid_evidence(world.workers_pace[w]);
        let is_exempt = w == 0 && world.exemption.is_exempt;
        worker.runs && self.is_expired(world, w) && !has_valid_evidence && !is_exempt
    }

    pub fn is_due(&self, world: &World, w: usize) -> bool {
        let pace = world.leader.map(|leader| world.managers_pace[usize::from(leader)]);
        let may = match (self.scenario, self.defect) {
            (_, Defect::NeverMarksDown) => false,
            // The real leader also waits for the other worker. Leaving this out only makes the leader faster.
            (Scenario::Stop, _) | (_, Defect::WaitsFromElection) => true,
            (Scenario::StopIfIsolated { .. }, _) => self.is_responsive(world, 1 - w),
        };
        may && pace.is_some_and(|pace| world.silent[w] >= self.down_at[&pace])
    }

    /// Whether the leader has granted the worker's heartbeats without a gap.
    fn is_responsive(&self, world: &World, w: usize) -> bool {
        let pace = world.leader.map(|leader| world.managers_pace[usize::from(leader)]);
        world.found[w] && pace.is_some_and(|pace| !is_silent(world.silent[w], pace))
    }

    /// Whether the second worker must exchange messages with the leader before time may advance.
    pub fn is_overdue(&self, world: &World) -> bool {
        match self.scenario {
            Scenario::Stop => false,
            Scenario::StopIfIsolated { finds_within } => {
                let within = if world.found[1] { 1 } else { finds_within };
                world.leader.is_some() && world.silent[1] >= within
            }
        }
    }

    pub fn reaches_managers(&self, world: &World, w: usize) -> bool {
        w == 1 || world.isolation == Isolation::None
    }

    // Actions.

    fn tick(&self, world: &mut World) {
        for w in 0..2 {
            let has_killer = self.defect != Defect::NoWatchdog || !world.workers[w].is_frozen;
            if has_killer && self.must_stop(world, w) {
                // It had one tick to do this, which is K.
                world.workers[w].runs = false;
            }
        }
        if world.leader.is_some() {
            world.silent = world.silent.map(|ticks| (ticks + 1).min(self.oldest_silence));
        }
        for worker in &mut world.workers {
            worker.lease = (worker.lease + 1).min(self.oldest_lease);
            if self.defect != Defect::EvidenceNeverExpires {
                worker.evidence = (worker.evidence + 1).min(EVIDENCE_TICKS + 1);
            }
            worker.message = self.aged(worker.message);
        }
    }

    fn aged(&self, message: Message) -> Message {
        let is_of_use = |age: u8| age < self.oldest_lease || self.defect == Defect::CountsFromReceipt;
        match message {
            Message::Heartbeat { age } if is_of_use(age + 1) => {
                Message::Heartbeat { age: (age + 1).min(self.oldest_lease) }
            }
            Message::Grant { age, mine } if is_of_use(age + 1) => {
                Message::Grant { age: (age + 1).min(self.oldest_lease), mine }
            }
            _ => Message::Nothing,
        }
    }

    fn elect(&self, world: &mut World, manager: u8) {
        world.has_stale_leader = self.defect == Defect::RenewsWithoutAQuorum;
        if self.defect == Defect::ExemptionIsNotReplicated {
            world.exemption.row = Row::Leased;
        }
        world.leader = Some(manager);
        world.found = [false; 2];
        let waited = if self.defect == Defect::NewLeaderDoesNotWait { self.oldest_silence } else { 0 };
        world.silent = [waited; 2];
    }

    fn grant(&self, world: &mut World, w: u8, is_leader: bool) {
        let at = usize::from(w);
        let Message::Heartbeat { age } = world.workers[at].message else { return };
        let mut mine = None;
        if is_leader {
            let is_news = !self.is_responsive(world, at);
            (world.silent[at], world.down[at]) = (0, false);
            if self.scenario != Scenario::Stop {
                world.found[at] = true;
            }
            // The other worker has its full time from when it could learn from this one that managers are running.
            if is_news && self.scenario != Scenario::Stop && self.defect != Defect::WaitsFromElection {
                world.silent[1 - at] = 0;
            }
            mine = Some(world.owner == Some(w));
        }
        world.workers[at].message = Message::Grant { age, mine };
    }

    fn deliver(&self, world: &mut World, w: usize) {
        let Message::Grant { age, mine } = world.workers[w].message else { return };
        let worker = &mut world.workers[w];
        worker.message = Message::Nothing;
        worker.lease = if self.defect == Defect::CountsFromReceipt { 0 } else { renewed(worker.lease, age) };
        let is_expired = self.is_expired(world, w);
        match mine {
            // A leased task is started only with a valid lease.
            Some(true) if !is_expired => world.workers[w].runs = true,
            Some(false) => world.workers[w].runs = false,
            _ => {}
        }
    }

    fn probe(world: &mut World, w: usize) {
        let other = 1 - w;
        let lives = world.workers[other].has_fresh_grant(world.workers_pace[other]);
        if !lives {
            world.workers[w].evidence = 0;
        }
    }

    pub fn after(&self, world: &World, action: Action) -> World {
        let mut next = world.clone();
        match action {
            Action::Tick => self.tick(&mut next),
            Action::Elect(manager) => self.elect(&mut next, manager),
            Action::LoseLeader => (next.leader, next.found, next.silent) = (None, [false; 2], [0; 2]),
            Action::Freeze(w) => next.workers[usize::from(w)].is_frozen = true,
            Action::Thaw(w) => next.workers[usize::from(w)].is_frozen = false,
            Action::Isolate(isolation) => next.isolation = isolation,
            Action::Send(w) => next.workers[usize::from(w)].message = Message::Heartbeat { age: 0 },
            Action::Grant(w) => self.grant(&mut next, w, true),
            Action::GrantStale(w) => self.grant(&mut next, w, false),
            Action::Deliver(w) => self.deliver(&mut next, usize::from(w)),
            Action::Exchange => {
                next.workers[1].message = Message::Heartbeat { age: 0 };
                self.grant(&mut next, 1, true);
                self.deliver(&mut next, 1);
            }
            Action::Probe(w) => Self::probe(&mut next, usize::from(w)),
            Action::MarkDown(w) => {
                next.down[usize::from(w)] = true;
                // An awaited task keeps its slot, and is resumed when its node returns.
                let is_awaited = w == 0 && next.exemption.row != Row::Leased && self.defect != Defect::DoesNotAwait;
                next.owner = next.owner.filter(|owner| *owner != w || is_awaited);
            }
            Action::Assign(w) => {
                next.owner = Some(w);
                if w == 0 {
                    next.exemption = next.exemption.for_next_task();
                }
            }
            Action::Exemption(action) => exemption::apply(self, &mut next, action),
        }
        self.merge_equivalent(&mut next);
        next
    }

    /// Merges states that behave alike. It does not matter which manager leads if their clocks are alike. If a worker
    /// has no task, it does not matter whether its agent is frozen or only delayed, nor what evidence it has; its lease
    /// only matters as a fresh grant for the other worker.
    fn merge_equivalent(&self, world: &mut World) {
        if world.managers_pace[0] == world.managers_pace[1] {
            world.leader = world.leader.map(|_| 0);
        }
        for (worker, pace) in world.workers.iter_mut().zip(world.workers_pace).filter(|(worker, _)| !worker.runs) {
            worker.is_frozen = false;
            worker.evidence = EVIDENCE_TICKS + 1;
            if self.scenario == Scenario::Stop || !worker.has_fresh_grant(pace) {
                worker.lease = self.oldest_lease;
            }
        }
    }
}
