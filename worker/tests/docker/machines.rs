//! Changes of a machine whose tasks run on: its worker is reinstalled with an empty data directory, or gets another
//! address.

use std::collections::{BTreeSet, HashMap};

use bollard::models::{ContainerConfig, ContainerCreateBody};
use bollard::query_parameters as query;
use goat_core::model::ClusterId;
use goat_worker::persistence::identity::Identity;
use goat_worker::runtime::Runtime;
use goat_worker::runtime::docker::DockerRuntime;

use crate::daemon::{self, IMAGE, Options};
use crate::worker::{Job, Settings, Worker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_task_containers_of_the_cluster_whose_node_has_no_agent_count_as_foreign() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let new = tempfile::tempdir().expect("a directory");
    let cluster = ClusterId::from_bits(1);
    Identity::open(daemon.agent_dir.path()).and_then(|identity| identity.join(cluster)).expect("written");
    let mut worker = Worker::start(&daemon).await;
    let mut expected = BTreeSet::new();
    for job in [Job::endless(IMAGE), Job::endless(IMAGE).leased()] {
        let (_, report) = worker.running(job).await;
        expected.insert(report.container_id);
    }
    worker.stop().await;

    // Two copies made by hand: one keeps the task's labels, the other is excluded by an empty label.
    let client = daemon.client();
    let options = query::CommitContainerOptionsBuilder::default();
    let options = options.container(expected.first().expect("one is there")).repo("copy").tag("1").build();
    client.commit_container(options, ContainerConfig::default()).await.expect("committed");
    for labels in [None, Some(HashMap::from([("io.goat.node".to_owned(), String::new())]))] {
        let is_excluded = labels.is_some();
        let body = ContainerCreateBody { image: Some("copy:1".into()), labels, ..ContainerCreateBody::default() };
        let copy = client.create_container(None::<query::CreateContainerOptions>, body).await.expect("created").id;
        client.start_container(&copy, None::<query::StartContainerOptions>).await.expect("started");
        if !is_excluded {
            expected.insert(copy);
        }
    }

    let identity = Identity::open(new.path()).expect("a directory");
    let runtime = DockerRuntime::new(identity.node_id(), daemon.socket(), new.path());
    let foreign = runtime.foreign_containers(cluster).await.expect("Docker answers");
    assert!(foreign.iter().all(|container| container.is_unattended), "{foreign:#?}");
    assert_eq!(foreign.into_iter().map(|container| container.container_id).collect::<BTreeSet<_>>(), expected);
    assert_eq!(runtime.foreign_containers(ClusterId::from_bits(2)).await, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_with_published_ports_is_stopped_after_a_change_of_the_workers_address() {
    let Some(daemon) = daemon::with_image(Options::default()).await else { return };
    let mut worker = Worker::start_with(&daemon, Settings::patient()).await;
    let published = worker.run(Job { port: Some(18_080), ..Job::endless(IMAGE) }).await;
    let private = worker.run(Job::endless(IMAGE)).await;
    worker.until(&published, "running").await;
    worker.until(&private, "running").await;
    let assigned = worker.stop().await;
    let mut worker = Worker::start_with(&daemon, Settings::patient()).await;
    worker.assign_again(assigned).await;
    assert_eq!(worker.report(&published).await.expect("it is known").state, "running", "the address is the same");
    let assigned = worker.stop().await;
    let mut worker =
        Worker::start_with(&daemon, Settings { address: [127, 0, 0, 2].into(), ..Settings::patient() }).await;
    worker.assign_again(assigned).await;
    assert_eq!(worker.until(&published, "stopped").await.reason, "address-changed");
    worker.until(&private, "running").await;
}
