//! Managers that are unreachable, do not answer, have no leader, or stop during a request.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::Code;

use crate::cluster::{PREPARING, TaskBehavior};
use crate::control::Fault;
use crate::manager::{Manager, unused_address};
use crate::run::{goatctl, start};

#[tokio::test(flavor = "multi_thread")]
async fn the_next_manager_is_used_if_one_is_unreachable() {
    let manager = Manager::start();
    let addresses = format!("{},{}", unused_address().await, manager.address);
    assert_eq!(goatctl(&addresses, "node ls -q").await.lines(), ["w1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_manager_is_used_if_one_does_not_answer() {
    let manager = Manager::start();
    let silent = manager.start_peer();
    silent.set_default_fault(Some(Fault::Hang));
    let addresses = format!("{},{}", silent.address, manager.address);
    // The command fails if the first manager may use up the whole timeout.
    assert_eq!(goatctl(&addresses, "node ls -q --timeout 4s").await.lines(), ["w1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_reuse_the_request_id_so_that_a_change_happens_once() {
    let first = Manager::start();
    let second = first.start_peer();
    first.inject([Fault::ApplyThenFail]);
    let addresses = format!("{},{}", first.address, second.address);
    goatctl(&addresses, "run --monitor 0 --name web echo:1").await.assert_success();
    let state = second.state();
    assert_eq!(state.services.len(), 1);
    let [(_, first), (_, second)] = &state.mutations[..] else { panic!("{:?}", state.mutations) };
    assert_eq!(first, second);
    assert!(first.parse::<goat_core::model::RequestId>().is_ok(), "{first}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_change_has_its_own_request_id() {
    let manager = Manager::start().with_service("web", 1);
    for line in ["service scale --monitor 0 web 1", "service scale --monitor 0 web 1"] {
        manager.goatctl(line).await.assert_success();
    }
    let state = manager.state();
    assert_ne!(state.mutations[0].1, state.mutations[1].1);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_retried_during_an_election() {
    let manager = Manager::start();
    manager.inject(vec![Fault::Refuse(Code::Unavailable, "no leader"); 4]);
    assert_eq!(manager.goatctl("node ls -q").await.lines(), ["w1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn if_no_manager_answers_the_error_lists_each_with_its_reason() {
    let manager = Manager::start();
    manager.set_default_fault(Some(Fault::Refuse(Code::Unavailable, "no leader: m2 and m3 do not answer")));
    let unused_address = unused_address().await;
    let ended = goatctl(&format!("{},{unused_address}", manager.address), "node ls --timeout 500ms").await;
    assert_eq!((ended.code, ended.stdout.as_str()), (5, ""));
    let expected = format!(
        "error: no manager answered within 0.5 s\n  {}: no leader: m2 and m3 do not answer\n  {unused_address}: connection refused: \
         no manager is listening\nhint: check the addresses (-H or GOAT_ADDR) and whether a majority of the managers is \
         running\n",
        manager.address
    );
    assert_eq!(ended.stderr, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_address_fails_long_before_the_timeout() {
    // The client gives up after a quarter of the timeout.
    let unused_address = unused_address().await;
    let asked = goatctl(&unused_address, "node ls --timeout 20s");
    let ended = timeout(Duration::from_secs(19), asked).await.expect("the command ends in time");
    assert_eq!(ended.code, 5, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_not_a_manager_counts_as_unreachable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    let server = tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            // The client may have disconnected already.
            let _ = socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
    });
    let ended = goatctl(&address, "node ls --timeout 1s").await;
    server.abort();
    assert_eq!(ended.code, 5, "{ended:?}");
    assert!(ended.stderr.contains(&address) && !ended.stderr.contains("panicked"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_continues_after_its_manager_is_lost() {
    let first = Manager::start().with_behavior(PREPARING);
    let second = first.start_peer();
    let addresses = format!("{},{}", first.address, second.address);
    let mut running = start(&addresses, "run --monitor 0 --name web echo:1");
    running.wait_for_stderr("1 preparing").await;
    second.inject(vec![Fault::Refuse(Code::Unavailable, "no leader"); 3]);
    drop(first);
    second.state().behavior = TaskBehavior::Run;
    let ended = running.end().await;
    ended.assert_success();
    assert!(!ended.stderr.contains("error"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_loses_all_managers_says_that_the_change_was_accepted() {
    let manager = Manager::start().with_behavior(PREPARING);
    let mut running = start(&manager.address, "run --name web --timeout 1s echo:1");
    running.wait_for_stderr("1 preparing").await;
    drop(manager);
    running.end().await.assert_failure(5, "hint: the change was accepted; the service continues to converge");
}

#[tokio::test(flavor = "multi_thread")]
async fn final_errors_have_their_exit_code_and_are_not_retried() {
    let manager = Manager::start().with_service("web", 1);
    for (line, code, text) in [
        ("service inspect none", 1, "error: no service \"none\"\n"),
        ("run --name web echo:1", 1, "error: a service named \"web\" exists already\n"),
        (
            "node rm w1",
            1,
            "error: node \"w1\" is ready; only a node that is down, or drained and empty, can be removed\n",
        ),
    ] {
        let ended = manager.goatctl(line).await;
        assert_eq!((ended.code, ended.stderr.as_str(), ended.stdout.as_str()), (code, text, ""), "{line}");
    }
    manager.inject([Fault::Refuse(Code::InvalidArgument, "image: \"X\" is not an image reference")]);
    let ended = manager.goatctl("run --name x X").await;
    assert_eq!((ended.code, ended.stderr.as_str()), (2, "error: image: \"X\" is not an image reference\n"));
    manager.inject([Fault::Refuse(Code::DeadlineExceeded, "not committed in time")]);
    assert_eq!(manager.goatctl("node ls -q").await.lines(), ["w1"], "that one is worth another try");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_manager_without_the_metadata_gets_the_hint_to_unlock() {
    let manager = Manager::start();
    manager.set_default_fault(Some(Fault::Refuse(
        Code::Unavailable,
        "the manager is locked; run `goatctl cluster unlock`",
    )));
    manager.goatctl("node ls --timeout 1s").await.assert_failure(5, "hint: `goatctl cluster unlock`");
}
