//! The data of pages, one function for each request to the managers. Lists are read without asking the leader, from the manager
//! that reported the change, so they stay available while no manager leads.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use goat_core::model::access::Grant;
use goat_proto::v1::{self, ReadOptions};

use super::cache::{Loaded, Pace};
use super::location::Location;
use super::shared_state::Dashboard;
use super::test_cluster::TestStatus;
use crate::client::{AccessClient, Client, Control};
use crate::cmd::{clients, last_output, stats};
use crate::describe::task_name;
use crate::exit::Failure;
use crate::rows::name_of;

/// For answers that follow from the replicated state.
const LIVE: Pace = Pace { min_pause: Duration::from_millis(50), max_age: Duration::from_secs(10) };
/// Long lists are loaded less often, however fast the managers answer.
const PAUSE_PER_THOUSAND_ROWS: Duration = Duration::from_millis(1_500);
/// For answers for which a manager asks others.
const POLLED: Pace = Pace { min_pause: Duration::from_secs(1), max_age: Duration::from_secs(2) };
const PREDICTED: Pace = Pace { min_pause: Duration::from_secs(2), max_age: Duration::from_secs(30) };
const STALE: Option<ReadOptions> = Some(ReadOptions { stale: true });

/// The tasks of a service whose output and use of resources are shown. Each one is a stream from its worker.
pub const MAX_SAMPLED_TASKS: usize = 8;
const LOG_LINES: u32 = 40;
const MAX_LOG_BYTES: usize = 64 << 10;
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_EVENTS: u32 = 1_000;
pub const AUDIT_ENTRIES: u32 = 100;

/// The user, as the managers know it.
#[derive(Debug)]
pub struct User {
    pub name: String,
    pub grant: Grant,
}

/// A line of a task's output.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogLine {
    pub time: String,
    pub task: String,
    pub text: String,
}

/// One rendering of a page.
#[derive(Debug)]
pub struct View<'a> {
    pub dashboard: &'a Rc<Dashboard>,
    pub at: &'a Location,
    /// Whether data is missing that comes quickly.
    pub is_waiting: Cell<bool>,
}

impl View<'_> {
    /// Returns an answer for which the first view does not wait.
    fn slow<T: 'static>(
        &self,
        key: String,
        pace: Pace,
        load: impl AsyncFnOnce(&Client) -> Result<T, Failure> + 'static,
    ) -> Loaded<T> {
        let dashboard = self.dashboard.clone();
        self.dashboard.cache.get(key, pace, async move { load(&dashboard.reader).await })
    }

    fn quick<T: 'static>(
        &self,
        key: String,
        load: impl AsyncFnOnce(&Client) -> Result<T, Failure> + 'static,
    ) -> Loaded<T> {
        self.awaited(key, LIVE, load)
    }

    fn list<T: 'static>(
        &self,
        key: &str,
        load: impl AsyncFnOnce(&Client) -> Result<Vec<T>, Failure> + 'static,
    ) -> Loaded<Vec<T>> {
        let rows = self.dashboard.cache.peek::<Vec<T>>(key).map_or(0, |rows| rows.len());
        let min_pause = LIVE.min_pause.max(PAUSE_PER_THOUSAND_ROWS.mul_f64(rows as f64 / 1_000.0));
        self.awaited(key.into(), Pace { min_pause, ..LIVE }, load)
    }

    /// Returns an answer for which the first view waits.
    fn awaited<T: 'static>(
        &self,
        key: String,
        pace: Pace,
        load: impl AsyncFnOnce(&Client) -> Result<T, Failure> + 'static,
    ) -> Loaded<T> {
        let loaded = self.slow(key, pace, load);
        self.is_waiting.set(self.is_waiting.get() || !loaded.is_settled);
        loaded
    }

    pub fn user(&self) -> Loaded<User> {
        self.quick("user".into(), async |client| {
            let reply = clients::identify(client).await?;
            Ok(User { name: reply.name, grant: clients::known_grant(reply.grant) })
        })
    }

    /// Returns the user's grant; that of a viewer while it is not known.
    pub fn grant(&self) -> Grant {
        self.user().value.map_or_else(Grant::viewer, |user| user.grant.clone())
    }

    pub fn status(&self) -> Loaded<v1::Status> {
        let request = v1::GetStatusRequest { read: STALE };
        self.slow("status".into(), POLLED, async move |client| client.unary(request, Control::get_status).await)
    }

    pub fn peers(&self) -> Loaded<Vec<v1::Peer>> {
        self.slow("peers".into(), POLLED, async |client| client.list_peers().await)
    }

    /// Ordered by name, with `w2` before `w10`.
    pub fn nodes(&self) -> Loaded<Vec<v1::Node>> {
        self.list("nodes", async |client| {
            let mut nodes = client.list_nodes(STALE).await?.nodes;
            nodes.sort_by_cached_key(|node| {
                let stem = node.name.trim_end_matches(|last: char| last.is_ascii_digit());
                (stem.to_owned(), node.name.len(), node.name.clone())
            });
            Ok(nodes)
        })
    }

    /// Ordered by name.
    pub fn services(&self) -> Loaded<Vec<v1::Service>> {
        self.list("services", async |client| {
            let mut services = client.list_services(STALE).await?.services;
            services.sort_by(|a, b| name_of(a).cmp(name_of(b)));
            Ok(services)
        })
    }

    pub fn service(&self, name: &str) -> Loaded<v1::Service> {
        let request = v1::GetServiceRequest { read: STALE, reference: name.into() };
        self.quick(format!("service {name}"), async |client| client.unary(request, Control::get_service).await)
    }

    /// Returns the first page of the tasks of a service with their history, of a node, or of all.
    pub fn tasks(&self, service: &str, node: &str) -> Loaded<v1::ListTasksReply> {
        let all = !service.is_empty();
        let request =
            v1::ListTasksRequest { read: STALE, service: service.into(), node: node.into(), all, page: String::new() };
        self.quick(format!("tasks {service}/{node}"), async |client| {
            let mut reply = client.unary(request, Control::list_tasks).await?;
            reply.tasks.sort_by(|a, b| (&a.service, a.slot, b.attempt).cmp(&(&b.service, b.slot, a.attempt)));
            Ok(reply)
        })
    }

    pub fn revisions(&self, service: &str) -> Loaded<v1::ListRevisionsReply> {
        let request = v1::ListRevisionsRequest { read: STALE, reference: service.into() };
        self.quick(format!("revisions {service}"), async |client| client.unary(request, Control::list_revisions).await)
    }

    pub fn runs(&self, job: &str) -> Loaded<v1::ListRunsReply> {
        let request = v1::ListRunsRequest { read: STALE, reference: job.into() };
        self.quick(format!("runs {job}"), async |client| client.unary(request, Control::list_runs).await)
    }

    pub fn volumes(&self) -> Loaded<(Vec<v1::Volume>, Vec<v1::VolumeBackups>)> {
        self.quick("volumes".into(), async |client| {
            Ok((client.list_volumes().await?, client.list_backup_settings().await?.volumes))
        })
    }

    pub fn routes(&self) -> Loaded<v1::ListRoutesReply> {
        self.quick("routes".into(), async |client| client.list_routes().await)
    }

    pub fn events(&self) -> Loaded<Vec<v1::Event>> {
        self.list("events", async |client| {
            let request = v1::WatchEventsRequest { tail: Some(MAX_EVENTS), ..Default::default() };
            let mut stream = client.stream(request, Control::watch_events).await?;
            let mut events = Vec::new();
            while let Some(event) = stream.message().await.map_err(|status| Failure::from_status(&status))? {
                events.push(event);
            }
            Ok(events)
        })
    }

    pub fn audit(&self, request: v1::ListAuditRequest) -> Loaded<v1::ListAuditReply> {
        self.quick(format!("audit {request:?}"), async move |client| {
            let request = v1::ListAuditRequest { tail: Some(AUDIT_ENTRIES), ..request };
            client.unary(request, AccessClient::list_audit).await
        })
    }

    pub fn what_if(&self, machine: &str) -> Loaded<v1::WhatIfReply> {
        let request = v1::WhatIfRequest { machines: vec![machine.into()], ..Default::default() };
        self.slow(format!("what-if {machine}"), PREDICTED, async |client| client.what_if(request).await)
    }

    /// Returns the use of resources by the ids of tasks. A task that cannot be measured is left out.
    pub fn usage(&self, service: &str, tasks: Vec<v1::Task>) -> Loaded<BTreeMap<String, v1::TaskUsage>> {
        self.slow(format!("usage {service}"), POLLED, async move |client| {
            let measure = async |task: &v1::Task| Some((task.id.clone(), stats::usage_of(client, task).await.ok()?));
            Ok(join_all(tasks.iter().map(measure)).await.into_iter().flatten().collect())
        })
    }

    /// Returns the last lines of these tasks, ordered by time.
    pub fn logs(&self, service: &str, tasks: Vec<v1::Task>) -> Loaded<Vec<LogLine>> {
        self.slow(format!("logs {service}"), POLLED, async move |client| {
            let outputs = join_all(tasks.iter().map(|task| last_lines(client, task))).await;
            let mut lines: Vec<LogLine> = outputs.into_iter().flatten().collect();
            lines.sort_by(|a, b| a.time.cmp(&b.time));
            Ok(lines.split_off(lines.len().saturating_sub(LOG_LINES as usize)))
        })
    }

    /// Returns `None` unless this is the dashboard of a test cluster.
    pub fn test_status(&self) -> Option<Rc<TestStatus>> {
        let cluster = self.dashboard.test_cluster.clone()?;
        self.awaited("test cluster".into(), POLLED, async move |_| cluster.status().await).value
    }
}

/// A task whose worker is gone or has removed its container has none.
async fn last_lines(client: &Client, task: &v1::Task) -> Vec<LogLine> {
    let request = v1::TaskLogsRequest {
        reference: task.id.clone(),
        tail: Some(LOG_LINES),
        timestamps: true,
        ..Default::default()
    };
    let output = last_output::read(client, request, LOG_TIMEOUT, MAX_LOG_BYTES).await;
    let line = |line: &str| {
        let (time, text) = line.split_once(' ').unwrap_or((line, ""));
        LogLine { time: time.into(), task: task_name(task), text: text.into() }
    };
    String::from_utf8_lossy(&output).lines().map(line).collect()
}
