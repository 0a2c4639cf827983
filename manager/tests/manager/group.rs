//! Managers form a group, lose their leader, and keep acknowledged writes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use goat_proto::v1::{GetDebugRequest, RemoveServiceRequest, ServiceSpec, TransferLeaderRequest};
use tonic::{Code, Response};

use crate::cluster::{Cluster, request_id, service_spec, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_the_leader_and_are_readable_on_every_manager() {
    let mut cluster = Cluster::start(1).await;
    let mut expected = Vec::new();
    for number in 0..5 {
        let name = format!("before-{number}");
        cluster.create_anywhere(&name, &request_id(number)).await;
        expected.push(name);
    }
    let leader = cluster.leader(0).await.expect("a leader has just accepted a write");
    cluster.managers[leader].kill();
    cluster.create_anywhere("zafter", &request_id(5)).await;
    expected.push("zafter".into());

    for at in (0..3).filter(|at| *at != leader) {
        assert_eq!(cluster.names(at).await.expect("a quorum is available"), expected);
    }
    cluster.managers[leader].start();
    assert_eq!(wait_for("the old leader is back", async || cluster.names(leader).await.ok()).await, expected);
}

/// Returns the number of calls with which other managers have checked their connections to a manager.
async fn connection_checks(cluster: &Cluster, at: usize) -> u64 {
    let mut client = cluster.client(at).await;
    let mut reports = client.get_debug(GetDebugRequest { own_only: true }).await.expect("it runs").into_inner();
    let metrics = reports.message().await.expect("it runs").expect("it reports on itself").metrics;
    let is_count = |line: &&str| line.starts_with("goat_rpc_requests_total") && line.contains("Raft/Progress");
    let count = |line: &str| line.rsplit_once(' ').and_then(|(_, count)| count.parse::<u64>().ok());
    metrics.lines().filter(is_count).map(|line| count(line).expect("a line ends with its value")).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_check_their_connections_by_the_clock_and_not_for_each_entry() {
    const CONNECTIONS: u64 = 3;
    /// Checks that changes of roles may cause.
    const SPARE: u64 = 20;
    let cluster = Cluster::start(172).await;
    let follower = (wait_for("a leader", async || cluster.leader(0).await).await + 1) % 3;
    let (began, before) = (Instant::now(), connection_checks(&cluster, follower).await);
    for number in 0..100 {
        cluster.create_anywhere(&format!("web-{number}"), &request_id(number)).await;
    }
    let checks = connection_checks(&cluster, follower).await - before;
    let seconds = began.elapsed().as_secs();
    assert!(checks <= CONNECTIONS * (seconds + SPARE), "{checks} checks in {seconds} s");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_request_takes_effect_once_and_a_taken_name_is_refused() {
    let cluster = Cluster::start(2).await;
    let first = cluster.create_anywhere("web", &request_id(1)).await;
    for at in 0..3 {
        let again = cluster.create(at, "web", &request_id(1)).await.expect("a quorum is available");
        assert_eq!(again.id, first.id);
        let refused = cluster.create(at, "web", &request_id(2 + at)).await.expect_err("the name is taken");
        assert_eq!(refused.code(), Code::AlreadyExists, "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_removal_gets_its_first_response_after_the_service_is_deleted() {
    let cluster = Cluster::start(29).await;
    let created = cluster.create_anywhere("web", &request_id(1)).await;
    let request = RemoveServiceRequest { request_id: request_id(2), reference: "web".into() };
    let remove = async |at| cluster.client(at).await.remove_service(request.clone()).await.map(Response::into_inner);
    let first = remove(0).await.expect("a quorum is available");
    assert_eq!(first.id, created.id);
    let is_gone = async || cluster.names(0).await.ok().filter(Vec::is_empty);
    wait_for("the service without tasks is deleted", is_gone).await;
    for at in 0..3 {
        let again = remove(at).await.expect("the response is cached");
        assert_eq!((again.id, again.version), (first.id.clone(), first.version));
        assert!(again.index > first.index);
    }
    // The retry must not remove a new service with the same name.
    let second = cluster.create_anywhere("web", &request_id(3)).await;
    assert_eq!(remove(1).await.expect("the response is cached").id, first.id);
    assert_eq!(cluster.names(1).await.expect("a quorum is available"), ["web"]);
    assert_ne!(second.id, first.id);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_can_be_transferred_through_any_manager() {
    let cluster = Cluster::start(3).await;
    cluster.create_anywhere("web", &request_id(1)).await;
    for asked in 0..3 {
        let leader = cluster.leader(asked).await.expect("there is a leader");
        let to = (leader + 1) % 3;
        let request = TransferLeaderRequest { to: cluster.managers[to].name.clone() };
        let mut client = cluster.client(asked).await;
        let reply = client.transfer_leader(request).await.expect("leadership is transferred").into_inner();
        assert_eq!(reply.leader, cluster.managers[to].name);
        cluster.create_anywhere(&format!("web-{asked}"), &request_id(10 + asked)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_without_a_quorum_names_the_unreachable_managers() {
    let mut cluster = Cluster::start(4).await;
    cluster.create_anywhere("web", &request_id(1)).await;
    cluster.managers[1].kill();
    cluster.managers[2].kill();
    let status = cluster.create(0, "late", &request_id(2)).await.expect_err("one of three is no majority");
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    let is_named = ["m1", "m2", "m3"].map(|name| status.message().contains(name));
    assert_eq!(is_named, [false, true, true], "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_leader_transfers_leadership_first() {
    let mut cluster = Cluster::start(5).await;
    cluster.create_anywhere("web", &request_id(1)).await;
    let leader = cluster.leader(0).await.expect("a leader has just accepted a write");
    assert_eq!(cluster.managers[leader].stop(), Some(0), "{}", cluster.managers[leader].log());
    let log = cluster.managers[leader].log();
    assert!(log.contains("transferred leadership"), "{log}");
    let other = (leader + 1) % 3;
    assert!(cluster.leader(other).await.is_some_and(|now| now != leader));
    cluster.create(other, "at-once", &request_id(2)).await.expect("no election is necessary");
}

/// The number of entries in a manager's log, from its metrics page.
fn log_entries(page: &str) -> Option<usize> {
    let (mut stream, mut text) = (TcpStream::connect(page).ok()?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: m1\r\n\r\n").ok()?;
    stream.read_to_string(&mut text).ok()?;
    text.lines().find_map(|line| line.strip_prefix("goat_raft_log_entries ")?.parse().ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_large_entries_is_cut_by_its_size() {
    const SERVICES: usize = 40;
    const PAGE: &str = "127.84.94.9:7790";
    let cluster = Cluster::of(1, 94, &["--snapshot-mib", "1", "--http-listen", PAGE]);
    cluster.create_anywhere("first", &request_id(0)).await;
    for number in 1..=SERVICES {
        let env = [("BULK".to_owned(), "x".repeat(60_000))].into();
        let spec = ServiceSpec { env, ..service_spec(&format!("s{number}"), 0) };
        cluster.create_spec(0, spec, &request_id(number)).await.expect("the only manager leads");
    }
    // By their number, 20,000 entries are allowed.
    let is_cut = async || log_entries(PAGE).filter(|entries| *entries < SERVICES);
    wait_for("the beginning of the log is deleted", is_cut).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_far_behind_gets_a_snapshot_and_the_remaining_log() {
    let mut cluster = Cluster::start_with(6, &["--snapshot-entries", "100"]).await;
    cluster.create_anywhere("first", &request_id(0)).await;
    let leader = cluster.leader(0).await.expect("a leader has just accepted a write");
    let away = (leader + 1) % 3;
    cluster.managers[away].kill();
    let mut expected = vec!["first".to_owned()];
    for number in 1..=450 {
        let name = format!("s{number:0>4}");
        cluster.create(leader, &name, &request_id(number)).await.expect("two of three are a majority");
        expected.push(name);
    }
    cluster.managers[away].start();
    let names = wait_for("the follower has caught up", async || cluster.names(away).await.ok()).await;
    assert_eq!(names, expected);
    // The beginning of the log is deleted everywhere, so the follower must have received a snapshot.
    let snapshots =
        std::fs::read_dir(cluster.managers[away].data_dir.join("snapshots")).expect("the snapshot directory exists");
    assert!(snapshots.count() > 0);
}
