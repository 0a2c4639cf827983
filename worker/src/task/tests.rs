//! Tests of tasks, and samples that other tests share.

use super::*;
use goat_core::model::NodeId;

pub(crate) fn health_check(probe: goat_core::model::HealthProbe) -> HealthCheck {
    HealthCheck {
        probe,
        interval_ms: 1_000,
        timeout_ms: 500,
        start_period_ms: 0,
        retries: 3,
        request: Default::default(),
        start_interval_ms: None,
    }
}

pub(crate) fn meta(task: u64) -> TaskMeta {
    TaskMeta {
        task: TaskId::from_bits(task),
        service_id: ServiceId::from_bits(1),
        service: "web".into(),
        slot: 1,
        attempt: 1,
        fencing_token: 42,
        spec_version: 41,
        driver: Driver::Docker,
        on_disconnect: OnDisconnect::Keep,
        stop_grace_ms: 10_000,
        stop_delay_ms: 0,
        health: None,
    }
}

/// A request for the task with this number.
pub(crate) fn request(task: u64, spec: ServiceSpec) -> StartRequest {
    StartRequest {
        meta: meta(task),
        spec: Arc::new(spec),
        cluster: None,
        node_id: NodeId::from_bits(1),
        node: "w1".into(),
        address: [127, 0, 0, 9].into(),
        traceparent: None,
        addresses: Vec::new(),
        required_data: Vec::new(),
        secret_env: Vec::new(),
        outgoing_address: None,
        docker_name: None,
        cluster_api: None,
        units: Vec::new(),
    }
}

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
