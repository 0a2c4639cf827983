//! New tasks are monitored; failing ones are reported with their output.

use std::time::{Duration, Instant};

use crate::cluster::TaskBehavior;
use crate::manager::Manager;

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loop_is_reported_once_with_its_last_output() {
    let manager = Manager::start().with_behavior(TaskBehavior::Crash(3));
    let ended = manager.goatctl("run --name web --replicas 2 echo:1").await;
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
        ended.assert_stderr_has(text);
    }
    let asked = manager.state().log_requests.clone();
    assert!(matches!(&asked[..], [only] if only.tail == Some(10) && !only.follow), "{asked:?}");
    // Dozens of polls saw dozens of tasks, each with its own ID in the error.
    assert!(ended.stderr.lines().filter(|line| line.contains("running")).count() <= 5, "{}", ended.stderr);
    assert_eq!(manager.state().services.len(), 1, "it stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_whose_tasks_crash_fails() {
    let manager = Manager::start().with_service("web", 1).with_behavior(TaskBehavior::Crash(1));
    let ended = manager.goatctl("service update web --image echo:2 -q").await;
    ended.assert_failure(6, "error: the update of web failed: ").assert_stderr_has("not rolled back");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_new_tasks_are_monitored() {
    let manager = Manager::start();
    let started = Instant::now();
    let ended = manager.goatctl("run --name web --monitor 1s echo:1").await;
    ended.assert_success();
    assert!(started.elapsed() >= Duration::from_secs(2), "monitoring takes one second, and one for late reports");
    ended.assert_stderr_has("web: 1 of 1 running; monitoring new tasks");

    // No task is started, so there is nothing to monitor. Otherwise this would exceed the test's deadline.
    let ended = manager.goatctl("service scale web 1 --monitor 4m").await;
    ended.assert_success();
    assert!(!ended.stderr.contains("monitoring"), "{ended:?}");
}
