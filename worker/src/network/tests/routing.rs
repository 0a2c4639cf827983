//! The choice of endpoints from a node's own observations, the ways of ingress ports, SRV records, and traces.

use goat_core::model::{Port, Protocol};
use simple_dns::RCODE;

use super::*;
use crate::network::diagnostics::trace;
use crate::network::plan::liveness::{EndpointState, Peer};
use crate::network::plan::names::look_up_services;

const PORT: Port = Port { host_port: 80, container_port: 8_080, protocol: Protocol::Tcp, host_ip: None };

/// Adds the ingress network, with an endpoint of `api` on this node and one on the second.
fn with_ingress(change: impl Fn(&mut Endpoint)) -> EndpointTable {
    let mut table = table();
    add_network(&mut table, 9);
    network_mut(&mut table, 9).name = "ingress".into();
    for (slice, task) in [(16, 2), (17, 7)] {
        let Entry::Endpoint(mut found) = endpoint(task, "api", task as u32, true) else { unreachable!() };
        found.ports.push(PORT);
        change(&mut found);
        table.insert(address(9, slice, 2), Entry::Endpoint(found));
    }
    table
}

#[test]
fn endpoints_are_avoided_while_their_node_is_unreachable_or_does_not_report_them() {
    let (mut table, mut liveness) = (table(), Liveness::default());
    let mut backends = |table: &EndpointTable, node, is_unreachable, absent: &[u64]| {
        let absent = absent.iter().copied().map(TaskId::from_bits).collect();
        liveness.peers.insert(NodeId::from_bits(node), Peer { is_unreachable, absent });
        let view = View::with_liveness(table, NODE, &liveness);
        view.networks[0].backends("web").iter().map(|address| address.octets()[2]).collect::<Vec<_>>()
    };
    assert_eq!(backends(&table, 2, true, &[]), [18]);
    assert_eq!(backends(&table, 3, true, &[]), [17, 18], "the fault may be in the way of the probes");
    table.insert(address(1, 18, 1), slice(3, false));
    assert_eq!(backends(&table, 3, false, &[]), [18], "a node that answers is better, also if it is disconnected");
    assert_eq!(backends(&table, 2, false, &[]), [17]);
    assert_eq!(backends(&table, 2, false, &[3]), [18]);
    assert_eq!(backends(&table, 3, false, &[5]), [0; 0]);
}

#[test]
fn a_task_that_is_being_stopped_gets_no_connections_but_still_resolves_names() {
    let (networks, task) = (Networks::default(), TaskId::from_bits(2));
    networks.table.send_replace(table());
    networks.withdraw_task(task);
    let view = View::with_liveness(&table(), NODE, &networks.liveness.borrow());
    assert!(view.networks.iter().all(|local| local.backends("api").is_empty()));
    assert_eq!(view.tasks_of(NODE, Some(EndpointState::Withdrawn)), [TaskId::from_bits(1)].into());
    assert_eq!(look_up(&view, BOTH_CLIENT, "web"), Lookup::Addresses(vec![address(1, 0, 1)]));
    networks.remove_task(task);
    assert_eq!(*networks.liveness.borrow(), Liveness::default());
}

#[test]
fn local_traffic_keeps_its_address_and_enters_the_network_with_the_default_route() {
    let is_translated = |rules: &Ruleset| rules.0["postrouting"].iter().any(|rule| rule.contains("proto-dst { 80 }"));
    let spread = rules(&with_ingress(|_| {}));
    assert!(
        spread.0["port_tcp_80"][0].ends_with("{ 0 : 10.9.16.2 . 8080, 1 : 10.9.17.2 . 8080 }")
            && is_translated(&spread)
    );
    let mut table = with_ingress(|endpoint| endpoint.is_traffic_local = true);
    assert!(rules(&table).0["port_tcp_80"][0].ends_with("{ 0 : 10.9.16.2 . 8080 }") && !is_translated(&rules(&table)));
    network_mut(&mut table, 2).name = "front".into();
    assert!(rules(&table).0["port_tcp_80"][0].ends_with("{ 0 : 10.2.16.2 . 8080 }"));
    table.remove(&address(9, 16, 2));
    assert!(!rules(&table).0.contains_key("port_tcp_80"), "the task on the other node is not used");
}

#[test]
fn the_proxy_serves_a_port_if_the_kernel_cannot_reach_one_of_its_endpoints() {
    let proxied = |node: u8| {
        let mut table = with_ingress(|_| {});
        if let Some(Entry::Slice(slice)) = table.get_mut(&address(9, 15 + node, 1)) {
            slice.is_proxied = true;
        }
        table
    };
    let processes = with_ingress(|endpoint| endpoint.is_process = true);
    for (table, is_proxied, kernel_networks) in
        [(proxied(1), true, 2), (proxied(2), true, 3), (proxied(3), false, 3), (processes, true, 3)]
    {
        let view = View::of(&table, NODE);
        let port =
            view.ingress().and_then(|ingress| ingress.ingress_ports().remove(&(Protocol::Tcp, 80))).expect("a port");
        assert_eq!((port.is_proxied, port.backends.len(), view.networks.len()), (is_proxied, 2, kernel_networks));
        assert_eq!(rules(&table).0.contains_key("port_tcp_80"), !is_proxied);
    }
}

#[test]
fn srv_records_name_the_ready_slots_of_the_own_networks() {
    let mut table = table();
    if let Some(Entry::Service(web)) = table.get_mut(&address(1, 0, 1)) {
        web.ports.push(PORT);
    }
    let (view, slots) =
        (View::of(&table, NODE), |port| Lookup::Services(vec![("1.web".into(), port), ("3.web".into(), port)]));
    for (name, expected) in [
        ("web", slots(8_080)),
        ("tasks.WEB", slots(8_080)),
        ("_http._tcp.web_alias", slots(8_080)),
        ("_53._udp.web", slots(53)),
        ("_dns._udp.web", slots(0)),
        ("_http._tcp.db", Lookup::External),
        ("_http._tcp.web.example", Lookup::External),
    ] {
        assert_eq!(look_up_services(&view, FRONT_CLIENT, name), expected, "{name}");
    }
}

#[test]
fn a_name_without_records_of_a_type_has_an_empty_answer() {
    let view = View::of(&table(), NODE);
    for (name, kind, answers) in
        [("web", TYPE::AAAA, 0), ("1.web", TYPE::SRV, 0), ("_a._tcp.web", TYPE::A, 0), ("web", TYPE::SRV, 2)]
    {
        let Some(Reaction::Reply(bytes)) = react(&view, FRONT_CLIENT, &query(name, kind), true) else {
            panic!("{name} is forwarded")
        };
        let reply = Packet::parse(&bytes).expect("valid");
        assert_eq!((reply.rcode(), reply.answers.len()), (RCODE::NoError, answers), "{name}");
        assert!(reply.has_flags(PacketFlag::AUTHORITATIVE_ANSWER));
    }
}

#[tokio::test]
async fn a_trace_names_the_reason_why_a_connection_ends() {
    let (networks, mut table) = (Networks::default(), table());
    table.insert(address(1, 18, 1), slice(3, false));
    let ready = Progress { ready: [address(1, 16, 1)].into(), ..Progress::default() };
    networks.view.send_replace(Arc::new(View::of(&table, NODE)));
    networks.kernel.send_modify(|kernel| kernel.progress = ready.clone());
    networks.docker.send_replace(ready.clone());
    networks.names.send_replace(ready);
    for (target, is_delivered, expected) in [
        ("web", true, "not used: the task is not ready; not used: w3 is disconnected from the leader"),
        ("db:5432", false, "no service in the task's networks has this name; the node's DNS servers get the query"),
        ("9.web", false, "the name has no address: no such task is ready"),
        ("10.2.17.2", false, "dropped: the task has not joined n2"),
        ("10.1.17.9", false, "no task and no virtual IP has this address"),
        ("198.51.100.1:53/udp", true, ""),
    ] {
        let found = trace::from_task(&networks, TaskId::from_bits(1), target).await.expect("valid");
        let problems: Vec<_> =
            found.hops.into_iter().map(|hop| hop.problem).filter(|problem| !problem.is_empty()).collect();
        assert_eq!((found.delivered, problems.join("; ").as_str()), (is_delivered, expected), "{target}");
    }
    assert!(trace::from_task(&networks, TaskId::from_bits(1), "web:0").await.is_err());
}
