//! Encrypted, attachable and dual-stack networks.

use goat_core::endpoints::{Entry, addresses_of, table_of};
use goat_core::model::network::{INGRESS, USED_SUBNETS_LABEL, WIREGUARD_KEY_LABEL, WIREGUARD_PORT_LABEL};
use goat_core::model::{Driver, Network};

use super::*;

const KEY: &str = "BAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAE=";

fn request(name: &str, change: impl FnOnce(&mut NewNetwork)) -> Action {
    let mut new = NewNetwork { name: name.into(), ..NewNetwork::default() };
    change(&mut new);
    Action::ChangeNetworks(NetworkChange::Create(new))
}

fn network(leader: &Leader, name: &str) -> Network {
    leader.state.address_plan().network(name).expect("it exists").clone()
}

fn nodes_with_slices(leader: &Leader, name: &str) -> Vec<u64> {
    leader.state.address_plan().slices(&network(leader, name)).map(|(_, node)| node.bits()).collect()
}

#[test]
fn only_nodes_with_a_valid_key_join_an_encrypted_network() {
    let mut leader = cluster(1);
    let injection = "AAAA\nAllowedIPs=0.0.0.0/0\n#AAAAAAAAAAAAAAAA=";
    for (number, key) in (2..).zip([injection, &KEY[1..], &KEY.replace("E=", "F=")]) {
        leader.register(worker(number).labelled(WIREGUARD_KEY_LABEL, key));
    }
    leader.done(request("safe", |new| new.is_encrypted = true));
    leader.start(1, attached("web", 4, &["safe"]));
    assert_eq!(nodes_with_slices(&leader, "safe"), [0; 0]);
    leader.register(worker(9).labelled(WIREGUARD_KEY_LABEL, KEY).labelled(WIREGUARD_PORT_LABEL, "5000"));
    leader.run_workers();
    assert_eq!(nodes_with_slices(&leader, "safe"), [9]);
    let peer = table_of(&leader.state, NodeId::from_bits(9)).into_values().find_map(|entry| match entry {
        Entry::Slice(slice) => slice.wireguard,
        _ => None,
    });
    assert_eq!(peer.map(|peer| (peer.public_key, peer.port)), Some((KEY.to_owned(), 5_000)));
}

#[test]
fn an_encrypted_ingress_network_is_never_served_by_the_proxy() {
    let mut leader = cluster(1);
    leader.register(worker(2).labelled(WIREGUARD_KEY_LABEL, KEY));
    leader.register(worker(3).labelled(WIREGUARD_KEY_LABEL, KEY).labelled(NETWORKS_LABEL, "proxy"));
    leader.done(request(INGRESS, |new| new.is_encrypted = true));
    leader.service(1, with_ingress(plain_spec("web", 1), 80));
    assert_eq!(nodes_with_slices(&leader, INGRESS), [2]);
    let mut process = ServiceSpec {
        driver: Driver::Process,
        image: String::new(),
        command: vec!["serve".into()],
        ..with_ingress(plain_spec("other", 1), 81)
    };
    process.routing.ingress_ports[0].container_port = 8_081;
    let refusal = leader.refused(Action::create_service(ServiceId::from_bits(2), process)).to_string();
    assert!(refusal.contains("ingress is encrypted"), "{refusal}");
}

#[test]
fn each_node_has_a_slice_of_an_attachable_network_whose_last_quarter_no_task_gets() {
    let mut leader = cluster(1);
    leader.done(request("open", |new| (new.is_attachable, new.subnet) = (true, "10.8.0.0/24".parse().ok())));
    assert_eq!(nodes_with_slices(&leader, "open"), [1]);
    leader.start(1, attached("web", 13, &["open"]));
    let hosts = leader.state.tasks().flat_map(|task| &task.addresses).map(|address| address.octets()[3]);
    assert_eq!(hosts.collect::<std::collections::BTreeSet<_>>(), (18..28).collect());
    assert_eq!(network(&leader, "open").attached_range([10, 8, 0, 17].into()), "10.8.0.28/30".parse().ok());
    leader.register(worker(2));
    assert_eq!(nodes_with_slices(&leader, "open"), [1, 2]);
}

#[test]
fn an_ipv6_address_ends_with_the_ipv4_address_and_ipv6_subnets_do_not_overlap() {
    let mut leader = cluster(1);
    let dual = |name, subnet: &str| request(name, |new| (new.has_ipv6, new.ipv6_subnet) = (true, subnet.parse().ok()));
    for (name, subnet) in [("a", "fd00:9::/64"), ("b", ""), ("c", "")] {
        leader.done(dual(name, subnet));
    }
    let [b, c] = ["b", "c"].map(|name| network(&leader, name).ipv6_subnet.expect("chosen"));
    assert!(b != c && b.prefix_len() == 64 && b.network().is_unique_local());
    for (subnet, expected) in [
        ("fd00:9::/48", "overlaps the network a"),
        ("fd00:8::/112", "is over 96"),
        ("fd00:8::1/64", "has host bits"),
        ("fe80::/64", "is not in 2000::/3 or fc00::/7"),
    ] {
        let refusal = leader.refused(dual("d", subnet)).to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
    leader.start(1, attached("web", 1, &["a"]));
    let found = addresses_of(&leader.state, leader.state.tasks().next().expect("a task")).remove(0);
    assert_eq!(found.ipv6_address, format!("fd00:9::{}", found.address).parse().ok());
}

#[test]
fn a_chosen_subnet_is_not_one_that_a_machine_uses_unless_all_are() {
    let mut leader = cluster(1);
    leader.register(worker(2).labelled(USED_SUBNETS_LABEL, "10.128.0.0/9,nonsense,10.127.3.0/24"));
    leader.done(create("first", ""));
    assert_eq!(network(&leader, "first").subnet.to_string(), "10.126.0.0/16");
    leader.register(worker(3).labelled(USED_SUBNETS_LABEL, "0.0.0.0/0"));
    leader.done(create("second", ""));
}
