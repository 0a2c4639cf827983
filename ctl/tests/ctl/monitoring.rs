//! New tasks are monitored; failing ones are reported with their output.

use std::time::{Duration, Instant};

use crate::cluster::{FakeCluster, TaskBehavior};
use crate::manager::Manager;
use crate::run::goatctl;

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loop_is_reported_once_with_its_last_output() {
    let cluster = FakeCluster::new();
    cluster.change(|state| state.behavior = TaskBehavior::Crash(3));
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "run --name web --replicas 2 echo:1").await;
    assert_eq!((ended.code, ended.stdout.as_str()), (6, ""), "{ended:?}");
    for text in [
        "error: the tasks of web keep failing: ",
        "failed",
        "(exit code 3)",
        "last output of web.",
        "    | to out",
        "    | to err",
        "hint: the service still exists",
    ] {
        assert!(ended.stderr.contains(text), "{text}: {}", ended.stderr);
    }
    let asked = cluster.state.lock().log_requests.clone();
    assert!(matches!(&asked[..], [only] if only.tail == Some(10) && !only.follow), "{asked:?}");
    // Dozens of polls saw dozens of tasks, each with its own ID in the error.
    assert!(ended.stderr.lines().filter(|line| line.contains("running")).count() <= 5, "{}", ended.stderr);
    assert_eq!(cluster.state.lock().services.len(), 1, "it stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_whose_tasks_crash_fails() {
    let cluster = FakeCluster::new().with_service("web", 1);
    cluster.change(|state| state.behavior = TaskBehavior::Crash(1));
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "service update web --image echo:2 -q").await;
    assert_eq!(ended.code, 6, "{ended:?}");
    for text in ["error: the update of web failed: ", "not rolled back"] {
        assert!(ended.stderr.contains(text), "{text}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_new_tasks_are_monitored() {
    let cluster = FakeCluster::new();
    let manager = Manager::start(&cluster);
    let started = Instant::now();
    let ended = goatctl(&manager.address, "run --name web --monitor 1s echo:1").await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(started.elapsed() >= Duration::from_secs(2), "monitoring takes one second, and one for late reports");
    assert!(ended.stderr.contains("web: 1 of 1 running; monitoring new tasks"), "{ended:?}");

    // No task is started, so there is nothing to monitor. Otherwise this would exceed the test's deadline.
    let ended = goatctl(&manager.address, "service scale web 1 --monitor 4m").await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(!ended.stderr.contains("monitoring"), "{ended:?}");
}
