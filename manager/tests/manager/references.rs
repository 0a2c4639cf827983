//! References to a service in requests: reads accept an id prefix, changes only a name or a full id.

use goat_proto::v1::{
    GetServiceRequest, RemoveServiceRequest, ScaleServiceRequest, ServiceSpec, TaskLogsRequest, UpdateServiceRequest,
};
use tonic::Code;

use crate::cluster::{Cluster, request_id, service_spec};

fn spec(name: &str, source: &str) -> ServiceSpec {
    let mount = goat_proto::v1::Mount { source: source.into(), target: "/d".into(), ..Default::default() };
    ServiceSpec { mounts: vec![mount], ..service_spec(name, 0) }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_prefix_is_accepted_for_reads_but_not_for_changes() {
    let cluster = Cluster::of(1, 86, &[]);
    let created = cluster.create_anywhere("web", &request_id(1)).await;
    assert_eq!(created.name, "web");
    let mut client = cluster.client(0).await;
    for (at, length) in [2, 5, 6, 11].into_iter().enumerate() {
        let short = || created.id[..length].to_owned();
        let id = |kind: usize| request_id(100 + at * 10 + kind);
        let scale = ScaleServiceRequest { request_id: id(1), reference: short(), replicas: 0 };
        let remove = RemoveServiceRequest { request_id: id(2), reference: short() };
        let spec = Some(spec("web", "/srv"));
        let update = UpdateServiceRequest { request_id: id(3), reference: short(), spec, ..Default::default() };
        let refusals = [
            client.scale_service(scale).await.expect_err("an id prefix is not accepted for changes"),
            client.remove_service(remove).await.expect_err("an id prefix is not accepted for changes"),
            client.update_service(update).await.expect_err("an id prefix is not accepted for changes"),
        ];
        for refusal in refusals {
            assert_eq!(refusal.code(), Code::NotFound, "{refusal}");
            let names = refusal.message().contains(&format!("\"web\" has the id {}", created.id));
            assert_eq!(names, length >= 6, "{refusal}");
        }
        let read = client.get_service(GetServiceRequest { read: None, reference: short() }).await;
        assert_eq!(read.is_ok(), length >= 6, "{read:?}");
    }
    let remove = RemoveServiceRequest { request_id: request_id(2), reference: created.id.clone() };
    let removed = client.remove_service(remove).await.expect("a full id is accepted").into_inner();
    assert_eq!((removed.id, removed.name.as_str()), (created.id, "web"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_names_a_task_only_if_it_has_exactly_one() {
    let cluster = Cluster::of(1, 87, &[]);
    cluster.create_anywhere("empty", &request_id(1)).await;
    let mut client = cluster.client(0).await;
    let logs = TaskLogsRequest { reference: "empty".into(), ..TaskLogsRequest::default() };
    let refusal = client.task_logs(logs).await.expect_err("the service has no task");
    assert_eq!((refusal.code(), refusal.message()), (Code::NotFound, "no task \"empty\": that service has no task"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relative_path_is_refused_when_it_is_submitted() {
    let cluster = Cluster::of(1, 88, &[]);
    cluster.create_anywhere("first", &request_id(1)).await;
    let refusal =
        cluster.create_spec(0, spec("web", "./data"), &request_id(2)).await.expect_err("the path is relative");
    assert_eq!(refusal.code(), Code::InvalidArgument);
    assert!(refusal.message().starts_with("mounts: the source \"./data\" is neither"), "{refusal}");
    cluster.create_spec(0, spec("web", "data"), &request_id(3)).await.expect("the name of a volume");
}
