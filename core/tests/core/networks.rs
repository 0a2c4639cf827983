//! Networks, slices and the addresses of tasks. The checker examines them after every command.

mod endpoint_tables;
mod further_slices;
mod options;
mod proxies;

use goat_core::codec::{SECOND_RELEASE_FORMAT, Versioned};
use goat_core::model::network::{NETWORKS_LABEL, NetworkChange, NewNetwork};
use goat_core::model::node::NETWORK_UNAVAILABLE;
use goat_core::model::{Inventory, NetworkAttachment, NodeId, NodeState, ServiceId, ServiceSpec, TaskState, Version};
use goat_core::state::command::{Action, Command, ServiceChange};

use crate::support::{Leader, Registration, WEB, plain_spec, roomy, tcp};

/// Returns the registration of a worker that can set up networks.
pub fn worker(number: u64) -> Registration {
    let address = format!("192.0.2.{number}");
    Registration { address, ..Registration::numbered(number) }.labelled(NETWORKS_LABEL, "vxlan")
}

/// An empty subnet lets the cluster choose.
pub fn create(name: &str, subnet: &str) -> Action {
    let new = NewNetwork { name: name.into(), subnet: subnet.parse().ok(), ..NewNetwork::default() };
    Action::ChangeNetworks(NetworkChange::Create(new))
}

fn remove(name: &str) -> Action {
    Action::ChangeNetworks(NetworkChange::Remove { name: name.into() })
}

pub fn attached(name: &str, replicas: u32, networks: &[&str]) -> ServiceSpec {
    let attachment =
        |name: &&str| NetworkAttachment { name: (*name).into(), is_cluster_wide: true, ..Default::default() };
    let mut spec = plain_spec(name, replicas);
    spec.container.networks = networks.iter().map(attachment).collect();
    spec
}

fn with_ingress(mut spec: ServiceSpec, port: u16) -> ServiceSpec {
    spec.routing.ingress_ports = vec![tcp(port)];
    spec
}

/// A cluster with the network `lan`, which has three slices with 13 addresses each.
fn cluster(nodes: u64) -> Leader {
    let mut leader = Leader::new();
    (1..=nodes).for_each(|number| _ = leader.register(worker(number)));
    let new = NewNetwork {
        name: "lan".into(),
        subnet: "10.9.0.0/26".parse().ok(),
        slice_prefix: Some(28),
        ..Default::default()
    };
    leader.done(Action::ChangeNetworks(NetworkChange::Create(new)));
    leader
}

#[test]
fn a_subnet_is_refused_if_it_collides_and_chosen_so_that_it_does_not() {
    let mut leader = cluster(1);
    for (name, subnet, expected) in [
        ("b", "10.9.0.0/16", "subnet: 10.9.0.0/16 overlaps 10.9.0.0/26 of the network lan; choose another"),
        ("b", "192.0.2.0/24", "subnet: 192.0.2.0/24 contains the address 192.0.2.1 of w1; choose another"),
        ("b", "10.1.0.1/16", "subnet: 10.1.0.1/16 has host bits; use 10.1.0.0/16"),
        ("b", "127.3.0.0/16", "subnet: 127.3.0.0/16 overlaps the reserved addresses 127.0.0.0/8; choose another"),
        ("b", "10.1.0.0/32", "subnet: the prefix length of 10.1.0.0/32 is not between 8 and 26"),
        ("lan", "", "a network named lan exists already; choose another name"),
        ("host", "", "name: host is one of Docker's own networks; choose another name"),
    ] {
        assert_eq!(leader.refused(create(name, subnet)).to_string(), expected);
    }
    (1..250).for_each(|number| _ = leader.done(create(&format!("n{number}"), "")));
    assert!(leader.refused(create("more", "")).to_string().contains("250 networks"));
}

#[test]
fn tasks_wait_if_slices_or_their_addresses_are_used_up() {
    let mut leader = cluster(4);
    leader.start(1, attached("web", 41, &["lan"]));
    assert_eq!((leader.state.running(WEB), leader.nodes_of(WEB).len()), (39, 3));
    let waiting = leader.state.pending().filter_map(|id| leader.state.task(id)?.error.clone()).collect::<Vec<_>>();
    assert_eq!(waiting, ["no node fits: without support for networks, or without a free address in lan"; 2]);
    let node = leader.newest(WEB, 1).node.expect("placed");
    leader.set_state(node, NodeState::Down);
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 26, "lost tasks may still use the addresses of their slice");
    leader.done(Action::RemoveNode { node });
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 39);
    assert_eq!(leader.reload().hash(), leader.state.hash());
}

#[test]
fn an_address_is_reused_only_after_all_others_of_its_slice() {
    let mut leader = cluster(1);
    leader.service(1, attached("web", 2, &["lan"]));
    let mut hosts = Vec::new();
    for _ in 0..13 {
        leader.run_workers();
        let task = leader.newest(WEB, 2);
        hosts.push(task.addresses[0].octets()[3]);
        leader.done(Action::RestartTask { id: task.id });
    }
    assert_eq!(hosts, (19..=30).chain([19]).collect::<Vec<_>>(), "the first slot keeps 18");
}

#[test]
fn a_virtual_ip_is_reused_only_after_all_others() {
    let (mut leader, mut hosts) = (cluster(1), Vec::new());
    for number in 1..=15 {
        let id = ServiceId::from_bits(number);
        leader.service(number, attached("web", 0, &["lan"]));
        hosts.extend(leader.state.address_plan().virtual_ips_of(id).map(|address| address.octets()[3]));
        leader.done(Action::RemoveService { id });
        leader.run_workers();
    }
    assert_eq!(hosts, (1..=14).chain([1]).collect::<Vec<_>>());
}

#[test]
fn only_nodes_that_can_set_up_networks_get_their_tasks() {
    let mut leader = cluster(2);
    leader.node(3, roomy());
    let inventory = Inventory { conditions: [NETWORK_UNAVAILABLE.into()].into(), ..roomy() };
    leader.done(Action::UpdateInventory { node: NodeId::from_bits(2), inventory });
    leader.service(1, attached("web", 3, &["lan"]));
    let plain = leader.service(2, plain_spec("plain", 9));
    leader.run_workers();
    assert_eq!((leader.nodes_of(WEB), leader.nodes_of(plain).len()), ([NodeId::from_bits(1)].into(), 3));
}

#[test]
fn a_network_stays_while_a_task_or_a_rollback_needs_it() {
    let mut leader = cluster(1);
    let refusal = leader.refused(Action::create_service(WEB, attached("web", 1, &["x"])));
    assert!(refusal.to_string().contains("no network named x"));
    leader.start(1, attached("web", 1, &["lan"]));
    assert!(leader.refused(remove("lan")).to_string().contains("used by the service web; remove the service"));
    leader.update(WEB, |spec| spec.container.networks.clear());
    leader.run_workers();
    assert!(leader.refused(remove("lan")).to_string().contains("wait until its removal or update has finished"));
    leader.run_workers_after(60_000);
    leader.done(remove("lan"));
    assert_eq!(leader.state.address_plan().rows().count(), 0);
    let rollback = Action::RollBackService { id: WEB, to: None, note: Default::default() };
    assert!(leader.refused(rollback).to_string().contains("no network named lan"));
}

#[test]
fn a_port_that_conflicts_with_an_ingress_port_is_refused() {
    let mut leader = cluster(1);
    let (ingress, host) = (
        |name, port| with_ingress(plain_spec(name, 1), port),
        |name, port| ServiceSpec { ports: vec![tcp(port)], ..plain_spec(name, 1) },
    );
    leader.service(1, ingress("web", 80));
    leader.service(2, host("db", 81));
    for (spec, holder) in [(ingress("x", 80), "web"), (host("x", 80), "web"), (ingress("x", 81), "db")] {
        let refusal = leader.refused(Action::create_service(ServiceId::from_bits(9), spec)).to_string();
        assert!(refusal.contains(&format!("is published by the service {holder}")), "{refusal}");
    }
    leader.service(3, host("other", 81));
    let new = |number, name| ServiceChange {
        id: ServiceId::from_bits(number),
        seen_version: Version(0),
        spec: Some(ingress(name, 82).into()),
    };
    leader.refused(Action::restore_services(vec![new(4, "a"), new(5, "b")]));
    assert!(leader.state.service_by_name("a").is_none(), "all changes or none");
}

#[test]
fn every_node_has_an_ingress_slice_while_an_ingress_port_exists() {
    let mut leader = cluster(2);
    let slices = |leader: &Leader| {
        let plan = leader.state.address_plan();
        plan.network("ingress").map(|ingress| plan.slices(ingress).count())
    };
    assert_eq!(slices(&leader), None);
    leader.service(1, with_ingress(plain_spec("web", 1), 80));
    assert_eq!(slices(&leader), Some(2));
    leader.register(worker(3));
    assert_eq!(slices(&leader), Some(3));
    leader.run_workers();
    leader.done(Action::RemoveService { id: WEB });
    leader.run_workers();
    assert_eq!(slices(&leader), Some(0));
}

#[test]
fn a_lost_task_is_readopted_only_if_its_node_still_has_its_slice() {
    for is_removed in [false, true] {
        let mut leader = cluster(2);
        leader.start(1, attached("web", 2, &["lan"]));
        let task = leader.newest(WEB, 1).clone();
        let node = task.node.expect("placed");
        leader.set_state(node, NodeState::Down);
        if is_removed {
            leader.done(Action::RemoveNode { node });
            leader.register(worker(node.bits()));
            leader.set_state(node, NodeState::Down);
        }
        leader.register(Registration { running: vec![task.id], ..worker(node.bits()) });
        let now = leader.state.task(task.id).expect("it is in the history");
        assert_eq!((now.state == TaskState::Running, &now.addresses), (!is_removed, &task.addresses));
    }
}

#[test]
fn networks_and_ingress_ports_need_their_format() {
    let specs = [attached("a", 1, &["lan"]), with_ingress(plain_spec("a", 1), 80)];
    for action in specs.map(|spec| Action::create_service(WEB, spec)).into_iter().chain([create("a", ""), remove("a")])
    {
        assert_eq!(Command { now_ms: 0, request: None, action }.format(), SECOND_RELEASE_FORMAT);
    }
}
