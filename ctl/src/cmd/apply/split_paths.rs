//! Names the services of a stack that share a path, and run on different nodes.

use std::collections::BTreeSet;

use goat_core::model::volume::common_path;
use goat_core::model::{ServiceSpec, TaskState};
use goat_core::problems::paths::split_text;
use goat_proto::v1::ListTasksRequest;

use crate::client::Client;
use crate::compose::Stack;
use crate::exit::print_stderr;

/// Warns once for each path.
pub(super) async fn warn(client: &Client, stack: &Stack) {
    let mut named = BTreeSet::new();
    for (at, one) in stack.services.iter().map(|it| &it.spec).enumerate() {
        for other in stack.services[at + 1..].iter().map(|it| &it.spec) {
            let Some(path) = common_path(one, other).filter(|path| !named.contains(path)) else { continue };
            let (own, its) = (nodes_of(client, one).await, nodes_of(client, other).await);
            if let Some(text) = split_text(path, &own, &other.name, &its) {
                named.insert(path);
                print_stderr(&format!("warning: {} {text}", one.name));
            }
        }
    }
}

/// The rollout has succeeded, so a failed read must not end the command.
async fn nodes_of(client: &Client, spec: &ServiceSpec) -> BTreeSet<String> {
    let request = ListTasksRequest { service: spec.name.clone(), ..ListTasksRequest::default() };
    let tasks = client.find_tasks(request).await.ok().flatten().unwrap_or_default().tasks;
    tasks.into_iter().filter(|task| task.state() == Some(TaskState::Running)).map(|task| task.node).collect()
}
