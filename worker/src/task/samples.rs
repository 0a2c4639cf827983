//! Sample tasks for the tests in this crate and in its test programs. The agent does not use them.

use std::sync::Arc;

use goat_core::model::{Driver, HealthCheck, HealthProbe, NodeId, OnDisconnect, ServiceId, ServiceSpec, TaskId};

use super::{StartRequest, TaskMeta};

pub fn health_check(probe: HealthProbe) -> HealthCheck {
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

pub fn meta(task: u64) -> TaskMeta {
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
pub fn request(task: u64, spec: ServiceSpec) -> StartRequest {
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
        arriving_volumes: Vec::new(),
        is_held: false,
        resumed_container: None,
        replaced_image: None,
        updated_archives: Vec::new(),
        is_job: false,
        archive_servers: Default::default(),
        volume_lives: Default::default(),
        records_use: false,
        may_load_long: false,
        secret_env: Vec::new(),
        outgoing_address: None,
        docker_name: None,
        cluster_api: None,
        units: Vec::new(),
    }
}
