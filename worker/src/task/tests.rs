//! Tests of tasks.

use super::*;

#[test]
fn an_assignment_without_a_usable_spec_still_names_its_task() {
    let wire = v1::Assignment {
        task_id: TaskId::from_bits(7).to_string(),
        service_id: ServiceId::from_bits(1).to_string(),
        desired: "running".into(),
        spec: Some(v1::ServiceSpec { driver: "wasm".into(), ..Default::default() }),
        ..Default::default()
    };
    let assignment = Assignment::from_wire(wire.clone(), None).expect("the ids are valid");
    assert!(assignment.spec.expect_err("unusable").contains("driver"));
    assert!(Assignment::from_wire(v1::Assignment { task_id: "x".into(), ..wire }, None).is_err());
}

#[test]
fn the_grace_period_continues_and_never_exceeds_its_length() {
    let outcome = StopOutcome { state: TaskState::Stopped, reason: "stop-requested".into(), error: None };
    let stop = StopInProgress { signalled_at_boot_ms: 50_000, grace_ms: 10_000, outcome };
    assert_eq!(stop.remaining_ms(53_000), 7_000);
    assert_eq!(stop.remaining_ms(70_000), 0);
    assert_eq!(stop.remaining_ms(1_000), 10_000, "the machine was rebooted");
}
