//! Drills with failing workloads: crashes, excessive memory use, and insufficient capacity.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;

use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use crate::Error;
use crate::observe::witness::{TaskRun, overlaps};
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of attempts before the leader is killed, and at the end.
const ATTEMPTS: [usize; 2] = [4, 6];
const FIRST_WAIT_MS: u64 = 500;
const MIB: u64 = 1 << 20;
/// Most of a worker's 16,000.
const TASK_CPU_MILLIS: u64 = 15_000;
/// How long a task without capacity is observed.
const PENDING_TIME: Duration = Duration::from_secs(2);

/// A service that exits immediately after its start. The delay between attempts must grow, also across a leader change.
pub(super) async fn crash_loop(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("crash", 1)?;
    spec.args = vec!["--crash-at-start".into(), "3".into()];
    let restart = v1::RestartPolicy { condition: "always".into(), delay_ms: Some(FIRST_WAIT_MS), ..Default::default() };
    spec.restart = Some(restart);
    ctx.restart_clock();
    let name = ctx.client().create_service(spec).await?.name;
    ctx.timeline.record("created a service that crashes at its start");
    wait_for_attempts(ctx, &name, ATTEMPTS[0]).await?;
    let status = ctx.client().status().await?;
    let killed = Instant::now();
    ctx.control().kill(&status.leader, false).await?;
    ctx.timeline.record(format!("SIGKILL {} (leader) before attempt {}", status.leader, ATTEMPTS[0] + 1));
    ctx.wait_for_failover(&status, killed).await?;
    wait_for_attempts(ctx, &name, ATTEMPTS[1]).await?;
    ctx.control().start(&status.leader).await?;
    let tasks = ctx.tasks_of(&name).await?;
    let task_runs = ctx.extra_task_runs(&name)?;
    let (late_ms, violations) = check_attempts(&tasks, &task_runs);
    ctx.violations.extend(violations);
    ctx.client().remove_service(&name).await?;
    Ok(vec![("attempt after its scheduled time, maximum", late_ms)])
}

/// Waits until the service has had `count` instances.
pub(super) async fn wait_for_attempts(ctx: &DrillContext, service: &str, count: usize) -> Result<(), Error> {
    let counted = |task_runs: &[TaskRun]| {
        let own = task_runs.iter().filter(|task_run| task_run.service == service).count();
        (own >= count).then_some(())
    };
    let found = ctx.witness()?.until(TIMEOUT, counted).await;
    found.ok_or_else(|| {
        Error::failed(format!("{service} had fewer than {count} attempts in {} s", TIMEOUT.as_secs()))
    })?;
    ctx.timeline.record(format!("attempt {count}"));
    Ok(())
}

/// Returns the largest delay of an attempt, and all violations: duplicate, early or missing attempts, and decreasing
/// delays.
fn check_attempts(tasks: &[v1::Task], task_runs: &[TaskRun]) -> (f64, Vec<String>) {
    let mut violations: Vec<_> = overlaps(task_runs, u64::MAX).iter().map(|overlap| overlap.describe()).collect();
    let mut tasks: Vec<_> = tasks.iter().collect();
    tasks.sort_by_key(|task| task.attempt);
    let mut late_ms = 0;
    for task in &tasks {
        let of_it: Vec<_> = task_runs.iter().filter(|task_run| task_run.task == task.id).collect();
        if of_it.len() > 1 {
            violations.push(format!("attempt {} ran {} times", task.attempt, of_it.len()));
        }
        if of_it.is_empty() && task.started_at_ms.is_some() {
            violations.push(format!("attempt {} was reported as started but was not observed", task.attempt));
        }
        for task_run in of_it {
            if task_run.from_ms < task.not_before_ms {
                violations.push(format!(
                    "attempt {} was {} ms early",
                    task.attempt,
                    task.not_before_ms - task_run.from_ms
                ));
            }
            if task.not_before_ms > task.created_at_ms {
                late_ms = late_ms.max(task_run.from_ms.saturating_sub(task.not_before_ms));
            }
        }
    }
    for pair in tasks.windows(2) {
        if pair[1].attempt != pair[0].attempt + 1 {
            violations.push(format!("attempt {} is followed by attempt {}", pair[0].attempt, pair[1].attempt));
        }
    }
    let waits: Vec<_> = tasks.iter().map(|task| task.not_before_ms.saturating_sub(task.created_at_ms)).collect();
    if let Some(pair) = waits.windows(2).find(|pair| pair[1] < pair[0]) {
        violations.push(format!("the delays decrease: {} ms after {} ms", pair[1], pair[0]));
    }
    (late_ms as f64, violations)
}

/// Creates a service that is restarted once, and waits until both attempts have failed. Returns them, and the time in ms.
pub(super) async fn fail_twice(ctx: &mut DrillContext, spec: v1::ServiceSpec) -> Result<(Vec<v1::Task>, f64), Error> {
    let restart = v1::RestartPolicy { condition: "on-failure".into(), max_attempts: Some(1), ..Default::default() };
    let began = ctx.restart_clock();
    let name = ctx.client().create_service(v1::ServiceSpec { restart: Some(restart), ..spec }).await?.name;
    let given_up = |tasks: &[v1::Task]| {
        let ended: Vec<_> = tasks.iter().filter(|task| task.state == "failed").cloned().collect();
        (ended.len() >= 2).then_some(ended)
    };
    let failed = ctx.wait_for_tasks(&name, "has not failed twice", given_up).await?;
    Ok((failed, began.elapsed().as_secs_f64() * 1e3))
}

/// A task that exceeds its memory limit. It must be killed, reported as such, restarted once, and then given up.
pub(super) async fn oom(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("oom", 1)?;
    spec.args = vec!["--eat-memory".into(), "256".into()];
    spec.limits = Some(v1::Resources { memory_bytes: 64 * MIB, ..Default::default() });
    let name = spec.name.clone();
    let (failed, took_ms) = fail_twice(ctx, spec).await?;
    let reasons: Vec<_> = failed.into_iter().map(|task| task.reason).collect();
    ctx.timeline.record(format!("failed twice: {}", reasons.join(", ")));
    if reasons.iter().any(|reason| reason != "oom-killed") {
        ctx.violations.push(format!("the reasons are {} instead of oom-killed", reasons.join(" and ")));
    }
    if ctx.extra_task_runs(&name)?.len() != 2 {
        ctx.violations
            .push(format!("{} instances ran, but only one restart was allowed", ctx.extra_task_runs(&name)?.len()));
    }
    ctx.client().remove_service(&name).await?;
    Ok(vec![("created to failed twice", took_ms)])
}

/// All capacity is reserved. A further task must stay pending with a reason, and run as soon as there is capacity.
pub(super) async fn no_room(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let workers = u32::from(ctx.control().layout().workers);
    let reserve = |cpu_millis| Some(v1::Resources { cpu_millis, ..Default::default() });
    let mut filler = ctx.extra_spec("filler", workers)?;
    filler.reservations = reserve(TASK_CPU_MILLIS);
    let mut late = ctx.extra_spec("late", 1)?;
    late.reservations = reserve(TASK_CPU_MILLIS);
    let (filler_name, late_name) = (filler.name.clone(), late.name.clone());
    ctx.restart_clock();
    ctx.client().create_service(filler).await?;
    wait_for_attempts(ctx, &filler_name, workers as usize).await?;
    ctx.client().create_service(late).await?;
    let pending = |tasks: &[v1::Task]| tasks.iter().find(|task| task.state == "pending").map(|task| task.id.clone());
    let task = ctx.wait_for_tasks(&late_name, "has no pending task", pending).await?;
    wait_for_pending_reason(ctx, &task, workers).await?;
    tokio::time::sleep(PENDING_TIME).await;
    if !ctx.extra_task_runs(&late_name)?.is_empty() {
        ctx.violations.push(format!("{late_name} ran although there was no capacity"));
    }
    let freed = ctx.restart_clock();
    ctx.client().scale_service(&filler_name, workers - 1).await?;
    ctx.timeline.record_at(freed, format!("scaled {filler_name} down by one"));
    wait_for_attempts(ctx, &late_name, 1).await?;
    let from_ms = ctx.extra_task_runs(&late_name)?.first().map_or(0, |task_run| task_run.from_ms);
    for name in [&filler_name, &late_name] {
        ctx.client().remove_service(name).await?;
    }
    Ok(vec![("scale down to pending task running", ctx.since_ms(from_ms))])
}

/// Waits until the managers report insufficient CPU for every worker.
async fn wait_for_pending_reason(ctx: &DrillContext, task: &str, workers: u32) -> Result<(), Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let detail = ctx.client().task(task).await?;
        let lacking = detail.filters.iter().find(|count| count.filter == "cpu");
        if let Some(count) = lacking.filter(|count| count.nodes == workers) {
            ctx.timeline.record(format!("the task is pending; {} nodes: {}", count.nodes, count.text));
            return Ok(());
        }
        let counts: Vec<_> = detail.filters.iter().map(|count| format!("{}: {}", count.filter, count.nodes)).collect();
        patience.pause(format!("{task} does not report insufficient CPU: [{}]", counts.join(", "))).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(attempt: u32, created_at_ms: u64, not_before_ms: u64) -> v1::Task {
        let id = format!("t{attempt}");
        v1::Task { id, attempt, created_at_ms, not_before_ms, started_at_ms: Some(1), ..Default::default() }
    }

    fn task_run(task: &str, from_ms: u64, until_ms: u64) -> TaskRun {
        let (service, node) = ("crash".into(), "w1".into());
        TaskRun { service, slot: 1, node, task: task.into(), from_ms, until_ms: Some(until_ms) }
    }

    #[test]
    fn attempts_are_checked_against_their_scheduled_times() {
        let tasks = [attempt(1, 0, 0), attempt(2, 20, 520), attempt(3, 540, 1_540)];
        let good = [task_run("t1", 5, 10), task_run("t2", 530, 535), task_run("t3", 1_545, 1_550)];
        assert_eq!(check_attempts(&tasks, &good), (10.0, vec![]));
        let doubled = [task_run("t1", 5, 10), task_run("t2", 519, 535), task_run("t2", 600, 610)];
        assert_eq!(
            check_attempts(&tasks, &doubled).1,
            [
                "attempt 2 ran 2 times",
                "attempt 2 was 1 ms early",
                "attempt 3 was reported as started but was not observed"
            ]
        );
        let tasks = [attempt(1, 0, 600), attempt(3, 700, 1_200)];
        let task_runs = [task_run("t1", 600, 610), task_run("t3", 1_200, 1_210)];
        assert_eq!(
            check_attempts(&tasks, &task_runs).1,
            ["attempt 1 is followed by attempt 3", "the delays decrease: 500 ms after 600 ms"]
        );
    }
}
