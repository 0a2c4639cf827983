//! Services of a stack that share a path, and run on different nodes. Unless the path is on a server, each has its own files.

use std::collections::BTreeSet;

use crate::model::text::list;
use crate::model::volume::{common_path, path_mounts};
use crate::state::{Service, State};

/// Maximum number of a service's tasks, ended ones included, whose nodes are compared.
const MAX_TASKS: usize = 100;

/// Describes the split, to follow the name of the service that runs on the nodes `own`. `None` if there is none.
pub fn split_text(path: &str, own: &BTreeSet<String>, other: &str, its: &BTreeSet<String>) -> Option<String> {
    (!own.is_empty() && !its.is_empty() && own != its).then(|| {
        format!(
            "on {} and {other} on {} both mount {path:?}, and each sees the files of its own node; if they should share them, give \
             both the constraint `node.hostname == NODE`, or add `consistency: shared` to the mount if the path is on a server",
            list(own),
            list(its)
        )
    })
}

/// Whether [`warning`] compares the service with all others.
pub(super) fn writes_path(service: &Service) -> bool {
    service.spec.stack().is_some() && path_mounts(&service.spec).any(|mount| !mount.is_shared)
}

pub(super) fn warning(state: &State, service: &Service) -> Option<String> {
    let nodes = |service: &Service| -> BTreeSet<String> {
        let ready = state.tasks_of_service(service.id).take(MAX_TASKS).filter(|task| task.is_ready());
        ready.filter_map(|task| Some(state.node(task.node?)?.name.clone())).collect()
    };
    // Two writers get one warning.
    let mut others = state.services().filter(|it| !it.removed && (it.id > service.id || !writes_path(it)));
    others.find_map(|other| {
        split_text(common_path(&service.spec, &other.spec)?, &nodes(service), &other.spec.name, &nodes(other))
    })
}
