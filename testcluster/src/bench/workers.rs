//! Benchmarks of a cluster with thousands of hollow workers: it grows, gets its tasks, rests, loses its leaders, and loses tasks and
//! workers.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::{Instant, sleep};

use super::control::{CLIENTS, cpu_seconds, resident_mib};
use super::dashboards::Dashboards;
use super::plot::Chart;
use super::write_load::WriteLoad;
use super::{Baseline, Bound, Figure, Scale, failover, largest, ms};
use crate::cli::supervisor::SupervisedCluster;
use crate::cluster::launch;
use crate::hollow::{self, Churn, HollowWorkers};
use crate::{Client, Error, Recorder};

const PART: &str = "scale";
const PER_SERVICE: u32 = 1_000;
const FAILOVERS: usize = 3;
/// The time of `what-if` grows with the product of workers and tasks.
const MAX_WHAT_IF_WORKERS: u32 = 500;
const MAX_DASHBOARDS: u32 = 20;
const WORKERS_PER_DASHBOARD: u32 = 10;
/// Each dashboard lists all nodes, on the machine of the managers.
const MAX_DASHBOARD_WORKERS: u32 = 1_000;
const WRITERS: usize = 6;
const WRITES_PER_S: f64 = 60.0;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(600);

struct Run<'a> {
    supervised: &'a SupervisedCluster,
    client: &'a Client,
    hollow: HollowWorkers,
    scale: Scale,
    /// Duration of one measurement of processor time.
    period: Duration,
    figures: Vec<Figure>,
}

/// Processor time in seconds.
#[derive(Debug, Clone, Copy, Default)]
struct CpuTime {
    leader: f64,
    followers: f64,
    harness: f64,
}

/// The times after a leader was killed.
#[derive(Debug)]
struct Failover {
    to_write: Duration,
    to_leases: Duration,
    /// The longest time without an accepted write between the two.
    later_gap: Duration,
}

fn tasks_in(status: &v1::Status, state: &str) -> u32 {
    status.tasks.get(state).copied().unwrap_or(0)
}

pub(super) async fn run(
    supervised: &SupervisedCluster,
    client: &Client,
    scale: Scale,
    period: Duration,
) -> Result<Vec<Figure>, Error> {
    let hollow = HollowWorkers::new(client, supervised.cluster.layout()).await?;
    let mut run = Run { supervised, client, hollow, scale, period, figures: Vec::new() };
    let term = client.status().await?.term;
    run.grow().await?;
    run.submit().await?;
    run.rest().await?;
    run.add("elections without a failure", (client.status().await?.term - term) as f64, "", Bound::AtMost(0.0));
    run.list_tasks().await?;
    if scale.workers <= MAX_DASHBOARD_WORKERS {
        run.dashboards().await?;
    }
    if scale.workers <= MAX_WHAT_IF_WORKERS {
        run.what_if().await?;
    }
    run.kill_leaders().await?;
    run.add("leases lost", run.hollow.lost_leases() as f64, "", Bound::AtMost(0.0));
    run.add("tasks started again", run.hollow.started_tasks() as f64 - f64::from(scale.tasks), "", Bound::AtMost(0.0));
    run.churn().await?;
    run.add_memory("manager, resident, at the end (largest)").await;
    Ok(run.figures)
}

impl Run<'_> {
    fn add(&mut self, what: &str, value: f64, unit: &'static str, bound: Bound) {
        eprintln!("{what}: {value:.2} {unit}");
        self.figures.push(Figure::absolute(PART, what.into(), value, unit, bound));
    }

    async fn add_memory(&mut self, what: &str) {
        self.add(what, largest(&resident_mib(self.supervised).await), "MiB", Bound::AtMost(1_536.0));
    }

    /// Starts a recorder, and returns it with the time of its first accepted write.
    async fn start_writes(&self) -> Result<(Recorder, Instant), Error> {
        let recorder = Recorder::start(self.client, WRITERS, WRITES_PER_S);
        let accepted = recorder.first_write_after(Instant::now(), TIMEOUT).await?;
        Ok((recorder, accepted))
    }

    /// Returns the processor time since `before`.
    async fn cpu_time(&self, before: CpuTime) -> Result<CpuTime, Error> {
        let leader = self.client.status().await?.leader;
        let harness = cpu_seconds(std::process::id().cast_signed())? - before.harness;
        let mut time = CpuTime { harness, leader: -before.leader, followers: -before.followers };
        for member in self.supervised.cluster.status().await.into_iter().filter(|member| member.name.starts_with('m')) {
            let seconds = member.pid.map_or(Ok(0.0), cpu_seconds)?;
            *(if member.name == leader { &mut time.leader } else { &mut time.followers }) += seconds;
        }
        Ok(time)
    }

    /// Returns the seconds from `since` until the condition holds.
    async fn wait(&self, what: &str, since: Instant, holds: impl Fn(&v1::Status) -> bool) -> Result<f64, Error> {
        let mut printed_at = Instant::now();
        loop {
            let status = self.client.status().await?;
            if holds(&status) {
                return Ok(since.elapsed().as_secs_f64());
            }
            let (sessions, total, running) =
                (self.hollow.sessions(), tasks_in(&status, "total"), tasks_in(&status, "running"));
            let progress = format!(
                "waiting for {what}: term {}, {sessions} sessions, {total} tasks, {running} running",
                status.term
            );
            if since.elapsed() > TIMEOUT {
                return Err(Error::failed(format!("timed out {progress}")));
            }
            if printed_at.elapsed() >= PROGRESS_INTERVAL {
                eprintln!("{progress}");
                printed_at = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_sessions(&self, since: Instant, count: u32) -> Result<f64, Error> {
        self.wait("all sessions", since, |_| self.hollow.sessions() == u64::from(count)).await
    }

    /// Waits until managers and workers agree that all tasks run, and `started` tasks were started in all.
    async fn wait_until_running(&self, since: Instant, started: u64) -> Result<f64, Error> {
        let (hollow, tasks) = (&self.hollow, self.scale.tasks);
        let all_run = |status: &v1::Status| {
            hollow.started_tasks() >= started
                && hollow.running_tasks() == u64::from(tasks)
                && tasks_in(status, "running") == tasks
        };
        self.wait("all tasks to run", since, all_run).await
    }

    /// Adds workers in powers of ten, and measures the cost of a write at each size.
    async fn grow(&mut self) -> Result<(), Error> {
        let workers = self.scale.workers;
        let mut points = Vec::new();
        for count in [10, 100, 1_000].into_iter().filter(|count| *count < workers).chain([workers]) {
            self.hollow.grow_to(count as usize).await?;
            self.wait_for_sessions(Instant::now(), count).await?;
            let cost_us = self.cost_of_write_us(count).await?;
            eprintln!("{count} workers: a write takes {cost_us:.0} µs of the leader's processor time");
            points.push((f64::from(count), cost_us));
        }
        let what = format!("leader's CPU per write, heartbeats included, {workers} workers");
        let baseline = Baseline { what: format!("{} workers", points[0].0), value: points[0].1 };
        let figure = Figure::compared(PART, what, (points[points.len() - 1].1, "µs"), baseline, Bound::AtMost(1.2));
        self.figures.push(figure.with_curve(Chart::CostBySize, "leader", points));
        Ok(())
    }

    async fn cost_of_write_us(&self, workers: u32) -> Result<f64, Error> {
        let load = WriteLoad::start(self.supervised, CLIENTS, &format!("cost-{workers}")).await?;
        let (before, accepted) = (self.cpu_time(CpuTime::default()).await?, load.counters.accepted());
        sleep(self.period).await;
        let cost_us = self.cpu_time(before).await?.leader * 1e6 / (load.counters.accepted() - accepted) as f64;
        load.stop(self.client).await?;
        Ok(cost_us)
    }

    async fn submit(&mut self) -> Result<(), Error> {
        let (tasks, before, began) = (self.scale.tasks, self.cpu_time(CpuTime::default()).await?, Instant::now());
        for number in 0..tasks.div_ceil(PER_SERVICE) {
            self.client.create_service(hollow::spec(number, PER_SERVICE.min(tasks - number * PER_SERVICE))).await?;
        }
        let assigned = self
            .wait("all tasks to be assigned", began, |status| {
                tasks_in(status, "total") - tasks_in(status, "pending") >= tasks
            })
            .await?;
        self.add(&format!("{tasks} tasks: submitted to all assigned"), assigned, "s", Bound::AtMost(75.0));
        self.add("submitted to all running", self.wait_until_running(began, 0).await?, "s", Bound::None);
        let time = self.cpu_time(before).await?;
        self.add("CPU time until then: leader", time.leader, "s", Bound::None);
        self.add("CPU time until then: all followers", time.followers, "s", Bound::None);
        self.add("CPU time until then: hollow workers", time.harness, "s", Bound::None);
        Ok(())
    }

    async fn rest(&mut self) -> Result<(), Error> {
        // Snapshots and compactions of the last changes are still being written.
        sleep(self.period).await;
        let (before, began) = (self.cpu_time(CpuTime::default()).await?, Instant::now());
        sleep(2 * self.period).await;
        let (time, seconds) = (self.cpu_time(before).await?, began.elapsed().as_secs_f64());
        self.add("idle: leader", time.leader / seconds, "cores", Bound::AtMost(0.3));
        self.add("idle: hollow workers", time.harness / seconds, "cores", Bound::None);
        self.add_memory("manager, resident (largest)").await;
        Ok(())
    }

    async fn list_tasks(&mut self) -> Result<(), Error> {
        let (recorder, listed) = self.start_writes().await?;
        self.client.tasks(false).await?;
        self.add("all tasks listed: longest write gap", ms(recorder.longest_gap(listed)), "ms", Bound::None);
        super::finish(recorder).await
    }

    async fn dashboards(&mut self) -> Result<(), Error> {
        let (recorder, began) = self.start_writes().await?;
        sleep(2 * self.period).await;
        self.add("no dashboard: longest write gap", ms(recorder.longest_gap(began)), "ms", Bound::None);
        let mut dashboards = Dashboards::default();
        let began = Instant::now();
        let all_tasks = format!("{0}<small> of {0}</small>", self.scale.tasks);
        let mut views = Vec::new();
        let count = self.scale.workers.div_ceil(WORKERS_PER_DASHBOARD).min(MAX_DASHBOARDS);
        for _ in 0..count {
            views.push(dashboards.open(&self.supervised.cluster, &all_tasks).await?);
        }
        sleep(2 * self.period).await;
        dashboards.check()?;
        self.add("first view of a dashboard", ms(views[0]), "ms", Bound::AtMost(1_000.0));
        let longest = views.into_iter().max().unwrap_or_default();
        self.add(&format!("the same, longest of {count}"), ms(longest), "ms", Bound::AtMost(1_000.0));
        let what = format!("{count} dashboards: longest write gap");
        self.add(&what, ms(recorder.longest_gap(began)), "ms", Bound::AtMost(100.0));
        super::finish(recorder).await
    }

    async fn what_if(&mut self) -> Result<(), Error> {
        let (recorder, began) = self.start_writes().await?;
        launch::goatctl(self.supervised.cluster.layout(), &["what-if"]).await?;
        let limit_s = if self.scale.workers <= MAX_WHAT_IF_WORKERS / 10 { 1.0 } else { 60.0 };
        self.add("what-if, each machine in turn", began.elapsed().as_secs_f64(), "s", Bound::AtMost(limit_s));
        self.add("what-if: longest write gap", ms(recorder.longest_gap(began)), "ms", Bound::AtMost(100.0));
        super::finish(recorder).await
    }

    async fn kill_leaders(&mut self) -> Result<(), Error> {
        let mut failovers = Vec::new();
        for _ in 0..FAILOVERS {
            failovers.push(self.kill_leader().await?);
        }
        let longest = |time: fn(&Failover) -> Duration| failovers.iter().map(time).max().unwrap_or_default();
        let what = format!("leader killed: to next accepted write, longest of {FAILOVERS}");
        self.add(&what, ms(longest(|it| it.to_write)), "ms", Bound::AtMost(2_000.0));
        self.add("leader killed: to all leases renewed", longest(|it| it.to_leases).as_secs_f64(), "s", Bound::None);
        self.add("longest write gap until then", ms(longest(|it| it.later_gap)), "ms", Bound::None);
        Ok(())
    }

    /// Returns when the killed manager takes part again.
    async fn kill_leader(&self) -> Result<Failover, Error> {
        let leader = self.client.status().await?.leader;
        let (recorder, _) = self.start_writes().await?;
        let killed = Instant::now();
        self.supervised.cluster.kill(&leader, false).await?;
        let accepted = recorder.first_write_after(Instant::now(), TIMEOUT).await?;
        self.wait_for_sessions(killed, self.scale.workers).await?;
        let failover = Failover {
            to_write: accepted - killed,
            to_leases: killed.elapsed(),
            later_gap: recorder.longest_gap(accepted),
        };
        eprintln!("{leader} killed: {failover:?}");
        super::finish(recorder).await?;
        self.supervised.cluster.start(&leader).await?;
        failover::wait_for_managers(self.client, TIMEOUT).await?;
        Ok(failover)
    }

    async fn churn(&mut self) -> Result<(), Error> {
        let (workers, lost) = (self.scale.workers, self.scale.workers.div_ceil(100));
        let (began, started) = (Instant::now(), self.hollow.started_tasks());
        self.hollow.churn(workers as usize, Churn::FailTask).await;
        let restarted = self.wait_until_running(began, started + u64::from(workers.min(self.scale.tasks))).await?;
        self.add("one task fails on each worker: to all running", restarted, "s", Bound::None);
        let began = Instant::now();
        self.hollow.churn(lost as usize, Churn::Vanish).await;
        self.wait("lost workers to be down", began, |status| status.nodes.get("down") == Some(&lost)).await?;
        self.add(
            &format!("{lost} workers vanish: to all tasks running"),
            self.wait_until_running(began, 0).await?,
            "s",
            Bound::None,
        );
        self.hollow.churn(lost as usize, Churn::Return).await;
        self.add(
            "they return: to all leases renewed",
            self.wait_for_sessions(Instant::now(), workers).await?,
            "s",
            Bound::None,
        );
        Ok(())
    }
}
