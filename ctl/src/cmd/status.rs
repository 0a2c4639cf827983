//! `status`: a summary of the cluster. Without a leader, it shows what one manager knows, since the command is needed
//! most when the cluster has problems.
//!
//! `version`: the versions of goatctl and of all members.

use std::collections::HashMap;

use goat_proto::v1::{GetStatusRequest, ReadOptions, Status};
use serde_json::json;

use crate::cli::ReadFlags;
use crate::client::Control;
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};
use crate::output::{Output, format_duration, or_dash};
use crate::rows::StatusRow;

const OWN: &str = env!("CARGO_PKG_VERSION");

pub async fn status(context: &CommandContext, read: &ReadFlags) -> Result<(), Failure> {
    let failure = match ask(context, read.stale).await {
        Ok(status) => {
            context.note_staleness(read, status.read);
            let tasks = status.tasks.get("total").copied().unwrap_or(0);
            let what_if = if read.stale { None } else { super::what_if::summary(&context.client, tasks).await };
            return print(context, &status, what_if);
        }
        Err(failure) if failure.exit == Exit::Unreachable && !read.stale => failure,
        Err(failure) => return Err(failure),
    };
    let Ok(status) = ask(context, true).await else {
        return Err(failure);
    };
    let age = format_duration(status.read.unwrap_or_default().age_ms);
    print_stderr(&format!("stale: no leader; data from {}, {age} old", context.client.answered_by()));
    print(context, &status, None)?;
    Err(failure)
}

/// Uses two fifths of the request timeout, so that both attempts fit. By default, that outlasts a manager's wait for another one
/// whose machine is off.
async fn ask(context: &CommandContext, stale: bool) -> Result<Status, Failure> {
    let within = context.client.timeout() * 2 / 5;
    let request = GetStatusRequest { read: Some(ReadOptions { stale }) };
    context.client.unary_with_timeout(within, request, Control::get_status).await
}

fn print(context: &CommandContext, status: &Status, what_if: Option<String>) -> Result<(), Failure> {
    if context.out.is_json() {
        return context.out.json(&StatusRow { what_if, ..StatusRow::from(status) });
    }
    let managers = status.managers.unwrap_or_default();
    let entries = [
        ("Cluster", status.cluster_id.clone()),
        ("Leader", format!("{} (term {})", or_dash(&status.leader), status.term)),
        ("Managers", format!("{} of {} reachable", managers.reachable, managers.total)),
        ("Nodes", counted(&status.nodes)),
        ("Services", status.services.to_string()),
        ("Tasks", counted(&status.tasks)),
        ("Version", format!("{} (format {})", status.version, status.format)),
    ];
    context.out.page(&Vec::from_iter(entries.into_iter().chain(what_if.map(|line| ("What if", line)))))?;
    status.warnings.iter().try_for_each(|warning| context.out.line(format_args!("warning: {warning}")))
}

/// Formats the total and the counts by state: `3 (1 down, 2 ready)`.
fn counted(by_state: &HashMap<String, u32>) -> String {
    let mut states: Vec<_> = by_state.iter().filter(|(state, count)| *state != "total" && **count > 0).collect();
    states.sort();
    let total = by_state.get("total").copied().unwrap_or_else(|| states.iter().map(|(_, count)| **count).sum());
    let parts: Vec<String> = states.iter().map(|(state, count)| format!("{count} {state}")).collect();
    if parts.is_empty() { total.to_string() } else { format!("{total} ({})", parts.join(", ")) }
}

/// Prints goatctl's own version; contacts no manager.
pub fn client_version(out: &Output) -> Result<(), Failure> {
    out.json_or_line(&json!({ "version": OWN }), format_args!("goatctl {OWN}"))
}

pub async fn versions(context: &CommandContext) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    if !out.is_json() {
        // Print this first, since it is useful even if no manager answers.
        client_version(&context.out)?;
    }
    let managers = client.list_peers().await?;
    let nodes = client.list_nodes(None).await?.nodes.into_iter();
    let mut workers: Vec<_> = nodes.map(|node| (node.name, node.inventory.unwrap_or_default().agent_version)).collect();
    workers.sort();
    if out.is_json() {
        let managers = managers.iter().map(|peer| {
            let known = |text: &str| peer.reachable.then(|| text.to_owned());
            json!({ "name": peer.name, "version": known(&peer.version), "format": peer.reachable.then_some(peer.format) })
        });
        let workers = workers.iter().map(|(name, version)| json!({ "name": name, "version": version }));
        return out.json(&json!({
            "version": OWN, "managers": managers.collect::<Vec<_>>(), "workers": workers.collect::<Vec<_>>(),
        }));
    }
    let or_unknown = |text: String| if text.is_empty() || text == "0" { "-".to_owned() } else { text };
    let managers = managers
        .into_iter()
        .map(|peer| vec![peer.name, "manager".into(), or_unknown(peer.version), or_unknown(peer.format.to_string())]);
    let workers =
        workers.into_iter().map(|(name, version)| vec![name, "worker".into(), or_unknown(version), "-".into()]);
    out.table(&["MEMBER", "ROLE", "VERSION", "FORMAT"], managers.chain(workers).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_show_the_total_and_the_states() {
        let states = |states: &[(&str, u32)]| counted(&states.iter().map(|(state, n)| ((*state).into(), *n)).collect());
        assert_eq!(states(&[("ready", 2), ("down", 1), ("total", 3), ("disconnected", 0)]), "3 (1 down, 2 ready)");
        assert_eq!(states(&[]), "0");
    }
}
