//! The cluster under test with everything that faults need. Runs each fault from its beginning to its end, next to
//! others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use goat_system::clock::now_ms;
use goat_testcluster::cluster::Condition;
use goat_testcluster::{Client, Cluster, Timeline};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::causes::{CauseKind, Causes};
use super::clocks::Clocks;
use super::deployments::Deployments;
use super::fault::{Fault, LEADER};
use super::fault_schedule::ScheduledFault;
use super::network_conditions::{LinkRules, NetworkConditions};
use super::services::Users;
use super::{fault_actions, manual_actions, membership, stress};

/// Interval of the check for members that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for finding the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// A member that exited without being stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnexpectedExit {
    pub name: String,
    pub status: String,
    pub at_ms: u64,
}

/// Progress of a round.
#[derive(Debug, Default)]
pub struct RoundState {
    /// Number of completed faults by kind.
    pub completed: BTreeMap<&'static str, usize>,
    /// Number of changes that the users of the deployments have made, by kind.
    pub changes: BTreeMap<&'static str, usize>,
    /// Faults that could not be completed: their target was in use by another fault, or not running.
    pub skipped: usize,
    pub exits: Vec<UnexpectedExit>,
    /// Resources that are in use by faults.
    reserved: BTreeSet<String>,
    /// Managers that are members of the cluster.
    pub members: BTreeSet<String>,
}

impl RoundState {
    /// The state at the beginning, with these managers.
    pub fn of(members: BTreeSet<String>) -> Self {
        Self { members, ..Self::default() }
    }
}

/// Everything that the faults of a round need.
#[derive(Debug)]
pub struct Environment<'a> {
    pub cluster: &'a Cluster,
    pub client: Client,
    pub users: Users,
    pub deployments: Deployments,
    pub clocks: Clocks,
    pub network: NetworkConditions,
    pub timeline: Timeline,
    pub causes: Causes,
    /// Cancelled when all faults must end.
    pub stop: CancellationToken,
    pub is_live_restore: bool,
    pub state: Mutex<RoundState>,
}

impl Environment<'_> {
    pub fn state(&self) -> std::sync::MutexGuard<'_, RoundState> {
        self.state.lock().expect("no panic holds it")
    }

    pub fn record(&self, text: impl Into<String>) {
        self.timeline.record(text);
    }

    pub fn members(&self) -> Vec<String> {
        self.state().members.iter().cloned().collect()
    }

    /// Runs one fault of the schedule.
    pub async fn run_fault(&self, nth: usize, scheduled: &ScheduledFault) {
        let due = self.timeline.started_at() + Duration::from_millis(scheduled.at_ms);
        tokio::select! {
            () = tokio::time::sleep_until(due) => {}
            () = self.stop.cancelled() => return,
        }
        let fault = self.resolve_leader(&scheduled.fault).await;
        let Some(resources) = self.reserve(&fault) else {
            self.state().skipped += 1;
            return self.record(format!("#{nth} skipped, its target is in use: {fault}"));
        };
        self.record(format!("#{nth} {fault}, {} ms", scheduled.duration_ms));
        let until = Instant::now() + Duration::from_millis(scheduled.duration_ms);
        match self.inject(nth, &fault, until).await {
            Ok(()) => {
                *self.state().completed.entry(fault.kind()).or_default() += 1;
                self.record(format!("#{nth} over"));
            }
            Err(error) => {
                self.state().skipped += 1;
                self.record(format!("#{nth} failed: {error:#}"));
            }
        }
        self.release(&resources);
    }

    /// Replaces the placeholder [`LEADER`] by the name of the current leader.
    async fn resolve_leader(&self, fault: &Fault) -> Fault {
        let is_leader = |names: &[String]| names.iter().any(|name| name == LEADER);
        if !is_leader(&fault.resources()) {
            return fault.clone();
        }
        let status = self.client.with_limits(LEADER_TIMEOUT, LEADER_TIMEOUT).status().await;
        let leader = status.map(|status| status.leader).unwrap_or_default();
        let leader = if leader.is_empty() { self.members().pop().unwrap_or_default() } else { leader };
        match fault {
            Fault::KillManagers(_) => Fault::KillManagers(vec![leader]),
            Fault::FreezeManager(_) => Fault::FreezeManager(leader),
            Fault::FailFsync(_) => Fault::FailFsync(leader),
            Fault::FillManagerDisk(_) => Fault::FillManagerDisk(leader),
            other => other.clone(),
        }
    }

    pub(super) fn release(&self, resources: &[String]) {
        self.state().reserved.retain(|resource| !resources.contains(resource));
    }

    /// Reserves all resources that the fault needs. Returns `None` if another fault uses one of them.
    pub(super) fn reserve(&self, fault: &Fault) -> Option<Vec<String>> {
        let mut state = self.state();
        let resources = fault.resources();
        if resources.iter().any(|resource| state.reserved.contains(resource)) {
            return None;
        }
        state.reserved.extend(resources.iter().cloned());
        Some(resources)
    }

    async fn inject(&self, nth: usize, fault: &Fault, until: Instant) -> anyhow::Result<()> {
        match fault {
            Fault::KillManagers(names) => fault_actions::kill_managers(self, names, until).await,
            Fault::FreezeManager(name) => fault_actions::freeze(self, name, CauseKind::Manager, until).await,
            Fault::FailFsync(name) => fault_actions::fail_fsync(self, name, until).await,
            Fault::FillManagerDisk(name) => fault_actions::fill_manager_disk(self, name, until).await,
            Fault::TransferLeader | Fault::Demote(_) | Fault::Replace(_) | Fault::Resize => {
                membership::change_members(self, fault).await
            }
            Fault::KillAgent(name) => fault_actions::kill_agent(self, name, until).await,
            Fault::FreezeAgent(name) => fault_actions::freeze(self, name, CauseKind::Agent, until).await,
            Fault::KillMachine(name) => fault_actions::kill_machine(self, name, until).await,
            Fault::KillDaemon(name) | Fault::StopDaemon(name) => {
                fault_actions::end_daemon(self, name, matches!(fault, Fault::StopDaemon(_)), until).await
            }
            Fault::FreezeDaemon(name) => fault_actions::freeze_daemon(self, name, until).await,
            Fault::FillDaemonDisk(name) => fault_actions::fill_daemon_disk(self, name, until).await,
            Fault::FillAgentDisk(name) => fault_actions::fill_agent_disk(self, name, until).await,
            Fault::Cut(..) | Fault::Bridge(_) | Fault::Delay(..) => {
                self.disturb_links(nth, fault_actions::link_rules(fault), self.hold_until(until)).await;
                Ok(())
            }
            Fault::StepClock(name, ms) => self.clocks.step(name, *ms),
            Fault::FarClock(name, days) => fault_actions::set_far_clock(self, name, *days, until).await,
            Fault::ManualAction(worker, action) => manual_actions::change_container(self, nth, worker, *action).await,
            Fault::Stress(stress) => stress::apply_stress(self, nth, *stress, self.hold_until(until)).await,
            Fault::Drain(name) => fault_actions::drain(self, name, nth % 2 == 1, until).await,
            Fault::Scale(_) | Fault::Update | Fault::Recreate => self.users.change(self, fault).await,
        }
    }

    /// Sets the link rules of the fault `nth` until `end` is ready.
    pub async fn disturb_links(&self, nth: usize, rules: LinkRules, end: impl Future<Output = ()>) {
        let affected: BTreeSet<_> = rules.iter().flat_map(|((from, to), _)| [from, to]).collect();
        let causes: Vec<_> = affected.into_iter().map(|name| self.causes.begin(CauseKind::Links, name)).collect();
        self.network.change(self.cluster.links(), nth, rules);
        end.await;
        self.network.change(self.cluster.links(), nth, Vec::new());
        causes.into_iter().for_each(|cause| self.causes.end(cause));
    }

    /// Waits until `until`, or until all faults must end.
    pub async fn hold_until(&self, until: Instant) {
        tokio::select! {
            () = tokio::time::sleep_until(until) => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// Records members that exit by themselves, and restarts them as a machine's service manager does. Never returns.
    pub async fn restart_exited_members(&self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.record_exits(true).await;
        }
    }

    /// Records members that have exited by themselves. With `restarts`, starts those again that no fault affects.
    pub async fn record_exits(&self, restarts: bool) {
        for member in self.cluster.status().await {
            let Condition::Ended(status) = member.condition else { continue };
            let is_spare = member.name.starts_with('m') && !self.state().members.contains(&member.name);
            if is_spare || self.state().reserved.contains(&member.name) {
                continue;
            }
            self.record(format!("{} exited by itself ({status})", member.name));
            if let Some(number) = member.name.strip_prefix('d') {
                let cause = self.causes.begin(CauseKind::DaemonAndContainers, &format!("w{number}"));
                self.causes.end(cause);
            }
            self.state().exits.push(UnexpectedExit { name: member.name.clone(), status, at_ms: now_ms() });
            if restarts && let Err(error) = self.cluster.start(&member.name).await {
                self.record(format!("{} cannot be restarted: {error}", member.name));
            }
        }
    }
}
