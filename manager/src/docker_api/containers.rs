//! `/containers`: the containers of tasks on all nodes, for reading. Managers know what the tasks' rows contain; they do not ask
//! the nodes.

use std::collections::{BTreeSet, HashMap};

use bollard_stubs::models as docker;
use goat_core::endpoints::with_task_names;
use goat_core::model::access::Grant;
use goat_core::model::image::{ImageReference, listed_reference};
use goat_core::model::{Mount, ServiceSpec, Task, TaskId, TaskState, volume};
use goat_core::state::State;
use goat_proto::convert::{WireEnum, image_text};
use serde_json::{Value, json};
use tonic::Status;

use super::filters::Filters;
use super::request::Call;
use super::response::{self, ARRAY, Reply, after, page, time, value};
use super::{MIN_ID_CHARS, RETRY_INTERVAL, images, networks, services, tasks};
use crate::api::lookup::Access;
use crate::raft::Group;

const MAX_TASKS_PER_LOCK: usize = 10_000;
const MAX_FILTERED_PER_LOCK: usize = 500;
/// The largest `limit` of a list.
const MAX_NEWEST: usize = 500;
/// Go's zero time, which stands for never.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// A task that has a container.
pub(super) struct Container<'a> {
    pub id: &'a str,
    pub name: String,
    task: &'a Task,
    state: &'a State,
    pub spec: &'a ServiceSpec,
}

impl<'a> Container<'a> {
    pub(super) fn of(state: &'a State, task: &'a Task) -> Option<Self> {
        let (id, service) = (task.container_id.as_deref()?, state.service(task.service)?);
        let (name, spec) = (tasks::name_of(state, service, task), state.spec_of(task).unwrap_or(&service.spec));
        Some(Self { id, name, task, state, spec })
    }

    const fn state(&self) -> &'static str {
        if self.task.state.is_terminal() { "exited" } else { "running" }
    }

    /// Returns the labels, with those that Swarm adds.
    pub(super) fn labels(&self) -> HashMap<String, String> {
        let own = with_task_names(self.state, self.task, self.spec, |names| names.swarm_labels(&self.name));
        self.spec.labels.clone().into_iter().chain(own).collect()
    }

    fn health(&self) -> &'static str {
        match self.task.state {
            _ if self.spec.health.is_none() => "none",
            TaskState::Running => "healthy",
            _ => "starting",
        }
    }

    fn image_id(&self) -> String {
        images::id_of(&listed_reference(&self.spec.image_reference()))
    }

    fn mounts(&self) -> Vec<Value> {
        let node = self.task.node.and_then(|id| self.state.node(id));
        let describe = |mount: &Mount| {
            let source = volume::name_of(mount, self.spec, self.task, node);
            let (kind, name, source) = match &mount.tmpfs {
                Some(_) => ("tmpfs", "", ""),
                None if source.starts_with('/') => ("bind", "", source.as_str()),
                None => ("volume", source.as_str(), ""),
            };
            json!({
                "Type": kind, "Name": name, "Source": source, "Destination": mount.target, "Mode": "",
                "RW": !mount.read_only, "Propagation": mount.propagation,
            })
        };
        self.spec.mounts.iter().map(describe).collect()
    }

    fn network_mode(&self) -> &str {
        let first = self.spec.container.networks.first().filter(|network| !network.is_cluster_wide);
        first.map_or("default", |network| &network.name)
    }

    fn is_selected(&self, filters: &Filters) -> bool {
        let labels = if filters.has("label") { self.labels() } else { HashMap::new() };
        filters.begins("id", self.id)
            && filters.any("name", |pattern| matches_name(&self.name, pattern))
            && filters.equals("status", self.state())
            && filters.equals("is-task", "true")
            && filters.equals("health", self.health())
            && filters.any("ancestor", |image| has_image(&image_text(self.spec), image))
            && filters.any("network", |wanted| {
                let networks = networks::endpoints(self.state, self.task);
                networks.as_object().into_iter().flatten().any(|(name, it)| name == wanted || it["NetworkID"] == wanted)
            })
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
        let mut summary = value(&docker::ContainerSummary {
            id: Some(self.id.into()),
            names: Some(vec![format!("/{}", self.name)]),
            image: Some(image_text(spec)),
            command: Some([&spec.command[..], &spec.args].concat().join(" ")),
            created: (task.created_at_ms / 1_000).try_into().ok(),
            ports: Some(task.ports.iter().map(port).collect()),
            labels: Some(self.labels()),
            state: self.state().parse().ok(),
            status: Some(status),
            image_id: Some(self.image_id()),
            ..Default::default()
        });
        summary["HostConfig"] = json!({ "NetworkMode": self.network_mode() });
        summary["NetworkSettings"] = json!({ "Networks": networks::endpoints(self.state, task) });
        summary["Mounts"] = self.mounts().into();
        summary
    }

    fn details(&self, grant: &Grant) -> Value {
        let task = self.task;
        let spec = &*grant.visible_spec(self.spec);
        let [started_at, finished_at] =
            [task.started_at_ms, task.finished_at_ms].map(|at| at.map_or(NEVER.into(), time));
        let hostname = with_task_names(self.state, task, spec, |names| names.expand(&spec.container.hostname));
        let config = docker::ContainerConfig {
            hostname: Some(if hostname.is_empty() { format!("{:.12}", self.id) } else { hostname }),
            open_stdin: Some(spec.container.stdin_open),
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
            paused: Some(false),
            restarting: Some(false),
            dead: Some(false),
            pid: Some(0),
            oom_killed: Some(task.reason.as_deref() == Some("oom-killed")),
            exit_code: Some(task.exit_code.unwrap_or(0).into()),
            error: Some(task.error.clone().unwrap_or_default()),
            started_at: Some(started_at),
            finished_at: Some(finished_at),
            ..Default::default()
        };
        json!({
            "Id": self.id, "Name": format!("/{}", self.name), "Created": time(task.created_at_ms), "Config": config,
            "State": state, "Image": self.image_id(), "RestartCount": 0, "Platform": "linux", "Mounts": self.mounts(),
            "HostConfig": { "NetworkMode": self.network_mode() },
            "NetworkSettings": { "Networks": networks::endpoints(self.state, task), "Ports": self.port_bindings() },
        })
    }

    fn port_bindings(&self) -> HashMap<String, Vec<Value>> {
        let mut bindings = HashMap::<_, Vec<_>>::new();
        for port in &self.task.ports {
            let address = port.host_ip.map_or("0.0.0.0".into(), |ip| ip.to_string());
            let outside = json!({ "HostIp": address, "HostPort": port.host_port.to_string() });
            bindings.entry(format!("{}/{}", port.container_port, port.protocol.wire_name())).or_default().push(outside);
        }
        bindings
    }
}

/// Whether an image has the name of `wanted`, and its tag and digest if it names them.
pub(super) fn has_image(image: &str, wanted: &str) -> bool {
    let [image, wanted] = [image, wanted].map(ImageReference::split);
    image.short_name() == wanted.short_name()
        && wanted.tag.is_none_or(|tag| tag == image.tag.unwrap_or("latest"))
        && wanted.digest.is_none_or(|digest| Some(digest) == image.digest)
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
    let filters = call.filters(&["ancestor", "health", "id", "is-task", "label", "name", "network", "status"])?;
    if let Some(limit) = call.number::<usize>("limit").ok().filter(|limit| *limit > 0) {
        return newest(&call.backend.group().await?, &filters, limit).await;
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

/// Lists the newest containers, whether they run or not.
async fn newest(group: &Group, filters: &Filters, limit: usize) -> Reply {
    if limit > MAX_NEWEST {
        return Err(Status::invalid_argument(format!(
            "limit: {limit} is over {MAX_NEWEST}; list all containers instead"
        )));
    }
    let (mut found, mut last, mut has_more) = (BTreeSet::new(), None, true);
    while std::mem::take(&mut has_more) {
        tokio::task::yield_now().await;
        let state = group.view().read();
        for task in state.tasks_in(after(last)).take(MAX_FILTERED_PER_LOCK) {
            (last, has_more) = (Some(task.id), true);
            if Container::of(&state, task).is_some_and(|container| container.is_selected(filters)) {
                found.insert((task.created_at_ms, task.id));
            }
            if found.len() > limit {
                found.pop_first();
            }
        }
    }
    let state = group.view().read();
    let summary = |(_, id): &(u64, TaskId)| Some(Container::of(&state, state.task(*id)?)?.summary());
    response::ok(&found.iter().rev().filter_map(summary).collect())
}

pub(super) async fn inspect(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let task = find(&group, &call.reference).await?;
    let grant = call.context.grant()?;
    let details = Container::of(&group.view().read(), &task).map(|container| container.details(&grant));
    response::ok(&details.ok_or_else(|| Status::not_found(format!("No such container: {}", call.reference)))?)
}

/// Answers when the container has ended. All conditions mean that, since the container is not started again.
pub(super) async fn wait(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let (id, permit) = (find(&group, &call.reference).await?.id, call.backend.reserve_stream(call.client())?);
    response::streamed(response::JSON, |body| async move {
        let _permit = permit;
        let outcome = || group.view().read().task(id).map(|task| (task.state.is_terminal(), task.exit_code));
        let code = loop {
            match outcome() {
                Some((false, _)) => tokio::time::sleep(RETRY_INTERVAL).await,
                Some((true, code)) => break code.unwrap_or(-1),
                // It was deleted with its service, or for a smaller number of replicas.
                None => break 0,
            }
        };
        body.send(format!("{}\n", json!({ "StatusCode": code, "Error": null }))).await;
        Ok(())
    })
}

/// Succeeds for the containers that their workers are about to remove anyway, which Terraform removes after their service.
pub(super) async fn remove(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let task = find(&group, &call.reference).await?;
    if group.view().read().service(task.service).is_some_and(|service| !service.removed) {
        let remedy = "containers belong to tasks; use `docker service` or `goatctl task`";
        return Err(Status::unimplemented(format!("removing a container is not supported by GOAT: {remedy}")));
    }
    response::empty(http::StatusCode::NO_CONTENT)
}

/// Returns the id of a task's container, and the attributes of its events.
pub(super) fn event_actor(state: &State, task: TaskId) -> Option<(String, HashMap<String, String>)> {
    let container = Container::of(state, state.task(task)?)?;
    let mut attributes = container.labels();
    attributes.extend([("image".into(), image_text(container.spec)), ("name".into(), container.name)]);
    Some((container.id.to_owned(), attributes))
}
