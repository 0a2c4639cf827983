//! The endpoint tables that workers get by following change sets.

use std::collections::BTreeMap;

use goat_core::endpoints::{EndpointTable, Entry, entry_at, receivers, table_of};
use goat_core::model::{NodeId, NodeState, ServiceId, TaskState};
use goat_core::state::command::Action;

use super::{WEB, attached, cluster, create, remove, with_ingress, worker};
use crate::support::{Leader, Random, Registration, report_of, roomy};

const NODES: u64 = 4;

/// Applies a command, and changes the workers' tables as the leader's sessions do.
fn apply(leader: &mut Leader, tables: &mut BTreeMap<NodeId, EndpointTable>, action: Action) {
    let changes = leader.changes(action);
    for (nodes, addresses) in receivers(&leader.state, &changes.addresses) {
        for (node, address) in nodes.iter().flat_map(|node| addresses.iter().map(move |address| (node, address))) {
            let table = tables.entry(*node).or_default();
            table.remove(address);
            table.extend(entry_at(&leader.state, *address).map(|entry| (*address, entry)));
        }
    }
    tables.extend(changes.slice_owners.iter().map(|node| (*node, table_of(&leader.state, *node))));
}

fn any_action(leader: &mut Leader, random: &mut Random) -> Option<Action> {
    let (number, node) = (1 + random.below(3), NodeId::from_bits(1 + random.below(NODES)));
    let id = ServiceId::from_bits(number);
    let networks = random.pick::<&[&str]>(&[&[], &["lan"], &["wan"], &["wan", "lan"]])?;
    let spec = attached(&format!("s{number}"), random.below(20) as u32, networks);
    let spec = if random.once_in(3) { with_ingress(spec, 80 + random.below(2) as u16) } else { spec };
    Some(match random.below(24) {
        0 => create("wan", "10.8.0.0/26"),
        1 => remove("wan"),
        2 => Action::create_service(id, spec),
        3 => Action::update_service(id, None, spec),
        4 if random.once_in(3) => Action::RemoveService { id },
        4 => Action::RollBackService { id, to: None, note: Default::default() },
        5 | 6 => {
            let running = leader.state.tasks_of_node(node).map(|task| task.id).collect();
            Registration { running, ..worker(node.bits()) }.action()
        }
        7 => {
            let state = random.pick(&[NodeState::Disconnected, NodeState::Down])?;
            Action::SetNodeState { node, seen_version: leader.state.node(node)?.version, state }
        }
        8 => Action::RemoveNode { node },
        9..=15 => Action::Plan { steps: leader.plan().steps },
        _ => {
            let state =
                random.pick(&[TaskState::Starting, TaskState::Running, TaskState::Running, TaskState::Stopped])?;
            let tasks = leader.state.tasks_of_node(node).filter(|_| random.once_in(2));
            Action::ReportTasks { node, reports: tasks.map(|task| report_of(task.id, state, leader.now_ms)).collect() }
        }
    })
}

#[test]
fn change_sets_keep_the_table_of_each_worker_equal_to_the_state() {
    let mut most_entries = 0;
    for seed in 0..20 {
        let (mut leader, mut random, mut tables) = (cluster(NODES), Random(seed), BTreeMap::new());
        for step in 0..300 {
            leader.advance_clock(500);
            let Some(action) = any_action(&mut leader, &mut random) else { continue };
            apply(&mut leader, &mut tables, action);
            for node in (1..=NODES).map(NodeId::from_bits) {
                let table = tables.entry(node).or_default();
                assert_eq!(*table, table_of(&leader.state, node), "seed {seed}, step {step}");
                most_entries = most_entries.max(table.len());
            }
        }
        assert_eq!(leader.reload().hash(), leader.state.hash(), "seed {seed}");
    }
    assert!(most_entries > 30, "the tables had only {most_entries} entries");
}

#[test]
fn an_endpoint_is_ready_only_from_its_start_until_the_request_to_stop() {
    let mut leader = cluster(1);
    leader.service(1, attached("web", 1, &["lan"]));
    leader.settle();
    let (id, address) = (leader.newest(WEB, 1).id, leader.newest(WEB, 1).addresses[0]);
    let is_ready = |leader: &Leader| match entry_at(&leader.state, address) {
        Some(Entry::Endpoint(endpoint)) => Some(endpoint.is_ready),
        _ => None,
    };
    leader.report(id, TaskState::Starting);
    assert_eq!(is_ready(&leader), Some(false));
    leader.report(id, TaskState::Running);
    assert_eq!(is_ready(&leader), Some(true));
    leader.done(Action::StopTask { id, is_moved: false });
    assert_eq!(is_ready(&leader), Some(false));
    leader.report(id, TaskState::Stopped);
    assert_eq!(is_ready(&leader), None);
}

#[test]
fn changes_that_workers_do_not_need_name_no_address() {
    let mut leader = cluster(1);
    leader.service(1, attached("web", 1, &["lan"]));
    leader.settle();
    let (node, reports) = (NodeId::from_bits(1), vec![report_of(leader.newest(WEB, 1).id, TaskState::Starting, 1)]);
    for action in [Action::ReportTasks { node, reports }, Action::UpdateInventory { node, inventory: roomy() }] {
        let changes = leader.changes(action);
        assert!(!changes.is_empty() && changes.addresses.is_empty(), "{changes:?}");
    }
}
