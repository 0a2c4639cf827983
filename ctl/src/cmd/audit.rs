//! `audit`: lists and follows the audit log. Its entries are numbered alike on all managers, so a failover loses and repeats none.

use std::time::Duration;

use goat_proto::v1::{AuditEntry, ListAuditRequest};
use serde_json::json;

use crate::cli::AuditArgs;
use crate::client::AccessClient;
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};
use crate::output::pipe::{Piece, Pipe};
use crate::output::{json_text, local_time, or_dash, rfc3339};
use crate::rows::non_empty;
use crate::terminal::printable_line;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const HEADER: [&str; 7] = ["TIME", "CLIENT", "FROM", "ACTION", "TARGET", "OUTCOME", "DETAIL"];

pub async fn audit(context: &CommandContext, args: AuditArgs) -> Result<(), Failure> {
    let AuditArgs { follow, tail, since, client, action, target, stack, outcome } = args;
    let mut request = ListAuditRequest {
        tail,
        since_ms: since.unwrap_or(0),
        client: client.unwrap_or_default(),
        action: action.unwrap_or_default(),
        target: target.unwrap_or_default(),
        stack: stack.unwrap_or_default(),
        outcome: outcome.unwrap_or_default(),
        ..Default::default()
    };
    if follow {
        return follow_entries(context, request).await;
    }
    context.out.list(&next_entries(context, &mut request).await?, to_json, &HEADER, cells)
}

/// Returns the entries that the request has not seen yet, and moves it past them.
async fn next_entries(context: &CommandContext, request: &mut ListAuditRequest) -> Result<Vec<AuditEntry>, Failure> {
    let mut entries = Vec::new();
    let mut next = request.clone();
    loop {
        let page = context.client.unary(next.clone(), AccessClient::list_audit).await?;
        entries.extend(page.entries);
        next = ListAuditRequest { after: page.examined, tail: None, ..next };
        if !page.more {
            *request = next;
            return Ok(entries);
        }
    }
}

async fn follow_entries(context: &CommandContext, mut request: ListAuditRequest) -> Result<(), Failure> {
    let mut pipe = Pipe::new();
    let mut entries = next_entries(context, &mut request).await?;
    context.client.expect_interruptions();
    loop {
        for entry in &entries {
            let line = if context.out.is_json() { json_text(&to_json(entry))? } else { cells(entry).join("  ") };
            pipe.write(Piece::Stdout((printable_line(line.trim_end()) + "\n").into_bytes())).await?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        entries = match next_entries(context, &mut request).await {
            Ok(entries) => entries,
            Err(failure) if failure.exit == Exit::Unreachable && !context.client.has_expired() => {
                print_stderr("warning: no manager answers; still trying");
                Vec::new()
            }
            Err(failure) => return pipe.finish().await.and(Err(failure)),
        };
    }
}

/// Returns the address and the API of a request.
pub fn origin(entry: &AuditEntry) -> String {
    or_dash(&entry.address) + if entry.uses_docker_api { " (docker)" } else { "" }
}

fn cells(entry: &AuditEntry) -> Vec<String> {
    let AuditEntry { at_ms, client, action, target, outcome, detail, .. } = entry.clone();
    vec![local_time(at_ms), client, origin(entry), action, or_dash(&target), outcome, detail]
}

fn to_json(entry: &AuditEntry) -> serde_json::Value {
    let AuditEntry { number, at_ms, client, address, uses_docker_api, action, target, stack, outcome, detail } = entry;
    json!({
        "number": number,
        "at": rfc3339(*at_ms),
        "client": client,
        "address": non_empty(address),
        "api": if *uses_docker_api { "docker" } else { "grpc" },
        "action": action,
        "target": non_empty(target),
        "stack": non_empty(stack),
        "outcome": outcome,
        "detail": non_empty(detail),
    })
}
