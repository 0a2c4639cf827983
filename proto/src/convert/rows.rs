//! Converts rows of the replicated state for clients and workers. The opposite direction does not exist.
//!
//! Names and counts that a row does not contain are arguments; the manager looks them up.

use goat_core::model::image::canonical_reference;
use goat_core::model::{Desired, Node, Resources, Revision, ServiceSpec, Task, UpdateState};
use goat_core::state::{Service, State};

use super::job;
use super::wire_enum::WireEnum;
use crate::v1;

/// Converts a service of a state.
pub fn service(state: &State, row: &Service) -> v1::Service {
    v1::Service {
        id: row.id.to_string(),
        spec: Some(row.spec.as_ref().into()),
        replicas_desired: state.wanted_tasks(row),
        replicas_running: state.running(row.id),
        removed: row.removed,
        spec_version: row.spec_version.0,
        created_at_ms: row.created_at_ms,
        updated_at_ms: row.updated_at_ms,
        version: row.version.0,
        read: None,
        revision: state.revisions(row.id).last().map(|row| revision(row, None)),
        run: job::current_run(state, row),
        next_run_at_ms: state.next_run_ms(row),
    }
}

/// Converts a revision, with its spec if a user asks for it.
pub fn revision(row: &Revision, spec: Option<&ServiceSpec>) -> v1::Revision {
    v1::Revision {
        number: row.number,
        created_at_ms: row.created_at_ms,
        author: row.note.author.clone(),
        message: row.note.message.clone(),
        restores: row.restores,
        state: row.state.as_str().into(),
        finished_at_ms: row.finished_at_ms,
        error: row.error.clone().unwrap_or_default(),
        spec: spec.map(v1::ServiceSpec::from),
        version: row.version.0,
        waits_after_canary: row.state == UpdateState::Paused && row.has_passed_canary && row.error.is_none(),
    }
}

/// Returns the image of a spec for display: with its tag, and with its digest if the tag was resolved.
pub fn image_text(spec: &ServiceSpec) -> String {
    let digest = spec.image_digest.iter().map(|digest| format!("@{digest}"));
    std::iter::once(spec.image.clone()).chain(digest).collect()
}

/// Converts a task. `service` and `node` are names; `node` is empty if the task has no node.
pub fn task(row: &Task, service: &str, node: &str) -> v1::Task {
    v1::Task {
        id: row.id.to_string(),
        service: service.into(),
        service_id: row.service.to_string(),
        slot: row.slot,
        node: node.into(),
        node_id: row.node.map(|id| id.to_string()).unwrap_or_default(),
        state: row.state.wire_name().into(),
        desired: row.desired.wire_name().into(),
        attempt: row.attempt,
        exit_code: row.exit_code,
        reason: row.reason.clone().unwrap_or_default(),
        error: row.error.clone().unwrap_or_default(),
        created_at_ms: row.created_at_ms,
        started_at_ms: row.started_at_ms,
        finished_at_ms: row.finished_at_ms,
        container_id: row.container_id.as_deref().unwrap_or_default().into(),
        cause: row.cause.wire_name().into(),
        not_before_ms: row.not_before_ms,
        fencing_token: row.fencing_token.0,
        version: row.version.0,
        waits_for: String::new(),
        is_successor: row.handover.is_some(),
        misplaced: false,
        spec_version: row.spec_version.0,
        run: row.run,
        image: String::new(),
    }
}

/// Converts a node. `tasks` is the number of tasks that hold resources on it, `reserved` the sum of these resources.
pub fn node(row: &Node, tasks: u32, reserved: Resources) -> v1::Node {
    v1::Node {
        id: row.id.to_string(),
        name: row.name.clone(),
        state: row.state.wire_name().into(),
        availability: row.availability.wire_name().into(),
        address: row.address.clone(),
        labels: row.labels.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        tasks,
        inventory: Some((&row.inventory).into()),
        reserved: Some(reserved.into()),
        registered_at_ms: row.registered_at_ms,
        state_since_ms: row.state_since_ms,
        version: row.version.0,
        drain_until_ms: row.drain_until_ms,
    }
}

/// Converts a task for its worker. `service` is the name of its service; `desired` is what the worker should do, which
/// may differ from the row. The spec is not included, since several tasks of a message may share it.
pub fn assignment(row: &Task, service: &str, desired: Desired) -> v1::Assignment {
    v1::Assignment {
        traceparent: String::new(),
        task_id: row.id.to_string(),
        service_id: row.service.to_string(),
        service: service.into(),
        slot: row.slot,
        attempt: row.attempt,
        desired: desired.wire_name().into(),
        is_held: row.is_held() && desired == Desired::Running,
        lease_policy: String::new(),
        docker_name: String::new(),
        has_cluster_api: false,
        is_api_for_viewers: false,
        unconfirmed_version: 0,
        fencing_token: row.fencing_token.0,
        spec: None,
        required_data: Vec::new(),
        arriving_volumes: Vec::new(),
        resumed_container: String::new(),
        updated_archives: Vec::new(),
        is_job: false,
        archive_servers: Default::default(),
        volume_lives: Default::default(),
        records_use: false,
        may_load_long: false,
        addresses: Vec::new(),
        units: row.units.iter().map(|unit| format!("{}={}", unit.kind, unit.id)).collect(),
        spec_version: row.spec_version.0,
    }
}

/// Converts a spec for a worker. Resolves `on_disconnect` and the image, so that workers do not have to know the rules, and
/// leaves out what concerns managers only and older workers could not read.
pub fn assigned_spec(spec: &ServiceSpec) -> v1::ServiceSpec {
    let on_disconnect = spec.on_disconnect().wire_name().into();
    // With the tag, under which a worker also stores the image.
    let image = match &spec.image_digest {
        Some(_) if spec.pushed_digest().is_some() => spec.image_reference().into_owned(),
        Some(digest) => format!("{}@{digest}", canonical_reference(&spec.image)),
        None => spec.image.clone(),
    };
    let spec = v1::ServiceSpec { annotations: Default::default(), ..spec.into() };
    v1::ServiceSpec { on_disconnect, image, image_digest: String::new(), mode: String::new(), job: None, ..spec }
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Cause, Mode, NodeId, ServiceId, TaskId, TaskState};

    use goat_core::model::Version;

    use super::*;

    fn pending() -> Task {
        Task {
            id: TaskId::from_bits(1),
            service: ServiceId::from_bits(2),
            slot: 3,
            spec_version: Version(4),
            run: 0,
            node: None,
            desired: Desired::Running,
            state: TaskState::Pending,
            attempt: 5,
            failures: 0,
            not_before_ms: 6,
            cause: Cause::NodeLost,
            previous: None,
            created_at_ms: 7,
            started_at_ms: None,
            finished_at_ms: None,
            running_since_ms: None,
            exit_code: None,
            reason: None,
            error: None,
            container_id: None,
            reservations: Resources::ZERO,
            ports: [].into(),
            fencing_token: Version(8),
            stop_cause: None,
            fenced: false,
            lease: Default::default(),
            handover: None,
            readopted_version: Version(0),
            version: Version(9),
            units: Box::default(),
            addresses: Box::default(),
        }
    }

    #[test]
    fn a_pending_task_has_an_empty_node() {
        let wire = task(&pending(), "web", "");
        assert_eq!((wire.node.as_str(), wire.node_id.as_str()), ("", ""));
        assert_eq!(
            (wire.state.as_str(), wire.desired.as_str(), wire.cause.as_str()),
            ("pending", "running", "node-lost")
        );
        assert_eq!(wire.exit_code, None);
        let placed = Task { node: Some(NodeId::from_bits(1)), exit_code: Some(0), ..pending() };
        let wire = task(&placed, "web", "w1");
        assert_eq!((wire.node.as_str(), wire.node_id.as_str(), wire.exit_code), ("w1", "000000000001", Some(0)));
    }

    #[test]
    fn assigned_specs_have_a_resolved_on_disconnect() {
        let resolved = |replicas| {
            let spec = ServiceSpec { mode: Mode::Replicated { replicas }, ..ServiceSpec::default() };
            assigned_spec(&spec).on_disconnect
        };
        assert_eq!(resolved(1), "stop-if-isolated");
        assert_eq!(resolved(2), "keep");
    }

    #[test]
    fn workers_run_the_image_that_the_tag_was_resolved_to() {
        let pinned = ServiceSpec {
            image: "host:5000/a:1".into(),
            image_digest: Some("sha256:00".into()),
            ..ServiceSpec::default()
        };
        assert_eq!(image_text(&pinned), "host:5000/a:1@sha256:00");
        let assigned = assigned_spec(&pinned);
        assert_eq!((assigned.image.as_str(), assigned.image_digest.as_str()), ("host:5000/a:1@sha256:00", ""));
    }
}
