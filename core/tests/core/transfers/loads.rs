//! Other services wait for a load that they would spoil.

use goat_core::model::backup::BackupMethod;
use goat_core::model::transfer::{BackupReference, KEPT_TRANSFERS, TransferChange, TransferPhase, TransferWork};
use goat_core::model::{FailureAction, Job, Mode, RestartCondition, RunState, ServiceId, ServiceSpec, TaskState};
use goat_core::orchestrator::status::{Convergence, ServiceStatus, SlotStatus};
use goat_core::state::command::Action;
use goat_core::volumes::transfers::{TransferReport, blocker, command_task, plan_report};

use super::backups::{follow_schedule, hourly, scheduled, store};
use super::{DB, SOURCE, TRANSFER, advance_to, phase, report, running};
use crate::support::{HOUR_MS, Leader, Registration, in_utc, plain_spec, restarting};
use crate::volumes::mounting;

fn request_load(leader: &mut Leader) {
    leader.done(crate::files::create("password", 9));
    let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
    let work = TransferWork::Load { backup, command: vec!["load".into()], service: String::new() };
    leader.done(Action::ChangeTransfers(TransferChange::start(TRANSFER, vec!["data".into()], SOURCE, work)));
}

pub fn begin_load(leader: &mut Leader) {
    request_load(leader);
    advance_to(leader, TransferPhase::Copying);
}

#[test]
fn a_step_starts_after_the_load() {
    let mut leader = running(mounting("data", 1));
    begin_load(&mut leader);
    let step =
        leader.start(2, restarting(RestartCondition::No, ServiceSpec { name: "step".into(), ..mounting("data", 1) }));
    assert_eq!(leader.picture(step), ["1 pending -"]);
    report(&mut leader, Ok(()));
    leader.run_workers();
    assert_eq!(leader.picture(step), ["1 running w1"]);
}

#[test]
fn the_owner_of_a_namespace_is_replaced_after_the_load() {
    for mode in [Mode::Replicated { replicas: 1 }, Mode::Global] {
        let mut leader = Leader::new();
        leader.register(Registration::current(SOURCE.bits()));
        let vpn = leader.start(2, ServiceSpec { mode, ..plain_spec("vpn", 1) });
        let mut follower = mounting("data", 1);
        follower.container.namespaces.insert("net".into(), "service:vpn".into());
        leader.start(1, follower);
        begin_load(&mut leader);
        let loading = leader.newest(DB, 1).id;
        leader.update(vpn, |spec| spec.image = "vpn:2".into());
        leader.run_workers();
        leader.run_workers_after(7_200_000);
        assert!(leader.task(loading).is_ready());
        report(&mut leader, Ok(()));
        leader.run_workers();
        assert!(leader.state.task(loading).is_none_or(|task| !task.is_ready()));
    }
}

#[test]
fn an_update_does_not_time_out_while_its_step_waits_for_the_load() {
    let mut leader = running(mounting("data", 1));
    let web = leader.start(3, plain_spec("web", 1));
    begin_load(&mut leader);
    leader.start(2, restarting(RestartCondition::No, ServiceSpec { name: "step".into(), ..mounting("data", 1) }));
    leader.update(web, |spec| {
        spec.image = "web:2".into();
        spec.placement.after.extend(["step".to_owned()]);
    });
    leader.run_workers();
    leader.run_workers_after(7_200_000);
    assert_eq!(leader.state.current_update(web).map(|revision| revision.number), Some(2));
}

/// Starts a step that mounts the volume `data`, and a service that comes after it. Returns the step.
pub fn start_step(leader: &mut Leader) -> ServiceId {
    let step =
        leader.start(2, restarting(RestartCondition::No, ServiceSpec { name: "step".into(), ..mounting("data", 1) }));
    let mut web = plain_spec("web", 1);
    web.placement.after.extend(["step".to_owned()]);
    leader.start(3, web);
    step
}

#[test]
fn a_load_waits_for_a_step_that_runs() {
    let mut leader = running(mounting("data", 1));
    let step = start_step(&mut leader);
    request_load(&mut leader);
    let awaited = |leader: &Leader| blocker(&leader.state, leader.state.transfer(TRANSFER).expect("it has started"));
    assert_eq!(awaited(&leader).as_deref(), Some("step to complete, since its restart policy is `no`"));
    leader.update(step, |spec| spec.mode = Mode::Replicated { replicas: 0 });
    leader.run_workers();
    assert_eq!(awaited(&leader), None);
}

fn reader() -> ServiceSpec {
    let mut spec = ServiceSpec { name: "reader".into(), ..mounting("data", 1) };
    spec.mounts[0].read_only = true;
    spec
}

#[test]
fn a_load_runs_in_the_writing_server_or_nowhere() {
    let mut leader = running(mounting("data", 1));
    start_step(&mut leader);
    leader.start(4, reader());
    request_load(&mut leader);
    let chosen = |leader: &Leader| Some(command_task(&leader.state, leader.state.transfer(TRANSFER)?)?.ok()?.service);
    assert_eq!(chosen(&leader), Some(DB));
    leader.update(DB, |spec| spec.mode = Mode::Replicated { replicas: 0 });
    leader.run_workers();
    assert_eq!(chosen(&leader), None);
}

/// Dumps the subpath `v16` at `/data`, and then changes the mount.
fn remounted_after_dump(target: &str, subpath: &str) -> Leader {
    let mut spec = mounting("data", 1);
    spec.mounts[0].target = "/data".into();
    spec.mounts[0].subpath = "v16".into();
    let mut leader =
        scheduled(running(spec), BackupMethod::Dump { command: vec!["dump".into()], service: String::new() });
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Done);
    leader.update(DB, |spec| {
        spec.mounts[0].target = target.into();
        spec.mounts[0].subpath = subpath.into();
    });
    leader.run_workers();
    leader.run_workers_after(60_000);
    leader
}

#[test]
fn a_dump_or_a_load_in_another_subpath_needs_the_word_of_the_user() {
    let mounts = [("/data", "v17", true), ("/new", "v17", true), ("/data", "", true), ("/new", "v16", false)];
    for (target, subpath, is_other) in mounts {
        for (is_load, is_meant) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut leader = remounted_after_dump(target, subpath);
            let work = if is_load {
                let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
                let service = if is_meant { mounting("data", 1).name } else { String::new() };
                TransferWork::Load { backup, command: vec!["load".into()], service }
            } else {
                leader.state.transfer(TRANSFER).expect("it is done").work.clone()
            };
            let id = goat_core::model::TransferId::from_bits(2);
            let is_confirmed = is_meant && !is_load;
            let start = TransferChange::Start { id, volumes: vec!["data".into()], node: SOURCE, work, is_confirmed };
            leader.done(Action::ChangeTransfers(start));
            let prepared = TransferReport {
                id,
                phase: TransferPhase::Preparing,
                progress: Default::default(),
                result: Some(Ok(())),
            };
            let change = plan_report(&leader.state, SOURCE, &prepared).expect("nothing blocks it");
            let is_refused = matches!(change, TransferChange::Fail { .. });
            assert_eq!(is_refused, is_other && !is_meant, "{subpath} at {target}: {change:?}");
        }
    }
}

#[test]
fn a_load_fails_if_no_task_can_write_the_volume() {
    let mut leader = running(reader());
    request_load(&mut leader);
    report(&mut leader, Ok(()));
    assert_eq!(phase(&leader), TransferPhase::Failed);
}

#[test]
fn a_load_does_not_wait_for_a_sidecar_that_only_reads() {
    let mut sidecar = restarting(RestartCondition::No, ServiceSpec { name: "shop-logs".into(), ..mounting("data", 1) });
    sidecar.labels.insert(goat_core::model::docker_names::STACK_LABEL.into(), "shop".into());
    sidecar.mounts[0].read_only = true;
    let mut leader = running(mounting("data", 1));
    let sidecar = leader.start(2, sidecar);
    assert_eq!(leader.picture(sidecar), ["1 running w1"]);
    request_load(&mut leader);
    report(&mut leader, Ok(()));
    assert_eq!(phase(&leader), TransferPhase::Copying);
}

#[test]
fn a_load_waits_for_a_migration_unless_it_runs_there() {
    let mut migration =
        restarting(RestartCondition::No, ServiceSpec { name: "shop-migrate".into(), ..mounting("data", 1) });
    migration.labels.insert(goat_core::model::docker_names::STACK_LABEL.into(), "shop".into());
    let mut with_server = running(mounting("data", 1));
    with_server.start(2, migration.clone());
    for (mut leader, expected) in
        [(with_server, TransferPhase::Preparing), (running(migration), TransferPhase::Copying)]
    {
        request_load(&mut leader);
        report(&mut leader, Ok(()));
        assert_eq!(phase(&leader), expected);
    }
}

#[test]
fn a_step_does_not_start_after_a_failed_load_until_another_load_a_restart_or_a_confirmation() {
    let ways: [fn(&mut Leader, ServiceId); 4] = [
        |leader, _| confirm(leader),
        |leader, id| {
            let spec = leader.spec(id).into();
            leader.done(Action::UpdateService { id, seen_version: None, spec, force: true, note: Default::default() });
        },
        |leader, step| {
            leader.done(Action::RestartTask { id: leader.newest(step, 1).id });
        },
        |leader, _| {
            let id = goat_core::model::TransferId::from_bits(2);
            let work = leader.state.transfer(TRANSFER).expect("it has failed").work.clone();
            leader.done(Action::ChangeTransfers(TransferChange::start(id, vec!["data".into()], SOURCE, work)));
            for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
                leader.done(Action::ChangeTransfers(TransferChange::Complete {
                    id,
                    phase,
                    progress: Default::default(),
                }));
            }
        },
    ];
    for way_on in ways {
        let mut leader = running(mounting("data", 1));
        begin_load(&mut leader);
        let step = start_step(&mut leader);
        leader.advance_clock(1_000);
        report(&mut leader, Err("syntax error".into()));
        leader.run_workers();
        assert_eq!(leader.picture(step), ["1 pending -"]);
        way_on(&mut leader, step);
        leader.run_workers();
        assert_eq!(leader.picture(step), ["1 running w1"]);
    }
}

#[test]
fn a_step_waits_after_a_failed_load_however_many_transfers_follow() {
    let mut leader = running(mounting("data", 1));
    begin_load(&mut leader);
    let step = start_step(&mut leader);
    leader.advance_clock(1_000);
    report(&mut leader, Err("syntax error".into()));
    for number in 0..=KEPT_TRANSFERS as u64 {
        let id = goat_core::model::TransferId::from_bits(100 + number);
        let work = TransferWork::Import { overwrites: false };
        leader.advance_clock(1);
        leader.done(Action::ChangeTransfers(TransferChange::start(id, vec!["other".into()], SOURCE, work)));
        leader.done(Action::ChangeTransfers(TransferChange::Cancel { id }));
    }
    leader.run_workers();
    assert_eq!(leader.picture(step), ["1 pending -"]);
    assert!(leader.state.transfer(TRANSFER).is_some());
    assert_eq!(leader.state.transfers().count(), KEPT_TRANSFERS);
}

#[test]
fn a_step_is_in_progress_during_a_load_and_has_failed_with_it() {
    let mut leader = running(mounting("data", 1));
    begin_load(&mut leader);
    let step = start_step(&mut leader);
    let convergence = |leader: &Leader| {
        let mut status = ServiceStatus::default();
        status.add_slots(&leader.state, leader.service_row(step), usize::MAX);
        status.convergence(&leader.state)
    };
    assert_eq!(convergence(&leader), Convergence::InProgress);
    leader.advance_clock(1_000);
    report(&mut leader, Err("syntax error".into()));
    leader.run_workers();
    assert_eq!(convergence(&leader), Convergence::Blocked(SlotStatus::Failed));
}

#[test]
fn a_run_fails_with_the_load_that_it_has_waited_for_and_the_next_one_starts() {
    let mut leader = running(mounting("data", 1));
    begin_load(&mut leader);
    let spec = ServiceSpec { name: "report".into(), job: Some(Job::default()), ..mounting("data", 1) };
    let job = leader.start(2, restarting(RestartCondition::OnFailure, spec));
    assert_eq!(leader.picture(job), ["1 pending -"]);
    leader.advance_clock(1_000);
    report(&mut leader, Err("syntax error".into()));
    leader.run_workers();
    assert_eq!(leader.state.runs(job)[0].state, RunState::Failed);
    assert!(leader.state.tasks_of_service(job).all(|task| task.node.is_none()));
    leader.done(Action::StartRun { id: job, note: Default::default() });
    leader.run_workers();
    assert_eq!(leader.nodes_of(job), [SOURCE].into());
}

fn fail_load(leader: &mut Leader) {
    leader.advance_clock(1_000);
    report(leader, Err("syntax error".into()));
    leader.run_workers_after(1_000);
}

fn confirm(leader: &mut Leader) {
    leader.done(hourly(BackupMethod::Dump { command: vec!["dump".into()], service: String::new() }));
    let work = TransferWork::Backup(Box::new(leader.state.backups_of("data").expect("set").settings.clone()));
    let id = goat_core::model::TransferId::from_bits(2);
    let start = TransferChange::Start { id, volumes: vec!["data".into()], node: SOURCE, work, is_confirmed: true };
    leader.done(Action::ChangeTransfers(start));
    for phase in [TransferPhase::Preparing, TransferPhase::Copying, TransferPhase::Finishing] {
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
    }
}

fn has_started(leader: &Leader, service: ServiceId) -> bool {
    leader.state.tasks_of_service(service).any(|task| task.node.is_some())
}

#[test]
fn neither_an_update_nor_its_rollback_starts_a_step_after_a_failed_load() {
    let mut leader = running(mounting("data", 1));
    let step = start_step(&mut leader);
    leader.run_workers_after(60_000);
    leader.end_newest(step, 1, TaskState::Complete);
    leader.run_workers();
    let first = leader.newest(step, 1).id;
    let is_repeated =
        |leader: &Leader| leader.state.tasks_of_service(step).any(|it| it.id != first && it.node.is_some());
    begin_load(&mut leader);
    fail_load(&mut leader);
    leader.update(step, |spec| {
        spec.image = "step:2".into();
        spec.update.failure_action = FailureAction::Rollback;
    });
    leader.run_workers();
    leader.run_workers_after(2 * HOUR_MS);
    assert!(leader.state.revisions(step).iter().any(|revision| revision.restores.is_some()));
    assert!(!is_repeated(&leader));
    confirm(&mut leader);
    leader.run_workers();
    assert!(is_repeated(&leader));
}

#[test]
fn scheduled_runs_fail_after_a_failed_load_until_the_data_is_confirmed() {
    let mut leader = running(mounting("data", 1));
    begin_load(&mut leader);
    fail_load(&mut leader);
    let job = Some(Job { schedule: Some(in_utc("0 * * * *")), ..Job::default() });
    let spec = ServiceSpec { name: "cleanup".into(), job, ..mounting("data", 1) };
    let job = leader.start(2, restarting(RestartCondition::OnFailure, spec));
    leader.run_workers_for(HOUR_MS, 30_000);
    assert_eq!(leader.state.runs(job)[0].state, RunState::Failed);
    assert!(!has_started(&leader, job));
    confirm(&mut leader);
    leader.run_workers_for(HOUR_MS, 30_000);
    assert!(has_started(&leader, job));
}

#[test]
fn a_step_starts_after_a_failed_load_if_the_server_cannot_start_without_it() {
    let mut leader = running(mounting("data", 1));
    begin_load(&mut leader);
    fail_load(&mut leader);
    let mut spec = restarting(RestartCondition::No, ServiceSpec { name: "shop-init".into(), ..mounting("data", 1) });
    spec.labels.insert(goat_core::model::docker_names::STACK_LABEL.into(), "shop".into());
    let step = leader.start(2, spec);
    leader.update(DB, |spec| spec.mode = Mode::Replicated { replicas: 0 });
    leader.run_workers();
    assert!(!has_started(&leader, step));
    leader.update(DB, |spec| {
        spec.mode = Mode::Replicated { replicas: 1 };
        spec.placement.after = vec!["shop-init".into()];
    });
    leader.run_workers();
    assert!(has_started(&leader, step));
}
