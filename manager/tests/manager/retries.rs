//! Repeats requests after they took effect.

use goat_proto::v1::ScaleServiceRequest;

use crate::cluster::{Cluster, request_id, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn a_change_to_the_present_settings_is_reported_but_not_a_retry() {
    let cluster = Cluster::start(61).await;
    cluster.create_anywhere("web", &request_id(1)).await;
    let scale_to_one = async |request: usize| {
        let request = ScaleServiceRequest { request_id: request_id(request), reference: "web".into(), replicas: 1 };
        let scaled = wait_for("the service is scaled", async || {
            let mut client = cluster.managers[0].client().await.ok()?;
            client.scale_service(request.clone()).await.ok()
        });
        scaled.await.into_inner().is_unchanged
    };
    assert!(!scale_to_one(2).await, "the service had no replicas");
    assert!(!scale_to_one(2).await, "a retry does not know the number of replicas before its first attempt");
    assert!(scale_to_one(3).await, "the service had one replica");
}
