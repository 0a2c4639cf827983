//! Removing nodes whose machines are off, or that block a rotation of the certificate authority.

use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::v1::{
    FreezeRequest, GetAuthorityRequest, RemoveNodeRequest, RotateAuthorityRequest, UpgradeClusterRequest,
};

use crate::cluster::{Cluster, request_id, wait_for};
use crate::security::{SecureManager, welcomed_session};
use crate::sessions::{B, node_state, session, session_with_task};

fn removal(number: usize, powered_off: bool) -> RemoveNodeRequest {
    let request_id = request_id(number);
    RemoveNodeRequest { request_id, reference: "w1".into(), force: !powered_off, powered_off, ..Default::default() }
}

/// During a freeze, nobody else may end the lease of a silent worker.
#[tokio::test(flavor = "multi_thread")]
async fn the_tasks_of_a_machine_that_is_off_move_during_a_freeze() {
    let cluster = Cluster::start(63).await;
    let (off, leader, task) = session_with_task(&cluster, "stop").await;
    let heartbeats = off.send_heartbeats();
    let mut client = cluster.client(leader).await;
    let freeze = FreezeRequest { request_id: request_id(2), for_ms: 3_600_000, stop: false };
    client.freeze(freeze).await.expect("a quorum is available");
    let refused = client.remove_node(removal(3, true)).await.expect_err("the worker is connected");
    assert!(refused.message().contains("its worker is connected"), "{refused}");
    let (mut other, _) = session(&cluster, B, "w2").await;
    other.send_heartbeats();
    heartbeats.abort();
    wait_for("the worker is silent", async || {
        (node_state(&cluster, leader, "w1").await == "disconnected").then_some(())
    })
    .await;
    client.remove_node(removal(4, true)).await.expect("the machine is off");
    let moved = other.next_assignment(|assignment| assignment.slot == task.slot).await;
    assert_eq!((moved.service, moved.attempt), (task.service, task.attempt + 1));
}

/// The worker never reports that it trusts the new authority.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_blocks_a_rotation_can_be_removed() {
    let server = SecureManager::start(15);
    let callers = server.callers().await;
    let _session = welcomed_session(callers.worker).await;
    let mut control = ControlClient::new(callers.client.clone());
    let upgrade = UpgradeClusterRequest { request_id: request_id(12) };
    control.upgrade_cluster(upgrade).await.expect("all managers have the new version");
    let mut identity = IdentityClient::new(callers.client);
    let rotate = RotateAuthorityRequest { request_id: request_id(13) };
    identity.rotate_authority(rotate).await.expect("no other rotation is in progress");
    wait_for("the rotation waits for the worker alone", async || {
        let authority = identity.get_authority(GetAuthorityRequest {}).await.ok()?.into_inner();
        (authority.waiting_for == ["w1"]).then_some(())
    })
    .await;
    control.remove_node(removal(14, false)).await.expect("the removal succeeds");
    wait_for("the rotation continues", async || {
        let authority = identity.get_authority(GetAuthorityRequest {}).await.ok()?.into_inner();
        (authority.rotation != "announced").then_some(())
    })
    .await;
}
