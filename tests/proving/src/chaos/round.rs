//! One round: creates a cluster, runs the fault schedule and checks the result.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use futures::future::{join_all, join3, pending};
use goat_testcluster::cli::supervisor::SupervisedCluster;
use goat_testcluster::cluster::Options;
use goat_testcluster::cluster::daemons::DaemonOptions;
use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::drill::Checks;
use goat_testcluster::observe::stall_detector::StallDetector;
use goat_testcluster::observe::witness::Witness;
use goat_testcluster::{ControlClient, Timeline};
use rand::RngExt as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::causes::Causes;
use super::checks::STALLED;
use super::clocks::Clocks;
use super::deployments::Deployments;
use super::environment::{Environment, RoundState};
use super::fault_schedule::{self, ClusterMembers, ClusterVariant, ScheduledFault};
use super::network_conditions::NetworkConditions;
use super::recovery_checks::RecoveryChecks;
use super::services::{self, Users};
use super::{Chaos, Report, positive_control};
use crate::round::{keep_failed, snapshot_args};
use crate::workload::{Workload, WorkloadOptions};

const MANAGERS: u8 = 3;
const SPARES: u8 = 1;
/// Positive controls need another worker for their second instance.
const CONTROL_WORKERS: u8 = 3;
/// Snapshot interval in rounds with snapshots.
const SNAPSHOT_ENTRIES: u64 = 400;
/// Disk sizes for the data of managers, for images, and for the data of agents. The disks are in memory.
const MANAGER_MIB: u32 = 256;
const DAEMON_MIB: u32 = 256;
const AGENT_MIB: u32 = 32;
/// Time limit for running faults to end after the schedule. A Docker daemon alone may take a minute to respond.
const FAULT_END_TIMEOUT: Duration = Duration::from_secs(90);
/// Time limit for the new cluster to be healthy: several daemons start and load images on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

impl Chaos {
    fn workers(&self) -> u8 {
        self.workers.or(self.control.map(|_| CONTROL_WORKERS)).unwrap_or(fault_schedule::workers(self.seed))
    }

    fn options(&self, variant: &ClusterVariant, clocks: &Clocks) -> anyhow::Result<Options> {
        let mut options = Options::new(self.dir.clone(), RuntimeKind::Docker)?;
        options.managers = MANAGERS;
        options.spares = SPARES;
        options.workers = self.workers();
        options.env = clocks.env();
        let daemons = DaemonOptions { is_live_restore: variant.is_live_restore, disk_mib: Some(DAEMON_MIB) };
        options.daemons = Some(daemons);
        (options.manager_disk_mib, options.worker_disk_mib) = (Some(MANAGER_MIB), Some(AGENT_MIB));
        options.slow_disks = true;
        options.manager_args = snapshot_args(variant.has_snapshots.then_some(SNAPSHOT_ENTRIES));
        Ok(options)
    }

    /// Runs the round, and once more if a stall of the machine has excused something. The report contains all violations.
    ///
    /// # Errors
    /// If the cluster does not start, or the round is interrupted.
    pub async fn run(&self, interrupted: &CancellationToken) -> anyhow::Result<Report> {
        let is_stall = |excuse: &String| excuse.contains(STALLED);
        let first = self.run_once(interrupted).await?;
        if !first.violations.is_empty() || !first.excused.iter().any(is_stall) {
            return Ok(first);
        }
        println!("{}; repeated because {STALLED}", first.line());
        let mut second = self.run_once(interrupted).await?;
        second.violations.extend(second.excused.extract_if(.., |excuse| is_stall(excuse)));
        Ok(second)
    }

    async fn run_once(&self, interrupted: &CancellationToken) -> anyhow::Result<Report> {
        let members = ClusterMembers::of(MANAGERS, self.workers());
        let variant = fault_schedule::cluster_variant(self.seed, &members, SPARES);
        let schedule = fault_schedule::generate(self.seed, self.length.as_millis() as u64, &members, self.faults);
        let clocks = Clocks::make(&self.dir, &variant.ppm)?;
        let supervised = SupervisedCluster::start(self.options(&variant, &clocks)?).await?;
        let report = tokio::select! {
            report = self.run_on(&supervised, &variant, clocks, &schedule) => report,
            () = interrupted.cancelled() => Err(anyhow::anyhow!("interrupted")),
        };
        let keeps_files = report.as_ref().map_or(!interrupted.is_cancelled(), |report| !report.violations.is_empty());
        supervised.end(keeps_files).await?;
        let kept = keeps_files.then(|| keep_failed(&self.dir, self.seed)).transpose()?;
        let report = Report { kept, ..report.with_context(|| format!("seed {}", self.seed))? };
        if let Some(kept) = &report.kept {
            report.keep(kept).context("the results cannot be saved")?;
        }
        Ok(report)
    }

    async fn run_on(
        &self,
        supervised: &SupervisedCluster,
        variant: &ClusterVariant,
        clocks: Clocks,
        schedule: &[ScheduledFault],
    ) -> anyhow::Result<Report> {
        let client = supervised.wait_for_leader().await?;
        supervised.wait_for_workers(&client).await?;
        let users = Users::default();
        users.create(&client).await?;
        let deployments = Deployments::create(supervised.cluster.layout(), variant.has_autolock).await?;
        services::set_limits(&mut deployments.findings().expectations);
        let checks = Checks { control: ControlClient::open(&supervised.dir()).await?, client: client.clone() };
        checks.wait_until_healthy(START_TIMEOUT).await?;
        let witness = Witness::start(supervised.cluster.layout()).await?;
        let stall_detector = StallDetector::start();
        let options =
            WorkloadOptions { clients: 4, pause: Duration::from_millis(90), replicas: 1, ..WorkloadOptions::default() };
        let workload = Workload::start(&client, options, self.seed);
        deployments.create_jobs().await?;
        users.create_crashing(&client).await?;
        let members = supervised.cluster.layout().first_managers().map(|member| member.name()).collect();
        let environment = Environment {
            cluster: &supervised.cluster,
            client,
            users,
            deployments,
            clocks,
            network: NetworkConditions::default(),
            timeline: Timeline::begin(false),
            causes: Causes::default(),
            stop: CancellationToken::new(),
            is_live_restore: variant.is_live_restore,
            state: Mutex::new(RoundState::of(members)),
        };
        let changes = environment.deployments.run(&environment, self.seed).boxed_local().shared();
        let mut operator = std::pin::pin!(environment.deployments.keep_unlocked());
        tokio::select! {
            result = self.inject_faults(&environment, schedule) => result?,
            Err(error) = &mut operator, if variant.has_autolock => return Err(error),
            () = changes.clone().then(|()| pending()) => {}
        }
        let checks = RecoveryChecks {
            seed: self.seed,
            variant,
            environment: &environment,
            checks,
            witness,
            stall_detector,
            workload,
            control: self.control,
        };
        tokio::select! {
            report = checks.run(changes) => report,
            Err(error) = operator, if variant.has_autolock => Err(error),
        }
    }

    /// Runs all scheduled faults and the positive control until the last of them is undone.
    async fn inject_faults(&self, environment: &Environment<'_>, schedule: &[ScheduledFault]) -> anyhow::Result<()> {
        let control = async {
            let Some(control) = self.control else { return Ok(()) };
            tokio::time::sleep(self.length.mul_f64(rand::rng().random_range(0.1..0.3))).await;
            positive_control::cause_violation(environment, control).await.context("the positive control")
        };
        let schedule =
            join_all(schedule.iter().enumerate().map(|(nth, scheduled)| environment.run_fault(nth, scheduled)));
        let timeout = async {
            let until = environment.timeline.started_at() + self.length;
            tokio::time::sleep_until(until).await;
            environment.stop.cancel();
            tokio::time::sleep_until(Instant::now() + FAULT_END_TIMEOUT).await;
        };
        tokio::select! {
            (_, control, ()) = join3(schedule, control, environment.stop.cancelled()) => control?,
            () = timeout => {
                let events: Vec<_> = environment.timeline.entries().iter().map(ToString::to_string).collect();
                let seconds = FAULT_END_TIMEOUT.as_secs();
                anyhow::bail!("faults are still active {seconds} s after the schedule:\n{}", events.join("\n"));
            }
            () = environment.restart_exited_members() => {}
        }
        environment.record("all faults are over");
        Ok(())
    }
}
