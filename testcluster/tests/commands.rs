//! Every command of testcluster on a real cluster with the process runtime.

mod common;

use goat_tests::cluster::{Cluster, program, run};
use goat_tests::wait::until;

use common::{condition, echoes, free_port, is_running, kill_supervisor, left_over, pids, up};

#[test]
fn a_cluster_survives_all_faults_and_leaves_nothing_behind() {
    let cluster = Cluster::stopped();
    let (printed, port) = up(&cluster, "");
    assert!(printed.contains(&format!("curl -X POST localhost:{port}/")), "{printed}");
    until("echo responds", || echoes(port, "hello"));
    assert!(cluster.testcluster("env").starts_with("export GOAT_ADDR=127."));
    cluster.try_testcluster("up -d --runtime process").exits(1, "a cluster is already running in");

    let leader = cluster.testcluster("kill leader").trim().trim_start_matches("killed ").to_owned();
    assert_eq!(condition(&cluster, &leader), "stopped");
    assert!(echoes(port, "without a leader"), "echo must not depend on managers");
    cluster.try_testcluster(&format!("kill {leader}")).exits(1, "is not running");
    cluster.testcluster(&format!("start {leader}"));
    cluster.try_testcluster(&format!("start {leader}")).exits(1, "is already running");

    cluster.testcluster("pause w1");
    assert_eq!(condition(&cluster, "w1"), "paused");
    cluster.testcluster("resume w1");
    assert_eq!(condition(&cluster, "w1"), "running");

    cluster.testcluster("cut w1 m1");
    cluster.testcluster("cut m2 m3 --one-way");
    cluster.testcluster("delay w2 m2 20");
    let status = cluster.testcluster("status");
    for line in ["m1 -> w1: cut", "w1 -> m1: cut", "m2 -> m3: cut", "w2 -> m2: 20 ms", "m2 -> w2: 20 ms"] {
        assert!(status.contains(line), "{line} in {status}");
    }
    assert!(!status.contains("m3 -> m2"), "{status}");
    cluster.testcluster("heal");
    assert!(!cluster.testcluster("status").contains("link"));
    assert!(cluster.testcluster("isolate w1").contains("6 links cut"));
    assert!(cluster.testcluster("partition m1,w1 / m2,m3,w2").contains("m1,w1 from m2,m3,w2 (6 links cut)"));
    cluster.try_testcluster("partition m1").exits(2, "must be two groups");
    cluster.try_testcluster("partition 'm1 / m1,m2'").exits(2, "m1 is in both groups");
    cluster.testcluster("heal");
    let logs = cluster.testcluster("logs m1 --tail 1000");
    assert!(logs.contains("listening"), "{logs}");

    cluster.testcluster("kill w1 --with-tasks");
    until("echo responds", || echoes(port, "without w1"));
    cluster.testcluster("start w1");
    cluster.testcluster("restart follower");
    cluster.testcluster("stop w2");
    assert!(echoes(port, "tasks outlive their agent"));

    let pids = pids(&cluster);
    cluster.testcluster("down");
    assert!(pids.into_iter().all(|pid| !is_running(pid)));
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
    assert!(!cluster.dir.exists());
    cluster.try_testcluster("status").exits(1, "start one with `testcluster up`");
}

#[test]
fn link_limits_and_disk_delays_are_applied_and_removed() {
    let cluster = Cluster::stopped();
    up(&cluster, "--workers 1 --no-echo --slow-disks");
    let shaped = cluster.testcluster("link managers managers --delay 50ms --jitter 20ms --loss 1%");
    assert!(shaped.contains("3 links: 50 ms ± 20 ms, 1 % loss"), "{shaped}");
    cluster.testcluster("link w1 m1,m2 --rate 1mbit --one-way");
    cluster.testcluster("slow-disk managers 30ms");
    cluster.testcluster("slow-disk m2 0ms");
    let status = cluster.testcluster("status");
    for line in ["m2 -> m1: 50 ms ± 20 ms, 1 % loss", "w1 -> m2: 1000 kbit/s", "disk  m3: 30 ms"] {
        assert!(status.contains(line), "{line} in {status}");
    }
    assert!(!status.contains("m2 -> w1") && !status.contains("disk  m2"), "{status}");
    cluster.testcluster("link managers managers");
    assert!(!cluster.testcluster("status").contains("loss"));
    cluster.testcluster("heal");
    assert!(!cluster.testcluster("status").contains("link"));
    cluster.try_testcluster("link m1 m1").exits(2, "there is no link between m1 and m1");
    cluster.try_testcluster("link m1 m2 --rate fast").exits(2, "kbit, mbit or gbit");
    cluster.try_testcluster("slow-disk w9 1ms").exits(2, "w9");
    cluster.try_testcluster("slow-disk m1 11s").exits(2, "exceeds the maximum of 10000 ms");
    cluster.testcluster("down");
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
}

#[test]
fn processes_of_a_killed_supervisor_are_ended_by_the_next_up() {
    let cluster = Cluster::stopped();
    let (_, port) = up(&cluster, "--managers 1 --workers 1");
    until("echo responds", || echoes(port, "hello"));
    let left = pids(&cluster);
    kill_supervisor(&cluster);
    assert!(left.iter().all(|pid| is_running(*pid)), "the killed supervisor cannot stop its processes");
    up(&cluster, "--managers 1 --workers 0 --no-echo");
    assert!(left.into_iter().all(|pid| !is_running(pid)));
    cluster.testcluster("down");
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
}

#[test]
fn processes_of_a_killed_supervisor_are_ended_by_down() {
    let cluster = Cluster::stopped();
    up(&cluster, "--managers 1 --workers 1");
    let left = pids(&cluster);
    kill_supervisor(&cluster);
    let stderr = cluster.try_testcluster("status").exits(1, "").err;
    assert!(
        stderr.contains("was killed; run `testcluster --dir") && stderr.contains("down` to end its processes"),
        "{stderr}"
    );
    assert!(left.iter().all(|pid| is_running(*pid)));
    assert!(cluster.testcluster("down").contains("the supervisor had been killed"));
    assert!(left.into_iter().all(|pid| !is_running(pid)));
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
    assert!(!cluster.dir.exists() && !cluster.dir.with_extension("log").exists());
    cluster.try_testcluster("down").exits(1, "no cluster is running in");
}

#[test]
fn a_stopped_cluster_with_kept_files_is_not_reported_as_killed() {
    let cluster = Cluster::stopped();
    up(&cluster, "--managers 1 --workers 0 --no-echo");
    cluster.testcluster("down --keep");
    assert!(cluster.dir.join("logs/m1.log").exists());
    cluster.try_testcluster("status").exits(1, "no cluster is running in");
    cluster.try_testcluster("down").exits(1, "no cluster is running in");
}

#[test]
fn a_directory_that_others_can_write_to_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::stopped();
    up(&cluster, "--managers 1 --workers 0 --no-echo");
    std::fs::set_permissions(&cluster.dir, std::fs::Permissions::from_mode(0o777)).expect("set");
    for command in ["env", "down"] {
        cluster.try_testcluster(command).exits(1, "is writable by other users");
    }
    assert!(!left_over(&cluster.dir).is_empty(), "the cluster must still be running");
    std::fs::set_permissions(&cluster.dir, std::fs::Permissions::from_mode(0o700)).expect("set");
    cluster.testcluster("down");
}

#[test]
fn invalid_arguments_change_nothing_and_name_the_valid_ones() {
    let cluster = Cluster::stopped();
    cluster.try_testcluster("up --managers 0").exits(2, "0 is not in 1..=9");
    cluster.try_testcluster("drill earthquake").exits(2, "leader-kill");
    cluster.try_testcluster("drill leader-kill --load 0").exits(2, "--load");
    std::fs::create_dir_all(&cluster.dir).expect("made");
    std::fs::write(cluster.dir.join("precious"), "x").expect("written");
    let refused = cluster.try_testcluster("up --runtime process").exits(2, "").err;
    assert!(refused.contains("is not empty and does not belong to a test cluster"), "{refused}");
    assert!(cluster.dir.join("precious").exists());
    std::fs::remove_file(cluster.dir.join("precious")).expect("removed");

    up(&cluster, "--managers 1 --workers 1 --no-echo");
    cluster.try_testcluster("kill m7").exits(2, "its members are m1, w1");
    cluster.try_testcluster("kill m1 --with-tasks").exits(2, "is not a worker");
    cluster.try_testcluster("cut w1 w1").exits(2, "there is no link between w1 and w1");
    assert_eq!(condition(&cluster, "m1"), "running");
    cluster.testcluster("down");
}

#[test]
fn a_port_of_echo_in_use_is_reported() {
    let cluster = Cluster::stopped();
    let port = free_port();
    let taken = std::net::TcpListener::bind(("127.0.0.1", port)).expect("it is free");
    let stderr = cluster
        .try_testcluster(&format!("up -d --runtime process --managers 1 --workers 1 --port {port}"))
        .exits(1, "")
        .err;
    assert!(stderr.contains("choose another --port"), "{stderr}");
    drop(taken);
    assert_eq!(left_over(&cluster.dir), Vec::<String>::new());
}

#[test]
fn drills_are_listed() {
    let listed = run(program("testcluster"), "drill list").ok();
    for line in ["\nmanagers\n", "\nmachine and partitions\n", "  leader-kill ", "  worker-kill ", "  agent-restart "] {
        assert!(listed.contains(line), "{line} in {listed}");
    }
}
