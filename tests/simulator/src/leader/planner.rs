//! The planner's loop: observe changes, plan, propose, and wait for the outcome.

use goat_core::check::check_plan;
use goat_core::orchestrator::Planner;
use goat_core::state::command::{Action, Answer, Command, Outcome, Step};

use crate::invariants::{companions, leaders};
use crate::leader;
use crate::world::{LeaderEvent, Purpose, World, log};

const RETRY_MS: u64 = 100;
/// Maximum number of consecutive plans without any other command. More of them mean that the planner never finishes.
const MAX_CONSECUTIVE_PLANS: u32 = 300;
/// One plan in so many is checked, because a check takes longer than planning.
const PLANS_PER_CHECK: u64 = 4;

pub(crate) fn wake_planner(world: &mut World, manager: usize, wait_ms: u64) {
    let at_ms = world.now_ms + wait_ms;
    let Some(leadership) = world.leadership(manager) else { return };
    if leadership.is_planning || leadership.next_plan_ms <= at_ms {
        return;
    }
    leadership.next_plan_ms = at_ms;
    world.schedule_for_leader(manager, wait_ms, LeaderEvent::Planner);
}

pub(crate) fn run_planner(world: &mut World, manager: usize) {
    let (now_ms, replica) = (world.now_ms, &mut world.managers[manager]);
    let wall_ms = replica.wall_ms(now_ms);
    let Some(leadership) = replica.leadership.as_deref_mut() else { return };
    if leadership.is_planning {
        return;
    }
    leadership.next_plan_ms = u64::MAX;
    while let Some(changes) = leadership.changes.pop_front() {
        leadership.planner.observe(&replica.state, &changes);
    }
    let has_work = leadership.planner.has_work(wall_ms);
    let plan = leadership.planner.plan(&replica.state, wall_ms, world.random.draw());
    let is_idle = plan.is_empty() && !leadership.planner.has_work(wall_ms);
    if is_idle && let Some(problem) = leaders::check_drains(&replica.state) {
        return world.fail(format!("m{manager} has nothing to plan, but {problem}"));
    }
    if !has_work && plan.is_empty() {
        // Only a deadline is pending; an empty plan contains it.
        return sleep_until(world, manager, plan.wake_at_ms);
    }
    let (is_checked, term) = (world.random.once_in(PLANS_PER_CHECK), leadership.term);
    if is_checked && let Some(violation) = check_plan(&replica.state, &plan).first() {
        return world.fail(format!("m{manager} made an invalid plan: {violation}"));
    }
    if let Some(problem) = companions::check_plan(&replica.state, &plan.steps, &mut world.coverage) {
        return world.fail(format!("m{manager} breaks a promise: {problem}"));
    }
    if plan.is_empty() {
        return sleep_until(world, manager, plan.wake_at_ms);
    }
    world.checker.consecutive_plans += 1;
    if world.checker.consecutive_plans > MAX_CONSECUTIVE_PLANS {
        return world.fail(format!("the planner never finishes: {plan}"));
    }
    if let Some(leadership) = world.leadership(manager) {
        leadership.is_planning = true;
    }
    world.coverage.add("plan steps", plan.steps.len() as u64);
    count_steps(world, &plan.steps);
    let command = Command { now_ms: plan.at_ms, request: None, action: Action::Plan { steps: plan.steps } };
    log::propose(world, manager, term, command, Purpose::Plan);
}

/// Whether the leader has a plan in flight, or work to plan.
pub(crate) fn is_planning(world: &World) -> bool {
    let replica = &world.managers[world.raft.leader];
    let wall_ms = replica.wall_ms(world.now_ms);
    replica.leadership.as_ref().is_none_or(|leadership| {
        leadership.is_planning || !leadership.changes.is_empty() || leadership.planner.has_work(wall_ms)
    })
}

fn sleep_until(world: &mut World, manager: usize, wake_at_ms: Option<u64>) {
    if let Some(at_ms) = wake_at_ms {
        let wait_ms = world.managers[manager].real_ms_of_wall(at_ms).saturating_sub(world.now_ms);
        wake_planner(world, manager, wait_ms.clamp(1, 30_000));
    }
}

pub(super) fn on_plan_applied(world: &mut World, manager: usize, outcome: &Outcome) {
    if let Outcome::Done(Answer::Counted { stale, .. }) = outcome
        && *stale > 0
    {
        world.coverage.count("plans on an outdated state");
    }
    if let Some(leadership) = world.leadership(manager) {
        leadership.is_planning = false;
    }
    wake_planner(world, manager, 1);
}

/// Starts with a new planner, because it is not known whether the plan took effect.
pub(super) fn plan_failed(world: &mut World, manager: usize) {
    let policy = leader::plan_policy(world);
    let replica = &mut world.managers[manager];
    if let Some(leadership) = replica.leadership.as_deref_mut() {
        leadership.planner = Planner::new(&replica.state, policy);
        (leadership.is_planning, leadership.next_plan_ms) = (false, u64::MAX);
        leadership.changes.clear();
    }
    wake_planner(world, manager, RETRY_MS);
}

fn count_steps(world: &mut World, steps: &[Step]) {
    use goat_core::model::{Cause, UpdateOrder};
    for step in steps {
        match step {
            Step::CreateTask(new) => {
                world.coverage.count("tasks created");
                let starts_first = new.handover.is_some_and(|handover| handover.order == UpdateOrder::StartFirst);
                world.coverage.add("successors that started first", starts_first.into());
                if new.cause == Cause::NodeLost {
                    world.coverage.count("tasks moved");
                }
            }
            Step::SetDesired { cause: Cause::Drain, .. } => world.coverage.count("tasks drained"),
            Step::SetDesired { cause: Cause::Update, .. } => world.coverage.count("tasks replaced by an update"),
            Step::CompleteUpdate { .. } => world.coverage.count("updates completed"),
            Step::StartRun { .. } | Step::FollowSchedule { .. } => world.coverage.count("scheduled runs started"),
            Step::FinishRun { .. } => world.coverage.count("runs finished"),
            Step::FailUpdate { error, .. } if error.starts_with("no progress") => {
                world.coverage.count("updates past their deadline")
            }
            Step::FailUpdate { .. } => world.coverage.count("updates failed"),
            _ => {}
        }
    }
}
