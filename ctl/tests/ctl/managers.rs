//! `goatctl manager`.

use goat_proto::v1::Peer;

use crate::manager::Manager;

/// m1 is the leader, m2 and m3 are followers, and m4 has joined and is catching up.
fn start_manager() -> Manager {
    let manager = Manager::start();
    for (id, role) in [(1, "leader"), (2, "follower"), (3, "follower"), (4, "learner")] {
        manager.state().peers.push(Peer {
            id,
            name: format!("m{id}"),
            role: role.into(),
            standing: "voter".into(),
            reachable: id != 3,
            last_log_index: 100 - 10 * id,
            version: "0.1.0".into(),
            round_trip_us: if id == 4 { 303_250 } else { 0 },
            fsync_us: if id == 4 { 2_550 } else { 0 },
            ..Peer::default()
        });
    }
    manager
}

#[tokio::test(flavor = "multi_thread")]
async fn manager_ls_shows_role_changes_and_replication_lag() {
    let manager = start_manager();
    let ended = manager.goatctl("manager ls").await;
    let rows: Vec<Vec<&str>> = ended.lines().iter().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[1], ["1", "m1", "leader", "yes", "0", "-", "-", "0.1.0"], "{ended:?}");
    assert_eq!(rows[3], ["3", "m3", "follower", "no", "-", "-", "-", "-"], "{ended:?}");
    let catching_up = ["4", "m4", "learner,", "catching", "up", "yes", "30", "303", "ms", "2.5", "ms", "0.1.0"];
    assert_eq!(rows[4], catching_up, "{ended:?}");
    assert_eq!(manager.goatctl("manager ls -q").await.lines(), ["m1", "m2", "m3", "m4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn role_changes_are_waited_for_and_even_numbers_of_voters_cause_a_warning() {
    let manager = start_manager();
    let ended = manager.goatctl("manager promote m4").await;
    assert_eq!((ended.code, ended.lines()), (0, vec!["m4  is a voter"]), "{ended:?}");
    ended.assert_stderr_has("warning: 4 voting managers");
    let ended = manager.goatctl("manager demote m4").await;
    assert_eq!((ended.lines(), ended.stderr.as_str()), (vec!["m4  is a learner"], ""), "{ended:?}");
    let ended = manager.goatctl("manager rm m4 -o json").await;
    assert_eq!((&ended.json()["standing"], &ended.json()["settled"]), (&"removed".into(), &true.into()), "{ended:?}");
    assert_eq!(manager.state().peers.len(), 3);
    manager.goatctl("manager rm m9").await.assert_failure(1, "no manager \"m9\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn version_shows_the_known_versions_of_all_members() {
    let manager = start_manager();
    manager.state().nodes[0].inventory.get_or_insert_default().agent_version = "0.0.9".into();
    let ended = manager.goatctl("version").await;
    let rows: Vec<Vec<&str>> = ended.lines().iter().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["goatctl", env!("CARGO_PKG_VERSION")]);
    assert_eq!(rows[1], ["MEMBER", "ROLE", "VERSION", "FORMAT"]);
    assert_eq!(rows[2], ["m1", "manager", "0.1.0", "-"]);
    assert_eq!(rows[6], ["w1", "worker", "0.0.9", "-"]);
    let shown = manager.goatctl("version -o json").await.json();
    assert_eq!(
        (&shown["managers"][2]["version"], &shown["workers"][0]["version"]),
        (&serde_json::Value::Null, &"0.0.9".into())
    );
}
