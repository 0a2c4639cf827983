//! The network: which links are cut, and how long messages take.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Event, World};
use crate::faults::{Host, MAX_MANAGERS};
use crate::leader::sessions;
use crate::random::Random;
use crate::script::{FaultModel, Parameters};
use crate::wire::{ManagerMessage, WorkerMessage};
use crate::worker::session;

const MAX_HOSTS: usize = 64;
/// The growth of a congested link's delay, per elapsed time. The pauses between grants stay below the worker's limit of silence.
const CONGESTION_PERCENT: u64 = 60;

#[derive(Debug)]
pub(crate) struct Network {
    /// For each sender, one bit per receiver.
    cut: [u64; MAX_HOSTS],
    isolated: u64,
    slow_until_ms: u64,
    max_delay_ms: u64,
    /// The time of the last congestion of the link to each worker.
    congestions: BTreeMap<usize, Range<u64>>,
    fault_model: FaultModel,
    random: Random,
}

impl Network {
    pub(super) fn new(parameters: &Parameters) -> Self {
        Self {
            cut: [0; MAX_HOSTS],
            isolated: 0,
            slow_until_ms: 0,
            max_delay_ms: 0,
            congestions: BTreeMap::new(),
            fault_model: parameters.fault_model,
            random: Random::new(parameters.seed, 4),
        }
    }

    pub(super) fn reseed(&mut self, seed: u64) {
        self.random = Random::new(seed, 4);
    }

    pub(crate) fn is_open(&self, from: Host, to: Host) -> bool {
        let (from, to) = (from.index(), to.index());
        from == to || ((self.isolated >> from | self.isolated >> to) & 1 == 0 && self.cut[from] >> to & 1 == 0)
    }

    pub(crate) fn is_open_both_ways(&self, a: Host, b: Host) -> bool {
        self.is_open(a, b) && self.is_open(b, a)
    }

    pub(super) fn set_cut(&mut self, from: Host, to: Host, is_cut: bool) {
        let bit = 1 << to.index();
        if is_cut { self.cut[from.index()] |= bit } else { self.cut[from.index()] &= !bit }
    }

    pub(super) fn set_isolated(&mut self, host: Host, is_isolated: bool) {
        let bit = 1 << host.index();
        if is_isolated { self.isolated |= bit } else { self.isolated &= !bit }
    }

    pub(super) fn delay_messages(&mut self, until_ms: u64, max_delay_ms: u64) {
        (self.slow_until_ms, self.max_delay_ms) = (until_ms, max_delay_ms);
    }

    pub(super) fn congest(&mut self, worker: usize, during_ms: Range<u64>) {
        self.congestions.insert(worker, during_ms);
    }

    fn congestion_ms(&self, worker: usize, now_ms: u64) -> u64 {
        let current = self.congestions.get(&worker).filter(|during_ms| during_ms.contains(&now_ms));
        current.map_or(0, |during_ms| (now_ms - during_ms.start) * CONGESTION_PERCENT / 100)
    }

    pub(super) fn heal(&mut self) {
        self.congestions.clear();
        (self.cut, self.isolated, self.slow_until_ms) = ([0; MAX_HOSTS], 0, 0);
    }

    /// The delay of a message that is sent now.
    pub(crate) fn delay_ms(&mut self, now_ms: u64) -> u64 {
        let random = &mut self.random;
        if now_ms < self.slow_until_ms && random.once_in(4) {
            return 1 + random.below(self.max_delay_ms);
        }
        match random.below(64) {
            0 if self.fault_model != FaultModel::SingleWorker => 1 + random.below(400),
            0..=3 => 1 + random.below(60),
            _ => 1 + random.below(3),
        }
    }
}

impl World {
    /// Whether a message of this connection can be delivered now.
    fn can_deliver(&self, worker: usize, manager: usize, via: Option<usize>, is_to_manager: bool) -> bool {
        let (worker, manager) = (Host::Worker(worker), Host::Manager(manager));
        let is_open =
            |from, to| if is_to_manager { self.network.is_open(from, to) } else { self.network.is_open(to, from) };
        match via {
            None => is_open(worker, manager),
            Some(via) => {
                self.managers[via].is_responsive()
                    && is_open(worker, Host::Manager(via))
                    && is_open(Host::Manager(via), manager)
            }
        }
    }

    pub(crate) fn send_to_manager(&mut self, number: u32, message: WorkerMessage) {
        let delay_ms = self.network.delay_ms(self.now_ms);
        let Some(connection) = self.connections.all.get_mut(&number) else { return };
        let hops = if connection.via.is_some() { 2 } else { 1 };
        let at_ms = connection.to_manager.push(self.now_ms + hops * delay_ms, message);
        self.schedule_at(at_ms, Event::Deliver { connection: number, is_to_manager: true });
    }

    pub(crate) fn send_to_worker(&mut self, number: u32, term: u64, message: ManagerMessage) {
        let delay_ms = self.network.delay_ms(self.now_ms);
        let Some(connection) = self.connections.all.get_mut(&number) else { return };
        let hops = if connection.via.is_some() { 2 } else { 1 };
        let queued_ms = self.network.congestion_ms(connection.worker, self.now_ms);
        let at_ms = connection.to_worker.push(self.now_ms + hops * delay_ms + queued_ms, (term, message));
        self.schedule_at(at_ms, Event::Deliver { connection: number, is_to_manager: false });
    }

    /// Delivers the messages of a stream that are due. They wait while the link is cut or the receiver is frozen.
    pub(super) fn deliver(&mut self, number: u32, is_to_manager: bool) {
        loop {
            let now_ms = self.now_ms;
            let Some(connection) = self.connections.all.get(&number) else { return };
            let (worker, manager, via) = (connection.worker, connection.manager, connection.via);
            let is_awake =
                if is_to_manager { !self.managers[manager].is_frozen } else { self.machines[worker].is_responsive() };
            if !is_awake || !self.can_deliver(worker, manager, via, is_to_manager) {
                return;
            }
            let connection = self.connections.all.get_mut(&number).expect("it exists, see above");
            if is_to_manager {
                let Some(message) = connection.to_manager.pop_due(now_ms) else { return };
                if connection.to_manager.is_read {
                    sessions::manager_receives(self, manager, number, message);
                }
            } else {
                let Some((term, message)) = connection.to_worker.pop_due(now_ms) else { return };
                if connection.to_worker.is_read {
                    session::agent_receives(self, worker, number, term, message);
                }
            }
        }
    }

    /// Schedules delayed messages again, after a link was healed or a process continues.
    pub(crate) fn resume_streams(&mut self) {
        let mut pending = Vec::new();
        for (number, connection) in &self.connections.all {
            pending.extend(connection.to_manager.messages.front().map(|_| (*number, true)));
            pending.extend(connection.to_worker.messages.front().map(|_| (*number, false)));
        }
        for (connection, is_to_manager) in pending {
            self.schedule_in(1, Event::Deliver { connection, is_to_manager });
        }
    }

    /// Closes this host's end of all its connections. The other end is not notified.
    pub(crate) fn drop_connections_of(&mut self, host: Host) {
        let all = self.connections.all.iter();
        let of_host = all.filter(|(_, connection)| match host {
            Host::Worker(index) => connection.worker == index,
            Host::Manager(index) => connection.manager == index,
        });
        for number in of_host.map(|(number, _)| *number).collect::<Vec<_>>() {
            match host {
                Host::Worker(_) => self.connections.close_worker_end(number),
                Host::Manager(_) => self.connections.close_manager_end(number),
            }
        }
    }
}

const _: () = assert!(MAX_MANAGERS < MAX_HOSTS);
