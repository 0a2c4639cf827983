//! The life of a task with a health check, on a fake runtime and a paused clock.

mod fake_runtime;
mod restarts;

use goat_core::agent::plan::StopReason;
use goat_core::model::{HealthProbe, NodeId, ServiceSpec};
use parking_lot::Mutex;

use super::*;
use crate::fence::FenceList;
use crate::lease::Lease;
use crate::task::TaskMeta;
use crate::task::samples::{health_check, meta, request};
use crate::task_files::TaskFiles;
use fake_runtime::{FakeRuntime, STARTED_MS};

/// An actor's surroundings.
struct Harness {
    runtime: Arc<FakeRuntime>,
    journal: Journal,
    desired_action: watch::Sender<DesiredAction>,
    exit: watch::Sender<Option<Exit>>,
    updates: mpsc::Receiver<TaskRecord>,
    _dir: tempfile::TempDir,
}

/// Three failures in a row are too many; the first failure that counts comes a second after the start.
fn meta_with_health_check() -> TaskMeta {
    let probe = HealthProbe::Command { argv: vec!["check".into()] };
    let health = health_check(probe);
    TaskMeta { health: Some(health), ..meta(1) }
}

/// `adopted`: the state in which an earlier agent left the task; `None` for a new task.
fn harness(adopted: Option<TaskState>, probes: &str, stops_within_ms: u64) -> (Harness, Actor) {
    let dir = tempfile::tempdir().expect("a directory");
    let journal = Journal::new(dir.path());
    journal.load().expect("created");
    let probes = Mutex::new(probes.chars().collect());
    let runtime = Arc::new(FakeRuntime { probes, stops_within_ms, ..FakeRuntime::default() });
    let (desired_action, exit) = (watch::Sender::new(DesiredAction::Run), watch::Sender::new(None));
    let (updates_tx, updates) = mpsc::channel(64);
    let mut record = TaskRecord::new(meta_with_health_check(), 1);
    if let Some(state) = adopted {
        record.mark_started("c".into(), clock::now_ms());
        record.state = state;
    }
    let request = StartRequest { meta: meta_with_health_check(), ..request(1, ServiceSpec::default()) };
    let lease = Arc::new(Lease::open(dir.path()).expect("opened"));
    let (files, fence) =
        (TaskFiles::without_managers(NodeId::from_bits(1)), FenceList::open(dir.path()).expect("opened"));
    let fencing = crate::reconciler::Fencing { fence, lease, has_watchdog: watch::channel(true).1 };
    let actor = Actor {
        record,
        request: adopted.is_none().then_some(request),
        runtime: runtime.clone(),
        stages: Stages::new(runtime.clone(), files, Default::default(), fencing.clone(), Arc::default()),
        concurrency: ConcurrencyLimits::new(1),
        journal: journal.clone(),
        fencing,
        meters: Arc::default(),
        desired_action: desired_action.subscribe(),
        is_held: watch::channel(false).1,
        exit: exit.subscribe(),
        updates: updates_tx,
        may_be_running: false,
        may_be_oom_killed: false,
        may_load_long: false,
    };
    (Harness { runtime, journal, desired_action, exit, updates, _dir: dir }, actor)
}

impl Harness {
    /// Everything that was published. The last record must be in the journal.
    async fn published(mut self) -> Vec<TaskRecord> {
        let mut published = Vec::new();
        while let Some(record) = self.updates.recv().await {
            published.push(record);
        }
        assert_eq!(self.journal.load().expect("it can be read").last(), published.last());
        published
    }

    /// Runs the actor to its end, and calls `interrupt` as soon as a call of the runtime hangs.
    async fn run_interrupted(&self, actor: Actor, interrupt: impl FnOnce(&Self)) {
        let interrupted = async {
            self.runtime.hangs.subscribe().wait_for(|hangs| *hangs).await.expect("the runtime lives");
            interrupt(self);
        };
        let both = async { tokio::join!(actor.run(), interrupted) };
        tokio::time::timeout(Duration::from_secs(60), both).await.expect("the actor ends");
    }

    fn request_stop(&self) {
        self.desired_action.send_replace(DesiredAction::Stop { reason: StopReason::Requested, grace_ms: 10_000 });
    }

    fn report_exit(&self, code: i32) {
        self.exit.send_replace(Some(Exit { code: Some(code), at_ms: 99, ..Exit::default() }));
    }
}

fn states(published: &[TaskRecord]) -> Vec<&str> {
    published.iter().map(|record| record.state.as_str()).collect()
}

fn reason(published: &[TaskRecord]) -> &str {
    published.last().and_then(|record| record.reason.as_deref()).unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn a_task_with_a_health_check_is_starting_until_a_probe_passes() {
    let (harness, actor) = harness(None, "--+", 10_000);
    harness.run_interrupted(actor, |harness| harness.report_exit(0)).await;
    let published = harness.published().await;
    assert_eq!(states(&published), ["starting", "starting", "running", "complete"]);
    assert_eq!(published[1].container_id.as_deref(), Some("c"), "the container is published before the task is ready");
    assert_eq!((published[2].at_ms, published[3].at_ms), (STARTED_MS, 99));
}

#[tokio::test(start_paused = true)]
async fn a_task_that_never_becomes_ready_is_stopped_with_its_grace_period_and_fails() {
    // The task started long ago, so every failure counts.
    let (harness, actor) = harness(None, "-?--", 10_000);
    let runtime = harness.runtime.clone();
    actor.run().await;
    let published = harness.published().await;
    assert_eq!(states(&published), ["starting", "starting", "failed"]);
    assert_eq!((reason(&published), published[2].exit_code), ("never-ready", Some(143)));
    let problem = "its health check failed 3 times in a row, last error: the command ended with exit code 1: output";
    assert_eq!(published[2].error.as_deref(), Some(problem));
    assert_eq!(*runtime.stops.borrow(), [10_000]);
}

#[tokio::test(start_paused = true)]
async fn a_ready_task_that_fails_too_often_in_a_row_is_unhealthy() {
    let (harness, actor) = harness(None, "+--+---", 10_000);
    actor.run().await;
    let published = harness.published().await;
    assert_eq!(states(&published), ["starting", "starting", "running", "failed"]);
    assert_eq!(reason(&published), "unhealthy");
}

#[tokio::test(start_paused = true)]
async fn an_adopted_task_continues_from_its_state() {
    for (state, probes, expected_states, expected_reason) in [
        (TaskState::Starting, "-+---", ["running", "failed"].as_slice(), "unhealthy"),
        (TaskState::Running, "+---", ["failed"].as_slice(), "unhealthy"),
        (TaskState::Running, "---", ["failed"].as_slice(), "unhealthy"),
    ] {
        let (harness, actor) = harness(Some(state), probes, 10_000);
        actor.run().await;
        let published = harness.published().await;
        assert_eq!(
            (states(&published).as_slice(), reason(&published)),
            (expected_states, expected_reason),
            "{state:?} {probes}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_request_and_an_exit_do_not_wait_for_a_hanging_probe() {
    let (waiting, actor) = harness(None, "", 10_000);
    waiting.run_interrupted(actor, Harness::request_stop).await;
    let published = waiting.published().await;
    assert_eq!((states(&published), reason(&published)), (vec!["starting", "starting", "stopped"], "stop-requested"));

    let (waiting, actor) = harness(None, "", 10_000);
    waiting.run_interrupted(actor, |harness| harness.report_exit(3)).await;
    let published = waiting.published().await;
    assert_eq!((states(&published), reason(&published)), (vec!["starting", "starting", "failed"], "exit"));
}

#[tokio::test(start_paused = true)]
async fn a_stop_request_does_not_wait_for_the_creation_of_a_container() {
    let (waiting, actor) = harness(None, "", 10_000);
    *waiting.runtime.hangs_in_create.lock() = true;
    waiting.run_interrupted(actor, Harness::request_stop).await;
    let published = waiting.published().await;
    assert_eq!((states(&published), reason(&published)), (vec!["stopped"], "stop-requested"));
}

#[tokio::test(start_paused = true)]
async fn an_expired_lease_shortens_the_stop_of_an_unhealthy_task() {
    let (harness, actor) = harness(Some(TaskState::Running), "---", 500);
    let lease = async {
        let mut stops = harness.runtime.stops.subscribe();
        stops.wait_for(|stops| !stops.is_empty()).await.expect("the runtime lives");
        // The same grace period changes nothing, a shorter one does.
        harness.request_stop();
        tokio::task::yield_now().await;
        harness.desired_action.send_replace(DesiredAction::Stop { reason: StopReason::LeaseExpired, grace_ms: 500 });
    };
    tokio::join!(actor.run(), lease);
    assert_eq!(*harness.runtime.stops.borrow(), [10_000, 500]);
    let published = harness.published().await;
    assert_eq!((states(&published), reason(&published)), (vec!["stopped"], "lease-expired"));
}
