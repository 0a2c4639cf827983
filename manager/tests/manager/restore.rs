//! Restores a cluster from a saved file after all managers were lost, saves periodic backups, and restores several
//! services in one change.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use goat_proto::v1::{ListServicesRequest, RestoreServicesRequest, ServiceChange, ServiceSpec};
use tempfile::TempDir;
use tonic::Code;

use crate::cluster::{Cluster, Manager, assert_exit, exit_and_stderr, prepare, request_id, wait_for};
use crate::recover::peers;

async fn save(cluster: &Cluster, at: usize, file: &Path) {
    fs::write(file, cluster.save_snapshot(at).await).expect("the directory is writable");
}

/// Runs `goat-manager init --from-snapshot`; returns its exit code and standard error.
pub fn restore(manager: &Manager, file: &Path) -> (Option<i32>, String) {
    prepare(
        &["init", "--from-snapshot", &file.display().to_string()],
        &manager.name,
        &manager.address,
        &manager.data_dir,
    )
}

pub fn lose_all_managers(cluster: &mut Cluster) {
    for manager in &mut cluster.managers {
        manager.kill();
        fs::remove_dir_all(&manager.data_dir).expect("the path existed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_is_restored_from_a_file_after_the_loss_of_all_managers() {
    let mut cluster = Cluster::start(40).await;
    let file = cluster.managers[0].data_dir.with_file_name("saved");
    for (number, name) in ["a", "b", "c"].into_iter().enumerate() {
        cluster.create_anywhere(name, &request_id(number)).await;
    }
    save(&cluster, 0, &file).await;
    let first_answer = cluster.create_anywhere("c", &request_id(2)).await;
    cluster.create_anywhere("later", &request_id(9)).await;

    let init = ["init", "--from-snapshot", &file.display().to_string()];
    let outcome = prepare(&init, "m9", "127.84.255.9:7700", &file.with_file_name("m9"));
    assert_exit(outcome, 1, &["runs at", "snapshot restore"]);
    lose_all_managers(&mut cluster);
    assert_exit(restore(&cluster.managers[1], &file), 0, &[]);
    let dir = cluster.managers[1].data_dir.display().to_string();
    assert_eq!(exit_and_stderr(&["check", "--data-dir", &dir]), (Some(0), String::new()));
    cluster.managers[1].start();
    let names = wait_for("the single manager leads", async || cluster.names(1).await.ok()).await;
    assert_eq!(names, ["a", "b", "c"]);
    let numbers = peers(&cluster, 1).await.expect("the manager answers");
    assert!(numbers.len() == 1 && numbers[0].0 >= 103 && numbers[0].1 == "leader", "{numbers:?}");
    // Retries from before the restore get their cached responses, and new versions are higher than all earlier ones.
    let retried = cluster.create(1, "c", &request_id(2)).await.expect("the response is cached");
    assert_eq!((retried.id, retried.version), (first_answer.id, first_answer.version));
    let new = cluster.create(1, "new", &request_id(20)).await.expect("the single manager accepts writes");
    assert!(new.version > first_answer.version + 1_000_000_000, "{} {}", new.version, first_answer.version);

    let (code, text) = restore(&cluster.managers[1], &file);
    assert_eq!(code, Some(1), "it is done already");
    assert!(["is in use", "already", "runs at"].iter().any(|why| text.contains(why)), "{text}");
    let asked = cluster.managers[1].address.clone();
    for lost in [0, 2] {
        cluster.managers[lost].join_fresh(&asked);
    }
    cluster.wait_until_all_vote().await;
    cluster.create_anywhere("with-three", &request_id(500)).await;

    // A second restore from the same old file must also assign higher versions than before.
    lose_all_managers(&mut cluster);
    assert_eq!(restore(&cluster.managers[0], &file), (Some(0), String::new()));
    cluster.managers[0].start();
    wait_for("the single manager leads", async || cluster.names(0).await.ok()).await;
    let again = cluster.create(0, "again", &request_id(30)).await.expect("the single manager accepts writes");
    assert!(again.version > new.version, "{} {}", again.version, new.version);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_snapshot_file_is_refused_with_a_reason_and_changes_nothing() {
    let mut cluster = Cluster::start(41).await;
    let dir = TempDir::new().expect("the directory is writable");
    let file = dir.path().join("saved");
    save(&cluster, 1, &file).await;
    lose_all_managers(&mut cluster);
    let whole = fs::read(&file).expect("the snapshot file exists");
    let with = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        fs::write(&path, bytes).expect("the directory is writable");
        path
    };
    let mut altered = whole.clone();
    altered[whole.len() / 2] ^= 1;
    let mut newer = whole.clone();
    newer[8] = 9;
    newer.extend(crc32fast::hash(&newer).to_le_bytes());
    for (path, expected) in [
        (with("cut", &whole[..whole.len() / 2]), "the snapshot is truncated"),
        (with("altered", &altered), "damaged"),
        (with("newer", &newer), "format 9"),
        (with("empty", &[]), "the file is empty"),
        (with("text", b"hello, this is no snapshot at all"), "not a GOAT snapshot"),
        (dir.path().to_path_buf(), "cannot read the snapshot"),
        (dir.path().join("nowhere"), "cannot open"),
    ] {
        assert_exit(restore(&cluster.managers[0], &path), 1, &[expected]);
        assert!(!cluster.managers[0].data_dir.exists(), "{expected}");
    }
    assert_eq!(restore(&cluster.managers[0], &file), (Some(0), String::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_can_be_repeated() {
    let mut cluster = Cluster::start(42).await;
    cluster.create_anywhere("a", &request_id(1)).await;
    let file = cluster.managers[0].data_dir.with_file_name("saved");
    save(&cluster, 0, &file).await;
    lose_all_managers(&mut cluster);
    assert_eq!(restore(&cluster.managers[0], &file), (Some(0), String::new()));
    let manager = &cluster.managers[0];
    // The state after an interruption between marking the directory and writing anything else.
    fs::remove_dir_all(manager.data_dir.join("db")).expect("the path existed");
    fs::remove_dir_all(manager.data_dir.join("snapshots")).expect("the path existed");
    fs::remove_file(manager.data_dir.join("PROMISED")).expect("the path existed");
    assert_eq!(restore(manager, &file), (Some(0), String::new()));
    // Nothing is left to do.
    assert_exit(restore(manager, &file), 1, &["already"]);
    cluster.managers[0].start();
    let names = wait_for("the single manager leads", async || cluster.names(0).await.ok()).await;
    assert_eq!(names, ["a"]);
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("the path exists").map(|entry| entry.expect("the entry is readable").path());
    let mut files: Vec<_> = entries.collect();
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn managers_save_periodic_backups_and_keep_the_newest() {
    let dir = TempDir::new().expect("the directory is writable");
    let path = dir.path().display().to_string();
    let others = dir.path().join("notes.txt");
    fs::write(&others, "mine").expect("the directory is writable");
    let mut cluster =
        Cluster::start_with(43, &["--backup-dir", &path, "--backup-every", "1s", "--backup-keep", "2"]).await;
    let of = |name: &str| -> Vec<PathBuf> {
        let is_its = |path: &PathBuf| path.to_string_lossy().ends_with(&format!("-{name}.snapshot"));
        files(dir.path()).into_iter().filter(is_its).collect()
    };
    let mut number = 0;
    let newest = wait_for("each manager has saved more backups than it keeps", async || {
        number += 1;
        cluster.create_anywhere(&format!("s{number}"), &request_id(number)).await;
        let counts: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| of(name).len()).collect();
        assert!(
            counts.iter().all(|count| *count <= 3),
            "at most one more than configured, during a backup: {counts:?}"
        );
        (number > 40 && counts.iter().all(|count| *count >= 2)).then(|| of("m1").pop())
    });
    let newest = newest.await.expect("a leader is known");
    let mode = fs::metadata(&newest).expect("the path exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(others.exists());

    // Without changes nothing is saved, not even after a restart.
    let before = wait_for("no new backups appear", async || {
        let before = files(dir.path());
        tokio::time::sleep(std::time::Duration::from_millis(2_500)).await;
        (files(dir.path()) == before).then_some(before)
    });
    assert!(before.await.len() >= 7);

    // A missing directory is reported and has no other effect.
    fs::remove_dir_all(dir.path()).expect("the path existed");
    let warned = wait_for("the failure is reported", async || {
        number += 1;
        cluster.create_anywhere(&format!("s{number}"), &request_id(number)).await;
        cluster.status(0).await?.warnings.into_iter().find(|warning| warning.contains("m2 cannot save backups"))
    });
    assert!(warned.await.contains("No such file or directory"));
    cluster.managers[1].kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_several_services_is_atomic() {
    let cluster = Cluster::start(44).await;
    let spec =
        |name: &str, image: &str| ServiceSpec { name: name.into(), image: image.into(), ..ServiceSpec::default() };
    let change = |id: usize, seen_version, spec| ServiceChange { id: request_id(id), seen_version, spec };
    let send = async |at: usize, request: usize, changes: Vec<ServiceChange>| {
        let request = RestoreServicesRequest { request_id: request_id(request), changes, message: String::new() };
        Ok::<_, tonic::Status>(cluster.managers[at].client().await?.restore_services(request).await?.into_inner())
    };
    let both = vec![change(1, 0, Some(spec("a", "i:1"))), change(2, 0, Some(spec("b", "i:1")))];
    let first = send(1, 7, both.clone()).await.expect("the changes are valid");
    assert_eq!(cluster.names(0).await.expect("the manager answers"), ["a", "b"]);
    assert!(send(2, 7, both.clone()).await.expect("the response is cached").index >= first.index);
    assert_eq!(send(0, 8, both).await.expect_err("the events are remembered").code(), Code::Aborted);

    let mut client = cluster.client(0).await;
    let services =
        client.list_services(ListServicesRequest::default()).await.expect("the manager answers").into_inner().services;
    let version = |name: &str| {
        let is_it = |spec: &ServiceSpec| spec.name == name;
        services.iter().find(|service| service.spec.as_ref().is_some_and(is_it)).map_or(0, |service| service.version)
    };
    let bad = vec![change(1, version("a"), Some(spec("a", "i:2"))), change(2, version("b"), Some(spec("b", "")))];
    assert_eq!(send(0, 9, bad).await.expect_err("the spec has no image").code(), Code::InvalidArgument);
    let large = ServiceSpec { command: vec!["x".repeat(7 << 20)], ..spec("c", "i:1") };
    let refused = send(0, 10, vec![change(3, 0, Some(large.clone())), change(4, 0, Some(spec("d", "i:1")))]).await;
    assert!(refused.is_err(), "{refused:?}");
    let good = vec![change(1, version("a"), Some(spec("a", "i:2"))), change(2, version("b"), None)];
    send(0, 11, good).await.expect("the changes are valid");
}

#[test]
fn a_closed_pipe_does_not_fail_a_command() {
    let dir = TempDir::new().expect("created");
    for line in ["init --name m1 --advertise 127.84.255.8:7700", "check"] {
        let (reader, writer) = std::io::pipe().expect("created");
        drop(reader);
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_goat-manager"));
        command.args(line.split(' ')).arg("--data-dir").arg(dir.path().join("m1")).stdout(writer);
        let output = command.output().expect("the binary starts");
        assert!(output.status.success(), "{line}: {output:?}");
    }
}
