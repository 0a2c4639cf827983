//! Drills that cut links for a while, and measure which task instances stop and which are replaced.

use std::time::Duration;

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use tokio::time::Instant;

use super::Drill;
use super::context::DrillContext;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::Error;
use crate::observe::liveness::wait_for_direct_sessions;
use crate::observe::witness::{ended_ms, refilled_ms};

/// Range of random cut durations.
const LENGTH_S: std::ops::RangeInclusive<u64> = 5..=60;
const MANAGERS_CUT_S: u64 = 10;
const WORKERS_CUT_S: u64 = 15;
/// Longer than the default lease of 2.5 s.
const RELAY_STEP_S: u64 = 4;

/// The direction of a cut, relative to the isolated members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CutDirection {
    Both,
    Outbound,
    Inbound,
}

impl CutDirection {
    const ALL: [Self; 3] = [Self::Both, Self::Outbound, Self::Inbound];

    const fn text(self) -> &'static str {
        match self {
            Self::Both => "both directions",
            Self::Outbound => "outbound",
            Self::Inbound => "inbound",
        }
    }
}

/// Isolates one worker from all other members.
pub(super) async fn worker(ctx: &mut DrillContext, drill: Drill) -> Result<Measurements, Error> {
    let victim = vec![ctx.pick_worker()?];
    let drawn_s = ctx.rng.random_range(LENGTH_S);
    let direction = match drill {
        Drill::WorkerCutOutbound => CutDirection::Outbound,
        Drill::WorkerCutInbound => CutDirection::Inbound,
        Drill::RandomCuts => random_direction(&mut ctx.rng),
        _ => CutDirection::Both,
    };
    ctx.exemptions.lost_nodes.clone_from(&victim);
    let others = ctx.others(&victim);
    cut_for(ctx, (&victim, &others), direction, ctx.failure_duration(drawn_s)).await
}

fn random_direction(rng: &mut impl Rng) -> CutDirection {
    *CutDirection::ALL.choose(rng).unwrap_or(&CutDirection::Both)
}

/// Cuts the links between a worker and the leader only, which must have no effect on tasks. Afterwards, the worker
/// must leave its relay.
pub(super) async fn worker_from_leader(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = vec![ctx.pick_worker()?];
    let leader = vec![ctx.client().status().await?.leader];
    let measured = cut_for(ctx, (&victim, &leader), CutDirection::Both, ctx.failure_duration(WORKERS_CUT_S)).await?;
    wait_for_direct_sessions(ctx.control().layout()).await?;
    ctx.timeline.record("no session is relayed");
    Ok(measured)
}

/// Cuts a worker from the leader. Meanwhile, kills each follower for a while, one of which relays the worker's session, and
/// restarts the agent. None of this must have an effect on tasks.
pub(super) async fn relays(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = vec![ctx.pick_worker()?];
    let leader = vec![ctx.client().status().await?.leader];
    let followers: Vec<_> = ctx.managers().into_iter().filter(|manager| !leader.contains(manager)).collect();
    let step = ctx.failure_duration(RELAY_STEP_S);
    cut(ctx, (&victim, &leader), CutDirection::Both, step * (followers.len() as u32 + 2)).await?;
    tokio::time::sleep(step).await;
    for follower in followers {
        ctx.control().kill(&follower, false).await?;
        ctx.timeline.record(format!("killed {follower}"));
        tokio::time::sleep(step).await;
        ctx.control().start(&follower).await?;
        ctx.wait_until_healthy().await?;
    }
    ctx.control().kill(&victim[0], false).await?;
    ctx.control().start(&victim[0]).await?;
    ctx.timeline.record(format!("restarted the agent of {}", victim[0]));
    measure_and_heal(ctx, &victim, Instant::now() + step).await
}

/// Isolates two of three workers together. Single-instance tasks may keep running there.
pub(super) async fn workers(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut victims = vec![ctx.pick_worker()?];
    victims.extend(ctx.workers().into_iter().find(|worker| !victims.contains(worker)));
    ctx.exemptions.lost_nodes.clone_from(&victims);
    ctx.exemptions.may_double_isolated = true;
    let others = ctx.others(&victims);
    cut_for(ctx, (&victims, &others), CutDirection::Both, ctx.failure_duration(WORKERS_CUT_S)).await
}

/// Isolates the leader and a worker together. The other members must continue without them.
pub(super) async fn minority(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = vec![ctx.pick_worker()?];
    ctx.exemptions.lost_nodes.clone_from(&victim);
    with_leader(ctx, victim, WORKERS_CUT_S).await
}

/// Isolates the leader, with `with_workers` together with all workers.
pub(super) async fn leader(ctx: &mut DrillContext, with_workers: bool) -> Result<Measurements, Error> {
    let companions = if with_workers { ctx.workers() } else { Vec::new() };
    if with_workers {
        ctx.exemptions.may_stop.push(OnDisconnect::Stop);
    }
    with_leader(ctx, companions, MANAGERS_CUT_S).await
}

async fn with_leader(ctx: &mut DrillContext, companions: Vec<String>, default_s: u64) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let mut ones = vec![status.leader.clone()];
    ones.extend(companions.iter().cloned());
    let others = ctx.others(&ones);
    let until = cut(ctx, (&ones, &others), CutDirection::Both, ctx.failure_duration(default_s)).await?;
    let began = ctx.timeline.started_at();
    let accepted = ctx.wait_for_failover(&status, began).await?;
    let mut measured = vec![("cut to next accepted write", accepted)];
    measured.extend(measure_and_heal(ctx, &companions, until).await?);
    Ok(measured)
}

/// Cuts the links for `length` and measures the effect on the tasks of the first side.
async fn cut_for(
    ctx: &mut DrillContext,
    sides: (&[String], &[String]),
    direction: CutDirection,
    length: Duration,
) -> Result<Measurements, Error> {
    let until = cut(ctx, sides, direction, length).await?;
    measure_and_heal(ctx, sides.0, until).await
}

/// Cuts the links. Returns the time at which they must be restored.
async fn cut(
    ctx: &mut DrillContext,
    (ones, others): (&[String], &[String]),
    direction: CutDirection,
    length: Duration,
) -> Result<Instant, Error> {
    let began = ctx.restart_clock();
    let control = ctx.control();
    let links = match direction {
        CutDirection::Both => control.cut(ones, others, false).await?,
        CutDirection::Outbound => control.cut(ones, others, true).await?,
        CutDirection::Inbound => control.cut(others, ones, true).await?,
    };
    ctx.timeline.record(format!(
        "isolated {} from {} ({links} links, {}) for {} s",
        ones.join(" and "),
        others.join(", "),
        direction.text(),
        length.as_secs()
    ));
    Ok(began + length)
}

async fn measure_and_heal(ctx: &mut DrillContext, lost: &[String], until: Instant) -> Result<Measurements, Error> {
    tokio::time::sleep_until(until).await;
    let start_ms = ctx.timeline.start_unix_ms();
    let mut measured = Vec::new();
    for on_disconnect in OnDisconnect::ALL {
        let task_runs = ctx.task_runs_of(on_disconnect)?;
        // Tasks of workers that were not considered lost are not replaced.
        let was_held = task_runs.iter().any(|task_run| lost.contains(&task_run.node) && task_run.is_alive_at(start_ms));
        let replaced = was_held.then(|| refilled_ms(&task_runs, lost, start_ms)).flatten();
        let ended = was_held.then(|| ended_ms(&task_runs, lost, start_ms)).flatten();
        for (name, text, at_ms) in [
            (on_disconnect.stopped_label(), "all old instances have ended", ended),
            (on_disconnect.replaced_label(), "all slots are running on other nodes", replaced),
        ] {
            if let Some(at_ms) = at_ms {
                ctx.timeline.record_unix_ms(at_ms, format!("{text} ({on_disconnect})"));
                measured.push((name, ctx.since_ms(at_ms)));
            }
        }
    }
    ctx.check_kept_tasks(lost)?;
    let healed = Instant::now();
    ctx.control().heal().await?;
    ctx.timeline.record("links restored");
    ctx.wait_until_healthy().await?;
    measured.push(("fault removed to healthy", healed.elapsed().as_secs_f64() * 1e3));
    Ok(measured)
}
