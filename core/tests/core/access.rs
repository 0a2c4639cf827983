//! The roles of clients, as the state checks them for each command.

use goat_core::model::access::{ClientRole, Grant, HIDDEN, Requester, RequesterKind};
use goat_core::model::docker_names::STACK_LABEL;
use goat_core::model::{Availability, ChangeNote, Mount, NodeId, ServiceId, ServiceSpec, Version};
use goat_core::state::SettingsChange;
use goat_core::state::command::{AccessChange, Action, Outcome, Refusal, ServiceChange};

use crate::security::initialized;
use crate::support::{Leader, spec};

pub const SHOP: ServiceId = ServiceId::from_bits(1);
pub const BANK: ServiceId = ServiceId::from_bits(2);

pub fn requester(name: &str, kind: RequesterKind) -> Requester {
    Requester { name: name.into(), kind, address: "192.0.2.7".into(), uses_docker_api: false }
}

/// Returns the action as a request of the client `name`.
pub fn by(name: &str, action: Action) -> Action {
    Action::Requested { by: Box::new(requester(name, RequesterKind::Client)), action: Box::new(action) }
}

pub fn deployer(stack: &str) -> Grant {
    Grant { role: ClientRole::Deployer, stacks: [stack.into()].into(), ..Grant::default() }
}

pub fn issue(name: &str, grant: Grant) -> Action {
    Action::ChangeAccess(AccessChange::IssueClient { name: name.into(), expires_at_ms: 9_000_000, grant })
}

pub fn set_role(name: &str, grant: Grant) -> Action {
    Action::ChangeAccess(AccessChange::SetGrant { name: name.into(), grant })
}

pub fn of_stack(stack: &str, name: &str) -> ServiceSpec {
    ServiceSpec { labels: [(STACK_LABEL.into(), stack.into())].into(), ..spec(&format!("{stack}-{name}"), 1) }
}

/// A cluster with the services `shop-web` and `bank-db`, the viewer `vera`, and `dora`, who deploys `shop`.
pub fn team() -> Leader {
    let mut leader = initialized();
    leader.nodes(2);
    leader.done(by("admin", issue("vera", Grant::viewer())));
    leader.done(by("admin", issue("dora", deployer("shop"))));
    leader.service(1, of_stack("shop", "web"));
    leader.service(2, of_stack("bank", "db"));
    leader.run_workers();
    leader
}

/// Returns the reason of a denial, and checks that nothing but the audit log has changed.
pub fn denial(leader: &mut Leader, action: Action) -> String {
    let other_rows = |leader: &Leader| {
        let rows = leader.rows.iter().filter(|(key, _)| !matches!(key[0], 0x00 | 0x01 | 0x18));
        rows.map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>()
    };
    let before = other_rows(leader);
    let text = format!("{action:?}");
    let Outcome::Refused(Refusal::Denied { reason, .. }) = leader.apply(action) else { panic!("not denied: {text}") };
    assert!(before == other_rows(leader), "a denied request has changed rows: {text}");
    reason
}

fn changes_of(leader: &Leader, id: ServiceId) -> Vec<Action> {
    let spec = ServiceSpec { args: vec!["-v".into()], ..leader.spec(id) };
    let task = leader.newest(id, 1).id;
    vec![
        Action::RestartTask { id: task },
        Action::StopTask { id: task, is_moved: false },
        Action::update_service(id, None, spec),
        Action::SetUpdatePaused { id, paused: true },
        Action::RollBackService { id, to: None, note: ChangeNote::default() },
        Action::ScaleService { id, replicas: 2 },
        Action::RemoveService { id },
    ]
}

#[test]
fn a_deployer_changes_its_stacks_and_a_viewer_nothing() {
    let mut leader = team();
    for action in changes_of(&leader, BANK) {
        assert_eq!(denial(&mut leader, by("dora", action)), "the service bank-db belongs to the stack bank");
    }
    for action in changes_of(&leader, SHOP) {
        assert_eq!(denial(&mut leader, by("vera", action.clone())), "this needs the role deployer");
        leader.done(by("dora", action));
    }
}

#[test]
fn the_cluster_itself_is_for_admins() {
    let mut leader = team();
    for action in [
        Action::SetAvailability { node: NodeId::from_bits(1), availability: Availability::Drain },
        Action::ChangeSettings(SettingsChange { allow_privileged: Some(true), ..Default::default() }),
        Action::Freeze { duration_ms: 1_000 },
        issue("other", Grant::default()),
        set_role("dora", Grant::default()),
        Action::IssueClient { name: "admin".into(), expires_at_ms: 9 },
        Action::RevokeClient { name: "vera".into() },
    ] {
        assert_eq!(denial(&mut leader, by("dora", action.clone())), "this needs the role admin");
        leader.done(by("root", action));
        leader.done(by("root", set_role("dora", deployer("shop"))));
    }
    denial(&mut leader, by("dora", by("admin", Action::StopFreeze)));
}

#[test]
fn one_foreign_service_refuses_a_whole_apply() {
    let mut leader = team();
    let removal = |id| ServiceChange { id, seen_version: leader.service_row(id).version, spec: None };
    let new = ServiceChange {
        id: ServiceId::from_bits(3),
        seen_version: Version(0),
        spec: Some(Box::new(of_stack("shop", "new"))),
    };
    let own = removal(SHOP);
    let foreign = removal(BANK);
    denial(&mut leader, by("dora", Action::restore_services(vec![new.clone(), own.clone(), foreign])));
    leader.done(by("dora", Action::restore_services(vec![new, own])));
}

#[test]
fn a_rollback_does_not_bring_back_what_an_admin_has_taken_away() {
    let mut leader = team();
    let root = Mount { source: "/".into(), target: "/node".into(), ..Mount::default() };
    leader.update(SHOP, |spec| spec.mounts = vec![root]);
    leader.run_workers();
    let with_mount = leader.spec(SHOP);
    let entering = Grant { has_exec: true, ..deployer("shop") };
    assert!(leader.state.authorize_exec(&entering, leader.newest(SHOP, 1)).is_err());
    let other_image = ServiceSpec { image: "other:1".into(), ..with_mount };
    denial(&mut leader, by("dora", Action::update_service(SHOP, None, other_image)));
    leader.done(by("dora", Action::ScaleService { id: SHOP, replicas: 2 }));

    leader.update(SHOP, |spec| spec.mounts.clear());
    leader.run_workers();
    let back = Action::RollBackService { id: SHOP, to: None, note: ChangeNote::default() };
    assert!(denial(&mut leader, by("dora", back)).contains("only an admin may mount the node's path /"));
    assert_eq!(leader.state.authorize_exec(&entering, leader.newest(SHOP, 1)), Ok(()));
    assert!(leader.state.authorize_exec(&entering, leader.newest(BANK, 1)).is_err());
    assert!(leader.state.authorize_exec(&deployer("shop"), leader.newest(SHOP, 1)).is_err());
}

#[test]
fn a_command_has_the_role_at_its_place_in_the_log_also_after_a_restart() {
    let mut leader = team();
    let scale = || by("dora", Action::ScaleService { id: SHOP, replicas: 3 });
    leader.done(scale());
    leader.done(by("admin", set_role("dora", Grant::viewer())));
    denial(&mut leader, scale());
    denial(&mut Leader::over(&leader.rows, 1_000, leader.now_ms), scale());
}

#[test]
fn only_certificates_from_before_roles_are_admins_without_a_row() {
    let mut leader = team();
    let freeze = |kind| Action::Requested {
        by: Box::new(requester("old", kind)),
        action: Box::new(Action::Freeze { duration_ms: 1_000 }),
    };
    assert!(denial(&mut leader, freeze(RequesterKind::RestrictedClient)).starts_with("old has no role"));
    leader.done(freeze(RequesterKind::Client));
}

#[test]
fn the_last_admin_stays() {
    let mut leader = team();
    let removals = |name: &str| [Action::RevokeClient { name: name.into() }, set_role(name, Grant::viewer())];
    for action in removals("admin") {
        assert!(leader.refused(by("admin", action)).to_string().contains("admin is the last known admin"));
    }
    let second_certificate = leader.refused(by("admin", issue("admin", Grant::viewer())));
    assert!(second_certificate.to_string().contains("share a role"), "{second_certificate}");

    leader.done(by("admin", issue("ann", Grant::default())));
    leader.done(by("admin", set_role("admin", Grant::viewer())));
    // Each has asked to remove the other.
    denial(&mut leader, by("admin", Action::RevokeClient { name: "ann".into() }));
    for action in removals("ann") {
        assert!(leader.refused(by("ann", action)).to_string().contains("ann is the last known admin"));
    }
}

#[test]
fn values_of_variables_are_visible_only_within_the_own_stacks() {
    let spec = ServiceSpec { env: [("PASSWORD".into(), "hunter2".into())].into(), ..of_stack("shop", "web") };
    let value = |grant: Grant| grant.visible_spec(&spec).env["PASSWORD"].clone();
    assert_eq!(
        [Grant::default(), deployer("shop"), deployer("bank"), Grant::viewer()].map(value),
        ["hunter2", "hunter2", HIDDEN, HIDDEN]
    );
}

#[test]
fn the_volume_of_a_removed_stack_does_not_fall_to_one_with_a_shorter_name() {
    let mut leader = team();
    let mounts = vec![Mount { source: "shop_eu_data".into(), target: "/data".into(), ..Mount::default() }];
    let id = leader.start(3, ServiceSpec { mounts, ..of_stack("shop-eu", "db") });
    leader.done(Action::RemoveService { id });
    (0..3).for_each(|_| leader.run_workers_after(10_000));
    assert!(leader.state.service(id).is_none());
    let denied = leader.state.authorize_volume(&deployer("shop"), "shop_eu_data");
    assert_eq!(denied, Err("the volume shop_eu_data belongs to the stack shop-eu".into()));
    assert_eq!(leader.state.authorize_volume(&deployer("shop-eu"), "shop_eu_data"), Ok(()));
}
