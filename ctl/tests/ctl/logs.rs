//! Tests of the output of tasks and services.

use crate::manager::Manager;

#[tokio::test(flavor = "multi_thread")]
async fn logs_keep_stdout_and_stderr_separate() {
    let manager = Manager::start().with_service("web", 1);
    let ended = manager.goatctl("task logs web.1 --tail 5 -t").await;
    assert_eq!((ended.code, ended.stdout.as_str(), ended.stderr.as_str()), (0, "to out\n", "to err\n"));
    let request = manager.state().log_requests[0].clone();
    assert_eq!((request.reference.as_str(), request.tail, request.timestamps), ("web.1", Some(5), true));
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_of_a_service_name_the_task_of_each_line() {
    let manager = Manager::start().with_service("web", 2);
    let ended = manager.goatctl("service logs web --tail 5").await;
    let mut lines: Vec<_> = ended.stdout.lines().collect();
    lines.sort_unstable();
    assert_eq!((ended.code, lines), (0, vec!["web.1 on w1 | to out", "web.2 on w1 | to out"]), "{ended:?}");
    let requests = manager.state().log_requests.clone();
    assert_eq!(requests.iter().map(|request| request.tail).collect::<Vec<_>>(), [Some(5), Some(5)]);
}
