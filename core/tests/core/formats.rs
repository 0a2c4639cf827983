//! Encoded values of several format versions: which format is written, and which builds can read it.

use goat_core::codec::{self, FIRST_FORMAT, FORMAT, SECOND_RELEASE_FORMAT, Versioned as _};
use goat_core::model::{ChangeNote, ClusterId, ServiceId, ServiceSpec, UpdatePolicy, Version};
use goat_core::state::command::{Action, Command, Outcome, Refusal, ServiceChange, Step};
use goat_core::state::{Freeze, LogPosition, State};

use crate::support::{Leader, plain_spec, rows_of};

fn command(action: Action) -> Command {
    Command { now_ms: 1, request: None, action }
}

#[test]
fn values_are_written_in_the_oldest_format_that_can_hold_them() {
    let bytes = codec::encode(&command(Action::InitCluster { id: ClusterId::from_bits(1) }));
    assert_eq!(bytes.first(), Some(&FIRST_FORMAT));
    let leader = Leader::of_the_first_format();
    assert_eq!(leader.state.format(), FIRST_FORMAT);
    assert!(rows_of(&leader.state).iter().all(|(_, value)| value.first() == Some(&FIRST_FORMAT)));
}

#[test]
fn a_format_can_be_raised_but_not_lowered() {
    let mut leader = Leader::of_the_first_format();
    for format in [0, FIRST_FORMAT] {
        let refused = leader.refused(Action::SetFormat { format });
        assert!(matches!(refused, Refusal::Impossible { .. }), "{refused:?}");
    }
    leader.done(Action::SetFormat { format: SECOND_RELEASE_FORMAT });
    assert_eq!(leader.state.format(), SECOND_RELEASE_FORMAT);
    leader.refused(Action::SetFormat { format: FIRST_FORMAT });
}

/// A manager that is too old must not start from rows that it cannot read.
#[test]
fn rows_of_a_newer_format_are_refused_with_a_remedy() {
    let mut leader = Leader::new();
    leader.done(Action::SetFormat { format: FORMAT + 1 });
    let error = State::from_rows(rows_of(&leader.state)).expect_err("it is too new").to_string();
    assert!(error.contains("upgrade this manager"), "{error}");
}

#[test]
fn rows_of_an_unreleased_format_are_refused_with_a_remedy() {
    for format in 2..=11 {
        let mut leader = Leader::of_the_first_format();
        leader.state.apply(LogPosition { index: 9, term: 1 }, &command(Action::SetFormat { format }), &mut Vec::new());
        let error = State::from_rows(rows_of(&leader.state)).expect_err("the format was never released").to_string();
        assert!(error.contains(&format!("format {format},")) && error.contains("commit 6d4cfd95"), "{error}");
    }
}

#[test]
fn an_outcome_of_a_newer_format_is_refused() {
    let mut bytes = codec::encode(&Outcome::Refused(Refusal::Impossible { what: String::new() }));
    bytes[0] = FORMAT + 1;
    assert!(matches!(codec::decode::<Outcome>("outcome", &bytes), Err(codec::Error::Newer { .. })));
}

#[test]
fn a_command_unknown_to_older_versions_requires_a_newer_format() {
    assert_eq!(codec::encode(&command(Action::StopFreeze)).first(), Some(&SECOND_RELEASE_FORMAT));
    assert_eq!(command(Action::StopFreeze).format(), SECOND_RELEASE_FORMAT);
    assert_eq!(command(Action::Freeze { duration_ms: 1 }).format(), FIRST_FORMAT);
}

/// An older build would drop the field from the rows, and the managers' states would differ.
#[test]
fn a_service_with_options_unknown_to_older_versions_requires_a_newer_format() {
    let id = ServiceId::from_bits(1);
    let (plain, with_init) = (plain_spec("web", 1), ServiceSpec { init: true, ..plain_spec("web", 1) });
    let create = |spec: &ServiceSpec| Action::create_service(id, spec.clone());
    let restore = |spec: &ServiceSpec| {
        let change = ServiceChange { id, seen_version: Version(0), spec: Some(Box::new(spec.clone())) };
        Action::restore_services(vec![change])
    };
    for action in [&create as &dyn Fn(&ServiceSpec) -> Action, &restore] {
        assert_eq!(command(action(&plain)).format(), FIRST_FORMAT);
        assert_eq!(command(action(&with_init)).format(), SECOND_RELEASE_FORMAT);
    }
}

#[test]
fn a_stopped_freeze_is_kept_until_its_duration_has_passed() {
    let mut leader = Leader::new();
    leader.refused(Action::StopFreeze);
    leader.done(Action::Freeze { duration_ms: 60_000 });
    let announced = leader.state.freeze().expect("it is on");
    leader.done(Action::StopFreeze);
    let stopped = leader.reload().freeze().expect("longer leases may be out");
    assert_eq!(stopped, Freeze { stopped: true, ..announced });
    // A new freeze lasts at least as long as the previous one, whose leases may already be granted.
    leader.done(Action::Freeze { duration_ms: 1_000 });
    let again = leader.state.freeze().expect("it is on");
    assert_eq!((again.duration_ms, again.stopped), (60_000, false));
    leader.done(Action::EndFreeze { seen_version: again.version });
    assert_eq!(leader.state.freeze(), None);
}

#[test]
fn revisions_require_a_newer_format() {
    let (id, note) = (ServiceId::from_bits(1), ChangeNote::default());
    let policy = UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() };
    let actions = [
        Action::RollBackService { id, to: None, note },
        Action::SetUpdatePaused { id, paused: true },
        Action::Plan { steps: vec![Step::CompleteUpdate { service: id, revision: 1 }] },
        Action::create_service(id, ServiceSpec { update: policy, ..plain_spec("web", 1) }),
    ];
    for action in actions {
        assert_eq!(command(action.clone()).format(), SECOND_RELEASE_FORMAT, "{action:?}");
    }
    let note = ChangeNote { author: "ann".into(), message: String::new() };
    assert_eq!(command(Action::RestoreServices { changes: Vec::new(), note }).format(), SECOND_RELEASE_FORMAT);
}

/// An older manager would apply such a command and lose the options that it does not know.
#[test]
fn a_command_needs_the_format_of_its_specs_whatever_else_it_contains() {
    let (id, mut spec) = (ServiceId::from_bits(1), Box::<ServiceSpec>::default());
    spec.container.privileged = true;
    let (format, note) = (spec.format(), ChangeNote { author: "admin".into(), message: String::new() });
    let changes = vec![ServiceChange { id, seen_version: Version(0), spec: Some(spec.clone()) }];
    for action in [
        Action::RestoreServices { changes, note: note.clone() },
        Action::UpdateService { id, seen_version: None, spec, force: true, note },
    ] {
        assert_eq!(Command { now_ms: 0, request: None, action }.format(), format);
    }
}
