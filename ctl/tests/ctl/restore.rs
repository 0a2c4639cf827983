//! `goatctl operator snapshot restore`.

use std::fs;
use std::path::PathBuf;

use goat_core::model::ServiceId;
use goat_proto::v1::{Service, ServiceSpec};
use tempfile::TempDir;
use tonic::Code;

use crate::control::Fault;
use crate::manager::Manager;
use crate::snapshot::{cluster_id, file_with};

/// The snapshot contains service `a` with two replicas and `b`. In the cluster, `a` has one replica, `b` is missing,
/// and there is a service `c`.
fn setup() -> (TempDir, PathBuf, Manager) {
    let dir = TempDir::new().expect("create a temporary directory");
    let path = dir.path().join("state.goat");
    fs::write(&path, file_with(&[(1, "a", 2), (2, "b", 1)], 0)).expect("write the file");
    let manager = Manager::start();
    manager.change(|state| {
        state.status.cluster_id = cluster_id();
        for (number, name) in [(1, "a"), (3, "c")] {
            let spec = ServiceSpec { name: name.into(), image: "echo:1".into(), replicas: 1, ..Default::default() };
            let id = ServiceId::from_bits(number).to_string();
            state.services.push(Service { id, spec: Some(spec), version: 40 + number, ..Default::default() });
        }
    });
    (dir, path, manager)
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_shows_the_changes_and_applies_them_after_confirmation() {
    let (_dir, path, manager) = setup();
    let restore = format!("operator snapshot restore {}", path.display());
    let ended = manager.goatctl(&restore).await;
    ended.assert_failure(2, "error: nothing was changed").assert_stderr_has("use --yes");
    ended.assert_stdout_has("a is reverted: replicas");
    ended.assert_stdout_has("b is created again: it was removed");
    ended.assert_stdout_has("c is unchanged: it is not in the snapshot");
    let ended = manager.goatctl(&format!("{restore} -o json")).await;
    assert!(ended.code == 2 && ended.stdout.contains("\"decisions\""), "{ended:?}");
    assert!(manager.state().restores.is_empty());

    let ended = manager.goatctl(&format!("{restore} --yes --exact")).await;
    ended.assert_success().assert_stdout_has("c is removed").assert_stdout_has("3 services changed");
    let asked = manager.state().restores.pop().expect("it was asked for");
    let seen: Vec<_> = asked.changes.iter().map(|change| (change.seen_version, change.spec.is_some())).collect();
    assert_eq!(seen, [(41, true), (0, true), (43, false)]);

    let ended = manager.goatctl(&format!("{restore} b -o json -y")).await;
    assert_eq!(ended.json()["decisions"].as_array().map(Vec::len), Some(1), "{ended:?}");
    assert!(ended.json()["index"].is_u64(), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_refuses_unknown_services_other_clusters_and_unreadable_files() {
    let (_dir, path, manager) = setup();
    let restore = format!("operator snapshot restore {} --yes", path.display());
    manager.goatctl(&format!("{restore} nobodys")).await.assert_failure(1, "no service nobodys");
    manager.state().status.cluster_id = "another00000".into();
    manager.goatctl(&restore).await.assert_failure(1, "--from-other-cluster");
    assert!(manager.state().restores.is_empty());
    manager.goatctl(&format!("{restore} --from-other-cluster")).await.assert_success();

    fs::write(&path, b"").expect("write the file");
    manager.goatctl(&restore).await.assert_failure(1, "the file is empty");
    let dir = path.parent().expect("the value is set").display();
    manager.goatctl(&format!("operator snapshot restore {dir}")).await.assert_failure(1, "cannot read the snapshot");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_retries_after_a_concurrent_change() {
    let (_dir, path, manager) = setup();
    let restore = format!("operator snapshot restore {} --yes", path.display());
    // The status, the services and the nodes are read first.
    let stale = Fault::Refuse(Code::Aborted, "version 9, seen 8");
    manager.inject([Fault::None, Fault::None, Fault::None, stale.clone()]);
    manager.goatctl(&restore).await.assert_success();
    assert_eq!(manager.state().restores.len(), 1);

    let often = std::iter::repeat_n([Fault::None, stale], 5).flatten();
    manager.inject([Fault::None, Fault::None].into_iter().chain(often));
    manager.goatctl(&restore).await.assert_failure(1, "nothing was restored");
}

/// A command is limited to 1 MiB, and 20 services of 60 KB are larger.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_restore_is_divided_into_several_commands() {
    let (_dir, path, manager) = setup();
    let names: Vec<String> = (10..30).map(|number| format!("large-{number}")).collect();
    let services: Vec<_> = (10..).zip(&names).map(|(number, name)| (number, name.as_str(), 1)).collect();
    fs::write(&path, file_with(&services, 60_000)).expect("write the file");
    let restore = format!("operator snapshot restore {} --yes", path.display());
    manager.goatctl(&restore).await.assert_success().assert_stdout_has("20 services changed");
    let parts = std::mem::take(&mut manager.state().restores);
    assert_eq!(parts.iter().map(|part| part.changes.len()).collect::<Vec<_>>(), [8, 8, 4]);
    let ids: std::collections::BTreeSet<_> = parts.iter().map(|part| part.request_id.clone()).collect();
    assert_eq!(ids.len(), 3, "each part is a request of its own");

    // The second part fails because of a concurrent change at each attempt. The services of the first part stay
    // restored.
    let stale = Fault::Refuse(Code::Aborted, "version 9, seen 8");
    let again = std::iter::repeat_n([stale, Fault::None], 5).flatten();
    manager.inject([Fault::None, Fault::None, Fault::None, Fault::None].into_iter().chain(again));
    manager.goatctl(&restore).await.assert_failure(1, "8 of 20 services were restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_warns_of_image_volumes_before_it_asks() {
    let (_dir, path, manager) = setup();
    let manager = manager.with_image_volume();
    for (replicas, args, warns) in [(1, vec![], false), (3, vec![], true), (2, vec!["other".to_owned()], true)] {
        let spec = ServiceSpec { name: "a".into(), image: "echo:1".into(), replicas, args, ..Default::default() };
        manager.state().services[0].spec = Some(ServiceSpec { stop_grace_ms: Some(0), ..spec });
        let ended = manager.goatctl(&format!("operator snapshot restore {}", path.display())).await;
        ended.assert_failure(2, "no terminal to ask");
        assert_eq!(ended.stderr.contains("each task of a that ends loses its data in \"/data\""), warns, "{ended:?}");
    }
    assert!(manager.state().restores.is_empty());
}
