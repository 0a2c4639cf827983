//! Streams a task's output. The task's worker sends it to the leader, and a follower relays the leader's stream.

use std::time::Duration;

use futures::StreamExt;
use goat_core::model::ServiceId;
use goat_core::model::audit::AuditRecord;
use goat_proto::v1;
use tonic::Status;

use super::{Control, ReplyStream, lookup};
use crate::raft::Group;
use crate::rpc::streams::{holding, until_stopped};
use crate::security::requester::{self, RequestContext};

/// Timeout of the leader's first reply; the worker has ten seconds of it.
const OPEN_TIMEOUT: Duration = Duration::from_secs(12);

/// Log streams that this manager relays from the leader at the same time, each on a separate connection.
pub(super) const MAX_RELAYED: usize = 64;

/// Checks that the client may read the output of a service's tasks.
pub(crate) fn authorize(group: &Group, service: ServiceId) -> Result<(), Status> {
    let spec = group.view().read().service(service).map(|row| row.spec.clone()).unwrap_or_default();
    let context = RequestContext::current()?;
    let stack = spec.stack().unwrap_or_default().into();
    context.describe(AuditRecord { stack, ..AuditRecord::new("service logs", &spec.name) }, false);
    let checked = context.check(|grant| match grant.may_read_logs(spec.stack()) {
        true => Ok(()),
        false if grant.has_logs => Err(format!("the service {} is outside the client's stacks", spec.name)),
        false => Err("this needs the right logs".into()),
    });
    checked.map(drop)
}

pub(super) async fn stream(
    control: &Control,
    mut request: v1::TaskLogsRequest,
) -> Result<ReplyStream<v1::LogChunk>, Status> {
    let (group, _) = control.group_for_read(None).await?;
    if !requester::grant()?.is_admin() {
        let task = lookup::task_with_output(&group.view().read(), &request.reference)?.clone();
        authorize(&group, task.service)?;
        // The leader must not find another task.
        request.reference = task.id.to_string();
    }
    let leader = group.leader().ok_or_else(|| Status::unavailable("no manager leads at present; try again"))?;
    let stopping = control.stopping.clone();
    if !leader.is_self {
        let gone = |problem: String| {
            Status::unavailable(format!("cannot get the output from the leader {}: {problem}", leader.name))
        };
        let permit = control.relay_quota.take("").map_err(|_| {
            Status::resource_exhausted(format!(
                "this manager relays {MAX_RELAYED} log streams already, which is the limit: close one of them, or \
                 connect to the leader {} at {}",
                leader.name, leader.address
            ))
        })?;
        let client = group.peers().control_for_stream(&leader.address);
        let mut client = client.map_err(|error| gone(error.to_string()))?;
        let passed = tokio::time::timeout(OPEN_TIMEOUT, client.task_logs(request))
            .await
            .map_err(|_| gone(format!("no answer within {} s", OPEN_TIMEOUT.as_secs())))??;
        return Ok(until_stopped(holding(passed.into_inner(), permit), stopping).boxed());
    }
    let (task, node) = {
        let state = group.view().read();
        let task = lookup::task_with_output(&state, &request.reference)?;
        let node = task.node.ok_or_else(|| {
            Status::failed_precondition(format!("task {} was never placed on a node, so it has no output", task.id))
        })?;
        (task.id, node)
    };
    let v1::TaskLogsRequest { follow, tail, timestamps, cursor, until_ms, .. } = request;
    let stream_id = format!("{task}-{:016x}", rand::random::<u64>());
    let wanted = v1::LogsWanted { stream_id, task_id: task.to_string(), follow, tail, timestamps, cursor, until_ms };
    Ok(until_stopped(control.sessions.logs(node, wanted).await.map_err(worker_away)?, stopping).boxed())
}

fn worker_away(mut status: Status) -> Status {
    status.metadata_mut().insert(goat_proto::WORKER_AWAY, tonic::metadata::MetadataValue::from_static("true"));
    status
}
