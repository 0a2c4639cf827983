//! Applying commands about nodes.
//!
//! ```text
//! registered ─► ready ── silent ──► disconnected ── fenced ──► down (its tasks are lost)
//!                 ▲                      │                       │
//!                 ├─ heartbeats resume ──┘                       │
//!                 └─ registers again: running tasks of `keep` services may be readopted
//! ```

use std::collections::BTreeMap;

use super::apply::{Apply, ApplyResult, check_version};
use super::change::NodeChange;
use super::command::{Answer, Refusal};
use super::keys::Key;
use super::revocations::revoke;
use super::{State, addresses, notices};
use crate::codec::SAFETY_FORMAT;
use crate::model::notice::NoticeKind;
use crate::model::validate::validate_name;
use crate::model::{
    Availability, Cause, Inventory, MAX_OPERATOR_LABEL_BYTES, MAX_OPERATOR_LABELS, Node, NodeId, NodeState,
    OPERATOR_LABEL_PREFIX, Task, TaskState, Version, reason,
};

/// Maximum number of revoked nodes. Further nodes can be removed only after a rotation of the certificate authority.
pub const MAX_REVOKED_NODES: usize = 100_000;

const MAX_DRAIN_MS: u64 = 30 * 24 * 3_600_000;

pub(super) fn set_availability(apply: &mut Apply<'_>, id: NodeId, availability: Availability) -> ApplyResult {
    let mut node = apply.node(id)?.clone();
    (node.availability, node.drain_until_ms) = (availability, None);
    Ok(put_node(apply, node))
}

pub(super) fn drain_node(apply: &mut Apply<'_>, id: NodeId, within_ms: u64) -> ApplyResult {
    if within_ms == 0 || within_ms > MAX_DRAIN_MS {
        let problem = format!("{within_ms} ms is not between 1 ms and 30 days; without a deadline tasks go at once");
        return Err(Refusal::Invalid { field: "deadline".into(), problem });
    }
    let mut node = apply.node(id)?.clone();
    node.availability = Availability::Drain;
    node.drain_until_ms = Some(apply.now_ms.saturating_add(within_ms));
    Ok(put_node(apply, node))
}

pub(super) fn revoke_node(apply: &mut Apply<'_>, id: NodeId) -> ApplyResult {
    let node = apply.node(id)?.clone();
    if apply.state.security.is_none() {
        let what = "the cluster runs with --plaintext: its nodes have no certificates to refuse";
        return Err(Refusal::Impossible { what: what.into() });
    }
    revoke(apply, id);
    Ok(put_node(apply, node))
}

pub(super) fn remove_node(apply: &mut Apply<'_>, id: NodeId) -> ApplyResult {
    let node = apply.node(id)?;
    // A drained, empty node has no tasks that would need fencing.
    let is_left = node.availability == Availability::Drain && apply.state.node_use(id).tasks == 0;
    if node.state != NodeState::Down && !is_left {
        return Err(Refusal::NodeNotDown { name: node.name.clone(), state: node.state });
    }
    let is_secured = apply.state.security.is_some();
    if is_secured && !apply.state.has_first_format() && apply.state.revoked.len() >= MAX_REVOKED_NODES {
        return Err(Refusal::Impossible {
            what: format!(
                "{MAX_REVOKED_NODES} removed nodes are remembered, the most there may be, since their certificates may be \
                 valid: after `goatctl cluster ca rotate` they are not, and are forgotten"
            ),
        });
    }
    let node = node.clone();
    apply.state.nodes.remove(&id);
    apply.state.index.remove_node(&node);
    apply.delete(Key::Node(id));
    addresses::on_node_deleted(apply, id);
    apply.scale_leases();
    apply.changes.nodes.push(NodeChange { node: id, from: Some(node.state), to: None });
    if is_secured {
        revoke(apply, id);
    }
    Ok(Answer::Node { id, version: apply.version })
}

pub(super) fn register_node(
    apply: &mut Apply<'_>,
    id: NodeId,
    name: &str,
    address: &str,
    labels: &BTreeMap<String, String>,
    inventory: &Inventory,
) -> ApplyResult {
    validate_name(name)?;
    if apply.state.is_revoked(id) {
        return Err(Refusal::NodeRemoved { id });
    }
    let is_name_kept = !apply.state.has_first_format() && apply.state.nodes.contains_key(&id);
    release_node_name(apply, id, name, is_name_kept)?;
    let labels = labels_of(apply, id, labels);
    let known = apply.state.nodes.get(&id);
    let state_since_ms = match known {
        Some(node) if node.state == NodeState::Ready => node.state_since_ms,
        _ => apply.now_ms,
    };
    let node = Node {
        id,
        name: name.to_owned(),
        address: address.to_owned(),
        labels,
        state: NodeState::Ready,
        availability: known.map(|node| node.availability).unwrap_or_default(),
        drain_until_ms: known.and_then(|node| node.drain_until_ms),
        inventory: inventory.clone(),
        registered_at_ms: known.map_or(apply.now_ms, |node| node.registered_at_ms),
        state_since_ms,
        given_up_at_ms: None,
        reconciled_version: known.map_or(Version(0), |node| node.reconciled_version),
        number: known.map_or(0, |node| node.number),
        version: Version(0),
    };
    Ok(put_node(apply, node))
}

/// Makes sure that no other node has the name. A node that is down loses the name to the registering one and is
/// renamed to its id, with a number appended if that name is taken as well.
/// `is_kept`: the node has registered before. It must not take another node's name, because tasks may be bound to
/// it.
fn release_node_name(apply: &mut Apply<'_>, id: NodeId, name: &str, is_kept: bool) -> Result<(), Refusal> {
    let Some(holder) = apply.state.node_by_name(name).filter(|holder| holder.id != id) else {
        return Ok(());
    };
    if is_kept && holder.state == NodeState::Down {
        let what = format!(
            "node {id} has registered before and cannot take the name {name} of node {}: remove that node first (`goatctl node rm \
             {}`), or give the worker another name",
            holder.id, holder.id
        );
        return Err(Refusal::Impossible { what });
    }
    if holder.state != NodeState::Down {
        return Err(Refusal::NodeNameTaken { name: name.to_owned() });
    }
    let mut holder = holder.clone();
    let names = &apply.state.index.node_names;
    let numbered = (2..).map(|number: u64| format!("{}-{number}", holder.id));
    let mut others = std::iter::once(holder.id.to_string()).chain(numbered);
    holder.name = others.find(|other| !names.contains_key(other)).expect("the numbered names are unlimited");
    put_node(apply, holder);
    Ok(())
}

/// Returns the labels of a registering node: those that it declares, and those that operators have set.
fn labels_of(apply: &Apply<'_>, id: NodeId, declared: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    if apply.state.has_first_format() {
        return declared.clone();
    }
    let is_operators = |key: &String| key.starts_with(OPERATOR_LABEL_PREFIX);
    let known = apply.state.nodes.get(&id).into_iter().flat_map(|node| &node.labels);
    let set = known.filter(|(key, _)| is_operators(key));
    let declared = declared.iter().filter(|(key, _)| !is_operators(key));
    set.chain(declared).map(|(key, value)| (key.clone(), value.clone())).collect()
}

pub(super) fn set_node_labels(
    apply: &mut Apply<'_>,
    id: NodeId,
    set: &BTreeMap<String, String>,
    remove: &[String],
) -> ApplyResult {
    let mut node = apply.node(id)?.clone();
    for (key, value) in set {
        check_operator_label(key, value)?;
    }
    for key in remove {
        check_operator_label(key, "")?;
        node.labels.remove(key);
    }
    node.labels.extend(set.iter().map(|(key, value)| (key.clone(), value.clone())));
    let count = node.labels.keys().filter(|key| key.starts_with(OPERATOR_LABEL_PREFIX)).count();
    if count > MAX_OPERATOR_LABELS {
        let problem = format!(
            "the node would have {count} labels of {OPERATOR_LABEL_PREFIX}, and at most {MAX_OPERATOR_LABELS} are allowed"
        );
        return Err(Refusal::Invalid { field: "labels".into(), problem });
    }
    Ok(put_node(apply, node))
}

pub(super) fn update_inventory(apply: &mut Apply<'_>, id: NodeId, inventory: &Inventory) -> ApplyResult {
    let mut node = apply.node(id)?.clone();
    node.inventory = inventory.clone();
    Ok(put_node(apply, node))
}

pub(super) fn update_free_disk(apply: &mut Apply<'_>, id: NodeId, bytes: u64) -> ApplyResult {
    let mut node = apply.node(id)?.clone();
    node.inventory.disk_free_bytes = bytes;
    Ok(put_node(apply, node))
}

pub(super) fn set_node_state(
    apply: &mut Apply<'_>,
    id: NodeId,
    seen_version: Version,
    state: NodeState,
) -> ApplyResult {
    let mut node = apply.node(id)?.clone();
    check_version(seen_version, node.version)?;
    if node.state != state && state == NodeState::Down {
        let text = format!("node {} is down; it had {} tasks", node.name, apply.state.node_use(id).tasks);
        notices::notify(apply, NoticeKind::NodeLost, &node.name, text);
    }
    if node.state != state {
        node.state = state;
        node.state_since_ms = apply.now_ms;
    }
    node.given_up_at_ms.take_if(|_| state == NodeState::Ready);
    let answer = put_node(apply, node);
    if state == NodeState::Down {
        let live = apply.state.tasks_of_node(id).filter(|task| !task.state.is_terminal()).cloned().collect();
        mark_tasks_lost(apply, live);
    }
    Ok(answer)
}

pub(super) fn give_up_unleased(apply: &mut Apply<'_>, id: NodeId, seen_version: Version) -> ApplyResult {
    let mut node = apply.node(id)?.clone();
    check_version(seen_version, node.version)?;
    if node.state != NodeState::Disconnected {
        return Err(Refusal::Impossible { what: format!("node {} is not disconnected", node.name) });
    }
    node.given_up_at_ms.get_or_insert(apply.now_ms);
    let answer = put_node(apply, node);
    let unleased = apply.state.movable_without_fence(id).cloned().collect();
    mark_tasks_lost(apply, unleased);
    Ok(answer)
}

fn mark_tasks_lost(apply: &mut Apply<'_>, lost: Vec<Task>) {
    for mut task in lost {
        judge_lost_task(apply.state, &mut task);
        task.state = TaskState::Lost;
        task.reason = Some(reason::NODE_LOST.into());
        task.finished_at_ms = Some(apply.now_ms);
        apply.put_task(task, Cause::NodeLost);
    }
}

/// Records whether a task whose node is down has certainly ended, and otherwise whether its slot must wait for it.
fn judge_lost_task(state: &State, task: &mut Task) {
    if state.format() < SAFETY_FORMAT {
        task.fenced = state.spec_of(task).is_some_and(|spec| spec.on_disconnect().is_leased());
        return;
    }
    let promised = state.promised_policy(task);
    // A successor has not started, or was allowed to run next to another task.
    task.lease.is_awaited = task.handover.is_none() && promised.is_stricter_than(task.lease.confirmed);
    task.fenced = promised.is_leased() && !task.lease.is_awaited;
    if task.lease.is_awaited {
        task.error = Some("its node does not respond, and it may still run there".into());
    }
}

pub(super) fn mark_reconciled(apply: &mut Apply<'_>, id: NodeId) {
    if let Some(node) = apply.state.node(id).cloned() {
        put_node(apply, Node { reconciled_version: apply.version, ..node });
    }
}

fn check_operator_label(key: &str, value: &str) -> Result<(), Refusal> {
    let problem = if !key.starts_with(OPERATOR_LABEL_PREFIX) || key.len() == OPERATOR_LABEL_PREFIX.len() {
        format!(
            "{key:?} must begin with {OPERATOR_LABEL_PREFIX} and go on: other labels are set in the worker's configuration"
        )
    } else if key.len() > MAX_OPERATOR_LABEL_BYTES || value.len() > MAX_OPERATOR_LABEL_BYTES {
        let (key, value) = (key.len(), value.len());
        format!("key and value have {key} and {value} bytes, and at most {MAX_OPERATOR_LABEL_BYTES} each are allowed")
    } else {
        return Ok(());
    };
    Err(Refusal::Invalid { field: "labels".into(), problem })
}

/// Gives all nodes a number that registered under the first format.
pub(super) fn number_nodes(apply: &mut Apply<'_>) {
    let mut nodes: Vec<Node> = apply.state.nodes().filter(|node| node.number == 0).cloned().collect();
    nodes.sort_by_key(|node| (node.registered_at_ms, node.id));
    for node in nodes {
        put_node(apply, node);
    }
}

/// Gives a node the next number if it has none.
pub(super) fn number_node(apply: &mut Apply<'_>, node: &mut Node) {
    if node.number == 0 && !apply.state.has_first_format() {
        // Not reused: a removed node's slots may still have tasks.
        let last = &mut apply.state.meta.last_node_number;
        *last = last.saturating_add(1);
        node.number = *last;
        apply.rows.push(State::meta_row(&apply.state.meta));
    }
}

pub(super) fn put_node(apply: &mut Apply<'_>, mut node: Node) -> Answer {
    node.version = apply.version;
    number_node(apply, &mut node);
    addresses::on_node_written(apply, &node);
    let before = apply.state.nodes.get(&node.id);
    if let Some(before) = before {
        apply.state.index.remove_node(before);
    }
    let change = NodeChange { node: node.id, from: before.map(|before| before.state), to: Some(node.state) };
    apply.changes.nodes.push(change);
    apply.write(Key::Node(node.id), &node);
    let answer = Answer::Node { id: node.id, version: node.version };
    apply.state.index.add_node(&node);
    apply.state.nodes.insert(node.id, node);
    apply.scale_leases();
    answer
}
