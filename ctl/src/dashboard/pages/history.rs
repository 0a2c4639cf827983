//! The pages of events and of the audit log, newest first.

use goat_proto::v1::{AuditEntry, Event, ListAuditReply, ListAuditRequest};
use maud::{Html, html};

use super::parts::{heading, is_chosen, is_found, link, paged, sentence, state, text, with};
use crate::cmd::audit::origin;
use crate::dashboard::sources::{AUDIT_ENTRIES, View};
use crate::output::local_time;

const KINDS: [&str; 7] = ["leader", "node", "service", "task", "network", "secret", "config"];

fn time(at_ms: u64) -> Html {
    html! { time.quiet { (local_time(at_ms)) } }
}

pub fn events(view: &View<'_>) -> Html {
    let row = |event: &Event| {
        let object = match (event.kind.as_str(), event.name.rsplit_once('.')) {
            ("task", Some((service, slot))) => html! { (link("service", service)) "." (slot) },
            (kind @ ("service" | "node"), _) => link(kind, &event.name),
            _ => text(&event.name),
        };
        let change = html! { (state(&event.to)) @if !event.from.is_empty() { span.quiet { " from " (event.from) } } };
        let note = html! { @if event.detail.is_empty() && !event.cause.is_empty() { span.quiet { "cause: " (event.cause) } } (event.detail) };
        [time(event.at_ms), text(&event.kind), object, change, link("node", &event.node), note]
    };
    let is_selected = |event: &&Event| {
        is_chosen(view, "kind", &event.kind) && is_found(view, &[&event.name, &event.node, &event.to, &event.detail])
    };
    let header = ["Time", "Kind", "Object", "Change", "Node", "Note"];
    let if_empty = "Nothing has happened since this manager started.";
    html! {
        (heading(view, "Events", &[("q", "Object, node or state", &[]), ("kind", "Kind", &KINDS)]))
        (with(view.events(), |events| paged(view, events.iter().rev().filter(is_selected).collect(), if_empty, header, row)))
    }
}

pub fn audit(view: &View<'_>) -> Html {
    let is_admin = view.grant().is_admin();
    let request = ListAuditRequest {
        // The managers would deny the request, and record that.
        client: if is_admin { view.at.get("client") } else { "" }.into(),
        action: view.at.get("action").into(),
        target: view.at.get("target").into(),
        stack: view.at.get("stack").into(),
        outcome: view.at.get("outcome").into(),
        before: view.at.get("before").parse().unwrap_or(0),
        ..Default::default()
    };
    let filters: [(&str, &str, &[&str]); 5] = [
        ("client", "Client", &[]),
        ("action", "Action", &[]),
        ("target", "Target", &[]),
        ("stack", "Stack", &[]),
        ("outcome", "Outcome", &["done", "failed", "denied"]),
    ];
    let row = |entry: &AuditEntry| {
        let AuditEntry { at_ms, client, action, target, outcome, detail, .. } = entry;
        [time(*at_ms), text(client), text(origin(entry)), text(action), text(target), state(outcome), sentence(detail)]
    };
    let header = ["Time", "Client", "From", "Action", "Target", "Outcome", "Detail"];
    let show = |reply: &ListAuditReply| {
        html! {
            (paged(view, reply.entries.iter().rev().collect(), "No request has been recorded.", header, row))
            @if let Some(oldest) = reply.entries.first().filter(|_| reply.entries.len() == AUDIT_ENTRIES as usize) {
                nav.pager aria-label="Rows" { a href=(view.at.current().with("before", oldest.number)) { "Older" } }
            }
        }
    };
    html! {
        (heading(view, "Audit", &filters[usize::from(!is_admin)..]))
        @if !is_admin { p.quiet { "You see your own requests. An admin sees those of all clients." } }
        (with(view.audit(request), show))
    }
}
