//! Checks after everything was healed: the cluster must be live without faults, and under stress that must not stop
//! anything. Writes are accepted, leases are renewed, and neither elections nor starts or ends of instances happen.

use std::time::Duration;

use goat_system::clock::now_ms;
use goat_testcluster::Recorder;
use goat_testcluster::drill::Checks;
use goat_testcluster::observe::liveness::Period;
use goat_testcluster::observe::stall_detector::StallDetector;
use goat_testcluster::observe::witness::{TaskRun, Witness};
use tokio::time::Instant;

use super::environment::Environment;
use super::stress::{self, Stress};
use super::{PositiveControl, fault_schedule, positive_control};

const QUIET_PERIOD: Duration = Duration::from_secs(5);
const STRESS_PERIOD: Duration = Duration::from_secs(15);
const WRITERS: usize = 3;
const WRITES_PER_S: f64 = 20.0;
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time without an accepted write.
const MAX_WRITE_GAP: Duration = Duration::from_secs(3);
/// Time limit for the cluster to be healthy after the stress.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// After a stall of this length, elections may happen without a fault.
const MAX_STALL_MS: u64 = 250;

/// The observers of a healed cluster.
pub struct LivenessChecks<'a> {
    pub environment: &'a Environment<'a>,
    pub checks: &'a Checks,
    pub witness: &'a Witness,
    pub stall_detector: &'a StallDetector,
    /// [`PositiveControl::FrozenLeader`] is applied in the quiet period.
    pub control: Option<PositiveControl>,
}

impl LivenessChecks<'_> {
    /// Returns all violations.
    ///
    /// # Errors
    /// If the cluster cannot be observed, or is not healthy again after the stress.
    pub async fn run(&self, seed: u64) -> anyhow::Result<Vec<String>> {
        let recorder = Recorder::start(&self.environment.client, WRITERS, WRITES_PER_S);
        let observed = self.observe_all(&recorder, seed).await;
        // The writers must end in any case, since the next checks compare the managers' states.
        let report = recorder.finish().await?;
        let mut violations = observed?;
        violations.extend(report.violations);
        self.checks.wait_until_healthy(RECOVERY_TIMEOUT).await?;
        Ok(violations)
    }

    /// Observes the quiet period and the stress.
    async fn observe_all(&self, recorder: &Recorder, seed: u64) -> anyhow::Result<Vec<String>> {
        recorder.first_write_after(Instant::now(), FIRST_WRITE_TIMEOUT).await?;
        let control = async {
            match self.control {
                Some(PositiveControl::FrozenLeader) => positive_control::freeze_leader(self.environment).await,
                _ => Ok(()),
            }
        };
        let (quiet, controlled) = futures::future::join(self.observe(recorder, &[], QUIET_PERIOD), control).await;
        controlled?;
        let mut violations = quiet?;
        violations.extend(self.observe(recorder, &fault_schedule::final_stress(seed), STRESS_PERIOD).await?);
        Ok(violations)
    }

    /// Observes one period under stress.
    async fn observe(&self, recorder: &Recorder, stress: &[Stress], length: Duration) -> anyhow::Result<Vec<String>> {
        let Self { environment, witness, stall_detector, .. } = self;
        let kinds: Vec<_> = stress.iter().map(ToString::to_string).collect();
        let what = if kinds.is_empty() { "quiet period".to_owned() } else { kinds.join(" and ") };
        environment.record(format!("begins: {what}"));
        let (before, since_ms) = (witness.task_runs(), now_ms());
        let layout = environment.cluster.layout();
        let period = Period::begin(&environment.client, layout, &environment.members()).await?;
        let end = Instant::now() + length;
        let applied = stress.iter().enumerate().map(|(nth, stress)| {
            // The faults of the schedule have low numbers.
            stress::apply_stress(environment, usize::MAX - nth, *stress, tokio::time::sleep_until(end))
        });
        let observed = async {
            tokio::time::sleep_until(end).await;
            let liveness = period.end(&environment.client, recorder).await;
            (liveness, witness.task_runs())
        };
        let (applied, (liveness, after)) = futures::future::join(futures::future::join_all(applied), observed).await;
        applied.into_iter().collect::<anyhow::Result<Vec<()>>>()?;
        let liveness = liveness?;
        environment.record(format!("{what}: {}", liveness.summary));
        let mut violations = liveness.violations;
        if liveness.write_gap > MAX_WRITE_GAP {
            violations
                .push(format!("no write was accepted for {:?}, the limit is {MAX_WRITE_GAP:?}", liveness.write_gap));
        }
        violations.extend(changed_runs(&before, &after));
        if stall_detector.stalls().iter().any(|stall| stall.at_ms >= since_ms && stall.ms >= MAX_STALL_MS) {
            environment.record(format!("{what}: not checked, because the machine was stalled: {violations:?}"));
            return Ok(Vec::new());
        }
        Ok(violations
            .into_iter()
            .map(|violation| format!("after everything was healed, {what}: {violation}"))
            .collect())
    }
}

/// Describes the instances that started or ended between two observations.
fn changed_runs(before: &[TaskRun], after: &[TaskRun]) -> Vec<String> {
    // The exact time of an end that was already known may have been added since.
    let is_known = |run: &TaskRun| before.iter().any(|old| (&old.task, old.is_alive()) == (&run.task, run.is_alive()));
    after.iter().filter(|run| !is_known(run)).map(|run| format!("{} started or ended", run.describe())).collect()
}
