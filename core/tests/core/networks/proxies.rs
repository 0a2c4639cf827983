//! Ingress ports of processes, and of nodes that have only the proxy.

use goat_core::endpoints::addresses_of;
use goat_core::model::network::{NETWORKS_LABEL, PROXY_ONLY};
use goat_core::model::{Driver, NodeId, Port, Protocol, ServiceId, ServiceSpec};
use goat_core::state::command::Action;

use super::{WEB, attached, cluster, with_ingress, worker};
use crate::support::{Leader, plain_spec, tcp};

fn add_proxy_node(leader: &mut Leader, number: u64) -> NodeId {
    leader.register(worker(number).labelled(NETWORKS_LABEL, PROXY_ONLY))
}

fn process(name: &str, replicas: u32, published: u16, target: u16) -> ServiceSpec {
    let command = vec!["server".into()];
    let mut spec = ServiceSpec { driver: Driver::Process, image: String::new(), command, ..plain_spec(name, replicas) };
    spec.routing.ingress_ports = vec![Port { container_port: target, ..tcp(published) }];
    spec
}

#[test]
fn a_process_occupies_the_target_of_its_ingress_port() {
    let mut leader = cluster(0);
    (1..=2).for_each(|number| _ = add_proxy_node(&mut leader, number));
    leader.start(1, process("web", 3, 80, 8_080));
    assert_eq!((leader.state.running(WEB), leader.nodes_of(WEB).len()), (2, 2));
    for (spec, expected) in [
        (process("x", 1, 81, 81), "a process cannot listen on the ingress port 81"),
        (process("x", 1, 81, 80), "port 80 is published by the service web"),
        (with_ingress(plain_spec("x", 1), 8_080), "port 8080 is published by the service web"),
    ] {
        let refusal = leader.refused(Action::create_service(ServiceId::from_bits(9), spec)).to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn a_node_with_only_the_proxy_gets_only_tasks_that_it_can_serve() {
    let mut leader = cluster(1);
    let proxy = add_proxy_node(&mut leader, 2);
    let (mut local, mut udp) = (with_ingress(plain_spec("local", 4), 81), with_ingress(plain_spec("udp", 4), 82));
    local.routing.is_traffic_local = true;
    udp.routing.ingress_ports[0].protocol = Protocol::Udp;
    leader.service(1, with_ingress(plain_spec("web", 2), 80));
    let others = [(2, local), (3, udp), (4, attached("db", 4, &["lan"]))].map(|(id, spec)| leader.service(id, spec));
    leader.run_workers();
    assert!(others.iter().all(|id| leader.nodes_of(*id) == [NodeId::from_bits(1)].into()));
    assert_eq!(leader.nodes_of(WEB).len(), 2);
    for task in leader.state.tasks_of_service(WEB) {
        assert_eq!(addresses_of(&leader.state, task).is_empty(), task.node == Some(proxy), "it needs no interface");
    }
}
