//! Answers workers that have found containers of other nodes on their machines: which of them are orphans.
//! `goat_core::orphans` decides; this module reads the state for it, and reports the other containers as a problem.

use std::collections::BTreeSet;
use std::time::Duration;

use goat_core::model::NodeId;
use goat_core::orphans::{LabeledContainer, is_orphaned};
use goat_core::state::State;
use goat_proto::{convert, v1};
use goat_tls::Caller;
use tonic::{Request, Status};

use crate::problems::WorkerProblems;
use crate::raft::{Group, reads};

/// Maximum number of containers in one request.
pub const MAX_CONTAINERS: usize = 1_000;
/// Time for receiving a request and answering it. The worker waits for 15 s.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests of one worker that are served at the same time.
pub(super) const MAX_REQUESTS_PER_NODE: usize = 2;

/// Returns the orphans among the containers. Reads the latest state, since an older one may not contain the tasks of new
/// containers.
pub(super) async fn find(
    group: &Group,
    noticed: &WorkerProblems,
    request: Request<v1::FindOrphansRequest>,
) -> Result<v1::FindOrphansReply, Status> {
    // Unknown without encryption.
    let subject = request.extensions().get::<Caller>().and_then(|caller| caller.subject.clone());
    let finder = subject.and_then(|subject| subject.id.parse().ok());
    let request = request.into_inner();
    let count = request.containers.len();
    if count > MAX_CONTAINERS {
        let problem = format!("containers: {count} exceed the limit of {MAX_CONTAINERS} for one request");
        return Err(Status::resource_exhausted(problem));
    }
    let containers = request.containers.into_iter().map(from_wire).collect::<Result<Vec<_>, Status>>()?;
    reads::linearize(group).await.map_err(|error| error.into_status(group))?;
    let (orphans, problems) = {
        let (state, now_ms) = (group.view().read(), group.view().now_ms());
        let (orphans, kept): (Vec<_>, Vec<_>) =
            containers.into_iter().partition(|container| is_orphaned(&state, container, now_ms));
        (orphans, describe_kept(&state, finder, &kept))
    };
    problems.into_iter().for_each(|problem| noticed.record(problem));
    Ok(v1::FindOrphansReply { container_ids: orphans.into_iter().map(|container| container.container_id).collect() })
}

/// Describes the containers that no agent manages and that are not stopped either: one text for each of their nodes.
fn describe_kept(state: &State, finder: Option<NodeId>, kept: &[LabeledContainer]) -> Vec<String> {
    let name = |node: NodeId| state.node(node).map_or_else(|| node.to_string(), |node| node.name.clone());
    let machine = finder.map_or_else(|| "another worker".to_owned(), name);
    let owners: BTreeSet<NodeId> = kept.iter().map(|container| container.node).collect();
    let describe = |owner: String| {
        format!(
            "containers of worker {owner} run without its agent on the machine of {machine}: start the agent, or remove \
             the worker with `goatctl node rm`; otherwise they are stopped when the cluster no longer needs them"
        )
    };
    owners.into_iter().map(name).map(describe).collect()
}

fn from_wire(wire: v1::LabeledContainer) -> Result<LabeledContainer, Status> {
    Ok(LabeledContainer {
        node: convert::parse("node_id", &wire.node_id)?,
        task: convert::parse("task_id", &wire.task_id)?,
        container_id: wire.container_id,
        is_unattended: wire.unattended,
    })
}
