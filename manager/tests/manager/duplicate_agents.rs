//! Two agents with one identity, as after a machine was copied with its data directory.

use goat_proto::v1::{Hello, SetManagerAddressRequest};
use tonic::Code;

use crate::cluster::{Cluster, request_id, wait_for};
use crate::sessions::A;
use crate::worker::{self, hello};

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_agent_is_refused_and_a_restarted_one_is_accepted() {
    let cluster = Cluster::start(58).await;
    let leader = cluster.leader(0).await.expect("a leader is known");
    let manager = &cluster.managers[leader];
    let of = |instance: &str| Hello { instance_id: instance.into(), ..hello(A, "w1") };
    let mut first = worker::welcomed(manager, of("first")).await.expect("no other agent has a session");
    first.send_heartbeats();
    let refused = worker::open(manager, of("copy")).await.err().expect("the first agent is alive");
    assert_eq!(refused.code(), Code::AlreadyExists);
    assert!(refused.message().contains("127.0.0.1") && refused.message().contains("is a copy"), "{refused}");
    // The first agent keeps its session.
    first.next_full_set().await;
    // The same process may reconnect. Another process may connect once the last one is silent.
    let second = worker::welcomed(manager, of("first")).await.expect("the same agent may reconnect");
    let _third = worker::welcomed(manager, of("restarted")).await.expect("the previous agent is silent");
    drop(second);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_possible_copy_waits_for_the_lease_of_the_agent_at_the_last_address() {
    let cluster = Cluster::start(62).await;
    let manager = &cluster.managers[cluster.leader(0).await.expect("a leader is known")];
    let of = |instance: &str| Hello { instance_id: instance.into(), ..hello(A, "w1") };
    let copy = Hello { may_be_copy: true, address: "127.0.0.9".into(), ..of("copy") };
    // A new worker has never been accepted anywhere either.
    let first = worker::welcomed(manager, Hello { may_be_copy: true, ..of("first") }).await.expect("a new worker");
    // The first agent is isolated: it has no session any more, but its lease continues.
    drop(first);
    let refused = worker::open(manager, copy.clone()).await.err().expect("the lease continues");
    assert_eq!(refused.code(), Code::AlreadyExists);
    assert!(refused.message().contains("was at 127.0.0.1") && refused.message().contains("a lease"), "{refused}");
    // An agent that restarts where managers accepted it last is admitted, also at another address.
    let moved = Hello { address: "127.0.0.8".into(), ..of("restarted") };
    let restarted = worker::welcomed(manager, moved).await.expect("it is no copy");
    drop(restarted);
    wait_for("the lease ends", async || worker::welcomed(manager, copy.clone()).await.ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loopback_address_does_not_identify_the_machine_of_a_possible_copy() {
    let cluster = Cluster::start(73).await;
    let leader = cluster.leader(0).await.expect("a leader is known");
    let other = (leader + 1) % cluster.managers.len();
    // A manager on another machine: the worker's address should not be a loopback address, but it is.
    // The kernel refuses TCP to a multicast address, so the leader sends no packet there.
    let manager = &cluster.managers[leader];
    let request = SetManagerAddressRequest {
        request_id: request_id(1),
        reference: cluster.managers[other].name.clone(),
        address: "224.0.0.1:7700".into(),
        force: true,
    };
    cluster.client(leader).await.set_manager_address(request).await.expect("the address is not checked");
    let copy = |instance: &str| Hello { instance_id: instance.into(), may_be_copy: true, ..hello(A, "w1") };
    let first = worker::welcomed(manager, copy("first")).await.expect("a new worker");
    drop(first);
    let refused = worker::open(manager, copy("copy")).await.err().expect("the lease continues");
    assert_eq!(refused.code(), Code::AlreadyExists);
    wait_for("the lease ends", async || worker::welcomed(manager, copy("copy")).await.ok()).await;
}
