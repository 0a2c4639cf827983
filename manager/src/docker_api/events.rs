//! `/events`: those of the cluster's objects and of the containers of tasks, from this manager's event log.

use std::collections::HashMap;
use std::time::Duration;

use bollard_stubs::models::{self as docker, EventMessageScopeEnum as Scope, EventMessageTypeEnum as Kind};
use futures::StreamExt;
use goat_core::state::State;
use goat_proto::v1;
use goat_proto::v1::control_server::Control as _;
use goat_system::clock;
use serde_json::Value;
use tonic::Status;

use super::filters::Filters;
use super::request::Call;
use super::response::{self, JSON, NS_PER_MS, Reply, value};
use super::{containers, object_id, spec};

const KINDS: [&str; 6] = ["config", "container", "network", "node", "secret", "service"];

/// Returns the type, the action, the id and the attributes; `None` for an event that Docker does not have.
fn translate(state: &State, event: &v1::Event) -> Option<(Kind, &'static str, String, HashMap<String, String>)> {
    let mut attributes = HashMap::from([("name".to_owned(), event.name.clone())]);
    attributes.extend(event.docker_attributes.clone());
    let (kind, action) = match (event.kind.as_str(), event.from.as_str(), event.to.as_str()) {
        ("service", _, "created") => (Kind::SERVICE, "create"),
        ("service", _, "changed") => (Kind::SERVICE, "update"),
        ("service", _, "removing") => (Kind::SERVICE, "remove"),
        ("node", "", _) => (Kind::NODE, "create"),
        ("node", _, "removed") => (Kind::NODE, "remove"),
        ("node", from, to) => {
            attributes.extend([("state.old".into(), from.into()), ("state.new".into(), to.into())]);
            (Kind::NODE, "update")
        }
        ("task", _, "running") => (Kind::CONTAINER, "start"),
        ("task", _, "complete" | "failed" | "stopped") => (Kind::CONTAINER, "die"),
        ("secret" | "config" | "network", _, to) => {
            let action = if to == "created" { "create" } else { "remove" };
            return Some((
                event.kind.parse().ok()?,
                action,
                object_id(&event.kind, &event.name, &event.id),
                attributes,
            ));
        }
        _ => return None,
    };
    if kind == Kind::CONTAINER {
        let task = state.task(event.id.parse().ok()?)?;
        let (id, mut attributes) = containers::event_actor(state, task.id)?;
        attributes.extend(task.exit_code.filter(|_| action == "die").map(|code| ("exitCode".into(), code.to_string())));
        return Some((kind, action, id, attributes));
    }
    Some((kind, action, event.id.clone(), attributes))
}

fn describe(state: &State, event: &v1::Event, filters: &Filters) -> Option<Value> {
    let (kind, action, id, attributes) = translate(state, event)?;
    let scope = if kind == Kind::CONTAINER { Scope::LOCAL } else { Scope::SWARM };
    let is_named =
        |start: &str| id.starts_with(start) || spec::own_name(&attributes["name"]).starts_with(&spec::own_name(start));
    let is_selected = filters.equals("type", kind.as_ref())
        && filters.equals("event", action)
        && filters.any("image", |wanted| attributes.get("image").is_some_and(|it| containers::has_image(it, wanted)))
        && filters.equals("scope", scope.as_ref())
        && filters.labels("label", |key| attributes.get(key).map(String::as_str))
        && KINDS.iter().all(|name| filters.any(name, |start| *name == kind.as_ref() && is_named(start)));
    if !is_selected {
        return None;
    }
    // Clients before version 1.22 of the API read these, and Docker sends them until 1.51.
    let older = [("status", action), ("id", &id), ("from", attributes.get("image").map_or("", String::as_str))];
    let older = older.map(|(key, text)| (key, Value::from(text)));
    let mut message = value(&docker::EventMessage {
        typ: Some(kind),
        action: Some(action.into()),
        actor: Some(docker::EventActor { id: Some(id), attributes: Some(attributes) }),
        scope: Some(scope),
        time: (event.at_ms / 1_000).try_into().ok(),
        time_nano: event.at_ms.saturating_mul(NS_PER_MS).try_into().ok(),
    });
    for (key, text) in older.into_iter().filter(|_| kind == Kind::CONTAINER) {
        message[key] = text;
    }
    Some(message)
}

pub(super) async fn watch(call: Call) -> Reply {
    let filters = call.filters(&[&KINDS[..], &["event", "image", "label", "scope", "type"]].concat())?;
    if !filters.any("type", |kind| KINDS.contains(&kind)) {
        return Err(Status::unimplemented(format!("type: GOAT has only events of {}", KINDS.join(", "))));
    }
    let (since_ns, until_ns) = (call.time_ns("since")?, call.time_ns("until")?);
    let times_ms = since_ns.map_or(0, |at| at / NS_PER_MS)..=until_ns.map_or(u64::MAX, |at| at / NS_PER_MS);
    let left = Duration::from_millis(times_ms.end().saturating_sub(clock::now_ms()));
    let (permit, group) = (call.backend.reserve_stream(call.client())?, call.backend.local_group()?);
    let tail = (since_ns.is_none() && until_ns.is_none()).then_some(0);
    let request = v1::WatchEventsRequest { follow: !left.is_zero(), tail, ..Default::default() };
    let events = call.rpc(request, |request| call.backend.control.watch_events(request)).await?;
    let end = async move {
        if until_ns.is_some() && !left.is_zero() {
            tokio::time::sleep(left).await
        } else {
            std::future::pending().await
        }
    };
    response::streamed(JSON, |body| async move {
        let (_permit, mut events) = (permit, std::pin::pin!(events.take_until(end)));
        while let Some(event) = events.next().await.transpose()? {
            let described = times_ms.contains(&event.at_ms).then(|| describe(&group.view().read(), &event, &filters));
            if let Some(described) = described.flatten() {
                body.send(format!("{described}\n")).await;
            }
        }
        Ok(())
    })
}
