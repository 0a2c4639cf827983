//! Every command of testcluster on a real cluster with the process runtime.

mod common;

use common::{TestCluster, is_running, left_over, testcluster, text, wait_for};

#[test]
fn a_cluster_survives_all_faults_and_leaves_nothing_behind() {
    let cluster = TestCluster::new();
    let printed = cluster.up(&[]);
    assert!(printed.contains(&format!("curl -X POST localhost:{}/", cluster.port)), "{printed}");
    wait_for("echo responds", || cluster.echoes("hello"));
    assert!(cluster.ok(&["env"]).starts_with("export GOAT_ADDR=127."));
    assert!(cluster.fails(&["up", "-d", "--runtime", "process"], 1).contains("a cluster is already running in"));

    let leader = cluster.ok(&["kill", "leader"]).trim().trim_start_matches("killed ").to_owned();
    assert_eq!(cluster.condition(&leader), "stopped");
    assert!(cluster.echoes("without a leader"), "echo must not depend on managers");
    assert!(cluster.fails(&["kill", &leader], 1).contains("is not running"));
    cluster.ok(&["start", &leader]);
    assert!(cluster.fails(&["start", &leader], 1).contains("is already running"));

    cluster.ok(&["pause", "w1"]);
    assert_eq!(cluster.condition("w1"), "paused");
    cluster.ok(&["resume", "w1"]);
    assert_eq!(cluster.condition("w1"), "running");

    cluster.ok(&["cut", "w1", "m1"]);
    cluster.ok(&["cut", "m2", "m3", "--one-way"]);
    cluster.ok(&["delay", "w2", "m2", "20"]);
    let status = cluster.ok(&["status"]);
    for line in ["m1 -> w1: cut", "w1 -> m1: cut", "m2 -> m3: cut", "w2 -> m2: 20 ms", "m2 -> w2: 20 ms"] {
        assert!(status.contains(line), "{line} in {status}");
    }
    assert!(!status.contains("m3 -> m2"), "{status}");
    cluster.ok(&["heal"]);
    assert!(!cluster.ok(&["status"]).contains("link"));
    assert!(cluster.ok(&["isolate", "w1"]).contains("6 links cut"));
    assert!(cluster.ok(&["partition", "m1,w1", "/", "m2,m3,w2"]).contains("m1,w1 from m2,m3,w2 (6 links cut)"));
    assert!(cluster.fails(&["partition", "m1"], 2).contains("must be two groups"));
    assert!(cluster.fails(&["partition", "m1 / m1,m2"], 2).contains("m1 is in both groups"));
    cluster.ok(&["heal"]);
    let logs = cluster.ok(&["logs", "m1", "--tail", "1000"]);
    assert!(logs.contains("listening"), "{logs}");

    cluster.ok(&["kill", "w1", "--with-tasks"]);
    wait_for("echo responds", || cluster.echoes("without w1"));
    cluster.ok(&["start", "w1"]);
    cluster.ok(&["restart", "follower"]);
    cluster.ok(&["stop", "w2"]);
    assert!(cluster.echoes("tasks outlive their agent"));

    let pids = cluster.pids();
    cluster.ok(&["down"]);
    assert!(pids.into_iter().all(|pid| !is_running(pid)));
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
    assert!(!cluster.dir.exists());
    assert!(cluster.fails(&["status"], 1).contains("start one with `testcluster up`"));
}

#[test]
fn link_limits_and_disk_delays_are_applied_and_removed() {
    let cluster = TestCluster::new();
    cluster.up(&["--workers", "1", "--no-echo", "--slow-disks"]);
    let shaped = cluster.ok(&["link", "managers", "managers", "--delay", "50ms", "--jitter", "20ms", "--loss", "1%"]);
    assert!(shaped.contains("3 links: 50 ms ± 20 ms, 1 % loss"), "{shaped}");
    cluster.ok(&["link", "w1", "m1,m2", "--rate", "1mbit", "--one-way"]);
    cluster.ok(&["slow-disk", "managers", "30ms"]);
    cluster.ok(&["slow-disk", "m2", "0ms"]);
    let status = cluster.ok(&["status"]);
    for line in ["m2 -> m1: 50 ms ± 20 ms, 1 % loss", "w1 -> m2: 1000 kbit/s", "disk  m3: 30 ms"] {
        assert!(status.contains(line), "{line} in {status}");
    }
    assert!(!status.contains("m2 -> w1") && !status.contains("disk  m2"), "{status}");
    cluster.ok(&["link", "managers", "managers"]);
    assert!(!cluster.ok(&["status"]).contains("loss"));
    cluster.ok(&["heal"]);
    assert!(!cluster.ok(&["status"]).contains("link"));
    assert!(cluster.fails(&["link", "m1", "m1"], 2).contains("there is no link between m1 and m1"));
    assert!(cluster.fails(&["link", "m1", "m2", "--rate", "fast"], 2).contains("kbit, mbit or gbit"));
    assert!(cluster.fails(&["slow-disk", "w1", "1ms"], 2).contains("only the disks of managers"));
    assert!(cluster.fails(&["slow-disk", "m1", "11s"], 2).contains("exceeds the maximum of 10000 ms"));
    cluster.ok(&["down"]);
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
}

#[test]
fn processes_of_a_killed_supervisor_are_ended_by_the_next_up() {
    let cluster = TestCluster::new();
    cluster.up(&["--managers", "1", "--workers", "1"]);
    wait_for("echo responds", || cluster.echoes("hello"));
    let left = cluster.pids();
    cluster.kill_supervisor();
    assert!(left.iter().all(|pid| is_running(*pid)), "the killed supervisor cannot stop its processes");
    cluster.up(&["--managers", "1", "--workers", "0", "--no-echo"]);
    assert!(left.into_iter().all(|pid| !is_running(pid)));
    cluster.ok(&["down"]);
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
}

#[test]
fn processes_of_a_killed_supervisor_are_ended_by_down() {
    let cluster = TestCluster::new();
    cluster.up(&["--managers", "1", "--workers", "1"]);
    let left = cluster.pids();
    cluster.kill_supervisor();
    let stderr = cluster.fails(&["status"], 1);
    assert!(
        stderr.contains("was killed; run `testcluster --dir") && stderr.contains("down` to end its processes"),
        "{stderr}"
    );
    assert!(left.iter().all(|pid| is_running(*pid)));
    assert!(cluster.ok(&["down"]).contains("the supervisor had been killed"));
    assert!(left.into_iter().all(|pid| !is_running(pid)));
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
    assert!(!cluster.dir.exists() && !cluster.dir.with_extension("log").exists());
    assert!(cluster.fails(&["down"], 1).contains("no cluster is running in"));
}

#[test]
fn a_stopped_cluster_with_kept_files_is_not_reported_as_killed() {
    let cluster = TestCluster::new();
    cluster.up(&["--managers", "1", "--workers", "0", "--no-echo"]);
    cluster.ok(&["down", "--keep"]);
    assert!(cluster.dir.join("logs/m1.log").exists());
    assert!(cluster.fails(&["status"], 1).contains("no cluster is running in"));
    assert!(cluster.fails(&["down"], 1).contains("no cluster is running in"));
}

#[test]
fn a_directory_that_others_can_write_to_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = TestCluster::new();
    cluster.up(&["--managers", "1", "--workers", "0", "--no-echo"]);
    std::fs::set_permissions(&cluster.dir, std::fs::Permissions::from_mode(0o777)).expect("set");
    for command in ["env", "down"] {
        assert!(cluster.fails(&[command], 1).contains("is writable by other users"), "{command}");
    }
    assert!(!left_over(&cluster.dir).is_empty(), "the cluster must still be running");
    std::fs::set_permissions(&cluster.dir, std::fs::Permissions::from_mode(0o700)).expect("set");
    cluster.ok(&["down"]);
}

#[test]
fn invalid_arguments_change_nothing_and_name_the_valid_ones() {
    let cluster = TestCluster::new();
    assert!(cluster.fails(&["up", "--managers", "0"], 2).contains("0 is not in 1..=9"));
    assert!(cluster.fails(&["drill", "earthquake"], 2).contains("leader-kill"));
    assert!(cluster.fails(&["drill", "leader-kill", "--load", "0"], 2).contains("--load"));
    std::fs::create_dir_all(&cluster.dir).expect("made");
    std::fs::write(cluster.dir.join("precious"), "x").expect("written");
    let refused = cluster.fails(&["up", "--runtime", "process"], 2);
    assert!(refused.contains("is not empty and does not belong to a test cluster"), "{refused}");
    assert!(cluster.dir.join("precious").exists());
    std::fs::remove_file(cluster.dir.join("precious")).expect("removed");

    cluster.up(&["--managers", "1", "--workers", "1", "--no-echo"]);
    assert!(cluster.fails(&["kill", "m7"], 2).contains("its members are m1, w1"));
    assert!(cluster.fails(&["kill", "m1", "--with-tasks"], 2).contains("is not a worker"));
    assert!(cluster.fails(&["cut", "w1", "w1"], 2).contains("there is no link between w1 and w1"));
    assert_eq!(cluster.condition("m1"), "running");
    cluster.ok(&["down"]);
}

#[test]
fn a_port_of_echo_in_use_is_reported() {
    let cluster = TestCluster::new();
    let taken = std::net::TcpListener::bind(("127.0.0.1", cluster.port)).expect("it is free");
    let port = cluster.port.to_string();
    let stderr =
        cluster.fails(&["up", "-d", "--runtime", "process", "--managers", "1", "--workers", "1", "--port", &port], 1);
    assert!(stderr.contains("choose another --port"), "{stderr}");
    drop(taken);
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
}

#[test]
fn drills_are_listed() {
    let listed = testcluster(&["drill", "list"]);
    assert!(listed.status.success());
    let listed = text(&listed.stdout);
    for line in ["\nmanagers\n", "\nmachine and partitions\n", "  leader-kill ", "  worker-kill ", "  agent-restart "] {
        assert!(listed.contains(line), "{line} in {listed}");
    }
}
