//! After the faults: heals everything, waits until the cluster is healthy, and checks everything that was recorded.

use std::time::Duration;

use goat_system::clock::now_ms;
use goat_testcluster::drill::Checks;
use goat_testcluster::observe::stall_detector::StallDetector;
use goat_testcluster::observe::witness::{TaskRun, Witness};
use goat_testcluster::patience::Patience;
use tokio::time::Instant;

use super::causes::CauseKind;
use super::checks::{Observations, Verdict, instances, restart_attempts, task_runs};
use super::environment::{Environment, UnexpectedExit};
use super::fault_schedule::ClusterVariant;
use super::history_checks::{check_history, read_final_state, read_logs};
use super::liveness_checks::LivenessChecks;
use super::services::{CHANGING, CRASHING};
use super::{PositiveControl, Report, heal, replica_state};
use crate::history::Response;
use crate::workload::Workload;

/// Time limit for the cluster to be healthy after everything was healed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// Time limit for the failing service to use up its attempts: their delays, and the minute for which the only worker
/// gets no tasks after one has found its disk full.
const CRASH_LOOP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which a program may still exit after a disk failure.
const AFTER_DISK_MS: u64 = 10_000;
/// Exit status of a manager that was removed from the cluster.
const REMOVED: &str = "code 3";

/// The parts of a round whose faults are over.
pub struct RecoveryChecks<'a> {
    pub seed: u64,
    pub variant: &'a ClusterVariant,
    pub environment: &'a Environment<'a>,
    pub checks: Checks,
    pub witness: Witness,
    pub stall_detector: StallDetector,
    pub workload: Workload,
    pub control: Option<PositiveControl>,
}

impl RecoveryChecks<'_> {
    /// Runs all checks. `changes` ends when the users of the deployments have completed their last changes.
    pub async fn run(self, changes: impl Future<Output = ()>) -> anyhow::Result<Report> {
        let Self { seed, variant, environment, checks, witness, stall_detector, workload, control } = self;
        let healing_since = Instant::now();
        let mut report = Report { seed, ..Report::default() };
        let mut violations = Vec::new();
        match wait_for_recovery(environment, &checks, changes, &mut violations).await {
            Ok(()) => {
                report.recovery_ms = healing_since.elapsed().as_millis() as u64;
                let liveness = LivenessChecks {
                    environment,
                    checks: &checks,
                    witness: &witness,
                    stall_detector: &stall_detector,
                    control,
                };
                violations.extend(liveness.run(seed).await.unwrap_or_else(|error| vec![format!("{error:#}")]));
            }
            Err(error) => violations.push(format!("{error:#}")),
        }
        let states = read_final_state(environment, &workload)
            .await
            .unwrap_or_else(|error| record_error(&mut violations, &error));
        violations.extend(replica_state::describe_differences(&states));
        let tasks = environment.client.tasks(true).await;
        // The observations so far count even if a daemon no longer responds.
        let observed = witness.task_runs();
        let observed = witness.finish().await.unwrap_or(observed);
        stall_detector.stop().await;
        violations.extend(tasks.map_or_else(
            |error| vec![format!("the managers' tasks cannot be read: {error}")],
            |tasks| restart_attempts::check(&tasks, &observed),
        ));
        let (verdict, observations) = check_task_runs(environment, observed, &stall_detector);
        violations.extend(verdict.violations);
        violations.extend(unexpected_exits(environment));
        violations.extend(find_panics(environment));
        report.history = workload.recorder.history();
        let committed_log = read_logs(environment).await.unwrap_or_else(|error| record_error(&mut violations, &error));
        report.replayed = check_history(&report.history, &committed_log, &states, variant, &mut violations);
        (report.excused, report.violations) = (verdict.excused, violations);
        fill_report(&mut report, environment, observations, &stall_detector);
        Ok(report)
    }
}

/// Records the error as a violation and returns an empty value.
fn record_error<T: Default>(violations: &mut Vec<String>, error: &anyhow::Error) -> T {
    violations.push(format!("{error:#}"));
    T::default()
}

/// Heals everything and waits until the cluster is healthy.
async fn wait_for_recovery(
    environment: &Environment<'_>,
    checks: &Checks,
    changes: impl Future<Output = ()>,
    violations: &mut Vec<String>,
) -> anyhow::Result<()> {
    heal::heal(environment).await?;
    environment.causes.end_all();
    environment.record("everything is healed");
    let recovered = async {
        let (crashes, changed) =
            futures::future::join(wait_for_crash_loop(environment), wait_for_changes(environment, changes)).await;
        violations.extend(crashes?);
        changed?;
        wait_for_last_update(environment).await?;
        anyhow::Ok(checks.wait_until_healthy(RECOVERY_TIMEOUT).await?)
    };
    tokio::select! {
        result = recovered => result?,
        // A Docker daemon exits if its containerd starts too slowly. Every machine's service manager starts it again.
        () = environment.restart_exited_members() => {}
    }
    environment.record("the cluster is healthy");
    violations.extend(environment.users.check_changing(&environment.client).await?);
    Ok(())
}

/// Waits until the users of the deployments have completed their last changes.
async fn wait_for_changes(environment: &Environment<'_>, changes: impl Future<Output = ()>) -> anyhow::Result<()> {
    tokio::time::timeout(RECOVERY_TIMEOUT, changes).await.map_err(|_| {
        let waiting = &environment.deployments.findings().waiting;
        anyhow::anyhow!("services have not settled {} s after the faults: {waiting:?}", RECOVERY_TIMEOUT.as_secs())
    })
}

/// Waits until the update of the changing service has reached all slots. Between two of them, the cluster looks healthy.
async fn wait_for_last_update(environment: &Environment<'_>) -> anyhow::Result<()> {
    let is_updated = async || {
        let mut services = environment.client.services().await?.into_iter();
        let service = services.find(|it| it.spec.as_ref().is_some_and(|spec| spec.name == CHANGING));
        let mut running = environment.client.tasks(false).await?;
        running.retain(|task| task.service == CHANGING && task.state == "running");
        let is_done = service.is_none_or(|it| running.iter().all(|task| task.spec_version == it.spec_version));
        anyhow::ensure!(is_done, "{CHANGING} has outdated tasks {} s after the faults", RECOVERY_TIMEOUT.as_secs());
        Ok(())
    };
    Patience::new(RECOVERY_TIMEOUT, POLL_INTERVAL).retry(is_updated).await
}

/// Waits until the failing service has used up its attempts, and removes it.
async fn wait_for_crash_loop(environment: &Environment<'_>) -> anyhow::Result<Vec<String>> {
    let deadline = Instant::now() + CRASH_LOOP_TIMEOUT;
    let has_ended = |state: &str| ["complete", "failed", "stopped", "rejected", "lost"].contains(&state);
    loop {
        let mut tasks = environment.client.tasks(true).await?;
        tasks.retain(|task| task.service == CRASHING);
        let found = restart_attempts::check_crash_loop(&tasks);
        if tasks.iter().all(|task| has_ended(&task.state)) && (found.is_empty() || Instant::now() >= deadline) {
            environment.client.remove_service(CRASHING).await?;
            return Ok(found);
        }
        let problem = format!("{CRASHING} still has attempts after {} s", CRASH_LOOP_TIMEOUT.as_secs());
        Patience::until(deadline, POLL_INTERVAL).pause(problem).await?;
    }
}

fn check_task_runs(
    environment: &Environment<'_>,
    observed: Vec<TaskRun>,
    stall_detector: &StallDetector,
) -> (Verdict, Observations) {
    let observations = Observations {
        task_runs: observed,
        causes: environment.causes.all(),
        stalls: stall_detector.stalls(),
        expectations: environment.deployments.findings().expectations.clone(),
        began_ms: environment.timeline.start_unix_ms(),
        now_ms: now_ms(),
    };
    let mut verdict = Verdict::default();
    task_runs::check(&observations, &mut verdict);
    instances::check(&observations, &mut verdict);
    environment.deployments.check_data();
    verdict.violations.append(&mut environment.deployments.findings().violations);
    (verdict, observations)
}

/// Members that exited without a disk failure and without being removed.
fn unexpected_exits(environment: &Environment<'_>) -> Vec<String> {
    let (causes, state) = (environment.causes.all(), environment.state());
    let is_excused = |exit: &&UnexpectedExit| {
        let of_member = causes.iter().filter(|cause| cause.member == exit.name);
        of_member.filter(|cause| cause.affects((exit.at_ms, exit.at_ms), AFTER_DISK_MS)).any(|cause| match cause.kind {
            CauseKind::Disk => true,
            CauseKind::Manager => exit.status == REMOVED,
            _ => false,
        })
    };
    // Docker's daemons are not under test.
    let members = state.exits.iter().filter(|exit| !exit.name.starts_with('d'));
    let violations = members.filter(|exit| !is_excused(exit));
    violations.map(|UnexpectedExit { name, status, .. }| format!("{name} exited by itself ({status})")).collect()
}

/// No program may panic, whatever the fault.
fn find_panics(environment: &Environment<'_>) -> Vec<String> {
    let layout = environment.cluster.layout();
    let mut violations = Vec::new();
    for part in layout.members() {
        let text = std::fs::read(layout.log_path(&part.name())).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines = text.lines().filter(|line| line.contains("panicked at"));
        violations.extend(lines.take(3).map(|line| format!("{} panicked: {line}", part.name())));
    }
    violations
}

fn fill_report(
    report: &mut Report,
    environment: &Environment<'_>,
    observations: Observations,
    stall_detector: &StallDetector,
) {
    let began_ms = observations.began_ms;
    report.starts = observations.task_runs.iter().filter(|task_run| task_run.from_ms >= began_ms).count();
    report.task_runs = observations.task_runs;
    report.attempts = report.history.len();
    report.done = report.history.iter().filter(|attempt| matches!(attempt.response, Response::Done { .. })).count();
    report.stalled_ms = stall_detector.worst_ms();
    report.events = environment.timeline.entries().iter().map(ToString::to_string).collect();
    report.events.insert(0, format!("the faults began at {began_ms} (Unix ms)"));
    let state = environment.state();
    report.workers = environment.cluster.layout().workers;
    report.changes = state.changes.clone();
    (report.completed, report.skipped) = (state.completed.clone(), state.skipped);
}
