//! `/nodes`: the workers and the managers. A manager and the worker with its name in [`MANAGER_LABEL`] are one node, as in Swarm. Other
//! managers are drained nodes, because they run no tasks.
//!
//! The labels of a node's spec are GOAT's labels `operator/KEY`. The worker's own labels are those of its engine.

use std::collections::HashMap;

use bollard_stubs::models::{self as docker, NodeSpecAvailabilityEnum as DockerAvailability, NodeSpecRoleEnum as Role};
use goat_core::model::audit::words;
use goat_core::model::image::architecture;
use goat_core::model::{Availability, MANAGER_LABEL, Manager, Node, NodeId, NodeState, OPERATOR_LABEL_PREFIX};
use goat_core::state::State;
use goat_proto::v1::control_server::Control as _;
use goat_proto::{convert, v1};
use http::StatusCode;
use serde_json::Value;
use tonic::{Code, Status};

use super::filters::Filters;
use super::request::Call;
use super::response::{self, ARRAY, NS_PER_MS, Reply, after, page, time, value, version};
use super::{derived_id, new_request_id, out_of_sequence, wait_while};
use crate::api::lookup::{self, Access};

/// The label with the name in a node's spec. Swarm, too, only stores that name.
const NAME_LABEL: &str = "operator/goat.name";

/// A node that a reference names.
pub(super) struct FoundNode {
    pub id: String,
    /// `None` for a manager.
    worker: Option<Node>,
}

/// Returns the members among the managers, each with the id of its node.
pub(super) fn manager_ids(state: &State) -> Vec<(&Manager, String)> {
    let workers: HashMap<_, _> =
        state.nodes().filter_map(|node| Some((node.labels.get(MANAGER_LABEL)?, node.id))).collect();
    let cluster = state.cluster_id().map(|id| id.to_string()).unwrap_or_default();
    let id_of = |row: &Manager| match workers.get(&row.name) {
        Some(worker) => worker.to_string(),
        None => derived_id(&format!("manager {} {cluster}", row.id)),
    };
    state.managers().filter(|row| row.is_member()).map(|row| (row, id_of(row))).collect()
}

/// Returns the host of `HOST:PORT`.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Prefers a worker to a manager with the same name.
pub(super) fn find(state: &State, reference: &str, access: Access) -> Result<FoundNode, Status> {
    match lookup::node(state, reference, access) {
        Ok(node) => Ok(FoundNode { id: node.id.to_string(), worker: Some(node.clone()) }),
        Err(status) if status.code() != Code::NotFound => Err(status),
        Err(_) => {
            let found = manager_ids(state).into_iter().find(|(row, id)| id == reference || row.name == reference);
            let (_, id) = found.ok_or_else(|| Status::not_found(format!("node {reference} not found")))?;
            Ok(FoundNode { worker: worker_with(state, &id).cloned(), id })
        }
    }
}

fn worker_with<'a>(state: &'a State, id: &str) -> Option<&'a Node> {
    state.node(id.parse().ok()?)
}

fn worker_spec(node: &Node) -> docker::NodeSpec {
    let labels = node.labels.iter().filter(|(key, _)| ![MANAGER_LABEL, NAME_LABEL].contains(&key.as_str()));
    let labels =
        labels.filter_map(|(key, value)| Some((key.strip_prefix(OPERATOR_LABEL_PREFIX)?.into(), value.clone())));
    docker::NodeSpec {
        name: node.labels.get(NAME_LABEL).cloned(),
        labels: Some(labels.collect()),
        role: Some(if node.labels.contains_key(MANAGER_LABEL) { Role::MANAGER } else { Role::WORKER }),
        availability: node.availability.as_str().parse().ok(),
    }
}

/// Swarm has the kernel's name, where images have Go's.
fn kernel_architecture(name: String) -> String {
    ["x86_64", "aarch64"].into_iter().find(|machine| architecture(machine) == name).map_or(name, str::to_owned)
}

fn describe_worker(node: &Node) -> docker::Node {
    let label = |key: &str| node.labels.get(key).cloned();
    let is_engine = |(key, _): &(String, String)| !key.starts_with(OPERATOR_LABEL_PREFIX) && !key.starts_with("node.");
    let (total, conditions) = (node.inventory.total, Vec::from_iter(node.inventory.conditions.iter().cloned()));
    docker::Node {
        id: Some(node.id.to_string()),
        version: version(node.version.0),
        created_at: Some(time(node.registered_at_ms)),
        updated_at: Some(time(node.state_since_ms)),
        spec: Some(worker_spec(node)),
        description: Some(docker::NodeDescription {
            hostname: Some(node.name.clone()),
            platform: Some(docker::Platform {
                architecture: label("node.platform.arch").map(kernel_architecture),
                os: label("node.platform.os"),
            }),
            resources: Some(docker::ResourceObject {
                nano_cpus: total.cpu_millis.saturating_mul(NS_PER_MS).try_into().ok(),
                memory_bytes: total.memory_bytes.try_into().ok(),
                generic_resources: None,
            }),
            engine: Some(engine(
                &node.inventory.agent_version,
                node.labels.clone().into_iter().filter(is_engine).collect(),
            )),
            tls_info: None,
        }),
        status: Some(docker::NodeStatus {
            state: node.state.as_str().parse().ok(),
            message: (!conditions.is_empty()).then(|| conditions.join(", ")),
            addr: Some(node.address.clone()),
        }),
        manager_status: None,
    }
}

fn engine(version: &str, labels: HashMap<String, String>) -> docker::EngineDescription {
    let engine_version = (!version.is_empty()).then(|| format!("goat-{version}"));
    docker::EngineDescription { engine_version, labels: Some(labels), plugins: None }
}

fn manager_spec() -> docker::NodeSpec {
    let (role, availability) = (Some(Role::MANAGER), Some(DockerAvailability::DRAIN));
    docker::NodeSpec { name: None, labels: Some(HashMap::new()), role, availability }
}

fn describe_manager(state: &State, (row, id): &(&Manager, String), peer: &v1::Peer) -> docker::Node {
    let (status, reachability) = match peer.reachable {
        true => (docker::NodeState::READY, docker::Reachability::REACHABLE),
        false => (docker::NodeState::DOWN, docker::Reachability::UNREACHABLE),
    };
    let (leader, addr) = (Some(peer.role == "leader"), Some(row.address.clone()));
    let manager_status = Some(docker::ManagerStatus { leader, reachability: Some(reachability), addr });
    if let Some(worker) = worker_with(state, id) {
        return docker::Node { manager_status, ..describe_worker(worker) };
    }
    docker::Node {
        id: Some(id.clone()),
        version: version(row.version.0),
        created_at: Some(time(row.joined_at_ms)),
        updated_at: Some(time(row.joined_at_ms)),
        spec: Some(manager_spec()),
        description: Some(docker::NodeDescription {
            hostname: Some(row.name.clone()),
            platform: Some(Default::default()),
            resources: Some(Default::default()),
            engine: Some(engine(&peer.version, HashMap::new())),
            tls_info: None,
        }),
        status: Some(docker::NodeStatus {
            state: Some(status),
            message: None,
            addr: Some(host_of(&row.address).into()),
        }),
        manager_status,
    }
}

async fn managers(call: &Call) -> Result<Vec<Value>, Status> {
    let peers = call.rpc(v1::ListPeersRequest {}, |request| call.backend.control.list_peers(request)).await?.peers;
    let group = call.backend.local_group()?;
    let state = group.view().read();
    let ids = manager_ids(&state);
    let node = |peer: &v1::Peer| Some(describe_manager(&state, ids.iter().find(|(row, _)| row.id == peer.id)?, peer));
    Ok(peers.iter().filter_map(node).map(|node| value(&node)).collect())
}

fn is_selected(filters: &Filters, node: &Value) -> bool {
    let text = |path| node.pointer(path).and_then(Value::as_str).unwrap_or_default();
    filters.begins("id", text("/ID"))
        && filters.begins("name", text("/Description/Hostname"))
        && filters.equals("role", text("/Spec/Role"))
        && filters.equals("membership", "accepted")
        && filters.labels("label", |key| node["Description"]["Engine"]["Labels"][key].as_str())
        && filters.labels("node.label", |key| node["Spec"]["Labels"][key].as_str())
}

pub(super) async fn list(call: Call) -> Reply {
    let filters = call.filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    let (group, mut managers) = (call.backend.group().await?, managers(&call).await?);
    let listed: Vec<NodeId> = managers.iter().filter_map(|node| node["ID"].as_str()?.parse().ok()).collect();
    response::list(group, ARRAY, move |state, last| {
        let describe = |row: &Node| (!listed.contains(&row.id)).then(|| value(&describe_worker(row)));
        let (workers, next) = page(state.nodes_in(after(last)), |row| row.id, describe);
        (managers.drain(..).chain(workers).filter(|node| is_selected(&filters, node)).collect(), next)
    })
}

pub(super) async fn inspect(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let FoundNode { id, worker } = find(&group.view().read(), &call.reference, Access::Read)?;
    let is_manager = worker.as_ref().is_none_or(|node| node.labels.contains_key(MANAGER_LABEL));
    let managers = if is_manager { managers(&call).await? } else { Vec::new() };
    let node = managers.into_iter().find(|node| node["ID"] == id);
    let node = node.or_else(|| worker.map(|node| value(&describe_worker(&node))));
    response::ok(&node.ok_or_else(|| Status::not_found(format!("node {id} not found")))?)
}

/// Keeps [`MANAGER_LABEL`], which clients can set but do not see.
async fn set_labels(call: &Call, node: &Node, wanted: &docker::NodeSpec) -> Result<(), Status> {
    let labels =
        wanted.labels.iter().flatten().map(|(key, value)| (format!("{OPERATOR_LABEL_PREFIX}{key}"), value.clone()));
    let name = wanted.name.clone().filter(|name| !name.is_empty()).map(|name| (NAME_LABEL.to_owned(), name));
    let set: HashMap<_, _> = labels.chain(name).collect();
    let is_removed =
        |key: &&String| key.starts_with(OPERATOR_LABEL_PREFIX) && *key != MANAGER_LABEL && !set.contains_key(*key);
    let remove: Vec<_> = node.labels.keys().filter(is_removed).cloned().collect();
    if !remove.is_empty() || set.iter().any(|(key, value)| node.labels.get(key) != Some(value)) {
        let request =
            v1::SetNodeLabelsRequest { request_id: new_request_id(), reference: node.id.to_string(), set, remove };
        call.rpc(request, |request| call.backend.control.set_node_labels(request)).await?;
    }
    Ok(())
}

fn availability_of(spec: &docker::NodeSpec) -> String {
    let availability = spec.availability.filter(|wanted| *wanted != DockerAvailability::EMPTY);
    availability.unwrap_or(DockerAvailability::ACTIVE).to_string()
}

/// Returns the audit's words for a refusal of [`update`]. Its request has the whole spec, also the parts that stay.
pub(super) fn update_words(call: &Call) -> String {
    let wanted = availability_of(&call.json(&[]).unwrap_or_default());
    let group = call.backend.local_group().ok();
    let node = group.and_then(|group| find(&group.view().read(), &call.reference, Access::Read).ok()?.worker);
    let current = node.map(|node| node.availability);
    match convert::parse_enum::<Availability>("Availability", &wanted) {
        Ok(wanted) if Some(wanted) != current => words::of_availability(wanted).into(),
        Ok(_) | Err(_) => "node label".into(),
    }
}

/// Sets the labels and the availability with one command each.
pub(super) async fn update(call: Call) -> Reply {
    let (wanted, seen) = (call.json::<docker::NodeSpec>(&[])?, call.number::<u64>("version")?);
    let group = call.backend.group().await?;
    let FoundNode { id, worker } = find(&group.view().read(), &call.reference, Access::Change)?;
    let current = worker.as_ref().map_or_else(manager_spec, worker_spec);
    if (wanted.role == Some(Role::MANAGER)) != (current.role == Some(Role::MANAGER)) {
        let remedy = "managers and workers are different programs; use `goat-manager join` or `goatctl manager rm`";
        return Err(Status::unimplemented(format!("the role of a node cannot change: {remedy}")));
    }
    let node = match worker {
        Some(node) if node.version.0 == seen => node,
        Some(_) => return Err(out_of_sequence()),
        None if wanted == current => return response::empty(StatusCode::OK),
        None => {
            return Err(Status::unimplemented(
                "a manager runs no tasks and has no labels; run a worker on its machine, with the label goat.manager=MANAGER",
            ));
        }
    };
    set_labels(&call, &node, &wanted).await?;
    let availability = availability_of(&wanted);
    if availability != node.availability.as_str() {
        let request = v1::SetNodeAvailabilityRequest {
            request_id: new_request_id(),
            reference: id,
            availability,
            ..Default::default()
        };
        call.rpc(request, |request| call.backend.control.set_node_availability(request)).await?;
    }
    response::empty(StatusCode::OK)
}

pub(super) async fn remove(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let FoundNode { id, worker } = find(&group.view().read(), &call.reference, Access::Change)?;
    let remedy = "use `goatctl manager rm`, and `goatctl node rm` for its worker";
    let node = worker.filter(|node| !node.labels.contains_key(MANAGER_LABEL));
    let node = node.ok_or_else(|| Status::failed_precondition(format!("node {id} is a manager; {remedy}")))?;
    let remove = |force| {
        let request =
            v1::RemoveNodeRequest { request_id: new_request_id(), reference: id.clone(), force, ..Default::default() };
        call.rpc(request, |request| call.backend.control.remove_node(request))
    };
    if call.flag("force") {
        // A node that is not down loses its certificate first, and goes down when its lease has expired.
        remove(true).await?;
        wait_while(&group, |state| state.node(node.id).is_some_and(|row| row.state != NodeState::Down)).await;
        call.backend.group().await?;
    }
    if group.view().read().node(node.id).is_some() {
        remove(false).await?;
    }
    response::empty(StatusCode::OK)
}
