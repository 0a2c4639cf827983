//! The pages of nodes, and the state of managers.

use std::collections::BTreeMap;

use goat_proto::v1::{Node, Task};
use maud::{Html, html};

use super::parts::{action, ago, bar, empty, heading, is_chosen, is_found, link, paged, state, task_note, text, with};
use crate::dashboard::actions::{Action, Verb};
use crate::dashboard::location::Location;
use crate::dashboard::sources::View;
use crate::describe::{key_value_lines, since_ms};
use crate::output::{format_bytes, format_cpus};

const STATES: [&str; 6] = ["ready", "disconnected", "down", "draining", "drained", "paused"];

/// A manager as the overview shows it.
#[derive(Debug, Default)]
pub struct ManagerCard {
    pub name: String,
    pub address: String,
    pub state: String,
    pub term: u64,
    /// The log entries that the leader has applied and this manager has not; `None` if it does not answer.
    pub lag: Option<u64>,
}

/// Returns the managers by name. The reports of those that goatctl reaches are more current than the list of all.
pub fn managers(view: &View<'_>) -> Vec<ManagerCard> {
    let source = view.dashboard.source().map(|(_, source)| source).unwrap_or_default();
    let peers = view.peers().value.unwrap_or_default();
    let newest = peers.iter().map(|peer| peer.applied_index).max().unwrap_or(0);
    let role = |name: &str| match peers.iter().find(|peer| peer.name == name).map(|peer| peer.role.as_str()) {
        _ if name == source.leader => "leader",
        Some(role @ ("learner" | "joining")) => role,
        _ => "follower",
    };
    let mut cards = BTreeMap::new();
    for peer in peers.iter() {
        let state = if peer.reachable { role(&peer.name) } else { "no answer" }.into();
        let lag = peer.reachable.then(|| newest.saturating_sub(peer.applied_index));
        let card = ManagerCard { name: peer.name.clone(), address: peer.address.clone(), state, term: peer.term, lag };
        cards.insert(peer.name.clone(), card);
    }
    for watched in view.dashboard.managers() {
        let progress = &watched.progress;
        // A manager that was removed is not in the list.
        if progress.name.is_empty() || (!peers.is_empty() && !cards.contains_key(&progress.name)) {
            continue;
        }
        let card = cards.entry(progress.name.clone()).or_default();
        let state = match watched.is_live {
            false => "no answer",
            true if progress.leader.is_empty() || progress.term < source.term => "no leader",
            true => role(&progress.name),
        };
        card.name.clone_from(&progress.name);
        card.state = state.into();
        card.term = progress.term;
        card.lag = watched.is_live.then(|| source.applied_index.saturating_sub(progress.applied_index));
    }
    cards.into_values().collect()
}

pub fn node_state(node: &Node) -> &str {
    match (node.state.as_str(), node.availability.as_str()) {
        ("ready", "drain") if node.tasks > 0 => "draining",
        ("ready", "drain") => "drained",
        ("ready", "pause") => "paused",
        (state, _) => state,
    }
}

/// Shows the resources that the tasks of a node have reserved.
pub fn load(node: &Node) -> Html {
    let total = node.inventory.as_ref().and_then(|inventory| inventory.total).unwrap_or_default();
    let reserved = node.reserved.unwrap_or_default();
    let cpus = format!("{} of {}", format_cpus(reserved.cpu_millis), format_cpus(total.cpu_millis));
    let memory = format!("{} of {}", format_bytes(reserved.memory_bytes), format_bytes(total.memory_bytes));
    html! {
        .load title="Reserved by tasks" {
            (bar("CPU", reserved.cpu_millis, total.cpu_millis, &cpus))
            (bar("Memory", reserved.memory_bytes, total.memory_bytes, &memory))
        }
    }
}

fn version(node: &Node) -> &str {
    node.inventory.as_ref().map_or("", |inventory| &inventory.agent_version)
}

pub fn list(view: &View<'_>) -> Html {
    let is_selected = |node: &&Node| {
        is_chosen(view, "state", node_state(node))
            && is_found(view, &[&node.name, &node.address, &key_value_lines(&node.labels)])
    };
    let row = |node: &Node| {
        [
            link("node", &node.name),
            state(node_state(node)),
            ago(node.state_since_ms),
            text(node.tasks),
            load(node),
            text(&node.address),
            text(version(node)),
        ]
    };
    let header = ["Node", "State", "Since", "Tasks", "Reserved", "Address", "Version"];
    let if_empty = "No worker has joined. `goatctl machine add HOST` sets one up.";
    html! {
        (heading(view, "Nodes", &[("q", "Name, address or label", &[]), ("state", "State", &STATES)]))
        (with(view.nodes(), |nodes| paged(view, nodes.iter().filter(is_selected).collect(), if_empty, header, row)))
    }
}

pub fn page(view: &View<'_>) -> Html {
    let name = view.at.get("name");
    with(view.nodes(), |nodes| match nodes.iter().find(|node| node.name == name) {
        Some(node) => details(view, node),
        None => html! { h1 { (name) } (empty("There is no such node.")) },
    })
}

fn details(view: &View<'_>, node: &Node) -> Html {
    let row = |task: &Task| {
        [
            html! { (link("service", &task.service)) "." (task.slot) },
            state(&task.state),
            ago(since_ms(task)),
            text(task_note(task)),
        ]
    };
    let conditions =
        node.inventory.iter().flat_map(|inventory| &inventory.conditions).cloned().collect::<Vec<_>>().join("\n");
    let facts = [
        ("Address", node.address.clone()),
        ("Version", version(node).to_owned()),
        ("Conditions", conditions),
        ("Labels", key_value_lines(BTreeMap::from_iter(&node.labels))),
        ("ID", node.id.clone()),
    ];
    let drain = "Its tasks move one per service at a time, as other nodes have room. The rest stops after 10 minutes.";
    html! {
        .heading {
            h1 { (node.name) } (state(node_state(node))) span.quiet { "since " (ago(node.state_since_ms)) }
            .actions {
                a.button href={ (Location::new("").with("lose", &node.name)) "#what-if" } { "What if it fails?" }
                @if node.availability != "drain" { (action(view, &Action::new(Verb::Drain, &node.name), None, "Drain", drain)) }
                @if node.availability != "active" {
                    (action(view, &Action::new(Verb::Activate, &node.name), None, "Activate", "It gets new tasks again."))
                }
            }
        }
        section #tasks {
            h2 { "Tasks" }
            (with(view.tasks("", &node.id), |reply| paged(view, reply.tasks.iter().collect(), "It has no tasks.", ["Task", "State", "Since", "Note"], row)))
        }
        section #facts { h2 { "Machine" } dl.panel {
            dt { "Reserved" } dd { (load(node)) }
            @for (label, value) in facts { @if !value.is_empty() { dt { (label) } dd { (value) } } }
        } }
    }
}
