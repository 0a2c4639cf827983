//! Other members connect to a worker's agent only at the worker's own address.

use goat_proto::v1::{Hello, Inventory, worker_message};

use crate::cluster::{Cluster, wait_for};
use crate::worker::{self, Session, hello};

/// On the same machine as the test's sessions.
const OWN_ADDRESS: &str = "127.84.91.9:7701";
const FOREIGN_ADDRESS: &str = "10.9.9.9:7701";
const SYSTEM_PORT: &str = "127.84.91.9:22";

fn inventory(agent_address: &str, disk_free_bytes: u64) -> Inventory {
    let inventory = hello("", "").inventory.unwrap_or_default();
    Inventory { agent_address: agent_address.into(), disk_free_bytes, ..inventory }
}

/// Registers a worker that is named by its number.
async fn register(cluster: &Cluster, asked: usize, number: usize, agent_address: &str) -> Session {
    let greeting = Hello {
        // A follower relays the session to the leader.
        relay: true,
        inventory: Some(inventory(agent_address, 1)),
        ..hello(&format!("{number:0>12}"), &format!("w{number}"))
    };
    worker::wait_for_welcome(&cluster.managers[asked], greeting).await
}

/// The node's inventory in the replicated state.
async fn recorded_inventory(cluster: &Cluster, number: usize) -> Option<Inventory> {
    cluster.nodes(0).await?.into_iter().find(|node| node.name == format!("w{number}"))?.inventory
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_address_is_recorded_only_if_it_is_the_workers_own() {
    let cluster = Cluster::start(91).await;
    let leader = wait_for("there is a leader", async || cluster.leader(0).await).await;
    let follower = (leader + 1) % 3;
    for (case, (address, expected)) in
        [(OWN_ADDRESS, OWN_ADDRESS), (FOREIGN_ADDRESS, ""), (SYSTEM_PORT, "")].into_iter().enumerate()
    {
        for asked in [leader, follower] {
            let number = case * 10 + asked;
            let _session = register(&cluster, asked, number, address).await;
            let inventory = recorded_inventory(&cluster, number).await.expect("the worker is registered");
            assert_eq!(inventory.agent_address, expected, "{address}, relayed: {}", asked != leader);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_address_cannot_change_during_a_session() {
    let cluster = Cluster::of(1, 92, &[]);
    let session = register(&cluster, 0, 1, OWN_ADDRESS).await;
    session.send(worker_message::Message::Inventory(inventory(FOREIGN_ADDRESS, 2))).await;
    let updated = async || recorded_inventory(&cluster, 1).await.filter(|inventory| inventory.disk_free_bytes == 2);
    assert_eq!(wait_for("the new inventory is recorded", updated).await.agent_address, OWN_ADDRESS);
}
