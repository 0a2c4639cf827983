//! Raft does not wait for the lock of the replicated state.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, request_id, wait_for};

/// Longer than any election timeout, and shorter than the time after which a manager with a locked state aborts.
const LOCKED_FOR: Duration = Duration::from_secs(4);

/// The third manager is stopped, so that each commit and each linearizable read needs the follower.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_state_is_locked_still_answers_its_leader() {
    let mut cluster = Cluster::start(96).await;
    let leader = cluster.leader(0).await.expect("all managers vote for one");
    let (follower, stopped) = ((leader + 1) % 3, (leader + 2) % 3);
    let file = cluster.managers[0].data_dir.with_file_name("lock");
    cluster.managers[follower].restart_with_fault(&format!("lock-state:{}", file.display()));
    wait_for("the follower has returned", async || cluster.names(follower).await.ok()).await;
    cluster.managers[stopped].kill();
    let before = cluster.status(leader).await.expect("the manager answers").term;

    std::fs::write(&file, "").expect("the directory is writable");
    let is_locked = async || (std::fs::read(&file).ok()? == b"locked").then_some(());
    wait_for("the follower's state is locked", is_locked).await;
    let (end, mut number) = (Instant::now() + LOCKED_FOR, 0);
    while Instant::now() < end {
        number += 1;
        let created = cluster.create(leader, &format!("s{number}"), &request_id(number)).await;
        created.expect("the follower confirms the entry");
    }
    assert_eq!(cluster.status(leader).await.expect("the manager answers").term, before, "there was an election");
    std::fs::remove_file(&file).expect("the file exists");
    let names = wait_for("the follower applies the entries", async || cluster.names(follower).await.ok()).await;
    assert_eq!(names.len(), number);
}
