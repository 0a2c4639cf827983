//! Clients that do not know all fields of a spec.

use goat_proto::known_fields::declare;
use goat_proto::v1::{
    ContainerOptions, GetServiceRequest, Mount, RestoreServicesRequest, ServiceChange, ServiceSpec,
    UpdateServiceRequest,
};
use tonic::Request;

use crate::cluster::{Cluster, request_id};

/// Returns the fields of format 1 that the test uses, with another variable.
fn as_oldest_client(spec: ServiceSpec, value: &str) -> ServiceSpec {
    let ServiceSpec { name, driver, image, strategy, on_disconnect, mounts, .. } = spec;
    let mounts = mounts.into_iter().map(|Mount { source, target, .. }| Mount { source, target, ..Mount::default() });
    let env = [("A".into(), value.into())].into();
    ServiceSpec {
        name,
        driver,
        image,
        strategy,
        on_disconnect,
        env,
        mounts: mounts.collect(),
        ..ServiceSpec::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_erases_only_the_fields_that_it_knows() {
    let cluster = Cluster::of(1, 171, &[]);
    cluster.create_anywhere("first", &request_id(1)).await;
    let container = Some(ContainerOptions { user: "7".into(), cap_drop: vec!["ALL".into()], ..Default::default() });
    let mounts = vec![Mount { source: "data".into(), target: "/d".into(), shared: true, ..Mount::default() }];
    let spec = ServiceSpec { name: "web".into(), image: "a:1".into(), container, mounts, ..ServiceSpec::default() };
    cluster.create_spec(0, spec, &request_id(2)).await.expect("the spec is valid");
    let client = cluster.client(0).await;
    let get = async || {
        let request = GetServiceRequest { read: None, reference: "web".into() };
        client.clone().get_service(request).await.expect("the service exists").into_inner()
    };
    let spec = async || get().await.spec.expect("a service has a spec");
    let update = async |number, spec, wrap: fn(Request<_>) -> Request<_>| {
        let request = UpdateServiceRequest {
            request_id: request_id(number),
            reference: "web".into(),
            seen_version: Some(get().await.version),
            spec: Some(spec),
            ..Default::default()
        };
        client.clone().update_service(wrap(Request::new(request))).await.expect("the spec is valid");
    };
    let original = spec().await;
    let with_variable = |value: &str| ServiceSpec { env: [("A".into(), value.into())].into(), ..original.clone() };

    update(3, as_oldest_client(spec().await, "1"), |request| request).await;
    assert_eq!(spec().await, with_variable("1"));

    let service = get().await;
    let change = ServiceChange {
        id: service.id,
        seen_version: service.version,
        spec: Some(as_oldest_client(spec().await, "2")),
    };
    let request = RestoreServicesRequest { request_id: request_id(4), changes: vec![change], message: String::new() };
    client.clone().restore_services(request).await.expect("the spec is valid");
    assert_eq!(spec().await, with_variable("2"));

    // A client of format 12 knows the options of containers, but no shared mounts.
    let mut unshared = ServiceSpec { container: None, ..original.clone() };
    unshared.mounts[0].shared = false;
    update(5, unshared.clone(), |request| request).await;
    assert_eq!(spec().await, ServiceSpec { container: None, ..original.clone() });

    update(6, unshared.clone(), declare).await;
    assert_eq!(spec().await, unshared);
}
