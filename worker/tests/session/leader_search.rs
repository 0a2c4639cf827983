//! When a worker leaves a leader that grants nothing, and how it finds the next one.

use std::time::Duration;

use goat_proto::v1::{self, manager_message, worker_message};
use goat_system::task_set::TaskSet;
use goat_tls::Transport;

use crate::fake_leader::{Session, start_leader};
use crate::worker::Worker;

/// Answers only pings until the worker looks for another leader. Returns the first session and the new attempt.
async fn withhold_grants(worker: &mut Worker) -> (Session, Session) {
    let mut slow = worker.session().await;
    slow.welcome(1).await;
    let answer_pings = async {
        while let Some(message) = slow.receive().await {
            if let worker_message::Message::Ping(ping) = message {
                slow.send(1, manager_message::Message::Pong(ping)).await;
            }
        }
    };
    let mut attempt = tokio::select! {
        attempt = worker.session() => attempt,
        () = answer_pings => panic!("the worker has left a leader that answers"),
    };
    assert_eq!(attempt.hello().await.session_term, 1);
    assert_eq!(worker.lease.grant_age_ms(), None, "a pong is no grant");
    (slow, attempt)
}

#[tokio::test]
async fn a_late_grant_of_a_leader_that_answers_pings_renews_the_lease() {
    let mut worker = Worker::start().await;
    let (slow, _attempt) = withhold_grants(&mut worker).await;
    slow.grant(1, 1).await;
    worker.until_leased().await;
    worker.stop().await;
}

#[tokio::test]
async fn a_leader_that_answers_only_pings_is_left_for_a_newer_one() {
    let mut worker = Worker::start().await;
    let (_cut_off, mut newer) = withhold_grants(&mut worker).await;
    newer.welcome(2).await;
    let heartbeat = newer.heartbeat().await;
    newer.grant(2, heartbeat).await;
    worker.until_leased().await;
    worker.stop().await;
}

#[tokio::test]
async fn a_leader_that_answers_no_ping_is_left_before_the_search() {
    let mut worker = Worker::start().await;
    let frozen = worker.session().await;
    frozen.welcome(1).await;
    assert_eq!(worker.session().await.hello().await.session_term, 0);
    worker.stop().await;
}

#[tokio::test]
async fn a_manager_that_is_elected_while_it_relays_to_the_lost_leader_is_asked_again_at_once() {
    let tasks = TaskSet::new("followers");
    let mut followers =
        [start_leader(Transport::plaintext(), &tasks).await, start_leader(Transport::plaintext(), &tasks).await];
    // The order in which the worker tries them.
    followers.sort_by_key(|(address, _)| address.clone());
    let [(elected, mut at_elected), (other, mut at_other)] = followers;
    let mut worker = Worker::start().await;
    let lost = worker.session().await;
    lost.welcome(1).await;
    let managers = v1::ManagerAddresses { addresses: vec![elected.clone(), other] };
    lost.send(1, manager_message::Message::Managers(managers)).await;
    drop(lost);

    at_elected.session().await.redirect(1, &worker.manager).await;
    let mut relayed = at_elected.session().await;
    assert!(relayed.hello().await.relay);
    at_other.session().await.redirect(2, &elected).await;
    assert!(!at_elected.session().await.hello().await.relay);
    assert!(relayed.is_open(), "the worker has first waited for the relay, and given it up");
    worker.stop().await;
    tasks.stop(Duration::from_secs(1)).await;
}

#[tokio::test]
async fn after_the_loss_of_a_relay_the_next_one_is_asked_before_the_leader() {
    let tasks = TaskSet::new("managers");
    let mut managers =
        [start_leader(Transport::plaintext(), &tasks).await, start_leader(Transport::plaintext(), &tasks).await];
    // By its address alone, the leader would be tried first.
    managers.sort_by_key(|(address, _)| address.clone());
    let [(leader, mut at_leader), (other, mut at_other)] = managers;
    let mut worker = Worker::start().await;
    let relay = worker.session().await;
    relay.welcome_as_relay(1, &leader).await;
    let managers = v1::ManagerAddresses { addresses: vec![leader.clone(), other] };
    relay.send(1, manager_message::Message::Managers(managers)).await;
    drop(relay);

    let asked = tokio::select! {
        biased;
        asked = at_other.session() => asked,
        _ = at_leader.session() => panic!("the worker spends its lease on a leader that it could not reach"),
    };
    asked.redirect(1, &leader).await;
    assert!(at_other.session().await.hello().await.relay);
    worker.stop().await;
    tasks.stop(Duration::from_secs(1)).await;
}
