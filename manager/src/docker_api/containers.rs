//! `/containers`: the containers of tasks on all nodes, for reading. Managers know what the tasks' rows contain; they do not ask
//! the nodes.

use std::collections::HashMap;

use bollard_stubs::models as docker;
use goat_core::model::{ServiceSpec, Task, TaskId, TaskState};
use goat_core::state::{Service, State};
use goat_proto::convert::{WireEnum, image_text};
use serde_json::{Value, json};
use tonic::Status;

use super::filters::Filters;
use super::request::Call;
use super::response::{self, ARRAY, Reply, after, page, time, value};
use super::{services, spec, tasks};
use crate::api::lookup::Access;
use crate::raft::Group;

/// Shortest beginning of a container's id that is accepted, as for other ids.
const MIN_ID_CHARS: usize = 6;
const MAX_TASKS_PER_LOCK: usize = 10_000;
/// Go's zero time, which stands for never.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// A task that has a container.
struct Container<'a> {
    id: &'a str,
    name: String,
    task: &'a Task,
    service: &'a Service,
    spec: &'a ServiceSpec,
}

impl<'a> Container<'a> {
    fn of(state: &'a State, task: &'a Task) -> Option<Self> {
        let (id, service) = (task.container_id.as_deref()?, state.service(task.service)?);
        let (name, spec) = (tasks::name_of(state, service, task), state.spec_of(task).unwrap_or(&service.spec));
        Some(Self { id, name, task, service, spec })
    }

    const fn state(&self) -> &'static str {
        if self.task.state.is_terminal() { "exited" } else { "running" }
    }

    /// Returns the labels, with those that Swarm adds.
    fn labels(&self) -> HashMap<String, String> {
        let own = [
            ("node.id", self.task.node.map(|node| node.to_string()).unwrap_or_default()),
            ("service.id", self.service.id.to_string()),
            ("service.name", spec::docker_name(&self.service.spec).to_owned()),
            ("task.id", self.task.id.to_string()),
            ("task.name", self.name.clone()),
        ];
        let own = own.map(|(key, value)| (format!("com.docker.swarm.{key}"), value));
        self.spec.labels.clone().into_iter().chain(own).collect()
    }

    fn is_selected(&self, filters: &Filters) -> bool {
        let labels = if filters.has("label") { self.labels() } else { HashMap::new() };
        filters.begins("id", self.id)
            && filters.any("name", |pattern| matches_name(&self.name, pattern))
            && filters.equals("status", self.state())
            && filters.equals("is-task", "true")
            && filters.labels("label", |key| labels.get(key).map(String::as_str))
    }

    fn summary(&self) -> Value {
        let (task, spec) = (self.task, self.spec);
        let status = match task.state {
            ended if ended.is_terminal() => format!("Exited ({})", task.exit_code.unwrap_or(-1)),
            TaskState::Running => "Up".into(),
            _ => "Up (health: starting)".into(),
        };
        let port = |port: &goat_core::model::Port| docker::PortSummary {
            ip: Some(port.host_ip.map_or("0.0.0.0".into(), |ip| ip.to_string())),
            private_port: port.container_port,
            public_port: Some(port.host_port),
            typ: port.protocol.wire_name().parse().ok(),
        };
        value(&docker::ContainerSummary {
            id: Some(self.id.into()),
            names: Some(vec![format!("/{}", self.name)]),
            image: Some(image_text(spec)),
            command: Some([&spec.command[..], &spec.args].concat().join(" ")),
            created: (task.created_at_ms / 1_000).try_into().ok(),
            ports: Some(task.ports.iter().map(port).collect()),
            labels: Some(self.labels()),
            state: self.state().parse().ok(),
            status: Some(status),
            ..Default::default()
        })
    }

    fn details(&self) -> Value {
        let (task, spec) = (self.task, self.spec);
        let [started_at, finished_at] =
            [task.started_at_ms, task.finished_at_ms].map(|at| at.map_or(NEVER.into(), time));
        let config = docker::ContainerConfig {
            image: Some(image_text(spec)),
            entrypoint: Some(spec.command.clone()),
            cmd: Some(spec.args.clone()),
            env: Some(spec.env.iter().map(|(key, value)| format!("{key}={value}")).collect()),
            labels: Some(self.labels()),
            tty: Some(spec.container.tty),
            user: Some(spec.container.user.clone()),
            working_dir: Some(spec.container.workdir.clone()),
            ..Default::default()
        };
        let state = docker::ContainerState {
            status: self.state().parse().ok(),
            running: Some(!task.state.is_terminal()),
            oom_killed: Some(task.reason.as_deref() == Some("oom-killed")),
            exit_code: Some(task.exit_code.unwrap_or(0).into()),
            error: Some(task.error.clone().unwrap_or_default()),
            started_at: Some(started_at),
            finished_at: Some(finished_at),
            ..Default::default()
        };
        json!({
            "Id": self.id, "Name": format!("/{}", self.name), "Created": time(task.created_at_ms), "Config": config,
            "State": state, "HostConfig": {}, "NetworkSettings": { "Networks": {} },
        })
    }
}

/// Docker's filter is a regular expression. This supports a text, with `^` and `$`.
fn matches_name(name: &str, pattern: &str) -> bool {
    let text = pattern.trim_start_matches('^').trim_start_matches('/').trim_end_matches('$').replace("\\.", ".");
    match (pattern.starts_with('^'), pattern.ends_with('$')) {
        (true, true) => name == text,
        (true, false) => name.starts_with(&text),
        (false, true) => name.ends_with(&text),
        (false, false) => name.contains(&text),
    }
}

/// Returns the task with this name, or the newest one with a container of `SERVICE.SLOT`.
fn find_by_name(state: &State, name: &str) -> Option<TaskId> {
    let (start, last) = name.rsplit_once('.')?;
    if let Some(task) = last.parse().ok().and_then(|id| state.task(id)) {
        return Container::of(state, task).filter(|found| found.name == name).map(|_| task.id);
    }
    let slot = state.slot(services::find(state, start, Access::Read).ok()?.id, last.parse().ok()?);
    slot.iter()
        .rev()
        .copied()
        .find(|id| state.task(*id).is_some_and(|task| task.container_id.is_some() && task.handover.is_none()))
}

/// Returns the task whose container has this name, id or beginning of an id. Examines all tasks for an id.
pub(super) async fn find(group: &Group, reference: &str) -> Result<Task, Status> {
    let missing = || Status::not_found(format!("No such container: {reference}"));
    let mut found = Vec::from_iter(find_by_name(&group.view().read(), reference.trim_start_matches('/')));
    let (mut last, mut has_more) = (None, found.is_empty() && reference.len() >= MIN_ID_CHARS);
    while std::mem::take(&mut has_more) && found.len() < 2 {
        tokio::task::yield_now().await;
        let state = group.view().read();
        for task in state.tasks_in(after(last)).take(MAX_TASKS_PER_LOCK) {
            (last, has_more) = (Some(task.id), true);
            found.extend(task.container_id.as_ref().filter(|id| id.starts_with(reference)).map(|_| task.id));
        }
    }
    match found[..] {
        [] => Err(missing()),
        [id] => group.view().read().task(id).cloned().ok_or_else(missing),
        _ => Err(Status::invalid_argument(format!("multiple IDs found with provided prefix: {reference}"))),
    }
}

pub(super) async fn list(call: Call) -> Reply {
    let filters = call.filters(&["id", "is-task", "label", "name", "status"])?;
    if call.number::<i64>("limit").is_ok_and(|limit| limit > 0) {
        return Err(Status::unimplemented("limit: containers are not ordered by age; use a filter"));
    }
    let has_ended_ones = call.flag("all") || filters.has("status");
    response::list(call.backend.group().await?, ARRAY, move |state, last| {
        let selected = |task| {
            let container =
                Container::of(state, task).filter(|found| has_ended_ones || !found.task.state.is_terminal())?;
            container.is_selected(&filters).then(|| container.summary())
        };
        page(state.tasks_in(after(last)), |task| task.id, selected)
    })
}

pub(super) async fn inspect(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let task = find(&group, &call.reference).await?;
    let details = Container::of(&group.view().read(), &task).map(|container| container.details());
    response::ok(&details.ok_or_else(|| Status::not_found(format!("No such container: {}", call.reference)))?)
}

/// Returns the id of a task's container, and the attributes of its events.
pub(super) fn event_actor(state: &State, task: TaskId) -> Option<(String, HashMap<String, String>)> {
    let container = Container::of(state, state.task(task)?)?;
    let mut attributes = container.labels();
    attributes.extend([("image".into(), image_text(container.spec)), ("name".into(), container.name)]);
    Some((container.id.to_owned(), attributes))
}
