//! A thousand tasks wait for their restart while leaders change: none is lost, repeated or early.

use std::collections::BTreeMap;

use goat_core::model::{NodeId, Task, TaskState};
use goat_core::plan::Plan;
use goat_core::state::command::{Action, Answer, TaskReport};

use crate::support::{HOUR_MS, Leader, Random, WEB, report_of, spec};

const TASKS: u32 = 1_000;
const STEP_MS: u64 = 100;

/// Every node reports `state` for those of its tasks that `of` selects and that have not reached it.
fn report_all(leader: &mut Leader, state: TaskState, of: impl Fn(&Task) -> bool) {
    leader.settle();
    let mut by_node: BTreeMap<NodeId, Vec<TaskReport>> = BTreeMap::new();
    for task in leader.state.tasks().filter(|task| task.state < state && of(task)) {
        if let Some(node) = task.node {
            by_node.entry(node).or_default().push(report_of(task.id, state, leader.now_ms));
        }
    }
    for (node, reports) in by_node {
        leader.done(Action::ReportTasks { node, reports });
    }
    leader.settle();
}

/// Returns a leader with a thousand slots whose tasks failed twice in a row within a second, and when each slot may
/// restart.
fn in_backoff() -> (Leader, BTreeMap<u32, u64>) {
    let mut wanted = spec("web", TASKS);
    wanted.restart.delay_ms = 5_000;
    let mut leader = Leader::with_service(10, wanted);
    report_all(&mut leader, TaskState::Running, |_| true);
    report_all(&mut leader, TaskState::Failed, |_| true);
    report_all(&mut leader, TaskState::Running, |_| true);
    for tenth in 0..10 {
        report_all(&mut leader, TaskState::Failed, |task| task.slot % 10 == tenth);
        leader.advance_clock(STEP_MS);
    }
    let newest = (1..=TASKS).map(|slot| leader.newest(WEB, slot));
    let waiting = newest.filter(|task| (task.attempt, task.state) == (3, TaskState::Pending));
    let due: BTreeMap<u32, u64> = waiting.map(|task| (task.slot, task.not_before_ms)).collect();
    assert_eq!(due.len(), TASKS as usize);
    (leader, due)
}

/// Elects a new leader, in some cases after a restart from its rows. Returns a plan that the previous leader may still
/// propose.
fn change_leader(leader: &mut Leader, random: &mut Random) -> Plan {
    let late = leader.plan();
    if random.once_in(2) {
        leader.state = leader.reload();
    }
    leader.elect();
    late
}

/// Applies the previous leader's plan before or after the new leader's first plan.
fn settle_with(leader: &mut Leader, late: Plan, random: &mut Random) {
    let steps = late.steps.len() as u32;
    if random.once_in(2) {
        assert_eq!(leader.carry_out(late), Answer::Counted { applied: steps, stale: 0 });
        leader.settle();
    } else {
        leader.settle();
        assert_eq!(leader.carry_out(late), Answer::Counted { applied: 0, stale: steps });
    }
}

#[test]
fn changes_of_leader_neither_lose_nor_repeat_nor_hasten_waiting_restarts() {
    let random = &mut Random(5);
    let (mut leader, due) = in_backoff();
    let (first_ms, last_ms) = (due.values().min().copied(), due.values().max().copied());
    let last_ms = last_ms.expect("all wait");
    assert!(last_ms - first_ms.expect("all wait") > 1_000, "they do not come all at once");
    let (mut came, mut changes, mut midst) = (BTreeMap::new(), 0, 0);
    while leader.now_ms < last_ms {
        leader.advance_clock(STEP_MS);
        if random.once_in(3) {
            changes += 1;
            midst += u32::from(!came.is_empty() && came.len() < due.len());
            let late = change_leader(&mut leader, random);
            settle_with(&mut leader, late, random);
        }
        leader.settle();
        for slot in due.keys().filter(|slot| leader.newest(WEB, **slot).state != TaskState::Pending) {
            came.entry(*slot).or_insert(leader.now_ms);
        }
    }
    assert!(changes > 10 && midst > 2, "{changes} changes of leader, {midst} while some had come and some had not");
    assert_eq!(came.len(), due.len(), "none is lost");
    for (slot, not_before_ms) in &due {
        let early_or_late = came[slot] < *not_before_ms || came[slot] >= not_before_ms + STEP_MS;
        assert!(!early_or_late, "{WEB}.{slot} was due at {not_before_ms} and came at {}", came[slot]);
        let tasks = leader.state.slot(WEB, *slot).iter().filter_map(|id| leader.state.task(*id));
        let attempts: Vec<u32> = tasks.map(|task| task.attempt).collect();
        assert_eq!(attempts, [1, 2, 3], "{WEB}.{slot} has one of each");
    }
    report_all(&mut leader, TaskState::Running, |_| true);
    assert_eq!(leader.state.running(WEB), TASKS);
    leader.assert_settled();
}

/// Returns a leader whose clock is an hour ahead, with a task whose restart time it has recorded.
fn waiting_while_its_clock_is_ahead() -> Leader {
    let mut leader = Leader::with_service(1, spec("web", 1));
    leader.now_ms += HOUR_MS;
    for _ in 0..3 {
        leader.run_workers();
        leader.end_newest(WEB, 1, TaskState::Failed);
        leader.advance_clock(3_000);
    }
    assert_eq!(leader.newest(WEB, 1).state, TaskState::Pending, "it waits");
    leader
}

/// The clock is corrected.
#[test]
fn a_clock_that_is_set_back_by_an_hour_does_not_delay_restarts() {
    let mut leader = waiting_while_its_clock_is_ahead();
    leader.now_ms -= HOUR_MS;
    let plan = leader.plan();
    let wait_ms = plan.wake_at_ms.expect("it waits for a time") - leader.now_ms;
    assert!(plan.is_empty() && wait_ms < 10_000, "as long as it had to: {wait_ms} ms");
    leader.run_workers_after(wait_ms);
    assert_eq!(leader.newest(WEB, 1).state, TaskState::Running);
}

/// The clock of an earlier leader was an hour ahead, and so are the times that it recorded.
#[test]
fn a_new_leader_with_a_clock_an_hour_behind_does_not_delay_restarts() {
    let mut leader = waiting_while_its_clock_is_ahead();
    for _ in 0..3 {
        // Each leader starts later than the previous one, and none has the clock of the first.
        leader.now_ms = leader.now_ms.min(1_100_000) + 60_000;
        leader.elect();
        leader.settle();
        leader.run_workers_after(10_000);
        assert_eq!(leader.newest(WEB, 1).state, TaskState::Running);
        leader.end_newest(WEB, 1, TaskState::Failed);
    }
}
