//! Runs that a schedule starts.

use super::*;

pub(super) fn scheduled(cron: &str, overlap: Overlap) -> ServiceSpec {
    let schedule =
        Schedule { cron: cron.into(), time_zone: "Europe/Berlin".into(), overlap, start_deadline_ms: HOUR_MS };
    job(1, Job { schedule: Some(schedule), ..Job::default() })
}

#[test]
fn a_scheduled_run_starts_once_whatever_leaders_propose() {
    let mut leader = leader_with(scheduled("0 * * * *", Overlap::Forbid));
    assert_eq!(states(&leader), [], "the first run waits for its time");
    leader.advance_clock(HOUR_MS);
    leader.elect();
    let first = leader.plan();
    assert!(matches!(first.steps[..], [Step::FollowSchedule { .. }]), "{first}");
    leader.carry_out(first.clone());
    leader.carry_out(first);
    leader.run_workers();
    assert_eq!((live(&leader), states(&leader)), (1, vec![RunState::Running]));
}

#[test]
fn a_run_that_is_late_is_made_up_for_within_its_deadline() {
    let mut leader = leader_with(scheduled("0 3 * * *", Overlap::Forbid));
    leader.run_workers_after(5 * 24 * HOUR_MS);
    assert_eq!(states(&leader), [RunState::Missed], "only the last time counts");
    let due_ms = leader.state.runs(JOB)[0].due_at_ms.expect("it was scheduled");
    leader.now_ms = due_ms + 24 * HOUR_MS + HOUR_MS / 2;
    leader.elect();
    leader.run_workers();
    assert_eq!(states(&leader), [RunState::Missed, RunState::Running]);
}

#[test]
fn a_schedule_skips_or_replaces_a_run_in_progress() {
    for (overlap, expected) in [
        (Overlap::Forbid, [RunState::Running, RunState::Skipped]),
        (Overlap::Replace, [RunState::Replaced, RunState::Running]),
    ] {
        let mut leader = leader_with(scheduled("0 * * * *", overlap));
        for _ in 0..2 {
            leader.run_workers_after(HOUR_MS);
        }
        assert_eq!((live(&leader), states(&leader)), (1, expected.to_vec()));
        for _ in 0..2 * MAX_RUNS {
            leader.run_workers_after(HOUR_MS);
        }
        assert_eq!(leader.state.runs(JOB).len(), MAX_RUNS);
        assert!(leader.state.active_run(JOB).is_some(), "the run in progress is kept");
    }
}

#[test]
fn a_changed_schedule_counts_from_the_change_on() {
    let mut leader = leader_with(scheduled("0 * * * *", Overlap::Forbid));
    leader.run_workers_after(HOUR_MS);
    // This schedule was due five minutes ago, after the last run had started.
    let minute = (leader.now_ms / 60_000 - 5) % 60;
    leader.update(JOB, |spec| {
        let job = spec.job.get_or_insert_default();
        job.schedule.get_or_insert_default().cron = format!("{minute} * * * *");
    });
    leader.run_workers();
    assert_eq!(states(&leader), [RunState::Running]);
}

#[test]
fn all_tasks_of_a_run_have_the_same_spec() {
    let mut leader = leader_with(scheduled("0 * * * *", Overlap::Forbid));
    leader.run_workers_after(HOUR_MS);
    leader.update(JOB, |spec| drop(spec.env.insert("A".into(), "1".into())));
    leader.run_workers();
    end(&mut leader, 1, TaskState::Failed);
    let env = |leader: &Leader| leader.state.spec_of(leader.newest(JOB, 1)).expect("it is stored").env.len();
    assert_eq!((leader.newest(JOB, 1).attempt, env(&leader)), (2, 0));
    end(&mut leader, 1, TaskState::Complete);
    leader.run_workers_after(HOUR_MS);
    assert_eq!((leader.newest(JOB, 1).attempt, env(&leader)), (3, 1), "the next run uses the new spec");
}

/// Three years with a new leader every few hours, whose clock is wrong by up to two hours.
#[test]
fn each_scheduled_time_has_exactly_one_run_in_1000_days() {
    for (seed, cron) in [(1, "30 2 * * *"), (2, "0 */6 * * *"), (3, "15 2,14 * * 1-5")] {
        let mut random = Random(seed);
        let mut spec = scheduled(cron, Overlap::Forbid);
        let schedule = spec.job.as_mut().and_then(|job| job.schedule.as_mut()).expect("it has a schedule");
        schedule.start_deadline_ms = 12 * HOUR_MS;
        let schedule = schedule.clone();
        let mut leader = Leader::new();
        leader.now_ms = 1_767_225_600_000;
        leader.node(1, roomy());
        leader.service(1, spec);
        let (begin_ms, mut true_ms, mut runs) = (leader.now_ms, leader.now_ms, BTreeMap::new());
        while true_ms < begin_ms + 1_000 * 24 * HOUR_MS {
            true_ms += random.below(3 * HOUR_MS);
            if random.once_in(3) {
                leader.elect();
                leader.now_ms = (true_ms + random.below(4 * HOUR_MS)).saturating_sub(2 * HOUR_MS);
            } else {
                leader.now_ms = leader.now_ms.max(true_ms);
            }
            leader.run_workers();
            if leader.state.active_run(JOB).is_some() {
                end(&mut leader, 1, TaskState::Complete);
            }
            for run in leader.state.runs(JOB) {
                runs.insert(run.number, (run.due_at_ms.expect("only the schedule starts runs"), run.state));
            }
        }
        let timetable = Timetable::new(&schedule).expect("a valid schedule");
        let mut due_ms = begin_ms;
        for (due_at_ms, state) in runs.values() {
            due_ms = timetable.next_after(due_ms).expect("it always occurs again");
            assert_eq!((*due_at_ms, *state), (due_ms, RunState::Complete), "{cron}");
        }
        assert!(timetable.next_after(due_ms) > Some(true_ms), "{cron}: the last run is missing");
        assert!(runs.len() > 600, "{} runs", runs.len());
    }
}

#[test]
fn overlapping_runs_have_their_own_slots_and_end_separately() {
    let mut leader =
        leader_with(ServiceSpec { mode: Mode::Replicated { replicas: 2 }, ..scheduled("0 * * * *", Overlap::Allow) });
    let next_hour = |leader: &mut Leader| {
        leader.advance_clock(HOUR_MS);
        leader.elect();
        leader.run_workers();
    };
    (0..2).for_each(|_| next_hour(&mut leader));
    assert_eq!([1, 2, 3, 4].map(|slot| leader.newest(JOB, slot).run), [1, 1, 2, 2]);
    leader.done(Action::ScaleService { id: JOB, replicas: 1 });
    (1..=2).for_each(|slot| end(&mut leader, slot, TaskState::Complete));
    assert_eq!((live(&leader), states(&leader)), (2, vec![RunState::Complete, RunState::Running]));
    next_hour(&mut leader);
    assert_eq!((live(&leader), leader.newest(JOB, 1).run), (3, 3), "free slots are used again");
    (0..MAX_ACTIVE_RUNS).for_each(|_| next_hour(&mut leader));
    assert_eq!(
        (leader.state.active_runs(JOB).count(), states(&leader).pop()),
        (MAX_ACTIVE_RUNS, Some(RunState::Skipped))
    );
    leader.done(Action::StopRun { id: JOB });
    leader.run_workers();
    assert_eq!(live(&leader), 0);
}
