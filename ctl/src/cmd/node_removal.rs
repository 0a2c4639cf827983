//! `node rm`: removes nodes, and waits until a node that is not down yet has gone down.

use std::time::Duration;

use goat_core::model::NodeState;
use goat_proto::v1::{GetNodeRequest, NodeReply, RemoveNodeRequest};
use serde_json::json;
use tonic::Code;

use super::service::name_or_reference;
use super::volume::last_copy::check_has_no_last_copy;
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, fail_with_last, print_stderr};
use crate::wait::Polling;

/// Maximum time until a node with a revoked certificate is down: the duration of its lease plus the leader's safety
/// margin.
const DOWN_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How a node that is not down is removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemovalOptions {
    pub force: bool,
    pub powered_off: bool,
    /// Whether the node may have volumes.
    pub abandons_volumes: bool,
}

/// Removes nodes. Continues after a failure and reports all failures at the end.
pub async fn rm(context: &CommandContext, references: Vec<String>, options: RemovalOptions) -> Result<(), Failure> {
    let is_one = references.len() == 1;
    let (mut removed, mut failures) = (Vec::new(), Vec::new());
    for reference in references {
        match remove_one(context, &reference, options).await {
            Ok(reply) => {
                let name = name_or_reference(&reply.name, &reference);
                if !context.out.is_json() {
                    context.out.line(format_args!("{}  {name}  removed", reply.id))?;
                }
                removed.push(json!({ "id": reply.id, "name": name, "removed": true }));
            }
            Err(failure) => failures.push(failure),
        }
    }
    match removed.first() {
        _ if !context.out.is_json() => {}
        Some(only) if is_one => context.out.json(only)?,
        None if is_one => {}
        _ => context.out.json(&removed)?,
    }
    fail_with_last(failures)
}

async fn remove_one(context: &CommandContext, reference: &str, options: RemovalOptions) -> Result<NodeReply, Failure> {
    if !options.force && !options.abandons_volumes {
        check_has_no_last_copy(context, reference).await?;
    }
    let reply = remove(context, reference, options).await?;
    reply.warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    if options.force || options.powered_off {
        removed_when_down(context, &reply.id, options.abandons_volumes).await?;
    }
    Ok(reply)
}

async fn remove(context: &CommandContext, reference: &str, options: RemovalOptions) -> Result<NodeReply, Failure> {
    let RemovalOptions { force, powered_off, abandons_volumes } = options;
    let (request_id, reference) = (new_request_id(), reference.to_owned());
    let request = RemoveNodeRequest { request_id, reference, force, powered_off, abandons_volumes };
    context.client.unary(request, Control::remove_node).await
}

/// Waits until a node with a revoked certificate is down, then removes it.
async fn removed_when_down(context: &CommandContext, id: &str, abandons_volumes: bool) -> Result<(), Failure> {
    let polling = Polling::new(DOWN_WITHIN, POLL_INTERVAL);
    loop {
        let request = GetNodeRequest { read: None, reference: id.to_owned() };
        let found = context.client.unary_unless(&[Code::NotFound], request, Control::get_node).await?;
        match found {
            None => return Ok(()),
            Some(node) if node.state() == Some(NodeState::Down) => {
                return remove(context, id, RemovalOptions { abandons_volumes, ..Default::default() }).await.map(drop);
            }
            Some(node) if polling.has_timed_out() => {
                let message = format!("the removal of {} has begun, but the node is still {}", node.name, node.state);
                return Err(Failure::new(Exit::TimedOut, message)
                    .with_hint(format!("run `goatctl node rm {}` again when it is down", node.name)));
            }
            Some(_) => polling.pause().await,
        }
    }
}
