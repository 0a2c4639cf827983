//! A worker's session with a fake leader: late grants, messages of an older term, missing changes, and the tasks that
//! the worker claims to run.

mod fake_leader;
mod fake_runtime;
mod leader_search;
mod worker;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use goat_core::model::{NodeId, OnDisconnect, ServiceSpec, TaskId, TaskState};
use goat_proto::v1::{self, manager_message, worker_message};
use goat_tls::Authority;
use goat_worker::runtime::ForeignContainer;
use goat_worker::task::{TaskMeta, TaskRecord, samples};

use fake_leader::{HEARTBEAT_MS, TIMEOUT};
use fake_runtime::FakeRuntime;
use worker::{Members, Worker};

#[tokio::test]
async fn a_lease_is_counted_from_its_heartbeat_and_not_from_the_grant() {
    let mut worker = Worker::start().await;
    let mut session = worker.session().await;
    session.welcome(1).await;
    let first = session.heartbeat().await;
    let mut last = first;
    while last < first + 5 {
        // Other messages keep the leader from seeming silent.
        session.send(1, manager_message::Message::Ack(v1::ReportsAck { sequence: 0 })).await;
        last = session.heartbeat().await;
    }
    session.grant(1, first).await;
    worker.until_leased().await;
    let age_ms = worker.lease.grant_age_ms().expect("granted");
    // The heartbeat was sent at least this many intervals before the last one; timers may fire slightly early.
    assert!(age_ms >= 5 * HEARTBEAT_MS - 20, "{age_ms} ms after it was sent");
    worker.stop().await;
}

#[tokio::test]
async fn a_message_of_an_older_term_ends_the_session_and_grants_nothing() {
    let mut worker = Worker::start().await;
    let mut session = worker.session().await;
    session.welcome(5).await;
    let heartbeat = session.heartbeat().await;
    session.grant(4, heartbeat).await;
    session.wait_until_closed(5).await;
    assert_eq!(worker.lease.grant_age_ms(), None);
    // A former leader is not accepted for a new session either.
    let session = worker.session().await;
    session.welcome(4).await;
    session.wait_until_closed(4).await;
    assert_eq!(worker.lease.grant_age_ms(), None);
    worker.stop().await;
}

#[tokio::test]
async fn a_false_term_does_not_count_after_a_rotation_of_the_authority() {
    let authority = || Authority::new("c", SystemTime::now()).expect("an authority is created");
    let members = Members::new(&authority());
    let mut worker = Worker::with_certificates(members.clone()).await;
    let mut session = worker.session().await;
    assert_eq!(session.hello().await.term, 0);
    session.welcome(u64::MAX).await;
    session.heartbeat().await;
    members.trust_only(&authority());
    // The manager's certificate is not valid any more, so its open session ends.
    session.wait_until_closed(u64::MAX).await;
    let mut session = worker.session().await;
    assert_eq!(session.hello().await.term, 0, "managers would refuse a worker with a higher term than theirs");
    session.welcome(7).await;
    session.heartbeat().await;
    worker.stop().await;
}

#[tokio::test]
async fn a_gap_in_the_assignments_ends_the_session() {
    let mut worker = Worker::start().await;
    let changes =
        |sequence| manager_message::Message::Changes(v1::AssignmentChanges { sequence, ..Default::default() });
    let mut session = worker.session().await;
    session.welcome(1).await;
    session.send(1, manager_message::Message::Assignments(v1::Assignments { sequence: 1, ..Default::default() })).await;
    session.send(1, changes(2)).await;
    session.send(1, changes(3)).await;
    session.heartbeat().await;
    session.send(1, changes(5)).await;
    session.wait_until_closed(1).await;
    worker.session().await;
    worker.stop().await;
}

fn meta() -> TaskMeta {
    TaskMeta { stop_grace_ms: 0, ..samples::meta(1) }
}

/// Returns the record of a running task.
fn running_record() -> TaskRecord {
    let mut record = TaskRecord::new(meta(), 1);
    record.mark_started("container".into(), 2);
    record.state = TaskState::Running;
    record
}

#[tokio::test]
async fn a_worker_without_a_lease_claims_only_tasks_that_were_found_running() {
    let record = running_record();
    let task = record.meta.task.to_string();
    let mut worker = Worker::with_journal(vec![record]).await;
    let mut session = worker.session().await;
    let hello = session.hello().await;
    assert_eq!((hello.tasks.len(), hello.stopping), (1, vec![task.clone()]), "the machine may have been rebooted");
    assert_eq!(hello.unverified, [task], "the runtime did not answer");
    session.welcome(1).await;
    let heartbeat = session.heartbeat().await;
    session.grant(1, heartbeat).await;
    worker.until_leased().await;
    drop(session);
    // Within its lease the worker's tasks have not been replaced, so the runtimes are not asked.
    let hello = worker.session().await.hello().await;
    assert_eq!((hello.tasks.len(), hello.stopping.len(), hello.unverified.len()), (1, 0, 0));
    worker.stop().await;
}

#[tokio::test]
async fn a_running_task_is_claimed_although_its_runtime_cannot_list_the_others() {
    let mut other = running_record();
    other.meta = TaskMeta { stop_grace_ms: 0, ..samples::meta(2) };
    let unknown = other.meta.task.to_string();
    let runtime = Arc::new(FakeRuntime { running: vec![meta().task].into(), ..FakeRuntime::default() });
    let mut worker = Worker::with_runtime(runtime, vec![running_record(), other]).await;
    let hello = worker.session().await.hello().await;
    assert_eq!((hello.tasks.len(), hello.stopping, hello.unverified), (2, vec![unknown.clone()], vec![unknown]));
    worker.stop().await;
}

#[tokio::test]
async fn each_log_stream_has_a_connection_of_its_own() {
    let mut worker = Worker::start().await;
    let session = worker.session().await;
    session.welcome(1).await;
    let mut connections = vec![session.from];
    for number in 0..3 {
        let wanted = v1::LogsWanted {
            stream_id: format!("stream{number}"),
            task_id: TaskId::from_bits(7).to_string(),
            ..v1::LogsWanted::default()
        };
        session.send(1, manager_message::Message::Logs(wanted)).await;
        let opened = tokio::time::timeout(TIMEOUT, worker.arrivals.log_streams.recv()).await;
        connections.push(opened.expect("in time").expect("the leader runs"));
    }
    connections.sort_unstable();
    connections.dedup();
    assert_eq!(connections.len(), 4, "an unread stream must not block the others: {connections:?}");
    worker.stop().await;
}

#[tokio::test]
async fn the_agent_of_a_removed_node_waits_for_its_tasks_without_a_limit() {
    let runtime = Arc::new(FakeRuntime::default());
    let mut worker = Worker::with_runtime(runtime.clone(), vec![running_record()]).await;
    worker.session().await.reject_removed().await;
    tokio::time::timeout(TIMEOUT, runtime.stop_requested.notified()).await.expect("the task is asked to stop");
    tokio::time::pause();
    let hour = Duration::from_secs(3_600);
    let removed = tokio::time::timeout(hour, worker.node_removed.notified()).await;
    assert!(removed.is_err(), "if the agent ended now, nobody would stop its task");
    runtime.may_end.notify_one();
    tokio::time::timeout(hour, worker.node_removed.notified()).await.expect("no task runs any more");
    tokio::time::resume();
    worker.stop().await;
}

#[tokio::test]
async fn a_task_starts_only_after_the_end_of_a_given_up_task_of_its_slot() {
    let runtime = Arc::new(FakeRuntime::default());
    let mut worker = Worker::with_runtime(runtime.clone(), vec![running_record()]).await;
    let [given_up, of_its_slot, of_another_slot] = [1, 2, 3].map(|bits| TaskId::from_bits(bits).to_string());
    let assignment = |task_id: &str, slot| v1::Assignment {
        task_id: task_id.into(),
        service_id: meta().service_id.to_string(),
        service: meta().service,
        slot,
        desired: "running".into(),
        spec: Some(ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..ServiceSpec::default() }.into()),
        ..Default::default()
    };
    let tasks = vec![assignment(&of_its_slot, 1), assignment(&of_another_slot, 2)];
    let mut session = worker.session().await;
    session.welcome(1).await;
    let assignments = v1::Assignments { sequence: 1, tasks, ..Default::default() };
    session.send(1, manager_message::Message::Assignments(assignments)).await;
    let mut reports: Vec<v1::TaskReport> = Vec::new();
    while !reports.iter().any(|report| report.task_id == of_its_slot) {
        let worker_message::Message::Reports(batch) = session.receive().await.expect("the session is open") else {
            // Keeps the leader from seeming silent.
            session.send(1, manager_message::Message::Ack(v1::ReportsAck { sequence: 0 })).await;
            continue;
        };
        session.send(1, manager_message::Message::Ack(v1::ReportsAck { sequence: batch.sequence })).await;
        reports.extend(batch.reports);
        // The fake runtime starts nothing.
        if reports.iter().any(|report| report.task_id == of_another_slot && report.state == "failed") {
            runtime.may_end.notify_one();
        }
    }
    assert!(reports.iter().any(|report| report.task_id == given_up && report.state == "stopped"), "{reports:?}");
    worker.stop().await;
}

#[tokio::test]
async fn a_worker_stops_orphaned_containers_and_leaves_those_of_other_nodes_alone() {
    let runtime = Arc::new(FakeRuntime::default());
    *runtime.foreign.lock().expect("not poisoned") = vec![
        foreign("orphan-leased", OnDisconnect::Stop),
        foreign("orphan-kept", OnDisconnect::Keep),
        foreign("of-another-node", OnDisconnect::Keep),
    ];
    let stopped = stopped_orphans(runtime, 2).await;
    let expected = [("orphan-leased", Duration::ZERO), ("orphan-kept", Duration::from_secs(7))];
    assert_eq!(stopped, expected.map(|(id, grace)| (id.to_owned(), grace)));
}

#[tokio::test]
async fn an_orphan_is_found_among_more_containers_than_a_request_may_contain() {
    let runtime = Arc::new(FakeRuntime::default());
    let needed = (0..1_000).map(|n| foreign(&format!("of-another-node-{n}"), OnDisconnect::Keep));
    let orphan = foreign("orphan", OnDisconnect::Stop);
    *runtime.foreign.lock().expect("not poisoned") = needed.chain([orphan]).collect();
    assert_eq!(stopped_orphans(runtime, 1).await, [("orphan".to_owned(), Duration::ZERO)]);
}

fn foreign(id: &str, on_disconnect: OnDisconnect) -> ForeignContainer {
    ForeignContainer {
        container_id: id.into(),
        node: NodeId::from_bits(9),
        meta: TaskMeta { on_disconnect, stop_grace_ms: 7_000, ..meta() },
        is_unattended: true,
    }
}

/// Runs a worker until it has stopped `count` containers. Returns their ids and grace periods.
async fn stopped_orphans(runtime: Arc<FakeRuntime>, count: usize) -> Vec<(String, Duration)> {
    let mut worker = Worker::with_runtime(runtime.clone(), Vec::new()).await;
    let mut session = worker.session().await;
    session.welcome(1).await;
    let stopped = || runtime.stopped.lock().expect("not poisoned").clone();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while stopped().len() < count {
        assert!(tokio::time::Instant::now() < deadline, "only these were stopped: {:?}", stopped());
        let heartbeat = session.heartbeat().await;
        session.grant(1, heartbeat).await;
    }
    worker.stop().await;
    stopped()
}
