//! The attributes that `--details` puts before each line of a task's output: its ids, and what the log options `labels`, `env` and
//! `tag` select.

use std::collections::BTreeMap;

use goat_core::model::{TaskId, template};
use goat_core::state::State;
use goat_proto::convert::image_text;

use super::containers::Container;

/// Returns the attributes, followed by a space.
pub(super) fn of(state: &State, task: TaskId) -> Option<String> {
    let task = state.task(task)?;
    let mut attributes = Container::of(state, task).map(|container| selected(&container)).unwrap_or_default();
    let node = task.node.map(|node| node.to_string()).unwrap_or_default();
    for (kind, id) in [("node", node), ("service", task.service.to_string()), ("task", task.id.to_string())] {
        attributes.insert(format!("com.docker.swarm.{kind}.id"), id);
    }
    let escaped = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let pairs: Vec<_> = attributes.iter().map(|(key, value)| format!("{}={}", escaped(key), escaped(value))).collect();
    Some(format!("{} ", pairs.join(",")))
}

fn selected(container: &Container<'_>) -> BTreeMap<String, String> {
    let options = &container.spec.container.log_options;
    let keys = |option: &str| options.get(option).into_iter().flat_map(|keys| keys.split(','));
    let labels = container.labels();
    let labels = keys("labels").filter_map(|key| Some((key, labels.get(key)?.clone())));
    let variables = keys("env").filter_map(|key| Some((key, container.spec.env.get(key)?.clone())));
    let tag = options.get("tag").map(|text| ("tag", tag(text, container)));
    labels.chain(variables).chain(tag).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Other placeholders stay as they are.
fn tag(text: &str, container: &Container<'_>) -> String {
    template::replace(text, |name| match name {
        ".ID" => Some(format!("{:.12}", container.id)),
        ".FullID" => Some(container.id.to_owned()),
        ".Name" => Some(container.name.clone()),
        ".ImageName" => Some(image_text(container.spec)),
        ".DaemonName" => Some("docker".to_owned()),
        _ => None,
    })
}
