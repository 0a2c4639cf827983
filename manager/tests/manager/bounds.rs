//! Checks that every field of variable size has a bound: `table.rs` lists the bound of each text, list and map in the
//! compiled descriptors. Then sends a manager values over the bounds of all fields that clients, workers and joining
//! machines can set.

mod bound;
mod raw_messages;
mod replies;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use goat_core::model::validate::MAX_SPEC_BYTES;
use goat_proto::v1::{
    CreateServiceRequest, Hello, Inventory, RollBackServiceRequest, SetManagerAddressRequest, SetManagerRequest,
    SetNodeAvailabilityRequest, SetNodeLabelsRequest, StartRunRequest, UpdateServiceRequest, WorkerMessage,
    worker_message,
};
use prost::Message as _;
use tonic::{Code, Status};

use crate::cluster::{Cluster, request_id};
use crate::sessions::{A, session};
use crate::worker::hello;
use bound::Bound;
use raw_messages::{Schema, call, delimited, open};
use replies::REPLY_FIELDS;
use table::BOUNDS;

/// A message size above this is not an acceptable bound: the sender could make a manager hold too much memory.
const LARGEST_MESSAGE: usize = 2 << 20;

/// The bounds by `Message.field`.
fn bounds() -> BTreeMap<String, Bound> {
    let replies = REPLY_FIELDS.iter().map(|&(message, fields)| (message, fields, Bound::Reply));
    let mut bounds = BTreeMap::new();
    for (message, fields, bound) in BOUNDS.iter().copied().chain(replies) {
        for field in fields.iter().map(|field| format!("{message}.{field}")) {
            assert!(bounds.insert(field.clone(), bound).is_none(), "{field} is in the tables twice");
        }
    }
    let options = Schema::read().growing_fields().into_iter().filter(|field| field.starts_with("ContainerOptions."));
    bounds.extend(options.map(|field| (field, Bound::Grouped("spec", MAX_SPEC_BYTES))));
    bounds
}

#[test]
fn every_field_of_variable_size_has_a_bound() {
    let schema = Schema::read();
    let fields = schema.growing_fields();
    let bounds = bounds();
    let unbounded: Vec<_> = fields.iter().filter(|field| !bounds.contains_key(field.as_str())).collect();
    assert!(unbounded.is_empty(), "fields without a bound in bounds/table.rs: {unbounded:#?}");
    let gone: Vec<_> = bounds.keys().filter(|field| !fields.contains(*field)).collect();
    assert!(gone.is_empty(), "unknown fields in bounds/table.rs: {gone:#?}");
}

/// The size of the message bounds a field only where messages are small. Messages between managers are larger, but no
/// client, worker or joining machine can send them.
#[test]
fn a_message_that_bounds_its_fields_is_small() {
    let schema = Schema::read();
    let from_outside: BTreeSet<String> = schema.inputs(|service| service != "Raft");
    for (field, bound) in bounds() {
        let message = field.split_once('.').expect("MESSAGE.FIELD").0;
        match bound {
            Bound::MessageSize(bytes) => assert!(bytes <= LARGEST_MESSAGE, "{field}"),
            Bound::ManagersOnly => assert!(!from_outside.contains(message), "{field} comes from outside"),
            Bound::Reply => assert!(!from_outside.contains(message), "{field} is not only in replies"),
            Bound::MaxCount(_) | Bound::MaxBytes(_) | Bound::Grouped(..) | Bound::Truncated(_) | Bound::Logs => {}
        }
    }
}

/// Calls that check the field in question before any other field, with their request types.
const SIMPLE_CALLS: &[(&str, &str)] = &[
    ("Control/ScaleService", "ScaleServiceRequest"),
    ("Control/RemoveService", "RemoveServiceRequest"),
    ("Control/SetUpdatePaused", "SetUpdatePausedRequest"),
    ("Control/ListRevisions", "ListRevisionsRequest"),
    ("Control/StopRun", "StopRunRequest"),
    ("Control/StopTask", "StopTaskRequest"),
    ("Control/PlanRebalance", "PlanRebalanceRequest"),
    ("Control/GetServiceStatus", "GetServiceStatusRequest"),
    ("Control/ChangeSettings", "ChangeSettingsRequest"),
    ("Control/ListVolumes", "ListVolumesRequest"),
    ("Control/ForgetVolume", "ForgetVolumeRequest"),
    ("Control/ListRuns", "ListRunsRequest"),
    ("Control/RemoveNode", "RemoveNodeRequest"),
    ("Control/Freeze", "FreezeRequest"),
    ("Control/UpgradeCluster", "UpgradeClusterRequest"),
    ("Control/RestoreServices", "RestoreServicesRequest"),
    ("Control/ResolveImage", "ResolveImageRequest"),
    ("Control/CheckLogin", "CheckLoginRequest"),
    ("Control/ListServices", "ListServicesRequest"),
    ("Control/GetService", "GetServiceRequest"),
    ("Control/ListTasks", "ListTasksRequest"),
    ("Control/GetTask", "GetTaskRequest"),
    ("Control/TaskLogs", "TaskLogsRequest"),
    ("Control/ListNodes", "ListNodesRequest"),
    ("Control/GetNode", "GetNodeRequest"),
    ("Control/WatchEvents", "WatchEventsRequest"),
    ("Control/TransferLeader", "TransferLeaderRequest"),
    ("Identity/JoinManager", "JoinManagerRequest"),
    ("Identity/JoinWorker", "JoinWorkerRequest"),
    ("Identity/GetJoinToken", "GetJoinTokenRequest"),
    ("Identity/RotateAuthority", "RotateAuthorityRequest"),
    ("Identity/Renew", "RenewRequest"),
    ("Identity/IssueClient", "IssueClientRequest"),
    ("Identity/ListClients", "ListClientsRequest"),
    ("Identity/RevokeClient", "RevokeClientRequest"),
    ("Access/SetRole", "SetRoleRequest"),
    ("Access/ListAudit", "ListAuditRequest"),
    ("Networks/CreateNetwork", "CreateNetworkRequest"),
    ("Networks/GetNetwork", "GetNetworkRequest"),
    ("Networks/RemoveNetwork", "RemoveNetworkRequest"),
    ("Routes/ListRoutes", "ListRoutesRequest"),
    ("Routes/AddCertificate", "AddCertificateRequest"),
    ("Routes/RemoveCertificate", "CertificateRequest"),
    ("Dispatcher/FindOrphans", "FindOrphansRequest"),
    ("Presence/Ping", "PingRequest"),
    ("Presence/PingFor", "PingForRequest"),
];

/// Calls, their request types, and the valid fields that each request contains in addition to its id and the oversized
/// field.
fn requests() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let (web, m1) = ("web".to_owned(), "m1".to_owned());
    let spec = Some(raw_messages::spec());
    let create = CreateServiceRequest { spec: spec.clone(), ..Default::default() };
    let update = UpdateServiceRequest { reference: web, spec, ..Default::default() };
    let rollback = RollBackServiceRequest { reference: "web".into(), ..Default::default() };
    let start = StartRunRequest { reference: "web".into(), ..Default::default() };
    let address = "127.0.0.1:1".to_owned();
    let address = SetManagerAddressRequest { reference: m1.clone(), address, force: true, ..Default::default() };
    let (reference, availability) = ("w1".to_owned(), "active".to_owned());
    let drain = SetNodeAvailabilityRequest { reference, availability, ..Default::default() };
    let labels = SetNodeLabelsRequest { reference: "w1".into(), ..Default::default() };
    let manager = SetManagerRequest { reference: m1, standing: "voter".into(), ..Default::default() };
    let mut requests = vec![
        ("Control/CreateService", "CreateServiceRequest", create.encode_to_vec()),
        ("Control/UpdateService", "UpdateServiceRequest", update.encode_to_vec()),
        ("Control/RollBackService", "RollBackServiceRequest", rollback.encode_to_vec()),
        ("Control/StartRun", "StartRunRequest", start.encode_to_vec()),
        ("Control/SetManagerAddress", "SetManagerAddressRequest", address.encode_to_vec()),
        ("Control/SetNodeAvailability", "SetNodeAvailabilityRequest", drain.encode_to_vec()),
        ("Control/SetManager", "SetManagerRequest", manager.encode_to_vec()),
        ("Control/SetNodeLabels", "SetNodeLabelsRequest", labels.encode_to_vec()),
    ];
    requests.extend(SIMPLE_CALLS.iter().map(|(call, message)| (*call, *message, Vec::new())));
    requests
}

/// Whether the refusal names the field, or the group of fields that is checked as a whole.
fn is_about(status: &Status, field: &str, bound: Bound) -> bool {
    let name = field.rsplit('.').next().expect("a field");
    let text = status.message();
    match bound {
        Bound::MessageSize(_) => status.code() == Code::OutOfRange && text.contains("too large"),
        Bound::Grouped(word, _) => text.contains(word) || text.contains(name),
        _ => text.contains(name),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_over_a_bound_is_refused_with_the_name_of_the_field() {
    let cluster = Cluster::start(42).await;
    let (_worker, leader) = session(&cluster, A, "w1").await;
    let address = &cluster.managers[leader].address;
    let (schema, bounds) = (Schema::read(), bounds());
    cluster.create(leader, "web", &request_id(0)).await.expect("a quorum is available");
    let numbers = std::sync::atomic::AtomicUsize::new(1);
    let id = || request_id(numbers.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
    let requests = requests();
    let sent: BTreeSet<String> = requests.iter().map(|(_, message, _)| (*message).to_owned()).collect();
    let taken = schema.inputs(|service| matches!(service, "Control" | "Identity" | "Presence"));
    let without_growing =
        ["ListPeersRequest", "GetStatusRequest", "SaveSnapshotRequest", "GetDebugRequest", "GetAuthorityRequest"];
    let missing: Vec<_> =
        schema.roots(&taken).filter(|root| !sent.contains(*root) && !without_growing.contains(root)).collect();
    assert!(missing.is_empty(), "no request is sent for {missing:?}");
    let mut failures = Vec::new();
    for (path, message, base) in requests {
        for (field, over_bound) in schema.over_bound(message, &bounds) {
            // Each request gets its own id: a retry would get the cached response.
            let is_mutation = bounds.contains_key(format!("{message}.request_id").as_str());
            let number = if is_mutation { delimited(1, id().as_bytes()) } else { Vec::new() };
            let request = [base.as_slice(), &number, &over_bound].concat();
            match call(address, path, request).await {
                Err(status) if is_about(&status, &field, bounds[field.as_str()]) => {}
                Err(status) => failures.push(format!("{path} {field}: {status}")),
                Ok(()) => failures.push(format!("{path} {field}: accepted")),
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    cluster.create(leader, "still-there", &id()).await.expect("writes still succeed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_message_over_a_bound_ends_the_session_with_the_name_of_the_field() {
    let cluster = Cluster::start(43).await;
    let (_worker, leader) = session(&cluster, A, "w1").await;
    let address = &cluster.managers[leader].address;
    let (schema, bounds) = (Schema::read(), bounds());
    let greeting = Hello { inventory: Some(Inventory::default()), ..hello("bbbbbbbbbbbb", "w2") };
    let greeting = WorkerMessage { message: Some(worker_message::Message::Hello(greeting)) }.encode_to_vec();
    let mut failures = Vec::new();
    for (field, over_bound) in schema.over_bound("WorkerMessage", &bounds) {
        // An oversized field of the hello changes the hello itself; other messages follow it.
        let is_hello = over_bound[0] >> 3 == 1;
        let messages = if is_hello {
            vec![[greeting.as_slice(), &over_bound].concat()]
        } else {
            vec![greeting.clone(), over_bound.clone()]
        };
        match tokio::time::timeout(Duration::from_secs(20), open(address, messages)).await {
            Ok(Err(status)) if is_about(&status, &field, bounds[field.as_str()]) => {}
            Ok(Err(status)) => failures.push(format!("{field}: {status}")),
            Ok(Ok(())) => failures.push(format!("{field}: ended without an error")),
            Err(_) => failures.push(format!("{field}: the session goes on")),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    cluster.create(leader, "still-there", &request_id(1)).await.expect("writes still succeed");
}
