//! Names the services of a stack that share a path, and run on different nodes. Unless the path is on a server, each has its own files.

use std::collections::BTreeSet;

use goat_core::model::text::list;
use goat_core::model::volume::common_path;
use goat_core::model::{ServiceSpec, TaskState};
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
            if !own.is_empty() && !its.is_empty() && own != its {
                named.insert(path);
                print_stderr(&format!(
                    "warning: {} on {} and {} on {} both mount {path:?}, and each sees the files of its own node; give both the \
                     constraint `node.hostname == NODE`, or add `consistency: shared` to the mount if the path is on a server",
                    one.name,
                    list(&own),
                    other.name,
                    list(&its)
                ));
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
