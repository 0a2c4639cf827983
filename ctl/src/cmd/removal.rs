//! `service rm`: requests the removal of all given services, then waits for all of them.

use goat_proto::v1::{RemoveServiceRequest, ServiceReply};
use serde_json::json;

use super::ending_tasks::warn_about_removals;
use super::restore::current_services;
use super::service::name_or_reference;
use super::volume::transfer;
use crate::cli::WaitFlags;
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, fail_with_last};
use crate::wait::{RemovalWait, WaitOutcome, wait};

/// Requests all removals before it waits for the first. Ctrl-C ends the wait for all services. Continues after a
/// failure and reports all failures at the end.
pub async fn rm(context: &CommandContext, references: Vec<String>, flags: &WaitFlags) -> Result<(), Failure> {
    warn_about_removals(&context.client, &references).await;
    let services = current_services(context).await.unwrap_or_default();
    let named =
        services.iter().filter(|it| references.contains(&it.spec.name) || references.contains(&it.id.to_string()));
    transfer::warn_before_removals(context, &Vec::from_iter(named.map(|it| &it.spec.name))).await;
    let (mut failures, mut accepted) = (Vec::new(), Vec::new());
    for reference in references {
        match ask_to_remove(context, &reference, flags).await {
            Ok(reply) => accepted.push((name_or_reference(&reply.name, &reference).to_owned(), reply)),
            Err(failure) => failures.push(failure),
        }
    }
    let mut removed = Vec::new();
    let mut is_detached = flags.detach;
    for (name, reply) in accepted {
        let waited = match is_detached {
            true => Ok(WaitOutcome::Detached),
            false => wait_removed(context, &reply.id, &name, reply.index, flags).await,
        };
        match waited {
            Ok(waited) => {
                is_detached |= waited == WaitOutcome::Detached;
                if !flags.quiet && !context.out.is_json() {
                    let state = if waited == WaitOutcome::Reached { "removed" } else { "being removed" };
                    context.out.line(format_args!("{}  {name}  {state}", reply.id))?;
                }
                removed.push(json!({ "id": reply.id, "name": name, "removed": waited == WaitOutcome::Reached }));
            }
            Err(failure) => failures.push(failure),
        }
    }
    if context.out.is_json() {
        context.out.json(&removed)?;
    }
    fail_with_last(failures)
}

async fn ask_to_remove(context: &CommandContext, reference: &str, flags: &WaitFlags) -> Result<ServiceReply, Failure> {
    let (client, out) = (&context.client, context.out);
    let request = RemoveServiceRequest { request_id: new_request_id(), reference: reference.to_owned() };
    let reply = client.unary(request, Control::remove_service).await?;
    if flags.quiet {
        out.line(&reply.id)?;
    }
    Ok(reply)
}

/// `index`: the log index of the removal.
pub(super) async fn wait_removed(
    context: &CommandContext,
    id: &str,
    name: &str,
    index: u64,
    flags: &WaitFlags,
) -> Result<WaitOutcome, Failure> {
    wait(&context.client, &mut RemovalWait::new(id, name), flags.wait_timeout, index, flags.quiet).await
}
