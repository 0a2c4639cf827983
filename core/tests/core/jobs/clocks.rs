//! Schedules after the clock of a leader was wrong.

use super::schedules::scheduled;
use super::*;

const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

/// Sets the leader's clock, completes the run that starts, and returns its scheduled time.
fn run_at(leader: &mut Leader, wall_ms: u64) -> Option<u64> {
    leader.now_ms = wall_ms;
    leader.elect();
    leader.run_workers();
    let due_at_ms = leader.state.active_run(JOB)?.due_at_ms;
    end(leader, 1, TaskState::Complete);
    leader.assert_settled();
    due_at_ms
}

#[test]
fn a_schedule_continues_after_a_clock_was_ahead_and_repeats_no_time() {
    let mut leader = leader_with(scheduled("0 * * * *", Overlap::Forbid));
    assert_eq!(run_at(&mut leader, HOUR_MS), Some(HOUR_MS));
    for hour in 0..30 {
        assert_eq!(run_at(&mut leader, YEAR_MS + hour * HOUR_MS), Some(YEAR_MS + hour * HOUR_MS));
    }
    assert_eq!(run_at(&mut leader, HOUR_MS + 1), None);
    let service = leader.service_row(JOB);
    assert_eq!(leader.state.next_run_ms(service), Some(2 * HOUR_MS));
    for hour in 2..30 {
        assert_eq!(run_at(&mut leader, hour * HOUR_MS), Some(hour * HOUR_MS));
    }
    for had_its_run_ms in [3 * HOUR_MS, YEAR_MS, YEAR_MS + 29 * HOUR_MS] {
        assert_eq!(run_at(&mut leader, had_its_run_ms), None);
    }
    assert_eq!(run_at(&mut leader, YEAR_MS + 30 * HOUR_MS), Some(YEAR_MS + 30 * HOUR_MS));
}

#[test]
fn a_job_that_is_created_while_the_replicated_clock_is_ahead_follows_the_wall_clock() {
    let mut leader = Leader::new();
    leader.now_ms = YEAR_MS;
    leader.nodes(1);
    leader.start(1, scheduled("0 * * * *", Overlap::Forbid));
    // The same leader continues, as a manager does: it plans with the replicated time, and knows the wall clock's lag.
    leader.planner.set_wall_clock_lag(YEAR_MS - HOUR_MS / 2);
    leader.run_workers();
    assert_eq!(states(&leader), []);
    leader.run_workers_after(HOUR_MS / 2);
    assert_eq!(leader.state.active_run(JOB).and_then(|run| run.due_at_ms), Some(HOUR_MS));
}
