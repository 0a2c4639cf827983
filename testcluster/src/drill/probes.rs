//! Queries and waits for drills: task runs from the witness, leaders and writes from the managers.
//!
//! Additional services of individual drills. Every drill also has the three standard services.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use goat_proto::v1;
use goat_system::clock::now_ms;
use tokio::time::Instant;

use super::context::DrillContext;
use super::report::Measurement;
use super::run_checks::ended_between;
use super::topology::OnDisconnect;
use crate::Error;
use crate::cluster::layout::Member;
use crate::cluster::{Options, echo};
use crate::observe::witness::{Excess, TaskRun, ended_ms, excesses, refilled_ms};
use crate::patience::Patience;

pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl DrillContext {
    /// Waits until the cluster is healthy.
    pub async fn wait_until_healthy(&self) -> Result<(), Error> {
        self.checks.wait_until_healthy(HEALTHY_TIMEOUT).await
    }

    /// Records the violations so far, for a drill that ends early.
    pub(super) fn record_violations(&self) {
        for violation in &self.violations {
            self.timeline.record(format!("VIOLATION {violation}"));
        }
    }

    pub(super) fn service(&self, on_disconnect: OnDisconnect) -> &str {
        self.services.iter().find(|(of, _)| *of == on_disconnect).map_or("", |(_, name)| name)
    }

    /// Returns the task runs of one service so far.
    pub(super) fn task_runs_of(&self, on_disconnect: OnDisconnect) -> Result<Vec<TaskRun>, Error> {
        let service = self.service(on_disconnect);
        Ok(self.witness()?.task_runs().into_iter().filter(|task_run| task_run.service == service).collect())
    }

    /// Returns the milliseconds since the start of the timeline.
    pub(super) fn since_ms(&self, unix_ms: u64) -> f64 {
        unix_ms.saturating_sub(self.timeline.start_unix_ms()) as f64
    }

    /// Returns the worker that runs the single-instance service. It must also have tasks of the other services.
    pub(super) fn pick_worker(&self) -> Result<String, Error> {
        let nodes_of = |on_disconnect| -> Result<BTreeSet<String>, Error> {
            let task_runs = self.task_runs_of(on_disconnect)?.into_iter();
            Ok(task_runs.filter(TaskRun::is_alive).map(|task_run| task_run.node).collect())
        };
        let (keep, stop, one) =
            (nodes_of(OnDisconnect::Keep)?, nodes_of(OnDisconnect::Stop)?, nodes_of(OnDisconnect::Isolated)?);
        let picked = one.into_iter().find(|node| keep.contains(node) && stop.contains(node));
        picked.ok_or_else(|| Error::failed("no worker has tasks of all three services; use more workers"))
    }

    /// Returns all members except the given ones.
    pub(super) fn others(&self, but: &[String]) -> Vec<String> {
        let members = self.control().layout().members().map(Member::name);
        members.filter(|name| !but.contains(name)).collect()
    }

    pub(super) fn managers(&self) -> Vec<String> {
        self.control().layout().all_managers().map(Member::name).collect()
    }

    /// Returns the first manager that is not the leader.
    pub(super) fn follower(&self, leader: &str) -> Result<String, Error> {
        let follower = self.managers().into_iter().find(|name| name != leader);
        follower.ok_or_else(|| Error::failed("the cluster has no follower"))
    }

    pub(super) fn workers(&self) -> Vec<String> {
        self.control().layout().all_workers().map(Member::name).collect()
    }

    /// Waits until all slots that were on lost nodes at the start of the timeline are running on other nodes.
    pub(super) async fn wait_until_replaced(&self, on_disconnect: OnDisconnect) -> Result<Measurement, Error> {
        let at_ms = self.wait_for_task_runs(on_disconnect, "are not all running on other nodes", refilled_ms).await?;
        self.timeline.record_unix_ms(at_ms, format!("all slots are running on other nodes ({on_disconnect})"));
        Ok((on_disconnect.replaced_label(), self.since_ms(at_ms)))
    }

    /// Waits until all task runs that were on lost nodes at the start of the timeline have ended.
    pub(super) async fn wait_until_stopped(&self, on_disconnect: OnDisconnect) -> Result<Measurement, Error> {
        let at_ms = self.wait_for_task_runs(on_disconnect, "have not all ended", ended_ms).await?;
        self.timeline.record_unix_ms(at_ms, format!("all old instances have ended ({on_disconnect})"));
        Ok((on_disconnect.stopped_label(), self.since_ms(at_ms)))
    }

    async fn wait_for_task_runs(
        &self,
        on_disconnect: OnDisconnect,
        not_yet: &str,
        ask: fn(&[TaskRun], &[String], u64) -> Option<u64>,
    ) -> Result<u64, Error> {
        let service = self.service(on_disconnect);
        let own = |task_runs: &[TaskRun]| {
            task_runs.iter().filter(|task_run| task_run.service == service).cloned().collect::<Vec<_>>()
        };
        let lost = &self.exemptions.lost_nodes;
        let start_ms = self.timeline.start_unix_ms();
        let answer = self.witness()?.until(TIMEOUT, |task_runs| ask(&own(task_runs), lost, start_ms)).await;
        answer.ok_or_else(|| {
            Error::failed(format!("after {} s the tasks of {service} ({on_disconnect}) {not_yet}", TIMEOUT.as_secs()))
        })
    }

    /// Waits for the next accepted write. Returns the time since `since` in ms.
    pub(super) async fn wait_for_accepted_write(&self, since: Instant) -> Result<f64, Error> {
        let at = self.recorder()?.first_write_after(since, TIMEOUT).await?;
        self.timeline.record_at(at, "first write accepted");
        Ok((at - since).as_secs_f64() * 1e3)
    }

    /// Polls all managers until one of them reports a leader with a higher term. Returns that term.
    pub(super) async fn wait_for_new_leader(&self, old: &str, term: u64) -> Result<u64, Error> {
        let client = self.client().with_limits(REQUEST_TIMEOUT, REQUEST_TIMEOUT);
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        loop {
            // Uses the first response, since a manager that waits for a lost one responds late.
            let mut asked: FuturesUnordered<_> = (0..client.managers()).map(|at| client.status_of(at)).collect();
            while let Some(answer) = asked.next().await {
                if let Ok(status) = answer
                    && status.term > term
                    && !status.leader.is_empty()
                    && status.leader != old
                {
                    self.timeline.record(format!("{} leads, term {}", status.leader, status.term));
                    return Ok(status.term);
                }
            }
            patience.pause(format!("there is no new leader {} s after {old} was lost", TIMEOUT.as_secs())).await?;
        }
    }

    /// Waits for an accepted write and for the successor of the leader in `before`, whose term is expected from then on.
    /// Returns the time from `since` to the write in ms.
    pub(super) async fn wait_for_failover(&mut self, before: &v1::Status, since: Instant) -> Result<f64, Error> {
        let (accepted_ms, term) = tokio::try_join!(
            self.wait_for_accepted_write(since),
            self.wait_for_new_leader(&before.leader, before.term)
        )?;
        self.term = term;
        Ok(accepted_ms)
    }

    /// Waits until the node reports the condition, or no longer reports it. Returns the time since `since` in ms.
    pub(super) async fn wait_for_node_condition(
        &self,
        node: &str,
        condition: &str,
        is_shown: bool,
        since: Instant,
    ) -> Result<f64, Error> {
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        loop {
            let nodes = self.client().nodes().await?;
            let inventory = nodes.into_iter().find(|found| found.name == node).and_then(|found| found.inventory);
            let conditions = inventory.map(|inventory| inventory.conditions).unwrap_or_default();
            if conditions.iter().any(|shown| shown == condition) == is_shown {
                self.timeline.record(format!("{node} shows {}{condition}", if is_shown { "" } else { "no more " }));
                return Ok(since.elapsed().as_secs_f64() * 1e3);
            }
            let not = if is_shown { "does not show" } else { "still shows" };
            patience.pause(format!("{node} {not} {condition} after {} s", TIMEOUT.as_secs())).await?;
        }
    }

    /// Adds a violation for every `keep` task on the nodes that ended since the start of the timeline.
    pub(super) fn check_kept_tasks(&mut self, nodes: &[String]) -> Result<(), Error> {
        let span = (self.timeline.start_unix_ms(), now_ms());
        let found =
            ended_between(&self.task_runs_of(OnDisconnect::Keep)?, self.service(OnDisconnect::Keep), nodes, span);
        self.violations.extend(found);
        Ok(())
    }

    /// Returns the spec of an echo service with a name that is unique to this repetition.
    pub(super) fn extra_spec(&self, what: &str, replicas: u32) -> Result<v1::ServiceSpec, Error> {
        let layout = self.control().layout();
        let program = Options::binaries()?.join("echo");
        let first = self.services.first().map_or("drill", |(_, name)| name.trim_end_matches("-keep"));
        Ok(echo::spec(&format!("{first}-{what}-{}", self.nth), layout.runtime, replicas, &program))
    }

    /// Returns the task runs of a service so far, oldest first.
    pub(super) fn extra_task_runs(&self, service: &str) -> Result<Vec<TaskRun>, Error> {
        let mut task_runs: Vec<_> =
            self.witness()?.task_runs().into_iter().filter(|task_run| task_run.service == service).collect();
        task_runs.sort_by_key(|task_run| task_run.from_ms);
        Ok(task_runs)
    }

    /// Adds a violation for each start after which the service had more than `limit` instances, on whichever nodes.
    pub(super) fn check_instance_limit(&mut self, service: &str, limit: usize) -> Result<(), Error> {
        let task_runs = self.extra_task_runs(service)?;
        self.violations.extend(excesses(&task_runs, service, |_| limit).iter().map(Excess::describe));
        Ok(())
    }

    /// Returns all tasks of a service that the managers know, including ended ones.
    pub(super) async fn tasks_of(&self, service: &str) -> Result<Vec<v1::Task>, Error> {
        Ok(self.client().tasks(true).await?.into_iter().filter(|task| task.service == service).collect())
    }

    /// Waits until `ask` returns a result for the service's tasks. `not_yet` describes the missing state for the error
    /// message.
    pub(super) async fn wait_for_tasks<T>(
        &self,
        service: &str,
        not_yet: &str,
        ask: impl Fn(&[v1::Task]) -> Option<T>,
    ) -> Result<T, Error> {
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        loop {
            let tasks = self.tasks_of(service).await?;
            if let Some(answer) = ask(&tasks) {
                return Ok(answer);
            }
            let states: Vec<_> = tasks.iter().map(|task| format!("{} {}", task.state, task.reason)).collect();
            patience.pause(format!("{service} {not_yet}: {}", states.join(", "))).await?;
        }
    }
}
