//! Watches the daemon: its event stream; listings, since events can be missed; and pings, since a daemon that hangs or
//! is shutting down keeps its streams open.
//!
//! ```text
//! down --answers--> up: events since shortly before, a listing immediately, then every 10 s and after each outage
//!  ^                 |
//!  |                 +-- a ping fails: down, then up again; the streams and their events continue
//!  +-- stream ends --+
//! ```
//! A daemon that is shutting down refuses connections immediately and then stops its containers, unless live-restore is
//! enabled. A daemon that was killed stops them when it comes back. In both cases the daemon is the cause, not the
//! task, and the exit is reported as such: see `runtime_down_failure`.

mod container_events;
mod restart_stops;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bollard::models::EventMessage;
use bollard::{Docker, query_parameters as query};
use futures::StreamExt;
use goat_core::model::Driver;
use goat_system::backoff::Backoff;
use goat_system::clock;
use tokio::sync::{Notify, mpsc};
use tracing::{debug, warn};

use super::super::{Error, Event, ObservedState, ObservedTask, Runtime};
use super::DockerRuntime;
use super::container::{labels, settings};
use super::daemon::daemon_info::has_live_restore;
use super::daemon::timeouts;
use super::daemon::unseen_restart::{self, DAEMON_RESTARTED, attribute_to_daemon, runtime_down_failure};
use crate::task::Exit;
use container_events::{ContainerAction, ContainerEvent, EventHistory};
use restart_stops::RestartStops;

const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which networks are listed, which a deadlocked daemon cannot do although it answers pings (moby/moby#46661).
const DEADLOCK_INTERVAL: Duration = Duration::from_secs(10);
const DEADLOCKED: &str = "the daemon answers pings, but does not list its networks: it hangs; restart Docker";
const BACKOFF: Backoff = Backoff::new(100, 2_000);
/// Also request events from this long before the stream was opened. Events may be handled twice.
const EVENTS_OVERLAP_S: u64 = 2;

type Events = mpsc::Sender<(Driver, Event)>;

/// The receiver of the events was dropped.
struct ReceiverClosed;

pub(super) async fn watch(runtime: &DockerRuntime, events: Events) {
    let mut backoff = BACKOFF;
    let mut was_down = false;
    loop {
        let result = watch_connection(runtime, &events, was_down).await;
        runtime.outage.set_connected(false);
        let problem = match result {
            Ok(Some(problem)) => {
                // The daemon was up and went away; it may be back soon.
                backoff = BACKOFF;
                problem
            }
            Ok(None) => return,
            Err(error) => error.to_string(),
        };
        was_down = true;
        runtime.outage.set_responding(false);
        if send_event(&events, Event::Down { problem }).await.is_err() {
            return;
        }
        backoff.wait().await;
    }
}

async fn send_event(events: &Events, event: Event) -> Result<(), ReceiverClosed> {
    events.send((Driver::Docker, event)).await.map_err(|_| ReceiverClosed)
}

/// Sends events until the connection is lost, and returns the reason. `None` if the receiver was dropped.
async fn watch_connection(runtime: &DockerRuntime, events: &Events, was_down: bool) -> Result<Option<String>, Error> {
    runtime.ping().await?;
    let client = runtime.client()?;
    let stops_containers = was_down && !has_live_restore(&client).await?;
    let restart_stops = RestartStops::until(stops_containers.then(clock::now_ms));
    let (resync, is_shutting_down) = (Notify::new(), AtomicBool::new(false));
    let is_deadlocked = AtomicBool::new(false);
    let connection = Connection { restart_stops, runtime, client, events, resync, is_shutting_down, is_deadlocked };
    runtime.outage.set_connected(true);
    if connection.report_up().await.is_err() {
        return Ok(None);
    }
    let stream_end = tokio::select! {
        stream_end = connection.watch_containers() => stream_end,
        stream_end = connection.watch_images() => stream_end,
        ReceiverClosed = connection.run_resyncs(stops_containers) => None,
        ReceiverClosed = connection.run_pings() => None,
        never = watch_for_deadlock(&connection.client, &connection.is_deadlocked) => match never {},
    };
    Ok(stream_end)
}

async fn watch_for_deadlock(client: &Docker, is_deadlocked: &AtomicBool) -> std::convert::Infallible {
    loop {
        if !is_deadlocked.load(Ordering::Relaxed) {
            tokio::time::sleep(DEADLOCK_INTERVAL).await;
        }
        let listing = tokio::time::timeout(timeouts::LIST, client.list_networks(None::<query::ListNetworksOptions>));
        is_deadlocked.store(listing.await.is_err(), Ordering::Relaxed);
    }
}

/// One connection to the daemon.
struct Connection<'a> {
    restart_stops: RestartStops,
    runtime: &'a DockerRuntime,
    client: Docker,
    events: &'a Events,
    /// Requests a listing immediately.
    resync: Notify,
    /// The daemon reported an exit and did not answer a ping right after it.
    is_shutting_down: AtomicBool,
    is_deadlocked: AtomicBool,
}

impl Connection<'_> {
    async fn report_up(&self) -> Result<(), ReceiverClosed> {
        self.runtime.outage.set_responding(true);
        self.is_shutting_down.store(false, Ordering::Relaxed);
        self.resync.notify_one();
        send_event(self.events, Event::Up).await
    }

    async fn report_down(&self, problem: String) -> Result<(), ReceiverClosed> {
        self.runtime.outage.set_responding(false);
        send_event(self.events, Event::Down { problem }).await
    }

    async fn run_pings(&self) -> ReceiverClosed {
        loop {
            tokio::time::sleep(PING_INTERVAL).await;
            let sent = match self.runtime.ping_daemon().await {
                Ok(()) if self.is_deadlocked.load(Ordering::Relaxed) => self.report_down(DEADLOCKED.into()).await,
                Ok(()) if self.runtime.outage.is_responding() => Ok(()),
                Ok(()) => self.report_up().await,
                Err(error) => self.report_down(error.to_string()).await,
            };
            if sent.is_err() {
                return ReceiverClosed;
            }
        }
    }

    fn stream(
        &self,
        filters: HashMap<&str, Vec<String>>,
    ) -> impl futures::Stream<Item = Result<EventMessage, bollard::errors::Error>> + Unpin {
        let since = (clock::now_ms() / 1_000).saturating_sub(EVENTS_OVERLAP_S).to_string();
        let options = query::EventsOptionsBuilder::default().since(&since).filters(&filters).build();
        self.client.events(Some(options)).boxed()
    }

    async fn watch_containers(&self) -> Option<String> {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let filters = HashMap::from([
            ("type", names(&["container"])),
            ("event", names(&ContainerAction::NAMES)),
            ("label", vec![labels::node_filter(self.runtime.node)]),
        ]);
        let mut stream = self.stream(filters);
        let mut history = EventHistory::default();
        loop {
            match stream.next().await {
                Some(Ok(message)) => {
                    if let Some(event) = ContainerEvent::read(message) {
                        self.handle_event(&mut history, event).await.ok()?;
                    }
                }
                end => return stream_end(end.and_then(Result::err)),
            }
        }
    }

    async fn handle_event(&self, history: &mut EventHistory, event: ContainerEvent) -> Result<(), ReceiverClosed> {
        let ContainerEvent { task, container_id, action, at_ms } = event;
        match action {
            ContainerAction::Die { code } => {
                self.runtime.followers.container_ended();
                // Docker refuses to update a container that is just ending, and would apply its restart policy later.
                if history.is_unrestored(&container_id) {
                    self.restore_settings(&container_id).await;
                }
                let mut exit = history.take_exit(&container_id, code, at_ms);
                exit.is_oom |= self.runtime.oom_kills.contains(&container_id);
                let exit = self.classify_exit(&container_id, exit).await?;
                send_event(self.events, Event::Exited { task, container_id: Some(container_id), exit }).await
            }
            ContainerAction::Start => {
                history.remove(&container_id);
                self.restart_stops.record_start(&container_id);
                send_event(self.events, Event::Started { task, container_id }).await
            }
            ContainerAction::Update => {
                if !self.restore_settings(&container_id).await {
                    history.record(container_id, &ContainerAction::Update, at_ms);
                }
                Ok(())
            }
            action => {
                if action == ContainerAction::OutOfMemory {
                    warn!(task_id = %task, container_id, "memory ran out, and a process of the task was killed");
                }
                history.record(container_id, &action, at_ms);
                Ok(())
            }
        }
    }

    /// Returns whether the container has its own settings again.
    async fn restore_settings(&self, container_id: &str) -> bool {
        let restored = settings::restore_settings(self.runtime, container_id).await;
        restored
            .inspect_err(
                |error| warn!(container_id, %error, "the settings of an updated container could not be checked"),
            )
            .is_ok()
    }

    /// Determines whether the daemon caused an exit: if it does not answer any more, it is shutting down. A daemon that
    /// hung and continues reports missed exits too, but answers.
    async fn classify_exit(&self, container_id: &str, exit: Exit) -> Result<Exit, ReceiverClosed> {
        if self.restart_stops.take_end(container_id, exit.at_ms) {
            return Ok(Exit { failure: runtime_down_failure(DAEMON_RESTARTED), ..exit });
        }
        if !self.is_shutting_down.load(Ordering::Relaxed) {
            match self.runtime.ping_daemon().await {
                Ok(()) => return Ok(exit),
                Err(error) => {
                    self.is_shutting_down.store(true, Ordering::Relaxed);
                    self.report_down(error.to_string()).await?;
                }
            }
        }
        Ok(Exit { failure: runtime_down_failure("the Docker daemon was shutting down"), ..exit })
    }

    async fn watch_images(&self) -> Option<String> {
        let mut stream = self.stream(HashMap::from([("type", vec!["image".to_owned()])]));
        loop {
            match stream.next().await {
                Some(Ok(_)) => send_event(self.events, Event::ImagesChanged).await.ok()?,
                end => return stream_end(end.and_then(Result::err)),
            }
        }
    }

    /// `stops_containers`: whether containers that have ended by the first listing were stopped by the daemon when it
    /// came back.
    async fn run_resyncs(&self, mut stops_containers: bool) -> ReceiverClosed {
        let mut is_daemon_saved = false;
        loop {
            // A failed listing does not mean that the daemon is down; pings and streams detect that.
            let _ = tokio::time::timeout(RESYNC_INTERVAL, self.resync.notified()).await;
            self.runtime.oom_kills.read_new_records();
            if !self.runtime.outage.is_responding() {
                continue;
            }
            let requested_at = Instant::now();
            match self.runtime.list().await {
                Ok(mut observed) => {
                    debug!(containers = observed.len(), "listed containers");
                    self.confirm_started(&observed).await;
                    if std::mem::take(&mut stops_containers) {
                        observed.iter_mut().for_each(attribute_to_daemon);
                    }
                    if send_event(self.events, Event::Resync { requested_at, observed }).await.is_err() {
                        return ReceiverClosed;
                    }
                    is_daemon_saved = is_daemon_saved || unseen_restart::save_daemon_process(self.runtime).await;
                }
                Err(error) => warn!(%error, "containers could not be listed"),
            }
        }
    }

    async fn confirm_started(&self, observed: &[ObservedTask]) {
        let mut running = Vec::new();
        for container in observed.iter().filter(|observed| observed.state != ObservedState::Created) {
            self.runtime.outage.start_settled(&container.container_id);
            if matches!(container.state, ObservedState::Running { .. }) {
                running.push(container.container_id.clone());
            }
        }
        self.runtime.outage.visibility.confirm_visible(running).await;
    }
}

fn stream_end(error: Option<bollard::errors::Error>) -> Option<String> {
    Some(error.map_or_else(|| "the event stream ended".into(), |error| format!("the event stream failed: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::samples::meta;

    #[test]
    fn a_container_that_a_restarted_daemon_stopped_failed_because_of_the_runtime() {
        let observed = |state| ObservedTask { meta: meta(1), container_id: "c".into(), state };
        let mut ended = observed(ObservedState::Ended(None));
        attribute_to_daemon(&mut ended);
        let ObservedState::Ended(Some(exit)) = ended.state else { panic!("ended") };
        assert_eq!(exit.failure.expect("there is a reason").0, "runtime-down");
        let state = ObservedState::Running { started_at_ms: 1, is_paused: false };
        let mut running = observed(state.clone());
        attribute_to_daemon(&mut running);
        assert_eq!(running, observed(state));
    }

    #[tokio::test(start_paused = true)]
    async fn a_daemon_that_does_not_list_its_networks_counts_as_deadlocked_within_a_minute() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("docker.sock");
        let _silent = tokio::net::UnixListener::bind(&socket).expect("bound");
        let runtime =
            DockerRuntime::new(goat_core::model::NodeId::from_bits(1), socket.to_str().expect("text"), dir.path());
        let (client, is_deadlocked) = (runtime.client().expect("the socket exists"), AtomicBool::new(false));
        let _ = tokio::time::timeout(Duration::from_secs(60), watch_for_deadlock(&client, &is_deadlocked)).await;
        assert!(is_deadlocked.into_inner());
    }
}
