//! The endpoint tables that nodes get by following change sets, as the leader's sessions send them.
//!
//! Invariants:
//! - A task gets no address that a live task holds, or with which a process may still run on another node.
//! - No table has an endpoint of a task that has ended, and therefore none of a fenced task.
//! - Each table equals the one that a new session would send.
//! - The site table leads to each ready task with a route, at the port of the spec that the task runs.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use goat_core::endpoints::{EndpointTable, Entry, entries_in, entry_at, receivers, table_of};
use goat_core::model::{NodeId, Task, TaskId, TaskState};
use goat_core::routes::sites::routes_by_host;
use goat_core::state::State;
use goat_core::state::change::ChangeSet;

use crate::coverage::Coverage;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct EndpointHistory {
    tables: BTreeMap<NodeId, EndpointTable>,
    /// The last task that got each address, with its node and the creation time of the network.
    holders: BTreeMap<Ipv4Addr, (TaskId, NodeId, u64)>,
}

/// Follows the changes of a command, and returns the first violation.
pub(super) fn check(world: &mut World, changes: &ChangeSet) -> Option<String> {
    let (history, state) = (&mut world.checker.endpoints, &world.checker.committed_state);
    if history.tables.is_empty() && changes.slice_owners.is_empty() {
        return None;
    }
    history.follow(state, changes, &mut world.coverage);
    for change in &changes.tasks {
        let Some(task) = state.task(change.task).filter(|task| !task.addresses.is_empty()) else { continue };
        let was_lost = change.from == Some(TaskState::Lost);
        world.coverage.add("endpoints of fenced tasks removed", u64::from(task.fenced && !was_lost));
        world.coverage.add("endpoints of readopted tasks restored", u64::from(task.holds_resources() && was_lost));
        if let Some(problem) = history.record_holder(state, task, &mut world.coverage) {
            return Some(problem);
        }
    }
    if let Some(problem) = check_routes(state, &mut world.coverage) {
        return Some(problem);
    }
    check_tables(state, &history.tables)
}

/// A table consists of whole networks, so the entries of each network are derived and examined once for all nodes.
fn check_tables(state: &State, tables: &BTreeMap<NodeId, EndpointTable>) -> Option<String> {
    let plan = state.address_plan();
    let mut by_network: BTreeMap<Ipv4Addr, Vec<(Ipv4Addr, Entry)>> = BTreeMap::new();
    let is_stale = |entry: &Entry| matches!(entry, Entry::Endpoint(endpoint) if is_gone(state, endpoint.task));
    let mut has_stale_entry = false;
    for (node, table) in tables {
        let mut actual = table.iter();
        let mut is_equal = true;
        for network in plan.gateways_of(*node).filter_map(|gateway| plan.network_of(gateway)) {
            let wanted = by_network.entry(network.subnet.network()).or_insert_with(|| {
                let entries: Vec<_> = entries_in(state, network.addresses()).collect();
                has_stale_entry |= entries.iter().any(|(_, entry)| is_stale(entry));
                entries
            });
            is_equal &= wanted.iter().all(|(address, entry)| actual.next() == Some((address, entry)));
        }
        if (has_stale_entry || !is_equal || actual.next().is_some())
            && let Some(problem) = check_table(state, *node, table, &table_of(state, *node))
        {
            return Some(problem);
        }
    }
    None
}

fn is_gone(state: &State, task: TaskId) -> bool {
    state.task(task).is_none_or(|task| task.fenced || task.state.is_terminal())
}

impl EndpointHistory {
    fn follow(&mut self, state: &State, changes: &ChangeSet, coverage: &mut Coverage) {
        for (nodes, addresses) in receivers(state, &changes.addresses) {
            let entries: Vec<_> = addresses.iter().map(|address| (*address, entry_at(state, *address))).collect();
            for node in nodes {
                let table = self.tables.entry(node).or_default();
                for (address, entry) in &entries {
                    table.remove(address);
                    table.extend(entry.clone().map(|entry| (*address, entry)));
                }
            }
        }
        for node in &changes.slice_owners {
            let table = table_of(state, *node);
            let has_shrunk = self.tables.get(node).is_some_and(|before| before.len() > table.len());
            coverage.add("slices released", u64::from(has_shrunk));
            self.tables.insert(*node, table);
        }
    }

    fn record_holder(&mut self, state: &State, task: &Task, coverage: &mut Coverage) -> Option<String> {
        let node = task.node.filter(|_| task.holds_resources())?;
        for address in &task.addresses {
            let Some(network) = state.address_plan().network_of(*address) else {
                return Some(format!("task {} has {address}, which is in no network", task.id));
            };
            let is_further = state.address_plan().gateway(network, node) != Some(network.gateway_of(*address));
            coverage.add("addresses in further slices", u64::from(is_further));
            let before = self.holders.insert(*address, (task.id, node, network.created_at_ms));
            let Some((other, other_node, created_at_ms)) = before.filter(|(other, ..)| *other != task.id) else {
                continue;
            };
            coverage.count("addresses reused");
            // A node keeps its slice until it is removed. Ingress slices are also released with the last ingress port.
            let is_same_network = created_at_ms == network.created_at_ms && !network.is_ingress();
            let may_run_elsewhere = |other: &Task| {
                other.state == TaskState::Lost
                    && other_node != node
                    && is_same_network
                    && state.node(other_node).is_some()
            };
            // A lost task that is revived only to be stopped has given up its addresses.
            let still_holds = |other: &Task| other.holds_resources() && other.addresses.contains(address);
            if state.task(other).is_some_and(|other| still_holds(other) || may_run_elsewhere(other)) {
                return Some(format!("task {} got {address}, which {other} on {other_node} still has", task.id));
            }
        }
        None
    }
}

fn check_table(state: &State, node: NodeId, table: &EndpointTable, wanted: &EndpointTable) -> Option<String> {
    for (address, entry) in table {
        let Entry::Endpoint(endpoint) = entry else { continue };
        if is_gone(state, endpoint.task) {
            return Some(format!(
                "{node} has the endpoint {address} of {}, which has ended or is fenced",
                endpoint.task
            ));
        }
    }
    if table == wanted {
        return None;
    }
    let differing = wanted.keys().chain(table.keys()).find(|address| wanted.get(address) != table.get(address))?;
    Some(format!("{node} has {:?} at {differing} instead of {:?}", table.get(differing), wanted.get(differing)))
}

fn check_routes(state: &State, coverage: &mut Coverage) -> Option<String> {
    let sites = LazyCell::new(|| routes_by_host(state));
    let has_routes = |task: &Task| state.spec_of(task).is_some_and(|spec| !spec.routing.routes.is_empty());
    for task in state.tasks().filter(|task| task.state == TaskState::Running && has_routes(task)) {
        let Some(Entry::Endpoint(endpoint)) = task.addresses.last().and_then(|last| entry_at(state, *last)) else {
            continue;
        };
        for route in state.spec_of(task).iter().filter(|_| endpoint.is_ready).flat_map(|spec| &spec.routing.routes) {
            let mut known = (*sites).get(route.host.as_str()).into_iter().flatten();
            let found = known
                .find(|it| it.service == endpoint.service && it.ports.contains(&(endpoint.routed_version, route.port)));
            let Some(found) = found else {
                return Some(format!("no site leads to task {}, which serves {route}", task.id));
            };
            coverage.add(
                "routed tasks with an earlier port",
                u64::from(found.ports.last().is_some_and(|(_, port)| *port != route.port)),
            );
        }
    }
    None
}
