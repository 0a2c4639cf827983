//! Changes a manager's address while the others serve.

use goat_proto::v1::{Peer, SetManagerAddressRequest, SetManagerReply, TransferLeaderRequest};
use tonic::{Code, Status};

use crate::cluster::{Cluster, request_id, wait_for};
use crate::sessions::A;
use crate::worker::{self, hello};

async fn set_address(cluster: &Cluster, asked: usize, moved: usize, number: usize) -> Result<SetManagerReply, Status> {
    let manager = &cluster.managers[moved];
    let request = SetManagerAddressRequest {
        request_id: request_id(number),
        reference: manager.name.clone(),
        address: manager.address.clone(),
        force: false,
    };
    Ok(cluster.managers[asked].client().await?.set_manager_address(request).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_can_change_its_address_and_lead_there() {
    let mut cluster = Cluster::start(41).await;
    let leader = cluster.leader(0).await.expect("a leader is known");
    let (moved, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut worker = worker::welcomed(&cluster.managers[leader], hello(A, "w1")).await.expect("the manager leads");
    worker.send_heartbeats();
    cluster.managers[moved].stop();
    cluster.managers[moved].change_port();
    let refused = set_address(&cluster, other, moved, 1).await.expect_err("no manager answers at the new address");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("no manager answers there"), "{refused}");
    cluster.create_anywhere("before", &request_id(2)).await;

    cluster.managers[moved].start();
    let (name, address) = (cluster.managers[moved].name.clone(), cluster.managers[moved].address.clone());
    // The manager may not listen yet.
    let set = async || set_address(&cluster, other, moved, 3).await.ok();
    assert_eq!(wait_for("the manager answers at its new address", set).await.name, name);
    for asked in [leader, other, moved] {
        let is_there = |peer: &Peer| peer.name == name && peer.address == address && peer.reachable;
        let seen = async || cluster.peers(asked).await?.iter().any(is_there).then_some(());
        wait_for("every manager knows the new address", seen).await;
    }

    // The worker receives the new address in its existing session.
    while !worker.next_manager_addresses().await.contains(&address) {}

    let handed_over = async || {
        let request = TransferLeaderRequest { to: name.clone() };
        cluster.managers[leader].client().await.ok()?.transfer_leader(request).await.ok()
    };
    assert_eq!(wait_for("the moved manager leads", handed_over).await.into_inner().leader, name);
    // The follower must forward the write to the leader's new address.
    let through = async || cluster.create(other, "through", &request_id(4)).await.ok();
    wait_for("a follower forwards a write", through).await;
    assert_eq!(cluster.names(moved).await.expect("the manager answers"), ["before", "through"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_find_a_leader_that_was_elected_at_a_new_address() {
    let mut cluster = Cluster::start(46).await;
    let leader = wait_for("there is a leader", async || cluster.leader(0).await).await;
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.managers[behind].kill();
    cluster.create_anywhere("before", &request_id(1)).await;
    cluster.managers[leader].kill();
    cluster.managers[other].kill();
    // Only the moved manager can be elected, because the log of the other one is shorter.
    cluster.managers[leader].change_port();
    cluster.managers[leader].start();
    cluster.managers[behind].start();
    let through = async || cluster.create(behind, "through", &request_id(2)).await.ok();
    wait_for("the follower forwards a write to the leader's new address", through).await;
    assert_eq!(cluster.leader(behind).await, Some(leader));
    let address = &cluster.managers[leader].address;
    let is_recorded = async || cluster.peers(behind).await?.iter().any(|peer| peer.address == *address).then_some(());
    wait_for("the new address is recorded", is_recorded).await;
}
