//! Moves and restores of volumes, next to lost nodes, updates, jobs and recoveries.

pub mod backups;
mod catalogue;
mod lives;
mod loads;
mod reinstalls;
mod successors;
mod targets;
mod turns;

use goat_core::codec::FORMAT;
use goat_core::model::transfer::{TransferChange, TransferPhase};
use goat_core::model::{
    Availability, Job, Mode, NodeId, OnDisconnect, RestartCondition, ServiceId, ServiceSpec, TaskState, TransferId,
};
use goat_core::orchestrator::Policy;
use goat_core::state::command::Action;
use goat_core::volumes::targets::{plan_move, restore_target};
use goat_core::volumes::transfers::{
    MoveRequest, NODE_WAIT_MS, TransferReport, plan_report, plan_report_at, plan_timed,
};

use crate::support::{Leader, Registration, on_node, restarting, roomy};
use crate::volumes::mounting;

pub const DB: ServiceId = ServiceId::from_bits(1);
pub const TRANSFER: TransferId = TransferId::from_bits(1);
pub const SOURCE: NodeId = NodeId::from_bits(1);
pub const TARGET: NodeId = NodeId::from_bits(2);

/// Returns a cluster of two nodes, in which the service runs on the first.
pub fn running(spec: ServiceSpec) -> Leader {
    running_in(FORMAT, spec)
}

pub fn running_in(format: u8, spec: ServiceSpec) -> Leader {
    let mut leader = Leader::of_format(format, Policy::default());
    leader.register(Registration::current(SOURCE.bits()));
    leader.start(1, spec);
    leader.register(Registration::current(TARGET.bits()));
    leader
}

fn with_logs() -> ServiceSpec {
    let mut spec = mounting("data", 1);
    spec.mounts.push(goat_core::model::Mount { source: "logs".into(), target: "/logs".into(), ..Default::default() });
    spec
}

fn request(takes_all: bool) -> MoveRequest {
    MoveRequest { volumes: ["data".into()].into(), to: Some(TARGET), overwrites: false, takes_all }
}

pub fn start_move(leader: &mut Leader) {
    let start = plan_move(&leader.state, TRANSFER, &request(true)).expect("it can move");
    leader.done(Action::ChangeTransfers(start));
}

fn refusal(leader: &Leader) -> String {
    plan_move(&leader.state, TRANSFER, &request(false)).expect_err("it cannot move")
}

pub fn phase(leader: &Leader) -> TransferPhase {
    leader.state.transfer(TRANSFER).expect("it was started").phase
}

/// Reports the result of the present phase, as its worker does.
pub fn report(leader: &mut Leader, result: Result<(), String>) {
    let row = leader.state.transfer(TRANSFER).expect("it was started");
    let report = TransferReport { id: TRANSFER, phase: row.phase, progress: Default::default(), result: Some(result) };
    if let Some(change) = plan_report(&leader.state, row.node, &report) {
        leader.done(Action::ChangeTransfers(change));
    }
    assert_eq!(leader.reload().rows(), leader.state.rows());
}

pub fn advance_to(leader: &mut Leader, wanted: TransferPhase) {
    while phase(leader) < wanted {
        let before = phase(leader);
        if before == TransferPhase::Stopping {
            leader.run_workers()
        } else {
            report(leader, Ok(()))
        }
        assert!(phase(leader) > before, "it waits in {before:?}");
        leader.elect();
    }
    assert_eq!(phase(leader), wanted);
}

pub fn lose(leader: &mut Leader, node: NodeId) {
    leader.lose(node);
    leader.run_workers();
}

pub fn home(leader: &Leader) -> NodeId {
    leader.state.only_copy("data").expect("one copy is in use").node
}

#[test]
fn no_task_runs_between_the_stop_and_the_switch_whatever_users_ask_for() {
    let mut leader = running(mounting("data", 1));
    start_move(&mut leader);
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w1"]);
    advance_to(&mut leader, TransferPhase::Copying);
    leader.update(DB, |spec| spec.image = "app:2".into());
    let reader = leader.start(2, ServiceSpec { name: "reader".into(), ..mounting("data", 1) });
    assert_eq!([DB, reader].map(|id| leader.picture(id)), [["1 pending -"], ["1 pending -"]]);
    assert_eq!(home(&leader), SOURCE);
    report(&mut leader, Ok(()));
    leader.settle();
    leader.run_workers();
    assert_eq!([DB, reader].map(|id| leader.picture(id)), [["1 running w2"], ["1 running w2"]]);
    assert!(leader.state.volumes().get("data", SOURCE).is_some_and(|copy| copy.is_spare));
}

#[test]
fn the_last_copy_waits_until_every_task_has_ended() {
    let mut leader = running(mounting("data", 2));
    let tasks = [1, 2].map(|slot| leader.newest(DB, slot).id);
    start_move(&mut leader);
    report(&mut leader, Ok(()));
    leader.prepare_successors();
    for task in tasks {
        assert_eq!(phase(&leader), TransferPhase::Stopping, "task {task} may still write");
        leader.report(task, TaskState::Stopped);
    }
    assert_eq!(phase(&leader), TransferPhase::Copying);
}

#[test]
fn a_warning_outlasts_the_restart_of_its_agent() {
    let mut leader = running(mounting("data", 1));
    start_move(&mut leader);
    let mut warned =
        TransferReport { id: TRANSFER, phase: phase(&leader), progress: Default::default(), result: Some(Ok(())) };
    warned.progress.warning = "a link leaves the volume".into();
    let change = plan_report(&leader.state, TARGET, &warned).expect("it has news");
    leader.done(Action::ChangeTransfers(change));
    advance_to(&mut leader, TransferPhase::Copying);
    report(&mut leader, Ok(()));
    assert_eq!(leader.state.transfer(TRANSFER).expect("it was started").progress.warning, warned.progress.warning);
}

#[test]
fn only_the_target_reports_that_it_has_the_data() {
    let mut leader = running(mounting("data", 1));
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Copying);
    let phase = TransferPhase::Copying;
    let copied = TransferReport { id: TRANSFER, phase, progress: Default::default(), result: Some(Ok(())) };
    assert_eq!(plan_report(&leader.state, SOURCE, &copied), None);
    let complete = TransferChange::Complete { id: TRANSFER, phase, progress: Default::default() };
    assert_eq!(plan_report(&leader.state, TARGET, &copied), Some(complete));
}

#[test]
fn a_move_that_ends_early_leaves_the_volume_and_its_task_on_the_source() {
    let ends: [fn(&mut Leader); 4] = [
        |leader| {
            leader.done(Action::ChangeTransfers(TransferChange::Cancel { id: TRANSFER }));
        },
        |leader| {
            let fail = TransferChange::Fail { id: TRANSFER, phase: phase(leader), error: "no space".into() };
            leader.done(Action::ChangeTransfers(fail));
        },
        |leader| {
            lose(leader, TARGET);
            leader.advance_clock(NODE_WAIT_MS);
            if let Some(change) = plan_timed(&leader.state, leader.now_ms, TransferId::from_bits(9)) {
                leader.done(Action::ChangeTransfers(change));
            }
        },
        |leader| {
            leader.done(Action::AddManager { name: "m1".into(), address: "m1.example:1".into() });
            leader.done(Action::Recover { survivor: 1, address: None, skip_versions: 1_000 });
        },
    ];
    // A task is asked to stop once its successor is prepared.
    let moments = [
        (TransferPhase::Preparing, false),
        (TransferPhase::Stopping, false),
        (TransferPhase::Stopping, true),
        (TransferPhase::Copying, true),
    ];
    for (last_phase, is_prepared) in moments {
        for end in ends {
            let mut leader = running(mounting("data", 1));
            start_move(&mut leader);
            advance_to(&mut leader, last_phase);
            if is_prepared {
                leader.prepare_successors();
            }
            end(&mut leader);
            assert_eq!(phase(&leader), TransferPhase::Failed);
            let late = TransferChange::Complete { id: TRANSFER, phase: last_phase, progress: Default::default() };
            leader.done(Action::ChangeTransfers(late));
            leader.run_workers();
            assert_eq!(home(&leader), SOURCE, "{last_phase:?}");
            assert_eq!((leader.nodes_of(DB), leader.state.running(DB)), ([SOURCE].into(), 1), "{last_phase:?}");
        }
    }
}

#[test]
fn a_move_is_refused_by_the_name_of_its_obstacle() {
    let mut leader = running(mounting("data", 1));
    leader.done(Action::SetAvailability { node: TARGET, availability: Availability::Drain });
    assert!(refusal(&leader).starts_with("db cannot run on w2"), "{}", refusal(&leader));
    leader.node(TARGET.bits(), roomy());
    assert_eq!(refusal(&leader), "node w2 has an agent that is too old; upgrade it");

    let mut pinned = mounting("data", 1);
    pinned.placement.constraints = vec![on_node("w1")];
    assert!(refusal(&running(pinned)).contains("node.name"));
    assert!(refusal(&running(ServiceSpec { mode: Mode::Global, ..mounting("data", 1) })).contains("does not follow"));

    let mut leader = running(with_logs());
    assert!(refusal(&leader).starts_with("db also mounts logs"));
    start_move(&mut leader);
    assert_eq!(leader.state.transfer(TRANSFER).expect("started").volumes, ["data", "logs"]);
}

#[test]
fn nothing_is_stopped_if_the_target_no_longer_fits_after_the_first_copy() {
    let mut leader = running(mounting("data", 1));
    let task = leader.newest(DB, 1).id;
    start_move(&mut leader);
    leader.done(Action::SetAvailability { node: TARGET, availability: Availability::Drain });
    report(&mut leader, Ok(()));
    leader.run_workers();
    assert_eq!((phase(&leader), leader.newest(DB, 1).id), (TransferPhase::Failed, task));
}

#[test]
fn a_move_waits_for_the_end_of_a_job() {
    let job = ServiceSpec { job: Some(Job::default()), ..mounting("data", 1) };
    let mut leader = running(restarting(RestartCondition::No, job));
    start_move(&mut leader);
    report(&mut leader, Ok(()));
    assert_eq!(phase(&leader), TransferPhase::Preparing);
    leader.report(leader.newest(DB, 1).id, TaskState::Complete);
    advance_to(&mut leader, TransferPhase::Done);
}

#[test]
fn the_copy_that_a_move_has_filled_is_marked_before_its_node_reports_it() {
    for overwrites in [false, true] {
        let mut leader = running(mounting("data", 1));
        let start = plan_move(&leader.state, TRANSFER, &MoveRequest { overwrites, ..request(true) });
        leader.done(Action::ChangeTransfers(start.expect("it can move")));
        advance_to(&mut leader, TransferPhase::Done);
        assert_eq!(leader.state.volumes().get("data", TARGET).map(|copy| copy.is_marked), Some(true), "{overwrites}");
    }
}

#[test]
fn a_move_waits_for_a_job_that_starts_after_the_leader_has_decided_to_go_on() {
    let mut leader = running(mounting("data", 1));
    start_move(&mut leader);
    let phase_of_report = TransferPhase::Preparing;
    let prepared =
        TransferReport { id: TRANSFER, phase: phase_of_report, progress: Default::default(), result: Some(Ok(())) };
    let decide = |leader: &Leader| plan_report_at(&leader.state, TARGET, &prepared, leader.now_ms + 60_000);
    let early = decide(&leader).expect("nothing is in the way");
    let job = ServiceSpec { name: "job".into(), job: Some(Job::default()), ..mounting("data", 1) };
    let job = leader.start(2, restarting(RestartCondition::No, job));

    leader.done(Action::ChangeTransfers(early));
    assert_eq!((phase(&leader), decide(&leader)), (TransferPhase::Preparing, None));
    leader.report(leader.newest(job, 1).id, TaskState::Complete);
    leader.done(Action::ChangeTransfers(decide(&leader).expect("the job has ended")));
    assert_eq!(phase(&leader), TransferPhase::Stopping);
}

#[test]
fn a_lost_task_that_returns_is_not_readopted_after_its_volume_was_restored_elsewhere() {
    let mut leader = running(ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..mounting("data", 1) });
    let lost = leader.newest(DB, 1).id;
    leader.done(crate::files::create("password", 9));
    lose(&mut leader, SOURCE);
    assert!(leader.refused(backups::restore(TARGET, false)).to_string().contains("may still write it"));
    leader.done(backups::restore(TARGET, true));
    advance_to(&mut leader, TransferPhase::Done);
    leader.register(Registration { running: vec![lost], ..Registration::current(SOURCE.bits()) });
    leader.run_workers();
    assert_eq!(leader.state.task(lost).map(|task| task.state), Some(TaskState::Lost));
    assert_eq!((home(&leader), leader.picture(DB)), (TARGET, vec!["1 running w2".into()]));
}

#[test]
fn the_volumes_of_a_lost_task_are_restored_on_one_node() {
    let mut leader = running(with_logs());
    let third = leader.register(Registration::current(3));
    leader.done(crate::files::create("password", 9));
    lose(&mut leader, SOURCE);
    assert_eq!(restore_target(&leader.state, "logs", None), Ok(TARGET));
    leader.done(backups::restore(third, true));
    advance_to(&mut leader, TransferPhase::Done);
    assert_eq!(restore_target(&leader.state, "logs", None), Ok(third));
}
