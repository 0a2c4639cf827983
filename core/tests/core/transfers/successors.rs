//! A service that is healthy before a transfer is healthy after it.

use goat_core::model::backup::BackupMethod;
use goat_core::model::docker_names::STACK_LABEL;
use goat_core::model::node::{DISK_PRESSURE, FORMAT_LABEL};
use goat_core::model::transfer::{TransferChange, TransferPhase};
use goat_core::model::{
    Availability, Constraint, Inventory, Mode, Mount, NodeId, RestartCondition, ServiceSpec, TaskState,
};
use goat_core::state::command::Action;
use goat_core::volumes::targets::{plan_move, restore_target};
use goat_core::volumes::transfers::{MoveRequest, ONE_OFF_WAIT_MS, plan_timed};

use super::backups::{follow_schedule, restore, scheduled, with_schedule};
use super::{DB, SOURCE, TARGET, TRANSFER, advance_to, home, lose, phase, report, running, start_move};
use crate::support::{Leader, Registration, plain_spec, restarting, roomy, tcp};
use crate::volumes::mounting;

fn pause(leader: &mut Leader) {
    leader.done(Action::SetAvailability { node: SOURCE, availability: Availability::Pause });
}

fn fill_disk(leader: &mut Leader) {
    let inventory = Inventory { conditions: [DISK_PRESSURE.into()].into(), ..roomy() };
    leader.done(Action::UpdateInventory { node: SOURCE, inventory });
}

fn error(leader: &Leader) -> String {
    leader.state.transfer(TRANSFER).and_then(|row| row.error.clone()).expect("it has failed")
}

#[test]
fn a_task_runs_again_after_a_backup_on_a_paused_or_full_node() {
    for change in [pause, fill_disk] {
        for mode in [Mode::Replicated { replicas: 1 }, Mode::Global] {
            let mut leader = Leader::new();
            leader.register(Registration::current(SOURCE.bits()));
            leader.start(1, ServiceSpec { mode, ..mounting("data", 1) });
            let mut leader = scheduled(leader, BackupMethod::Stop);
            change(&mut leader);
            follow_schedule(&mut leader, 1);
            advance_to(&mut leader, TransferPhase::Copying);
            leader.run_workers();
            assert_eq!(leader.picture(DB), ["1 starting w1"], "it is held while the files are read");
            advance_to(&mut leader, TransferPhase::Done);
            leader.run_workers();
            assert_eq!(leader.picture(DB), ["1 running w1"]);
        }
    }
}

#[test]
fn a_successor_that_has_lacked_space_does_not_prevent_a_later_restart() {
    let mut leader = Leader::new();
    leader.register(Registration::current(SOURCE.bits()));
    leader.start(1, mounting("data", 1));
    let task = leader.newest(DB, 1).id;
    let mut leader = scheduled(leader, BackupMethod::Stop);
    fill_disk(&mut leader);
    follow_schedule(&mut leader, 1);
    report(&mut leader, Ok(()));
    leader.settle();
    let successor = leader.newest(DB, 1).id;
    assert_ne!(successor, task);
    leader.fail(successor, "disk-full");
    leader.run_workers();
    leader.fail(task, "exit");
    leader.settle_after(60_000);
    leader.run_workers();
    assert_eq!(leader.newest(DB, 1).state, TaskState::Running);
}

#[test]
fn a_task_returns_to_a_paused_or_full_source_if_its_move_fails() {
    for change in [pause, fill_disk] {
        let mut leader = running(mounting("data", 1));
        change(&mut leader);
        start_move(&mut leader);
        advance_to(&mut leader, TransferPhase::Copying);
        assert_eq!(leader.state.volumes().get("data", TARGET), None, "the successor has not created the volume");
        report(&mut leader, Err("no space".into()));
        leader.run_workers();
        assert_eq!(leader.picture(DB), ["1 running w1"]);
    }
}

const FAILURES: [fn(&mut Leader); 2] = [
    |leader| {
        lose(leader, TARGET);
    },
    |leader| {
        leader.done(Action::ChangeTransfers(TransferChange::Cancel { id: TRANSFER }));
    },
];

/// Returns a move that copies while a rival waits for the port of its task.
fn copying_with_rival() -> Leader {
    let mut leader = running(ServiceSpec { ports: vec![tcp(5432)], ..mounting("data", 1) });
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Copying);
    leader.service(2, ServiceSpec { ports: vec![tcp(5432)], ..plain_spec("rival", 1) });
    leader.run_workers();
    leader
}

#[test]
fn a_failed_move_has_kept_the_port_on_its_source() {
    for fail in FAILURES {
        let mut leader = copying_with_rival();
        fail(&mut leader);
        leader.run_workers();
        assert_eq!(leader.picture(DB), ["1 running w1"]);
    }
}

#[test]
fn a_completed_move_frees_the_port_on_its_source() {
    let mut leader = copying_with_rival();
    let rival = leader.state.service_by_name("rival").expect("it exists").id;
    assert_eq!(leader.picture(rival), ["1 pending -"]);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert_eq!(leader.picture(rival), ["1 running w1"]);
}

#[test]
fn a_task_returns_to_a_source_that_its_constraint_excludes() {
    for fail in FAILURES {
        let mut leader = running(mounting("data", 1));
        leader.update(DB, |spec| spec.placement.constraints = vec![Constraint::equality("node.name", true, "w2")]);
        start_move(&mut leader);
        advance_to(&mut leader, TransferPhase::Copying);
        fail(&mut leader);
        leader.run_workers();
        assert_eq!(leader.picture(DB), ["1 running w1"]);
    }
}

#[test]
fn nothing_stops_if_one_successor_cannot_be_prepared() {
    let mut leader = running(mounting("data", 2));
    let tasks = [1, 2].map(|slot| leader.newest(DB, slot).id);
    start_move(&mut leader);
    report(&mut leader, Ok(()));
    leader.report(leader.newest(DB, 1).id, TaskState::Starting);
    leader.settle();
    leader.fail(leader.newest(DB, 2).id, "secret-missing");
    leader.run_workers_after(600_000);
    assert_eq!(error(&leader), "db.2 could not start again on w2, so nothing was stopped: secret-missing");
    assert!(tasks.iter().all(|id| leader.task(*id).is_ready()));
    assert_eq!(leader.nodes_of(DB), [SOURCE].into());
    leader.assert_settled();
}

#[test]
fn no_other_service_takes_the_port_of_a_stopped_task() {
    let publishing = |spec: ServiceSpec| ServiceSpec { ports: vec![tcp(5432)], ..spec };
    let mut leader = scheduled(running(publishing(mounting("data", 1))), BackupMethod::Stop);
    let rival = leader.start(2, publishing(plain_spec("rival", 2)));
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert_eq!((leader.picture(DB), leader.state.running(rival)), (vec!["1 running w1".into()], 1));
}

#[test]
fn the_restarts_of_a_client_outlast_a_backup_of_its_stack_but_not_for_ever() {
    let in_stack = |stack: &str, mut spec: ServiceSpec| {
        spec.labels.insert(STACK_LABEL.into(), stack.into());
        spec
    };
    for (stack, is_spared) in [("shop", true), ("other", false)] {
        let mut leader = scheduled(running(in_stack("shop", mounting("data", 1))), BackupMethod::Stop);
        let mut spec = restarting(RestartCondition::OnFailure, in_stack(stack, plain_spec("queue", 1)));
        spec.restart.max_attempts = Some(1);
        let queue = leader.start(2, spec);
        let restarts = |leader: &mut Leader| {
            leader.settle_after(10_000);
            leader.end_newest(queue, 1, TaskState::Failed);
            !leader.newest(queue, 1).state.is_terminal()
        };
        follow_schedule(&mut leader, 1);
        advance_to(&mut leader, TransferPhase::Copying);
        // The first task has been stable.
        assert!(restarts(&mut leader));
        assert_eq!(restarts(&mut leader), is_spared, "{stack}");
        advance_to(&mut leader, TransferPhase::Done);
        if is_spared {
            assert!(restarts(&mut leader), "the database is still starting");
            leader.settle_after(600_000);
            assert!(!restarts(&mut leader));
        }
    }
}

#[test]
fn an_update_in_progress_continues_after_a_backup() {
    let mut leader = with_schedule(BackupMethod::Stop);
    follow_schedule(&mut leader, 1);
    leader.update(DB, |spec| spec.image = "app:2".into());
    leader.settle();
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers_for(60_000, 10_000);
    let task = leader.newest(DB, 1);
    assert_eq!((task.state, task.spec_version), (TaskState::Running, leader.service_row(DB).spec_version));
}

#[test]
fn a_backup_does_not_stop_a_task_with_an_anonymous_volume() {
    let mut spec = mounting("data", 1);
    spec.mounts.extend(mounting("", 1).mounts.into_iter().map(|mount| Mount { target: "/cache".into(), ..mount }));
    let mut leader = scheduled(running(spec), BackupMethod::Stop);
    let task = leader.newest(DB, 1).id;
    follow_schedule(&mut leader, 1);
    report(&mut leader, Ok(()));
    assert!(error(&leader).ends_with("give that volume a name, or use --pause or --dump"), "{}", error(&leader));
    assert!(leader.task(task).is_ready());
}

#[test]
fn a_backup_waits_for_a_step_that_another_service_awaits() {
    for method in [BackupMethod::Stop, BackupMethod::Pause] {
        let mut leader = scheduled(with_awaited_step(), method.clone());
        follow_schedule(&mut leader, 1);
        report(&mut leader, Ok(()));
        assert_eq!(phase(&leader), TransferPhase::Preparing, "{method:?}");
        leader.report(leader.newest(DB, 1).id, TaskState::Complete);
        advance_to(&mut leader, TransferPhase::Done);
        leader.run_workers();
        assert_eq!(leader.picture(DB), ["1 complete w1"]);
    }
}

fn with_awaited_step() -> Leader {
    let mut leader = running(restarting(RestartCondition::No, mounting("data", 1)));
    let mut web = plain_spec("web", 1);
    web.placement.after = vec!["db".into()];
    leader.start(2, web);
    leader
}

fn with_one_off_service() -> Leader {
    let mut spec = restarting(RestartCondition::No, mounting("data", 1));
    spec.labels.insert(STACK_LABEL.into(), "shop".into());
    running(spec)
}

#[test]
fn a_move_waits_for_a_step_or_a_one_off_service_and_does_not_repeat_it() {
    for mut leader in [with_awaited_step(), with_one_off_service()] {
        let task = leader.newest(DB, 1).id;
        start_move(&mut leader);
        report(&mut leader, Ok(()));
        leader.run_workers();
        assert_eq!(phase(&leader), TransferPhase::Preparing);
        assert_eq!(leader.picture(DB), ["1 running w1"]);
        leader.report(task, TaskState::Complete);
        advance_to(&mut leader, TransferPhase::Done);
        leader.run_workers();
        assert_eq!(home(&leader), TARGET);
        assert_eq!(leader.picture(DB), ["1 complete w1"]);
    }
}

#[test]
fn a_move_fails_and_stops_nothing_if_a_step_or_a_one_off_service_does_not_complete() {
    for mut leader in [with_awaited_step(), with_one_off_service()] {
        let task = leader.newest(DB, 1).id;
        start_move(&mut leader);
        let due_ms = leader.state.transfer(TRANSFER).expect("it has started").started_at_ms + ONE_OFF_WAIT_MS;
        assert!(plan_timed(&leader.state, due_ms - 1, TRANSFER).is_none());
        let failure = plan_timed(&leader.state, due_ms, TRANSFER).expect("the wait has ended");
        leader.done(Action::ChangeTransfers(failure));
        leader.run_workers();
        assert!(error(&leader).contains("db has not completed within"), "{}", error(&leader));
        assert!(leader.task(task).is_ready());
        assert_eq!(home(&leader), SOURCE);
    }
}

#[test]
fn an_older_agent_gets_no_task_before_the_volume() {
    let mut leader = running(mounting("data", 1));
    leader.register(Registration::numbered(TARGET.bits()).labelled(FORMAT_LABEL, "13"));
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Copying);
    assert_eq!(leader.state.tasks_of_node(TARGET).count(), 0);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w2"]);
}

/// Returns a cluster in which `db` has joined the namespace of `vpn`, service 2, on the first node.
fn with_owner() -> Leader {
    let mut leader = Leader::new();
    leader.register(Registration::current(SOURCE.bits()));
    let mut follower = mounting("data", 1);
    follower.container.namespaces.insert("net".into(), "service:vpn".into());
    leader.service(1, follower);
    leader.start(2, plain_spec("vpn", 1));
    leader.register(Registration::current(TARGET.bits()));
    leader
}

#[test]
fn an_owner_stays_with_the_volume_of_its_follower() {
    let mut leader = with_owner();
    let vpn = leader.state.service_by_name("vpn").expect("it exists").id;
    leader.update(vpn, |spec| spec.image = "vpn:2".into());
    leader.run_workers_for(60_000, 10_000);
    assert_eq!(leader.picture(vpn), ["1 running w1"]);
    leader.fail(leader.newest(vpn, 1).id, "exit");
    leader.run_workers_after(60_000);
    assert_eq!(leader.picture(vpn), ["1 running w1"]);
}

#[test]
fn an_owner_waits_for_the_lost_volume_of_its_follower_and_follows_its_restore() {
    let restored = |leader: &mut Leader| {
        leader.done(crate::files::create("password", 9));
        assert_eq!(restore_target(&leader.state, "data", None), Ok(TARGET));
        leader.done(restore(TARGET, true));
        advance_to(leader, TransferPhase::Done);
    };
    let forgotten = |leader: &mut Leader| {
        leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    };
    let returned = |leader: &mut Leader| {
        leader.register(Registration::current(SOURCE.bits()));
    };
    let ways: [fn(&mut Leader); 3] = [restored, forgotten, returned];
    for (way_on, picture) in ways.into_iter().zip(["1 running w2", "1 running w2", "1 running w1"]) {
        let mut leader = with_owner();
        let vpn = leader.state.service_by_name("vpn").expect("it exists").id;
        lose(&mut leader, SOURCE);
        assert_eq!(leader.picture(vpn), ["1 pending -"]);
        way_on(&mut leader);
        leader.run_workers();
        assert_eq!([DB, vpn].map(|id| leader.picture(id)), [[picture]; 2]);
    }
}

#[test]
fn the_tasks_of_a_namespace_move_together_or_not_at_all() {
    let mut leader = with_owner();
    let vpn = leader.state.service_by_name("vpn").expect("it exists").id;
    let request = MoveRequest { volumes: ["data".into()].into(), to: Some(TARGET), ..MoveRequest::default() };
    let refusal = plan_move(&leader.state, TRANSFER, &request).expect_err("it needs the user's word");
    assert!(refusal.contains("share a namespace with vpn"), "{refusal}");
    let mut cancelled = with_owner();
    for leader in [&mut leader, &mut cancelled] {
        start_move(leader);
        advance_to(leader, TransferPhase::Copying);
    }
    advance_to(&mut leader, TransferPhase::Done);
    cancelled.done(Action::ChangeTransfers(TransferChange::Cancel { id: TRANSFER }));
    for (mut leader, node, picture) in [(leader, TARGET, "1 running w2"), (cancelled, SOURCE, "1 running w1")] {
        leader.run_workers();
        assert_eq!(home(&leader), node);
        assert_eq!([DB, vpn].map(|id| leader.picture(id)), [[picture]; 2]);
    }
}

#[test]
fn a_task_returns_to_its_source_if_the_target_is_drained_during_the_copy() {
    let mut leader = running(mounting("data", 1));
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Copying);
    leader.done(Action::SetAvailability { node: TARGET, availability: Availability::Drain });
    leader.run_workers();
    report(&mut leader, Ok(()));
    leader.settle();
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w1"]);
    assert!(error(&leader).contains("w2 was drained meanwhile"));
}

#[test]
fn a_follower_without_a_task_takes_its_volume_along() {
    let mut leader = running(mounting("data", 1));
    let mut follower = ServiceSpec { name: "follower".into(), ..mounting("other", 1) };
    follower.container.namespaces.insert("net".into(), format!("service:{}", leader.service_row(DB).spec.name));
    let follower = leader.start(2, follower);
    leader.update(follower, |spec| spec.mode = Mode::Replicated { replicas: 0 });
    leader.run_workers();
    start_move(&mut leader);
    assert_eq!(leader.state.transfer(TRANSFER).expect("it has started").volumes, ["data", "other"]);
}

#[test]
fn a_task_returns_to_a_draining_source_until_the_deadline() {
    for fail in FAILURES {
        for (copy_ms, picture) in [(0, "1 running w1"), (600_000, "1 pending -")] {
            let mut leader = running(mounting("data", 1));
            leader.done(Action::DrainNode { node: SOURCE, within_ms: 600_000 });
            start_move(&mut leader);
            advance_to(&mut leader, TransferPhase::Copying);
            leader.advance_clock(copy_ms);
            fail(&mut leader);
            leader.run_workers();
            assert_eq!(leader.picture(DB), [picture]);
            leader.run_workers_after(600_000);
            assert_eq!(leader.picture(DB), ["1 pending -"]);
        }
    }
}

/// Creates `web` with a new volume while `data` is copied, and gives that volume to `db`, too. Returns the nodes of both afterwards.
fn nodes_after_sharing(web: ServiceSpec) -> [Option<NodeId>; 2] {
    let mut leader = running(mounting("data", 1));
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Copying);
    let shared = Mount { target: "/shared".into(), ..web.mounts[0].clone() };
    let web = leader.start(2, ServiceSpec { name: "web".into(), ..web });
    leader.update(DB, |spec| spec.mounts.push(shared));
    leader.run_workers();
    report(&mut leader, Ok(()));
    leader.run_workers();
    assert_eq!(leader.newest(DB, 1).spec_version, leader.service_row(DB).spec_version);
    [DB, web].map(|id| leader.newest(id, 1).node)
}

#[test]
fn a_new_shared_volume_is_created_where_a_move_ends() {
    let mut web = mounting("shared", 1);
    web.placement.near_volumes = vec!["data".into()];
    assert_eq!(nodes_after_sharing(web), [Some(TARGET); 2]);
}

#[test]
fn a_move_does_not_leave_a_volume_behind_that_was_added_during_the_copy() {
    let mut web = mounting("shared", 1);
    web.placement.constraints = vec![crate::support::on_node("w1")];
    assert_eq!(nodes_after_sharing(web), [Some(SOURCE); 2]);
}

#[test]
fn a_restore_starts_a_server_that_was_given_up_but_no_migration() {
    for (ports, end, picture) in [
        (vec![tcp(5432)], TaskState::Failed, "1 running w1"),
        // It may be a migration that has copied the keys of its server.
        (vec![tcp(5432)], TaskState::Complete, "1 complete w1"),
        (Vec::new(), TaskState::Failed, "1 failed w1"),
    ] {
        let mut leader = running(restarting(RestartCondition::No, ServiceSpec { ports, ..mounting("data", 1) }));
        leader.report(leader.newest(DB, 1).id, end);
        leader.run_workers();
        leader.done(crate::files::create("password", 9));
        leader.done(restore(SOURCE, true));
        advance_to(&mut leader, TransferPhase::Done);
        leader.run_workers();
        assert_eq!(leader.picture(DB), [picture]);
    }
}

#[test]
fn a_client_returns_to_a_paused_node_only_if_a_transfer_has_stopped_its_server() {
    for (has_backup, expected) in [(true, TaskState::Running), (false, TaskState::Pending)] {
        let in_stack = |spec| ServiceSpec { labels: [(STACK_LABEL.into(), "shop".into())].into(), ..spec };
        let mut leader = Leader::new();
        leader.register(Registration::current(SOURCE.bits()));
        leader.start(1, in_stack(mounting("data", 1)));
        let client = leader.start(2, in_stack(ServiceSpec { name: "client".into(), ..mounting("out", 1) }));
        let mut leader = scheduled(leader, BackupMethod::Stop);
        pause(&mut leader);
        if has_backup {
            follow_schedule(&mut leader, 1);
            advance_to(&mut leader, TransferPhase::Copying);
        }
        leader.fail(leader.newest(client, 1).id, "exit");
        leader.settle_after(60_000);
        leader.run_workers();
        assert_eq!(leader.newest(client, 1).state, expected);
    }
}
