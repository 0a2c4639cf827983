//! Managers that must not start or must exit, and their errors.

use std::net::TcpListener;
use std::path::Path;

use crate::cluster::{Cluster, assert_exit, exit_and_stderr, output, prepare, request_id, wait_for};

/// The exit code of a manager that was removed or runs on an old disk.
const REJECTED: i32 = 3;

fn init(dir: &Path, address: &str) -> (Option<i32>, String) {
    prepare(&["init"], "m1", address, dir)
}

#[test]
fn inconsistent_options_are_refused_with_the_valid_range() {
    let (code, text) = exit_and_stderr(&["run", "--data-dir", "unused", "--heartbeat-interval-ms", "400"]);
    assert_eq!(code, Some(2));
    assert!(text.starts_with("error: heartbeat_interval_ms: 400 ms must be above 0 and at most half of"), "{text}");
}

#[test]
fn a_port_in_use_is_named_in_the_error() {
    let taken = TcpListener::bind("127.84.7.9:0").expect("loopback has free ports");
    let address = taken.local_addr().expect("the listener is bound").to_string();
    let dir = tempfile::tempdir().expect("the directory is writable");
    let data_dir = dir.path().join("m1");
    assert_eq!(init(&data_dir, &address).0, Some(0));
    let outcome =
        exit_and_stderr(&["run", "--plaintext", "--listen", &address, "--data-dir", &data_dir.display().to_string()]);
    assert_exit(outcome, 1, &[&format!("cannot listen on {address}: is another manager running there?")]);
}

#[test]
fn a_manager_does_not_start_on_an_unprepared_directory() {
    let dir = tempfile::tempdir().expect("the directory is writable");
    let data_dir = dir.path().join("m1");
    let outcome = exit_and_stderr(&["run", "--data-dir", &data_dir.display().to_string()]);
    assert_exit(outcome, 3, &["make a new cluster with `goat-manager init`, or join one"]);
    assert!(!data_dir.exists());
}

#[test]
fn init_refuses_a_directory_that_is_in_use_or_contains_other_files() {
    let dir = tempfile::tempdir().expect("the directory is writable");
    let data_dir = dir.path().join("m1");
    let dir_text = data_dir.display().to_string();
    let first =
        output(&["init", "--plaintext", "--name", "m1", "--advertise", "127.0.0.1:7700", "--data-dir", &dir_text]);
    let text = String::from_utf8_lossy(&first.stdout);
    let start = format!("start it:     goat-manager run --plaintext --data-dir {dir_text} --listen 127.0.0.1:7700");
    assert!(first.status.success() && text.contains(&start), "{text}");
    assert_exit(init(&data_dir, "127.0.0.1:7700"), 1, &["belongs to the first manager of cluster", "goat-manager run"]);

    let strange = dir.path().join("photos");
    std::fs::create_dir(&strange).expect("the directory is writable");
    std::fs::write(strange.join("cat.jpg"), "meow").expect("the directory is writable");
    assert_exit(init(&strange, "127.0.0.1:7700"), 1, &["cat.jpg", "Use an empty directory"]);
    assert_eq!(std::fs::read_dir(&strange).expect("the path exists").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_twice_and_joining_under_a_taken_name_are_refused() {
    let cluster = Cluster::of(3, 8, &[]);
    let join =
        |name: &str, address: &str, dir: &Path| prepare(&["join", &cluster.managers[0].address], name, address, dir);
    let second = &cluster.managers[1];
    let outcome = join("m2", "127.84.8.8:1", &second.data_dir);
    assert_exit(outcome, 1, &["is already the data directory of manager 2 of cluster"]);

    let other = second.data_dir.with_file_name("other");
    assert_exit(join("m2", "127.84.8.8:1", &other), 1, &["a manager named \"m2\" exists already, with the id 2"]);
    assert_exit(join("m9", &second.address, &other), 1, &["manager \"m2\" already has the address"]);
    assert!(!other.exists(), "a refused manager leaves nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_that_lost_its_disk_joins_under_a_new_number() {
    let mut cluster = Cluster::start(9).await;
    cluster.managers[2].kill();
    std::fs::remove_dir_all(&cluster.managers[2].data_dir).expect("the path existed");
    cluster.managers[2].start();
    assert_exit(cluster.managers[2].wait_for_exit(), 3, &["holds no manager's data"]);
    std::fs::create_dir(&cluster.managers[2].data_dir).expect("the directory is writable");
    cluster.set_role(0, "m3", "removed", false).await.expect("the other two are a majority");
    let asked = cluster.managers[1].address.clone();
    cluster.managers[2].join_again(&asked);
    cluster.wait_until_all_vote().await;
    let log = cluster.managers[2].log();
    assert!(log.contains("manager_id=4"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_that_was_removed_while_stopped_exits_with_a_reason() {
    let mut cluster = Cluster::start(10).await;
    cluster.managers[2].kill();
    cluster.set_role(0, "m3", "removed", false).await.expect("the other two are a majority");
    let gone = async || cluster.peers(0).await.filter(|peers| peers.len() == 2);
    wait_for("the manager is no longer a member", gone).await;
    cluster.managers[2].start();
    let outcome = cluster.managers[2].wait_for_exit();
    assert_exit(outcome, REJECTED, &["(number 3) was removed from cluster", "goat-manager join"]);
    cluster.create(0, "unharmed", &request_id(2)).await.expect("two of two are a majority");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_on_an_old_copy_of_its_disk_exits_with_a_reason() {
    let mut cluster = Cluster::start(11).await;
    let leader = cluster.leader(0).await.expect("a leader is known");
    let at = (leader + 1) % 3;
    cluster.managers[at].stop();
    let own = cluster.managers[at].data_dir.clone();
    let copy = own.with_file_name("copy");
    copy_dir(&own, &copy);
    cluster.managers[at].start();
    cluster.wait_until_all_vote().await;
    for number in 0..20 {
        cluster.create(leader, &format!("s{number}"), &request_id(number)).await.expect("a quorum is available");
    }
    let caught_up = async || (cluster.names(at).await.ok()?.len() == 20).then_some(());
    wait_for("the follower has caught up", caught_up).await;
    cluster.managers[at].kill();
    std::fs::remove_dir_all(&own).expect("the path existed");
    std::fs::rename(&copy, &own).expect("the directory was renamed");
    cluster.managers[at].start();
    let outcome = cluster.managers[at].wait_for_exit();
    assert_exit(outcome, REJECTED, &["is an old copy: its log ends at", "goatctl manager rm"]);
    cluster.create(leader, "unharmed", &request_id(99)).await.expect("two of three are a majority");
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("the directory is writable");
    for entry in std::fs::read_dir(from).expect("the path exists") {
        let entry = entry.expect("the entry is readable");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("the value is set").is_dir() {
            true => copy_dir(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).expect("the directory is writable")),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_the_last_manager_or_one_needed_for_the_quorum_is_refused() {
    let mut cluster = Cluster::start(13).await;
    cluster.managers[2].kill();
    let refused =
        cluster.set_role(0, "m2", "removed", false).await.expect_err("only one of two voters would be reachable");
    assert!(refused.message().contains("only 1 of 2 voting managers would be reachable (not m3)"), "{refused}");
    assert!(refused.message().contains("--force"), "{refused}");
    let reply = cluster.set_role(0, "m3", "removed", false).await.expect("the other two are a majority");
    assert!(reply.advice.contains("2 voting managers survive the loss of 0"), "{}", reply.advice);
    let reply = cluster.set_role(1, "m2", "removed", false).await.expect("one of one is a majority");
    assert!(reply.advice.contains("the only manager"), "{}", reply.advice);
    let last = async || {
        let refused = cluster.set_role(0, "m1", "removed", true).await.expect_err("m1 is the last manager");
        refused.message().contains("m1 is the last voting manager").then_some(())
    };
    wait_for("the removal is refused even with --force", last).await;
    cluster.create(0, "unharmed", &request_id(2)).await.expect("the single manager accepts writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_join_leaves_its_name_free_and_managers_that_never_ran_can_be_removed() {
    let cluster = Cluster::of(1, 16, &[]);
    let dir = tempfile::tempdir().expect("the directory is writable");
    let join = |name: &str, address: &str, path: &str| {
        prepare(&["join", &cluster.managers[0].address], name, address, &dir.path().join(path))
    };
    // Not even root may write there.
    assert_exit(join("m2", "127.84.16.2:7700", "/proc/sys/m2"), 1, &["cannot write"]);
    assert_exit(join("m2", "127.84.16.2:7700", "m2"), 0, &[]);
    assert_exit(join("m3", "127.84.16.3:7700", "m3"), 0, &[]);
    for name in ["m2", "m3"] {
        cluster.set_role(0, name, "removed", false).await.expect("it has no vote");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn swapped_data_directories_harm_neither_cluster() {
    let mut home = Cluster::of(3, 14, &[]);
    let mut away = Cluster::of(3, 15, &[]);
    home.wait_until_all_vote().await;
    away.wait_until_all_vote().await;
    home.managers[1].kill();
    away.managers[1].kill();
    let strange = home.managers[1].data_dir.clone();
    std::fs::rename(&strange, strange.with_file_name("own")).expect("the directory was renamed");
    std::fs::rename(&away.managers[1].data_dir, &strange).expect("the directory was renamed");
    home.managers[1].start();
    // The manager contacts its own cluster, and the cluster at whose address it runs refuses it.
    let refused = async || {
        let log = home.managers[0].log() + &home.managers[2].log();
        log.contains("belongs to cluster").then_some(())
    };
    wait_for("the moved manager is refused", refused).await;
    home.create_anywhere("unharmed", &request_id(2)).await;
    away.create_anywhere("unharmed", &request_id(2)).await;
}
