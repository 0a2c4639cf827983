//! Encrypted, attachable and dual-stack networks. Two namespaces stand for two machines.

use goat_core::model::network::{WIREGUARD_PORT, WireGuardPeer};
use simple_dns::rdata::RData;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};

use super::*;
use crate::network::kernel::wireguard::KeyPair;

const CANARY: &[u8] = b"canary";
const PACKET_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives the first network all options.
fn table_with(keys: &[KeyPair]) -> EndpointTable {
    let mut table = table();
    let network = network_mut(&mut table, 1);
    (network.is_encrypted, network.is_attachable) = (!keys.is_empty(), true);
    network.ipv6_subnet = "fd00:1::/64".parse().ok();
    for (number, key) in (16..).zip(keys) {
        if let Some(Entry::Slice(slice)) = table.get_mut(&address(1, number, 1)) {
            slice.wireguard = Some(WireGuardPeer { public_key: key.public.clone(), port: WIREGUARD_PORT });
        }
    }
    table
}

#[test]
fn names_have_ipv6_addresses_only_in_networks_with_ipv6() {
    let view = View::of(&table_with(&[]), NODE);
    let ipv6_addresses = |name| {
        let reaction = react(&view, BOTH_CLIENT, &query(name, TYPE::AAAA), true);
        let Some(Reaction::Reply(bytes)) = reaction else { panic!("no reply") };
        let answers = Packet::parse(&bytes).expect("valid").answers.into_iter();
        answers
            .filter_map(|record| if let RData::AAAA(data) = record.rdata { Some(data.address) } else { None })
            .collect::<Vec<_>>()
    };
    assert_eq!(ipv6_addresses("web"), [0xfd00_0001_0000_0000_0000_0000_0a01_0001]);
    assert_eq!(ipv6_addresses("db"), [0; 0]);
    let pointer = |digits: &str| {
        let name: String = digits.chars().rev().flat_map(|digit| [digit, '.']).collect();
        look_up(&view, BOTH_CLIENT, &(name + "ip6.arpa"))
    };
    assert_eq!(pointer("fd00000100000000000000000a011102"), Lookup::Pointer("1.web".into()));
    assert_eq!(pointer("fd00000200000000000000000a011102"), Lookup::External);
}

#[test]
fn an_attached_container_resolves_the_names_of_its_network_only() {
    let view = View::of(&table_with(&[]), NODE);
    assert_eq!(look_up(&view, address(1, 16, 192), "web"), Lookup::Addresses(vec![address(1, 0, 1)]));
    assert_eq!(look_up(&view, address(1, 16, 192), "db"), Lookup::External);
    for stranger in [address(1, 16, 191), address(1, 17, 192), address(2, 16, 192)] {
        assert_eq!(look_up(&view, stranger, "web"), Lookup::Refused);
    }
}

#[tokio::test]
async fn without_a_key_an_encrypted_network_is_left_out_and_the_others_work() {
    let (Some(host), naming, mut table) = (new_host().await, naming(), table()) else { return };
    network_mut(&mut table, 1).is_encrypted = true;
    let progress = Kernel::new(&host, &naming).apply(&View::of(&table, NODE), true).await.expect("applied");
    assert_eq!(progress.ready, [address(2, 16, 1)].into());
    assert!(progress.problem.expect("a problem").contains("install wireguard-tools"));
}

/// Returns the process of a new namespace, which is connected to the bridge of `host` and has this address.
async fn connect_namespace(host: &Host, bridge: &str, addresses: &[&str]) -> (Host, tokio::process::Child) {
    let (other, mut command) = (new_namespace().expect("root"), tokio::process::Command::new("sleep"));
    let process = other.enter(|| command.arg("600").kill_on_drop(true).spawn()).expect("started");
    let pid = process.id().expect("it runs");
    host.must_run(&format!("ip link add v{pid} up master {bridge} type veth peer eth0 netns {pid}")).await;
    let lines = addresses
        .iter()
        .map(|address| format!("address add {address} dev eth0{}", if address.contains(':') { " nodad" } else { "" }));
    other.batch(&["ip"], &lines.chain(["link set eth0 up".to_owned()]).collect::<Vec<_>>()).await.expect("configured");
    (other, process)
}

/// Sends datagrams until one arrives; WireGuard drops those before its handshake. Returns its source.
///
/// Each call needs another port. Datagrams may arrive late, and a process that another test starts has a copy of each
/// socket until it has loaded its program.
async fn send_canary(from: &Host, to: &Host, address: &str, port: u16) -> String {
    let bind = |host: &Host| {
        let socket = host.enter(|| std::net::UdpSocket::bind(("::", port))).expect("bound");
        socket.set_nonblocking(true).and_then(|()| UdpSocket::from_std(socket)).expect("registered")
    };
    let (sender, receiver, mut buffer) = (bind(from), bind(to), [0; 16]);
    let send = async {
        let mut interval = tokio::time::interval(Duration::from_millis(50));
        loop {
            let _ = sender.send_to(CANARY, (address, port)).await;
            interval.tick().await;
        }
    };
    tokio::select! {
        received = receiver.recv_from(&mut buffer) => received.expect("received").1.ip().to_canonical().to_string(),
        _ = tokio::time::timeout(PACKET_TIMEOUT, send) => format!("nothing arrived at {address}"),
    }
}

/// Gives the rules the longer comments of an earlier version, while a task has a connection to a virtual IP.
async fn assert_upgrade_keeps_connection(
    host: &Host,
    naming: &Naming,
    kernel: &mut Kernel<'_>,
    view: &View,
    tasks: [&Host; 2],
) {
    let [client, server] = tasks.map(|task| task.enter(TcpSocket::new_v4).expect("a socket"));
    server.bind((Ipv4Addr::UNSPECIFIED, 80).into()).expect("bound");
    let listener = server.listen(1).expect("listening");
    let list = format!("nft list table ip {}", naming.table);
    let rules = host.must_run(&list).await;
    let earlier = format!("flush table ip {}\n{}", naming.table, rules.replace("comment \"", "comment \"01234567"));
    host.run_line("nft -f -", &earlier).await.expect("replaced");
    assert!(host.must_run(&list).await.contains("comment \"01234567"));
    let addresses = host.must_run("ip -4 -oneline address").await;

    let upgrade = async {
        let mut sender = client.connect((address(1, 0, 1), 80).into()).await?;
        let (mut receiver, _) = listener.accept().await?;
        assert_eq!(kernel.apply(view, true).await.expect("upgraded").problem, None);
        sender.write_u8(7).await?;
        receiver.write_u8(8).await?;
        std::io::Result::Ok([receiver.read_u8().await?, sender.read_u8().await?])
    };
    assert_eq!(tokio::time::timeout(PACKET_TIMEOUT, upgrade).await.expect("in time").expect("still connected"), [7, 8]);
    assert_eq!(host.must_run(&list).await, rules);
    assert_eq!(host.must_run("ip -4 -oneline address").await, addresses, "no interface is replaced");
}

/// Sets up the network on two machines, and sends packets of both versions from a task to a virtual IP. Returns whether any
/// of them used VXLAN.
async fn uses_vxlan(first: &Host, keys: &[KeyPair]) -> bool {
    let (second, _process) = connect_namespace(first, "eth0", &["192.0.2.2/24"]).await;
    let mut table = table_with(keys);
    table.remove(&address(1, 18, 2));
    // The sockets of wireguard-go have the names of their interfaces, and all namespaces share their directory.
    let namings = [1, 2].map(|_| Naming::new(ClusterId::from_bits(7), NodeId::from_bits(rand::random())));
    let (mut kernels, mut tasks) = (Vec::new(), Vec::new());
    for (at, host) in [first, &second].into_iter().enumerate() {
        let (view, mut kernel) = (View::of(&table, NodeId::from_bits(at as u64 + 1)), Kernel::new(host, &namings[at]));
        kernel.key = keys.get(at).cloned();
        host.must_run("sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1").await;
        assert_eq!(kernel.apply(&view, true).await.expect("applied").problem, None);
        let own = [format!("10.1.{}.2/16", 16 + at), format!("fd00:1::10.1.{}.2/112", 16 + at)];
        tasks.push(connect_namespace(host, &namings[at].bridge(&view.networks[0]), &[&own[0], &own[1]]).await);
        // An audit finds everything as it should be.
        assert_eq!(kernel.apply(&view, true).await.expect("audited").problem, None);
        kernels.push(kernel);
    }
    let counter = "table ip count { chain input { type filter hook input priority -9; udp dport 4789 counter; }; }";
    second.run_line("nft -f -", counter).await.expect("added");
    let mut sources = Vec::new();
    for (virtual_ip, port) in [("::ffff:10.1.0.1", 7), ("fd00:1::10.1.0.1", 9)] {
        sources.push(send_canary(&tasks[0].0, &tasks[1].0, virtual_ip, port).await);
    }
    assert_upgrade_keeps_connection(
        first,
        &namings[0],
        &mut kernels[0],
        &View::of(&table, NODE),
        [&tasks[0].0, &tasks[1].0],
    )
    .await;
    let count = second.must_run("nft list table ip count").await;
    for (mut kernel, host) in kernels.into_iter().zip([first, &second]) {
        assert!(kernel.apply(&View::default(), false).await.expect("removed").is_clean);
        let left = listing(host, false).await + &host.must_run("ip link").await;
        assert!(!left.contains("goat_") && !left.contains(" gt"), "{left}");
    }
    assert_eq!(sources, ["10.1.16.2", "fd00:1::a01:1002"]);
    !count.contains("packets 0 ")
}

#[tokio::test]
async fn packets_of_both_versions_reach_another_node_through_vxlan() {
    let Some(host) = new_host().await else { return };
    assert!(uses_vxlan(&host, &[]).await);
}

#[tokio::test]
async fn packets_of_an_encrypted_network_reach_another_node_without_vxlan() {
    let Some(host) = new_host().await else { return };
    let keys =
        tokio::try_join!(KeyPair::generate(NODE), KeyPair::generate(NODE)).expect("tests/tools/deps installs wg");
    assert!(!uses_vxlan(&host, &<[KeyPair; 2]>::from(keys)).await);
}
