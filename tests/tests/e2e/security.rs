//! Certificates of a running cluster: rotation of the certificate authority, removed workers, and stolen credentials.

use goat_tests::cluster::{Cluster, until};
use serde_json::Value;

#[test]
fn a_rotation_of_the_authority_restarts_no_task_and_causes_no_election() {
    let cluster = Cluster::up_with(3, 3, "--runtime process --spare-managers 1");
    cluster.ok("run --name web --driver process --replicas 3 /bin/sleep 1000");
    let before = cluster.running("task ls");
    let old = cluster.json("cluster ca");
    let term = cluster.json("status")["term"].clone();
    let old_token = cluster.ok("cluster join-token manager -q");
    // A second client, which sends no request during the rotation.
    let other = cluster.path("other.pem");
    cluster.ok(&format!("cluster issue-client other -f {other}"));
    cluster.ok(&format!("--credentials {other} status"));

    cluster.ok("cluster ca rotate");
    let new = cluster.json("cluster ca");
    assert_ne!(new["signer"], old["signer"]);
    assert_eq!((&new["rotation"], new["believed"].as_array().map(Vec::len)), (&"none".into(), Some(1)));
    cluster.run(&format!("--credentials {other} --timeout 2s status")).exits(5, "has been rotated out");
    assert_ne!(cluster.ok("cluster join-token manager -q"), old_token);

    // New connections use the new certificates: of managers, agents and a joining manager.
    cluster.testcluster("restart m2");
    cluster.testcluster("restart w1");
    cluster.testcluster("join m4");
    let votes = |peer: &&Value| peer["reachable"] == true && (peer["role"] == "leader" || peer["role"] == "follower");
    let voters = || cluster.list("manager ls").iter().filter(votes).count();
    until("all managers vote and all workers are ready", || voters() == 4 && cluster.are_workers_ready());
    assert_eq!(cluster.running("task ls"), before, "a task was restarted");
    assert_eq!(cluster.json("status")["term"], term, "there was an election");
}

#[test]
fn a_removed_worker_stops_its_tasks_and_asks_for_a_new_join() {
    let cluster = Cluster::up(3, 2);
    cluster.ok("run --name web --driver process --replicas 2 /bin/sleep 98761");
    cluster.testcluster("pause w2");
    cluster.until_node_is("w2", "down");
    until("its task also runs on the other worker", || sleepers() == 3);
    cluster.ok("node rm w2");
    cluster.testcluster("resume w2");
    let log = cluster.path("logs/w2.log");
    until("the removed worker ends", || {
        let log = std::fs::read_to_string(&log).expect("the worker has a log");
        log.contains("and its tasks were stopped: to add this machine again")
    });
    let member = || {
        let status: Value = serde_json::from_str(&cluster.testcluster("status --json")).expect("it is JSON");
        let members = status["members"].as_array().expect("a list");
        members.iter().find(|member| member["name"] == "w2").expect("w2 is listed").clone()
    };
    // The worker writes that line before its process ends.
    until("its process has ended", || member()["condition"] != "running");
    let w2 = member();
    assert!(w2["condition"]["ended"].as_str().is_some_and(|how| how.contains('3')), "{w2}");
    assert_eq!(sleepers(), 2, "the task of the removed worker still runs");
}

#[test]
fn removing_a_compromised_manager_invalidates_its_credentials_and_all_join_tokens() {
    let cluster = Cluster::up(3, 3);
    cluster.ok("run --name vault --driver process --env KEY=1 /bin/sleep 1000");
    cluster.ok("run --name web --driver process /bin/sleep 1000");
    let before = cluster.running("task ls");
    let tokens = || ["manager", "worker"].map(|role| cluster.ok(&format!("cluster join-token {role} -q")));
    let old_tokens = tokens();
    let old_authority = cluster.json("cluster ca");
    let leader = cluster.json("status")["leader"].clone();
    let removed = ["m1", "m2", "m3"].into_iter().find(|name| leader != *name).expect("two others");
    let stolen = cluster.path("stolen.pem");
    std::fs::copy(cluster.path(&format!("{removed}/identity.pem")), &stolen).expect("the manager has credentials");
    cluster.ok(&format!("--credentials {stolen} status"));

    let err = cluster.run(&format!("manager rm --compromised {removed}")).exits(0, "").err;
    assert!(err.contains("vault") && !err.contains("web"), "only services with an environment must be named: {err}");
    assert_ne!(cluster.json("cluster ca")["signer"], old_authority["signer"]);
    let new_tokens = tokens();
    assert!(old_tokens.iter().zip(&new_tokens).all(|(old, new)| old != new));
    cluster.run(&format!("--credentials {stolen} --timeout 2s status")).exits(5, "");
    assert_eq!(cluster.running("task ls"), before, "a task was restarted");
}

/// Counts the processes of this test's service.
fn sleepers() -> usize {
    let processes = std::fs::read_dir("/proc").expect("/proc is mounted").filter_map(Result::ok);
    let lines = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
    lines.filter(|line| line.starts_with(b"/bin/sleep\0") && line.ends_with(b"98761\0")).count()
}
