//! Views, names and rules for a table with two networks. The drills of testcluster send packets through them.

mod options;
mod routing;

use goat_core::endpoints::{Endpoint, ServiceEntry, SliceEntry};
use goat_core::model::{ClusterId, EndpointMode, Network, NodeId};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, TYPE};

use super::kernel::Kernel;
use super::plan::names::{Lookup, Reaction, look_up, react};
use super::plan::rules::{Family, Machine, Ruleset};
use super::plan::view::Naming;
use super::*;
use crate::runtime::host::Host;

const NODE: NodeId = NodeId::from_bits(1);

const fn address(network: u8, slice: u8, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, network, slice, host)
}

/// Tasks of this node: one in the network 1, and one in both.
const FRONT_CLIENT: Ipv4Addr = address(1, 16, 2);
const BOTH_CLIENT: Ipv4Addr = address(1, 16, 3);

fn endpoint(task: u64, service: &str, slot: u32, is_ready: bool) -> Entry {
    let task = TaskId::from_bits(task);
    Entry::Endpoint(Endpoint {
        task,
        service: service.into(),
        slot,
        is_ready,
        forwards_names: true,
        ports: Vec::new(),
        is_traffic_local: false,
        is_process: false,
        names: vec![format!("{service}-{slot}")],
        routed_version: Default::default(),
    })
}

fn slice(node: u8, is_connected: bool) -> Entry {
    let (node_name, tunnel_address) = (format!("w{node}"), Ipv4Addr::new(192, 0, 2, node));
    Entry::Slice(SliceEntry {
        node: NodeId::from_bits(node.into()),
        node_name,
        tunnel_address,
        is_connected,
        is_proxied: false,
        wireguard: None,
        is_further: false,
        answers_probes: true,
    })
}

fn service(name: &str, mode: EndpointMode) -> Entry {
    let aliases = vec![format!("{name}_Alias")];
    Entry::Service(ServiceEntry { name: name.into(), aliases, mode, ports: Vec::new(), stack: String::new() })
}

/// A network with slices 16, 17 and 18 on three nodes.
fn add_network(table: &mut EndpointTable, number: u8) {
    let (name, subnet) = (format!("n{number}"), format!("10.{number}.0.0/16").parse().expect("valid"));
    let network = Network {
        name,
        subnet,
        slice_prefix: 24,
        is_internal: false,
        mtu: 0,
        labels: [].into(),
        created_at_ms: 0,
        is_encrypted: false,
        is_attachable: false,
        ipv6_subnet: None,
    };
    table.insert(address(number, 0, 0), Entry::Network(network));
    table.extend((1..=3).map(|node| (address(number, 15 + node, 1), slice(node, true))));
}

fn table() -> EndpointTable {
    let mut table = EndpointTable::from([
        (address(1, 0, 1), service("web", EndpointMode::Vip)),
        (FRONT_CLIENT, endpoint(1, "client", 1, false)),
        (BOTH_CLIENT, endpoint(2, "api", 1, true)),
        (address(1, 17, 2), endpoint(3, "web", 1, true)),
        (address(1, 17, 3), endpoint(4, "web", 2, false)),
        (address(1, 18, 2), endpoint(5, "web", 3, true)),
        (address(2, 0, 1), service("db", EndpointMode::Dnsrr)),
        (address(2, 16, 2), endpoint(2, "api", 1, true)),
        (address(2, 17, 2), endpoint(6, "db", 1, true)),
    ]);
    (1..=2).for_each(|number| add_network(&mut table, number));
    table
}

fn network_mut(table: &mut EndpointTable, number: u8) -> &mut Network {
    let Some(Entry::Network(network)) = table.get_mut(&address(number, 0, 0)) else { panic!("no network {number}") };
    network
}

fn query(name: &str, kind: TYPE) -> Vec<u8> {
    let mut query = Packet::new_query(7);
    query.questions.push(Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false));
    query.build_bytes_vec().expect("valid")
}

fn naming() -> Naming {
    Naming::new(ClusterId::from_bits(7), NODE)
}

fn rules(table: &EndpointTable) -> Ruleset {
    Ruleset::of(
        &View::of(table, NODE).networks.iter().collect::<Vec<_>>(),
        &naming(),
        Family::Ipv4,
        &Machine::default(),
    )
}

#[test]
fn a_task_resolves_the_names_of_its_own_networks_only() {
    let view = View::of(&table(), NODE);
    for (client, name, expected) in [
        (FRONT_CLIENT, "web", Lookup::Addresses(vec![address(1, 0, 1)])),
        (FRONT_CLIENT, "WEB_alias", Lookup::Addresses(vec![address(1, 0, 1)])),
        (FRONT_CLIENT, "tasks.web", Lookup::Addresses(vec![address(1, 17, 2), address(1, 18, 2)])),
        (FRONT_CLIENT, "2.web", Lookup::Addresses(vec![address(1, 17, 3)])),
        (FRONT_CLIENT, "2.17.1.10.in-addr.arpa", Lookup::Pointer("1.web".into())),
        (FRONT_CLIENT, "9.17.1.10.in-addr.arpa", Lookup::Missing),
        (FRONT_CLIENT, "web.n1", Lookup::Addresses(vec![address(1, 0, 1)])),
        (FRONT_CLIENT, "tasks.web.n1", Lookup::Addresses(vec![address(1, 17, 2), address(1, 18, 2)])),
        (FRONT_CLIENT, "web-2", Lookup::Addresses(vec![address(1, 17, 3)])),
        (FRONT_CLIENT, "web-2.n1", Lookup::Addresses(vec![address(1, 17, 3)])),
        (FRONT_CLIENT, "db-1", Lookup::External),
        (FRONT_CLIENT, "db.n2", Lookup::External),
        (BOTH_CLIENT, "web.n2", Lookup::External),
        (FRONT_CLIENT, "www.web", Lookup::External),
        (FRONT_CLIENT, "db", Lookup::External),
        (FRONT_CLIENT, "2.17.2.10.in-addr.arpa", Lookup::External),
        (BOTH_CLIENT, "db", Lookup::Addresses(vec![address(2, 17, 2)])),
        (address(1, 16, 9), "web", Lookup::Refused),
    ] {
        assert_eq!(look_up(&view, client, name), expected, "{name} for {client}");
    }
}

#[test]
fn the_own_stack_wins_a_name_in_any_network() {
    let of_stack = |name: &str, stack: &str| {
        let (name, aliases, stack) = (name.into(), vec!["store".into()], stack.into());
        Entry::Service(ServiceEntry { name, aliases, mode: EndpointMode::Vip, ports: Vec::new(), stack })
    };
    let mut table = table();
    table.extend([(address(1, 0, 2), of_stack("a-db", "a")), (address(2, 0, 2), of_stack("b-db", "b"))]);
    table.insert(address(2, 0, 3), of_stack("c-db", "c"));
    for (stack, expected) in [("a", address(1, 0, 2)), ("b", address(2, 0, 2)), ("", address(1, 0, 2))] {
        let Entry::Service(api) = of_stack("api", stack) else { unreachable!() };
        table.insert(address(1, 0, 9), Entry::Service(ServiceEntry { aliases: Vec::new(), ..api }));
        assert_eq!(
            look_up(&View::of(&table, NODE), BOTH_CLIENT, "store"),
            Lookup::Addresses(vec![expected]),
            "{stack}"
        );
    }
}

#[test]
fn a_task_that_is_not_ready_finds_itself_by_the_name_of_its_service() {
    let mut table = table();
    table.insert(address(1, 0, 2), service("client", EndpointMode::Vip));
    let view = View::of(&table, NODE);
    assert_eq!(look_up(&view, FRONT_CLIENT, "client"), Lookup::Addresses(vec![FRONT_CLIENT]));
    assert_eq!(look_up(&view, FRONT_CLIENT, "tasks.client"), Lookup::Addresses(Vec::new()));
    assert_eq!(look_up(&view, BOTH_CLIENT, "client"), Lookup::Addresses(vec![address(1, 0, 2)]));
}

#[test]
fn a_disconnected_node_gets_connections_only_if_no_other_can() {
    let mut table = table();
    let backends = |table: &EndpointTable| View::of(table, NODE).networks[0].backends("web").to_vec();
    table.insert(address(1, 17, 1), slice(2, false));
    assert_eq!(backends(&table), [address(1, 18, 2)]);
    table.insert(address(1, 18, 1), slice(3, false));
    assert_eq!(backends(&table), [address(1, 17, 2), address(1, 18, 2)]);
}

#[test]
fn a_long_answer_is_truncated_for_udp_only() {
    let mut table = table();
    table.extend((10..250).map(|host| (address(1, 17, host), endpoint(host.into(), "web", host.into(), true))));
    let view = View::of(&table, NODE);
    let query = query("tasks.web", TYPE::A);
    for (is_udp, answers) in [(true, 30), (false, 242)] {
        let Some(Reaction::Reply(bytes)) = react(&view, FRONT_CLIENT, &query, is_udp) else { panic!("no reply") };
        let reply = Packet::parse(&bytes).expect("valid");
        assert_eq!((reply.id(), reply.answers.len(), reply.has_flags(PacketFlag::TRUNCATION)), (7, answers, is_udp));
        assert!(!is_udp || bytes.len() <= 512);
        assert_eq!(react(&view, FRONT_CLIENT, &bytes, is_udp), None, "a reply is not answered");
    }
    (0..query.len()).for_each(|length| assert_eq!(react(&view, FRONT_CLIENT, &query[..length], true), None));
}

#[test]
fn a_change_of_an_endpoint_replaces_one_rule() {
    let mut table = table();
    let before = rules(&table).fingerprints();
    assert_eq!(rules(&table).script(&before, "ip t"), "");
    table.remove(&address(1, 17, 2));
    let script = rules(&table).script(&before, "ip t");
    let expected = "flush chain ip t goat_service_0a010001\n\
                    add rule ip t goat_service_0a010001 dnat to numgen random mod 1 map { 0 : 10.1.18.2 }";
    assert_eq!((script.split(" comment").next(), script.lines().count()), (Some(expected), 2));
}

#[test]
fn the_table_of_an_earlier_version_is_replaced_without_naming_its_chains() {
    let script = rules(&table()).script(&[("tunnel".to_owned(), Vec::new())].into(), "ip t");
    assert!(script.starts_with("delete table ip t\nadd table ip t\n"), "{script}");
    let words: Vec<_> = script.split_whitespace().collect();
    let chains = words.windows(2).filter(|pair| ["t", "goto", "jump"].contains(&pair[0]) && pair[1] != "add");
    assert_eq!(chains.map(|pair| pair[1]).find(|chain| !chain.starts_with("goat_")), None);
}

#[test]
fn a_subnet_must_not_contain_a_dns_server_of_the_machine() {
    let view = View::of(&table(), NODE);
    let observed = plan::observed::Observed { resolvers: vec![address(2, 255, 53).into()], ..Default::default() };
    let conflict = |at: usize| observed.find_conflict(&view.networks[at], &naming(), 1_500);
    assert_eq!(conflict(0), None);
    assert!(conflict(1).expect("a conflict").contains("DNS server 10.2.255.53"));
}

#[test]
fn an_update_takes_effect_with_its_last_part() {
    let (networks, mut parts) = (Networks::default(), Vec::new());
    let mut receive = |replaces, more, host, entry| {
        let entries = vec![convert::address_entry(address(1, 16, host), entry)];
        networks.receive(v1::EndpointUpdate { replaces, more, entries }, &mut parts).expect("valid");
        networks.table.borrow().keys().map(|address| address.octets()[3]).collect::<Vec<_>>()
    };
    assert_eq!(receive(false, false, 2, Some(endpoint(1, "a", 1, true))), [2]);
    assert_eq!(receive(true, true, 3, Some(endpoint(2, "a", 2, true))), [2]);
    assert_eq!(receive(true, false, 4, Some(endpoint(3, "a", 3, true))), [3, 4]);
    assert_eq!(receive(false, false, 3, None), [4]);
    networks.remove_task(TaskId::from_bits(3));
    assert!(!networks.has_endpoints());
}

#[test]
fn a_saved_table_is_read_again_and_a_damaged_one_is_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("networks.json");
    let mut saved = SavedTable { entries: table(), liveness: Liveness::default() };
    saved.liveness.peers.entry(NODE).or_default().absent.insert(TaskId::from_bits(3));
    durable::write(&path, &saved).expect("saved");
    assert_eq!(load_table(&path), saved);
    std::fs::write(&path, "{").expect("written");
    assert!(load_table(&path).entries.is_empty() && !path.exists());
}

impl Host {
    async fn run_line(&self, line: &str, input: &str) -> Result<String, String> {
        self.run(&Vec::from_iter(line.split(' ')), input).await.map_err(|error| error.to_string())
    }

    /// Runs a command line that must succeed, and returns its output.
    async fn must_run(&self, line: &str) -> String {
        self.run_line(line, "").await.expect(line)
    }
}

fn new_namespace() -> Option<Host> {
    let unshare = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).ok()?;
        std::fs::File::open("/proc/thread-self/ns/net").ok()
    };
    std::thread::spawn(unshare).join().expect("no panic").map(Host::in_namespace)
}

/// Returns a new network namespace with the address of the first node; `None` if this machine cannot have one.
async fn new_host() -> Option<Host> {
    let setup = "link add eth0 up type bridge\naddress add 192.0.2.1/24 dev eth0\n";
    if let Some(host) = new_namespace()
        && host.run_line("nft list tables", "").await.is_ok()
        && host.run_line("ip -batch -", setup).await.is_ok()
    {
        return Some(host);
    }
    eprintln!("not run: needs root, ip and nft");
    None
}

/// With handles, a rule that was replaced by an equal one is a difference. With indexes, so is an interface.
async fn listing(host: &Host, has_handles: bool) -> String {
    let rules = if has_handles { "nft --handle list ruleset" } else { "nft list tables" };
    let mut text = String::new();
    for line in [rules, "ip -4 -oneline address", "ip route", "ip -4 neighbour show nud permanent"] {
        text += &host.must_run(line).await;
    }
    // The kernel lists neighbours by a hash of their interface's address in memory, and reports a missing carrier with a delay.
    let mut lines: Vec<_> = text.lines().map(|line| line.replace(" linkdown", "") + "\n").collect();
    lines.sort();
    lines.concat()
}

#[tokio::test]
async fn the_kernel_is_set_up_adopted_repaired_and_left_without_a_trace() {
    let Some(host) = new_host().await else { return };
    let (naming, view, empty) = (naming(), View::of(&table(), NODE), listing(&host, false).await);
    let progress = Kernel::new(&host, &naming).apply(&view, false).await.expect("applied");
    assert_eq!((progress.ready.len(), progress.problem), (2, None));
    let (complete, exact) = (listing(&host, false).await, listing(&host, true).await);
    assert!(complete.contains("10.2.18.0/24 via 192.0.2.3"), "{complete}");
    let mut kernel = Kernel::new(&host, &naming);
    kernel.apply(&view, false).await.expect("adopted");
    assert_eq!(listing(&host, true).await, exact);
    for damage in
        [format!("ip link delete {}", naming.tunnel()), format!("nft flush chain ip {} goat_isolate", naming.table)]
    {
        host.must_run(&damage).await;
    }
    kernel.apply(&view, true).await.expect("repaired");
    assert_eq!(listing(&host, false).await, complete);
    let isolate = host.must_run(&format!("nft list chain ip {} goat_isolate", naming.table)).await;
    assert!(isolate.contains("drop"), "{isolate}");
    assert!(kernel.apply(&View::default(), false).await.expect("removed").is_clean);
    assert_eq!(
        listing(&host, false).await.replace("table ip filter\n", ""),
        empty,
        "iptables may have created its table"
    );
}

#[tokio::test]
async fn a_network_that_does_not_fit_the_machine_is_left_out_with_the_reason() {
    let Some(host) = new_host().await else { return };
    let (naming, mut table) = (naming(), table());
    host.must_run("ip route add 10.2.7.0/24 dev eth0").await;
    let mut kernel = Kernel::new(&host, &naming);
    let progress = kernel.apply(&View::of(&table, NODE), true).await.expect("applied");
    assert_eq!(progress.ready, [address(1, 16, 1)].into());
    assert!(progress.problem.expect("a conflict").contains("n2 overlaps this machine's route 10.2.7.0/24 on eth0"));
    network_mut(&mut table, 1).mtu = 1_451;
    let progress = kernel.apply(&View::of(&table, NODE), true).await.expect("applied");
    assert!(progress.problem.expect("a conflict").contains("mtu 1451 of the network n1 is over the 1450"));
}

#[tokio::test]
async fn the_error_of_a_program_names_the_command_and_the_remedy() {
    let failure = async |words: &[&str]| Host::OWN.run(words, "").await.expect_err("it fails").to_string();
    assert_eq!(
        failure(&["no-such-program", "x"]).await,
        "`no-such-program x` is not installed; install no-such-program"
    );
    let script = "echo Operation not permitted >&2; exit 1";
    let expected =
        format!("`sh -c {script}` failed: Operation not permitted; networks need an agent that runs as root");
    assert_eq!(failure(&["sh", "-c", script]).await, expected);
}

/// Also prints the times of these changes.
#[tokio::test]
async fn a_table_with_5000_endpoints_is_applied_and_changed() {
    let Some(host) = new_host().await else { return };
    let (naming, mut table) = (naming(), EndpointTable::new());
    (1..=50).for_each(|number| add_network(&mut table, number));
    for (number, at) in (1..=50).flat_map(|number| (0..100).map(move |at| (number, at))) {
        let name = format!("s{number}-{}", at / 10);
        table.insert(address(number, 0, 1 + at / 10), service(&name, EndpointMode::Vip));
        table.insert(address(number, 17, 2 + at), endpoint(u64::from(number) << 8 | u64::from(at), &name, 1, true));
    }
    let mut kernel = Kernel::new(&host, &naming);
    for (at, is_audit) in (2..).zip([true, false, false, false, false, false, true]) {
        table.remove(&address(7, 17, at));
        let began = std::time::Instant::now();
        kernel.apply(&View::of(&table, NODE), is_audit).await.expect("applied");
        println!("audit {is_audit}: {:?}", began.elapsed());
    }
    let rule = host.must_run(&format!("nft list chain ip {} goat_service_0a070001", naming.table)).await;
    assert!(rule.contains("mod 3 map { 0 : 10.7.17.9, 1 : 10.7.17.10, 2 : 10.7.17.11 }"), "{rule}");
}
