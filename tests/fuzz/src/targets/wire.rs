//! Protobuf messages from workers, clients and managers, and their conversions to core's types.

use goat_core::model::validate::validate;
use goat_core::model::{Availability, Inventory, NodeId, NodeState, RequestId, ServiceSpec, TaskState};
use goat_core::state::command::TaskReport;
use goat_core::volumes::transfers::TransferReport;
use goat_proto::{convert, v1};
use goat_worker::task::Assignment;
use prost::Message;

use super::samples;

pub(super) fn spec_samples() -> Vec<Vec<u8>> {
    [samples::spec(), ServiceSpec::default()].iter().map(|spec| v1::ServiceSpec::from(spec).encode_to_vec()).collect()
}

/// A valid spec must still be valid after encoding and decoding it again.
pub(super) fn spec(bytes: &[u8]) {
    let Ok(wire) = v1::ServiceSpec::decode(bytes) else { return };
    let Ok(spec) = ServiceSpec::try_from(wire) else { return };
    if validate(&spec).is_ok() {
        let again = ServiceSpec::try_from(v1::ServiceSpec::from(&spec)).expect("an encoded value can be decoded");
        assert_eq!(validate(&again), Ok(()));
    }
}

fn encode_worker_message(message: v1::worker_message::Message) -> Vec<u8> {
    v1::WorkerMessage { message: Some(message) }.encode_to_vec()
}

pub(super) fn worker_message_samples() -> Vec<Vec<u8>> {
    use v1::worker_message::Message as Kind;
    let report = v1::TaskReport::from(&samples::report(1, TaskState::Running));
    let hello = v1::Hello {
        node_id: NodeId::from_bits(1).to_string(),
        name: "w1".into(),
        address: "10.0.0.1".into(),
        inventory: Some((&samples::inventory()).into()),
        tasks: vec![report.clone()],
        term: 3,
        ..v1::Hello::default()
    };
    vec![
        encode_worker_message(Kind::Hello(hello)),
        encode_worker_message(Kind::Heartbeat(v1::Heartbeat {
            proxy: Some(v1::ProxyStatus { version: 1, problem: "cannot listen".into() }),
            sequence: 7,
            stance: "a".into(),
            lease_sequence: 6,
            blocked_tunnel: Some(v1::BlockedTunnel { node: 1, udp_port: 4_789 }),
        })),
        encode_worker_message(Kind::Reports(v1::TaskReports { sequence: 1, reports: vec![report.clone(), report] })),
        encode_worker_message(Kind::Inventory((&samples::inventory()).into())),
    ]
}

/// Decodes a worker's message and validates it as a leader does.
pub(super) fn worker_message(bytes: &[u8]) {
    use v1::worker_message::Message as Kind;
    let Ok(v1::WorkerMessage { message: Some(message) }) = v1::WorkerMessage::decode(bytes) else { return };
    let reports = match message {
        Kind::Hello(hello) => {
            let _ = convert::parse::<NodeId>("node_id", &hello.node_id);
            let _ = Inventory::from(hello.inventory.unwrap_or_default());
            hello.tasks
        }
        Kind::Reports(batch) => batch.reports,
        Kind::Inventory(inventory) => {
            let core = Inventory::from(inventory);
            assert_eq!(Inventory::from(v1::Inventory::from(&core)), core);
            return;
        }
        Kind::Transfers(transfers) => {
            transfers.reports.into_iter().for_each(|report| drop(TransferReport::try_from(report)));
            return;
        }
        Kind::Volumes(_) | Kind::HeldImages(_) => return,
        Kind::Heartbeat(_) | Kind::DiskFreeBytes(_) | Kind::Image(_) | Kind::Ping(_) => return,
    };
    for report in reports {
        if let Ok(core) = TaskReport::try_from(report) {
            let again = TaskReport::try_from(v1::TaskReport::from(&core)).expect("an encoded value can be decoded");
            assert_eq!(again, core);
        }
    }
}

pub(super) fn manager_message_samples() -> Vec<Vec<u8>> {
    use v1::manager_message::Message as Kind;
    let assignment = v1::Assignment {
        is_held: true,
        docker_name: "shop_web.1.000000000001".into(),
        has_cluster_api: true,
        is_api_for_viewers: true,
        task_id: "000000000001".into(),
        service_id: "000000000002".into(),
        service: "web".into(),
        slot: 1,
        attempt: 1,
        desired: "running".into(),
        lease_policy: String::new(),
        unconfirmed_version: 0,
        fencing_token: 9,
        spec: Some((&samples::spec()).into()),
        spec_version: 4,
        traceparent: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".into(),
        required_data: Vec::new(),
        arriving_volumes: Vec::new(),
        resumed_container: String::new(),
        updated_archives: Vec::new(),
        is_job: false,
        archive_servers: Default::default(),
        volume_lives: Default::default(),
        records_use: false,
        may_load_long: false,
        units: Vec::new(),
        addresses: Vec::new(),
    };
    let all = Kind::Assignments(v1::Assignments { sequence: 1, tasks: vec![assignment.clone()], ..Default::default() });
    let removed = vec!["000000000001".to_owned()];
    let changes =
        Kind::Changes(v1::AssignmentChanges { sequence: 2, set: vec![assignment], removed, specs: Vec::new() });
    let lease = Kind::Lease(v1::LeaseGrant { heartbeat_sequence: 3, ttl_ms: 2_500, lease_scale: 1 });
    let message = |message| v1::ManagerMessage { term: 2, message: Some(message) }.encode_to_vec();
    [all, changes, lease].map(message).into()
}

/// Decodes a leader's message and validates it as a worker does.
pub(super) fn manager_message(bytes: &[u8]) {
    use v1::manager_message::Message as Kind;
    let assignments = match v1::ManagerMessage::decode(bytes).map(|message| message.message) {
        Ok(Some(Kind::Assignments(all))) => all.tasks,
        Ok(Some(Kind::Changes(changes))) => changes.set,
        _ => return,
    };
    for wire in assignments {
        let _ = Assignment::from_wire(wire, None);
    }
}

/// The first byte selects the type of the request.
pub(super) fn control_samples() -> Vec<Vec<u8>> {
    let (request_id, reference) = ("0123456789ab".to_owned(), "web".to_owned());
    let spec = || Some((&samples::spec()).into());
    let create = v1::CreateServiceRequest { request_id: request_id.clone(), spec: spec() }.encode_to_vec();
    let update = v1::UpdateServiceRequest {
        request_id: request_id.clone(),
        reference: reference.clone(),
        seen_version: Some(3),
        spec: spec(),
        ..Default::default()
    };
    let availability = v1::SetNodeAvailabilityRequest {
        request_id: request_id.clone(),
        reference: reference.clone(),
        availability: "drain".into(),
        within_ms: Some(60_000),
        ..Default::default()
    };
    let scale = v1::ScaleServiceRequest { request_id, reference, replicas: 3 };
    let all = [create, update.encode_to_vec(), availability.encode_to_vec(), scale.encode_to_vec()];
    (0_u8..).zip(all).map(|(kind, bytes)| [vec![kind], bytes].concat()).collect()
}

/// Decodes requests of the control service and validates their text fields.
pub(super) fn control(bytes: &[u8]) {
    let _ = bytes.split_first().map(|(kind, bytes)| control_request(*kind, bytes));
}

fn control_request(kind: u8, bytes: &[u8]) -> Result<(), prost::DecodeError> {
    let request_id = |text: &str| drop(convert::parse::<RequestId>("request_id", text));
    match kind % 6 {
        0 => {
            let request = v1::CreateServiceRequest::decode(bytes)?;
            request_id(&request.request_id);
            spec(&request.spec.unwrap_or_default().encode_to_vec());
        }
        1 => {
            let request = v1::UpdateServiceRequest::decode(bytes)?;
            request_id(&request.request_id);
            spec(&request.spec.unwrap_or_default().encode_to_vec());
        }
        2 => {
            let request = v1::SetNodeAvailabilityRequest::decode(bytes)?;
            let _ = convert::parse_enum::<Availability>("availability", &request.availability);
        }
        3 => request_id(&v1::ScaleServiceRequest::decode(bytes)?.request_id),
        4 => drop(convert::parse_enum::<NodeState>("state", &v1::Node::decode(bytes)?.state)),
        _ => drop(convert::parse_enum::<TaskState>("state", &v1::Task::decode(bytes)?.state)),
    }
    Ok(())
}
