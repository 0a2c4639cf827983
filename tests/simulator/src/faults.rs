//! Faults and user requests as values, and their generation from a seed. `world` applies them.

mod backups;
mod deploys;
mod host;
mod networks;
mod restores;
mod secrets;
mod sent_files;
mod stacks;
mod users;
mod volumes;

use serde::{Deserialize, Serialize};

pub use backups::BackupRequest;
pub use deploys::{Defect, updated_spec};
pub use host::Host;
pub(crate) use networks::{create_network, remove_network};
pub(crate) use restores::restore_action;
pub use secrets::SecretRequest;
pub use sent_files::ArchiveRequest;
pub(crate) use sent_files::with_sent_files;
pub use stacks::Companion;
pub(crate) use stacks::rename_action;
pub use users::{ServiceParameters, UserRequest};
pub use volumes::{DataFault, MountKind};

use crate::random::Random;
use crate::script::{FaultModel, Parameters, ScheduledAction};

/// Maximum number of managers, including those that join later.
pub const MAX_MANAGERS: usize = 6;

/// An action of a script: a fault, the end of a fault, or a user's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultAction {
    /// Stops a manager's process or machine. Its disk keeps what was written.
    CrashManager(usize),
    StartManager(usize),
    FreezeManager(usize),
    ThawManager(usize),
    /// Sets a manager's time of day, `ahead_ms` ahead of the correct one.
    SetClock {
        manager: usize,
        ahead_ms: u64,
    },
    /// Sends false reports from a worker that has a valid certificate.
    FalseReports {
        worker: usize,
        kind: FalseReport,
    },
    /// Elects this manager, if it has a quorum.
    Elect(usize),
    /// Cuts the power.
    CrashMachine(usize),
    StartMachine(usize),
    /// Kills only the agent; its tasks run on.
    KillAgent(usize),
    StartAgent(usize),
    FreezeAgent(usize),
    ThawAgent(usize),
    KillWatchdog(usize),
    Data {
        worker: usize,
        fault: DataFault,
    },
    Suspend(usize),
    Resume(usize),
    /// Blocks all messages in one direction.
    Cut {
        from: Host,
        to: Host,
    },
    Heal {
        from: Host,
        to: Host,
    },
    /// Blocks all messages from and to a host.
    Isolate(Host),
    Rejoin(Host),
    /// Delays messages for a while.
    Slow {
        for_ms: u64,
        max_delay_ms: u64,
    },
    /// Delays the messages to a worker more and more, as a queue does that fills up.
    Congest {
        worker: usize,
        for_ms: u64,
    },
    /// Saves the committed state for [`UserRequest::Restore`].
    SaveSnapshot,
    /// Sends a user's request to a manager.
    Ask {
        via: usize,
        request: UserRequest,
    },
}

/// The kinds of false reports that a hostile worker sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FalseReport {
    /// Tasks of other workers have failed.
    OthersFailed,
    /// Tasks of other workers run on this one.
    OthersRunHere,
    /// Its own tasks ended at the maximum timestamp.
    FarFuture,
    /// Its own tasks failed, with texts that exceed the limits.
    LongTexts,
    /// Tasks that never existed run on this worker.
    UnknownTasks,
}

impl FalseReport {
    pub const ALL: [Self; 5] =
        [Self::OthersFailed, Self::OthersRunHere, Self::FarFuture, Self::LongTexts, Self::UnknownTasks];
}

/// Generates all actions of a run.
pub fn generate(parameters: &Parameters) -> Vec<ScheduledAction> {
    let mut generator = FaultGenerator {
        parameters,
        random: Random::new(parameters.seed, 2),
        actions: Vec::new(),
        faulty_until_ms: 0,
        faulty_worker: 0,
    };
    let mut now_ms = 3_000;
    generator.add_initial_services();
    while now_ms < parameters.heal_at_ms {
        generator.add_random_action(now_ms);
        now_ms += 1 + generator.random.below(2 * parameters.gap_ms);
    }
    generator.add_clock_changes();
    generator.add_false_reports();
    let mut actions = generator.actions;
    networks::add_networks(parameters, &mut actions);
    volumes::add_volumes(parameters, &mut actions);
    backups::add_backups(parameters, &mut actions);
    deploys::add_deploys(parameters, &mut actions);
    secrets::add_secrets(parameters, &mut actions);
    restores::add_restores(parameters, &mut actions);
    stacks::add_stacks(parameters, &mut actions);
    sent_files::add_sent_files(parameters, &mut actions);
    actions.retain(|action| action.at_ms < parameters.heal_at_ms);
    actions.sort_by_key(|action| action.at_ms);
    actions
}

fn schedule(actions: &mut Vec<ScheduledAction>, at_ms: u64, action: FaultAction) {
    actions.push(ScheduledAction { at_ms, action, number: actions.len() as u64 + 1 });
}

struct FaultGenerator<'a> {
    parameters: &'a Parameters,
    random: Random,
    actions: Vec<ScheduledAction>,
    /// With [`FaultModel::SingleWorker`]: the worker that has faults, and until when.
    faulty_worker: usize,
    faulty_until_ms: u64,
}

impl FaultGenerator<'_> {
    fn push(&mut self, at_ms: u64, action: FaultAction) {
        schedule(&mut self.actions, at_ms, action);
    }

    /// Adds a cut of a link, and its end.
    fn cut(&mut self, now_ms: u64, duration_ms: u64, from: Host, to: Host) {
        self.push(now_ms, FaultAction::Cut { from, to });
        self.push(now_ms + duration_ms, FaultAction::Heal { from, to });
    }

    fn add_initial_services(&mut self) {
        for index in 0..3 {
            let request = UserRequest::random_service(&mut self.random);
            let via = self.random_manager();
            self.push(500 + index * 300, FaultAction::Ask { via, request });
        }
    }

    fn random_manager(&mut self) -> usize {
        self.random.index(self.parameters.managers)
    }

    /// The duration of a fault: usually short, sometimes longer than any lease.
    fn random_duration_ms(&mut self) -> u64 {
        match self.random.below(4) {
            0 => self.random.between(50, 1_000),
            1 | 2 => self.random.between(1_000, 8_000),
            _ => self.random.between(8_000, 40_000),
        }
    }

    fn add_random_action(&mut self, now_ms: u64) {
        let duration_ms = self.random_duration_ms();
        match self.random.below(20) {
            0..=9 => {
                let request = UserRequest::random(&mut self.random, self.parameters);
                let via = self.random_manager();
                self.push(now_ms, FaultAction::Ask { via, request });
            }
            10..=12 => self.add_manager_fault(now_ms, duration_ms),
            13 if self.parameters.fault_model != FaultModel::SingleWorker => {
                let (for_ms, max_delay_ms) = (duration_ms, self.random.between(50, 6_000));
                self.push(now_ms, FaultAction::Slow { for_ms, max_delay_ms });
            }
            14 => self.cut_manager_link(now_ms, duration_ms),
            _ => self.add_worker_fault(now_ms, duration_ms),
        }
    }

    /// Sets managers' clocks while they run, in one run of four. Uses its own random stream, so that the other actions
    /// do not depend on it.
    fn add_clock_changes(&mut self) {
        self.random = Random::new(self.parameters.seed, 6);
        if !self.random.once_in(4) {
            return;
        }
        for _ in 0..self.random.between(1, 6) {
            let (at_ms, manager) = (self.random.between(3_000, self.parameters.heal_at_ms), self.random_manager());
            let max_ahead_ms = self.random.pick(&[1_000, 60_000, 3 * 3_600_000]);
            let ahead_ms = self.random.below(max_ahead_ms);
            self.push(at_ms, FaultAction::SetClock { manager, ahead_ms });
        }
    }

    /// Makes one worker hostile, in one run of four. Uses its own random stream, as clock changes do.
    fn add_false_reports(&mut self) {
        self.random = Random::new(self.parameters.seed, 7);
        if !self.random.once_in(4) {
            return;
        }
        let worker = self.random.index(self.parameters.workers);
        for _ in 0..self.random.between(1, 12) {
            let at_ms = self.random.between(3_000, self.parameters.heal_at_ms);
            let kind = self.random.pick(&FalseReport::ALL);
            self.push(at_ms, FaultAction::FalseReports { worker, kind });
        }
    }

    fn add_manager_fault(&mut self, now_ms: u64, duration_ms: u64) {
        let manager = self.random_manager();
        let (first, last) = match self.random.below(6) {
            0 => (FaultAction::CrashManager(manager), FaultAction::StartManager(manager)),
            1 => (FaultAction::FreezeManager(manager), FaultAction::ThawManager(manager)),
            2 => (FaultAction::Isolate(Host::Manager(manager)), FaultAction::Rejoin(Host::Manager(manager))),
            5 => return self.cut_manager_from_others(now_ms, duration_ms, manager),
            _ => return self.push(now_ms, FaultAction::Elect(manager)),
        };
        self.push(now_ms, first);
        self.push(now_ms + duration_ms, last);
    }

    /// Cuts a manager off from all other managers. Workers still reach it.
    fn cut_manager_from_others(&mut self, now_ms: u64, duration_ms: u64, manager: usize) {
        for other in (0..MAX_MANAGERS).filter(|other| *other != manager) {
            let (one, other) = (Host::Manager(manager), Host::Manager(other));
            self.cut(now_ms, duration_ms, one, other);
            self.cut(now_ms, duration_ms, other, one);
        }
    }

    fn cut_manager_link(&mut self, now_ms: u64, duration_ms: u64) {
        let (from, to) = (Host::Manager(self.random_manager()), Host::Manager(self.random_manager()));
        self.cut(now_ms, duration_ms, from, to);
    }

    /// Picks the worker for a fault. `None` if only one worker may have faults, and another one has.
    fn pick_worker(&mut self, now_ms: u64, duration_ms: u64) -> Option<usize> {
        let worker = self.random.index(self.parameters.workers);
        if self.parameters.fault_model == FaultModel::SingleWorker {
            // Includes the time until the worker is declared down and has registered again.
            if self.faulty_until_ms > now_ms && self.faulty_worker != worker {
                return None;
            }
            (self.faulty_worker, self.faulty_until_ms) =
                (worker, self.faulty_until_ms.max(now_ms + duration_ms + 20_000));
        }
        Some(worker)
    }

    fn add_worker_fault(&mut self, now_ms: u64, duration_ms: u64) {
        let Some(worker) = self.pick_worker(now_ms, duration_ms) else { return };
        let this = Host::Worker(worker);
        let manager = Host::Manager(self.random_manager());
        let other = Host::Worker(self.random.index(self.parameters.workers));
        let (first, last) = match self.random.below(14) {
            0 | 1 => (FaultAction::CrashMachine(worker), FaultAction::StartMachine(worker)),
            2 | 3 => (FaultAction::KillAgent(worker), FaultAction::StartAgent(worker)),
            4 => (FaultAction::FreezeAgent(worker), FaultAction::ThawAgent(worker)),
            5 => (FaultAction::Suspend(worker), FaultAction::Resume(worker)),
            6 => (FaultAction::Isolate(this), FaultAction::Rejoin(this)),
            7 => return self.cut(now_ms, duration_ms, this, manager),
            8 => return self.cut(now_ms, duration_ms, manager, this),
            9 => return self.cut(now_ms, duration_ms, this, other),
            10 => return self.push(now_ms, FaultAction::KillWatchdog(worker)),
            11 | 12 if self.parameters.fault_model != FaultModel::SingleWorker => {
                return self.delay_last_grant(now_ms, duration_ms, worker);
            }
            _ => return self.cut_worker_from_managers(now_ms, duration_ms, this),
        };
        self.push(now_ms, first);
        self.push(now_ms + duration_ms, last);
    }

    /// Delays a worker's last lease grants, so gradually that the worker looks for no other leader, and then stops the
    /// renewals.
    fn delay_last_grant(&mut self, now_ms: u64, duration_ms: u64, worker: usize) {
        let for_ms = self.random.between(1_000, 6_000);
        let faults = match self.random.below(4) {
            0 => vec![(FaultAction::KillAgent(worker), FaultAction::StartAgent(worker))],
            1 => vec![(FaultAction::FreezeAgent(worker), FaultAction::ThawAgent(worker))],
            // The delayed grants still arrive, and no heartbeat does.
            _ => {
                let from = Host::Worker(worker);
                let others = (0..MAX_MANAGERS).map(Host::Manager).chain((0..self.parameters.workers).map(Host::Worker));
                others.map(|to| (FaultAction::Cut { from, to }, FaultAction::Heal { from, to })).collect()
            }
        };
        self.push(now_ms, FaultAction::Congest { worker, for_ms });
        for (first, last) in faults {
            self.push(now_ms + for_ms, first);
            // Long enough for the worker to be declared down.
            self.push(now_ms + for_ms + duration_ms.max(6_000), last);
        }
    }

    /// Cuts a worker off from all managers, in one or both directions. Other workers still reach it.
    fn cut_worker_from_managers(&mut self, now_ms: u64, duration_ms: u64, worker: Host) {
        let directions = self.random.below(3);
        for index in 0..self.parameters.managers {
            let manager = Host::Manager(index);
            if directions != 1 {
                self.cut(now_ms, duration_ms, worker, manager);
            }
            if directions != 2 {
                self.cut(now_ms, duration_ms, manager, worker);
            }
        }
    }
}
