//! Small subnets, in which nodes and virtual IPs take further slices.

use goat_core::endpoints::addresses_of;
use goat_core::model::network::FURTHER_SLICES_LABEL;
use goat_core::model::{Availability, NodeId, NodeState, ServiceId};
use goat_core::state::command::Action;

use super::{WEB, attached, create, worker};
use crate::support::Leader;

fn add_current_node(leader: &mut Leader, number: u64) -> NodeId {
    leader.register(worker(number).labelled(FURTHER_SLICES_LABEL, "true"))
}

fn cluster(nodes: u64, subnet: &str) -> Leader {
    let mut leader = Leader::new();
    (1..=nodes).for_each(|number| _ = add_current_node(&mut leader, number));
    leader.done(create("lan", subnet));
    leader
}

fn refusal_of_service(leader: &mut Leader, number: u64) -> String {
    let spec = attached(&format!("s{number}"), 0, &["lan"]);
    leader.refused(Action::create_service(ServiceId::from_bits(number), spec)).to_string()
}

#[test]
fn a_subnet_of_256_addresses_holds_100_services_with_their_tasks() {
    for nodes in [1, 3] {
        let mut leader = cluster(nodes, "10.9.0.0/24");
        for number in 1..=100 {
            leader.start(number, attached(&format!("s{number}"), 1, &["lan"]));
        }
        let (state, plan) = (&leader.state, leader.state.address_plan());
        assert!((1..=100).all(|number| state.running(ServiceId::from_bits(number)) == 1), "on {nodes} nodes");
        assert_eq!(plan.services(plan.network("lan").expect("it exists")).count(), 100);
        for task in state.tasks() {
            let gateway = plan.gateways_of(task.node.expect("placed")).next();
            assert_eq!(Some(addresses_of(state, task)[0].gateway), gateway, "a node has one gateway");
        }
        assert_eq!(leader.reload().hash(), leader.state.hash());
    }
}

#[test]
fn virtual_ips_take_at_most_half_of_the_subnet() {
    let mut leader = cluster(1, "10.9.0.0/24");
    (1..=119).for_each(|number| _ = leader.service(number, attached(&format!("s{number}"), 0, &["lan"])));
    let expected = "networks: the subnet of lan has virtual IPs for 119 services; use a larger network";
    assert_eq!(refusal_of_service(&mut leader, 120), expected);
}

#[test]
fn an_older_agent_gets_no_further_slice_and_keeps_virtual_ips_in_their_range() {
    let mut leader = cluster(0, "10.9.0.0/24");
    leader.register(worker(1));
    leader.start(1, attached("web", 14, &["lan"]));
    assert_eq!(leader.state.running(WEB), 13);
    (2..=14).for_each(|number| _ = leader.service(number, attached(&format!("s{number}"), 0, &["lan"])));
    assert!(refusal_of_service(&mut leader, 15).ends_with("14 services; upgrade w1, or use a larger network"));
}

#[test]
fn the_further_slices_of_a_drained_node_go_to_another_one() {
    // Seven slices with five addresses each.
    let mut leader = cluster(1, "10.9.0.0/26");
    leader.start(1, attached("web", 30, &["lan"]));
    let second = add_current_node(&mut leader, 2);
    leader.done(Action::SetAvailability { node: NodeId::from_bits(1), availability: Availability::Drain });
    leader.run_workers();
    assert_eq!((leader.state.running(WEB), leader.state.node_use(second).tasks), (30, 30));
}

#[test]
fn the_further_slices_of_a_lost_node_stay_until_it_is_removed() {
    let mut leader = cluster(1, "10.9.0.0/26");
    leader.start(1, attached("web", 30, &["lan"]));
    add_current_node(&mut leader, 2);
    leader.set_state(NodeId::from_bits(1), NodeState::Down);
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 5, "lost tasks may still use their addresses");
    leader.done(Action::RemoveNode { node: NodeId::from_bits(1) });
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 30);
}
