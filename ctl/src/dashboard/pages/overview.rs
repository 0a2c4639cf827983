//! The overview: what is wrong, the managers, the nodes with their tasks, and the loss of a selected machine.

use std::collections::HashMap;

use goat_proto::v1::{Finding, Node, Service, ServiceEffect, Task, WhatIfReply};
use maud::{Html, html};

use super::members::{self, ManagerCard, node_state};
use super::parts::{Tone, action, badge, empty, fault_button, link, sentence, state, table, task_note, text, with};
use super::problems;
use crate::cmd::what_if::{is_survived, nodes_text};
use crate::dashboard::actions::{Action, Verb};
use crate::dashboard::location::Location;
use crate::dashboard::sources::View;
use crate::dashboard::test_cluster::TestStatus;
use crate::describe::task_name;

/// Larger clusters get a tile for each node instead of a card.
const MAX_CARDS: usize = 24;
/// The tasks of larger clusters are only counted.
const MAX_LISTED_TASKS: u64 = 1_000;
const MAX_TASKS_PER_CARD: usize = 24;
const MAX_EFFECTS: usize = 20;

pub fn page(view: &View<'_>) -> Html {
    let managers = members::managers(view);
    let test = view.test_status();
    let services = view.services().value.unwrap_or_default();
    html! {
        .heading {
            h1 { "Overview" }
            @if let Some(test) = &test {
                .faults { span.quiet { "This is a test cluster: break it." }
                    @if !test.links.is_empty() { (fault_button(view, &Action::new(Verb::Heal, ""), "Heal all links")) }
                }
            }
        }
        (totals(view, &managers, &services))
        (problems::section(view, &managers))
        @if !view.at.get("lose").is_empty() { (what_if(view, view.at.get("lose"))) }
        section #managers {
            h2 { "Managers" }
            .cards { @for manager in &managers { (manager_card(view, manager, test.as_deref())) } }
        }
        section #nodes { h2 { "Nodes" } (with(view.nodes(), |nodes| node_cards(view, nodes, &services, test.as_deref()))) }
    }
}

fn totals(view: &View<'_>, managers: &[ManagerCard], services: &[Service]) -> Html {
    let nodes = view.nodes().value.unwrap_or_default();
    let lasting = || {
        services
            .iter()
            .filter(|service| service.spec.as_ref().is_some_and(|spec| spec.job.is_none()) && !service.removed)
    };
    let sum = |count: fn(&Service) -> u32| lasting().map(|service| count(service) as usize).sum::<usize>();
    let figures = [
        ("Managers up", "#managers", managers.iter().filter(|it| it.state != "no answer").count(), managers.len()),
        ("Nodes ready", "./nodes", nodes.iter().filter(|node| node.state == "ready").count(), nodes.len()),
        (
            "Services healthy",
            "./services",
            lasting().filter(|it| it.replicas_running >= it.replicas_desired).count(),
            lasting().count(),
        ),
        ("Tasks running", "./services", sum(|it| it.replicas_running), sum(|it| it.replicas_desired)),
    ];
    html! {
        #totals { @for (label, target, part, all) in figures {
            a.total.short[part < all] href=(target) { span.figure { (part) small { " of " (all) } } span.quiet { (label) } }
        } }
    }
}

/// Returns the address of the overview with the loss of a machine. Large clusters need it for each node.
fn selection(name: &str) -> Html {
    html! { "./?lose=" @for part in form_urlencoded::byte_serialize(name.as_bytes()) { (part) } "#what-if" }
}

fn card_footer(view: &View<'_>, name: &str, kill: Verb, test: Option<&TestStatus>) -> Html {
    html! {
        footer {
            a.what-if href=(selection(name)) aria-label={ "What if " (name) " fails?" } { "What if it fails?" }
            @if let Some((test, is_running)) = test.and_then(|test| Some((test, test.is_running(name)?))) {
                .faults {
                    @if !is_running { (fault_button(view, &Action::new(Verb::Start, name), "Start")) }
                    @else { (fault_button(view, &Action::new(kill, name), "Kill")) }
                    @if test.is_cut_off(name) { (fault_button(view, &Action::new(Verb::Heal, ""), "Heal")) }
                    @else { (fault_button(view, &Action::new(Verb::Cut, name), "Cut")) }
                }
            }
        }
    }
}

fn manager_card(view: &View<'_>, manager: &ManagerCard, test: Option<&TestStatus>) -> Html {
    let ManagerCard { name, state: role, term, lag, address } = manager;
    html! {
        article id={ "manager-" (name) } class={ "card " (Tone::of(role).class()) @if role == "leader" { " leader" } } {
            .title { h3 { (name) } (state(role)) }
            p.quiet {
                @match lag {
                    Some(lag) => { "term " (term) " · lag " (lag) },
                    None => "term and lag unknown",
                }
                @if !address.is_empty() { " · " (address) }
            }
            @if role == "learner" {
                (action(view, &Action::new(Verb::PromoteManager, name), None, "Promote", "It then votes, and counts for the majority."))
            }
            (card_footer(view, name, Verb::Kill, test))
        }
    }
}

fn node_cards(view: &View<'_>, nodes: &[Node], services: &[Service], test: Option<&TestStatus>) -> Html {
    if nodes.is_empty() {
        return empty("No worker has joined. `goatctl machine add HOST` sets one up.");
    }
    if nodes.len() > MAX_CARDS {
        return html! { .tiles { @for node in nodes { (tile(node)) } } };
    }
    let held: u64 = nodes.iter().map(|node| u64::from(node.tasks)).sum();
    let wanted: u64 = services.iter().map(|service| u64::from(service.replicas_desired)).sum();
    let tasks = (held.max(wanted) <= MAX_LISTED_TASKS).then(|| view.tasks("", "").value).flatten();
    let mut by_node: HashMap<&str, Vec<&Task>> = HashMap::new();
    for task in tasks.iter().flat_map(|reply| &reply.tasks) {
        by_node.entry(&task.node_id).or_default().push(task);
    }
    html! {
        .cards {
            @for node in nodes {
                article id={ "node-" (node.name) } class={ "card " (Tone::of(node_state(node)).class()) } {
                    .title { h3 { (link("node", &node.name)) } (state(node_state(node))) }
                    (members::load(node))
                    (chips(by_node.get(node.id.as_str()).map_or(&[], Vec::as_slice), node.tasks as usize))
                    (card_footer(view, &node.name, Verb::KillMachine, test))
                }
            }
            @if let Some(waiting) = by_node.get("") {
                article #unplaced.card.unplaced { .title { h3 { "Without a node" } (state("pending")) } (chips(waiting, waiting.len())) }
            }
        }
    }
}

fn tile(node: &Node) -> Html {
    let word = node_state(node);
    html! {
        a class={ "tile state " (Tone::of(word).class()) } href=(selection(&node.name)) title={ (word) ", " (node.tasks) " tasks" } {
            span { (node.name) } small { @if word == "ready" { (node.tasks) } @else { (word) } }
        }
    }
}

/// `count` includes the tasks that were not listed.
fn chips(tasks: &[&Task], count: usize) -> Html {
    let mut shown = tasks.to_vec();
    shown.sort_by_key(|task| task.state == "running");
    shown.truncate(MAX_TASKS_PER_CARD);
    html! {
        ul.chips {
            @for task in &shown {
                li { a class={ "state " (Tone::of(&task.state).class()) } href=(Location::new("service").with("name", &task.service)) title={ (task.state) " " (task_note(task)) } {
                    (task_name(task)) @if task.state != "running" { " " small { (task.state) } }
                } }
            }
            @match count.saturating_sub(shown.len()) {
                0 if shown.is_empty() => li.quiet { "no tasks" },
                0 => {},
                more => li.quiet { (more) @if shown.is_empty() { " tasks" } @else { " more" } },
            }
        }
    }
}

fn what_if(view: &View<'_>, machine: &str) -> Html {
    let is_node = view.nodes().value.is_some_and(|nodes| nodes.iter().any(|node| node.name == machine));
    html! {
        section #what-if.panel {
            a.dismiss href=(view.at.current().with("lose", "")) { "Close" }
            h2 { "What if " @if is_node { (link("node", machine)) } @else { (machine) } " fails?" }
            (with(view.what_if(machine), prediction))
            code.line { (shlex::try_join(["goatctl", "what-if", machine]).unwrap_or_default()) }
        }
    }
}

fn prediction(reply: &WhatIfReply) -> Html {
    let Some(loss) = reply.losses.first() else { return empty("There is no such machine.") };
    let row = |effect: &ServiceEffect| {
        let ServiceEffect { name, before, during, after, recovery_ms, new_nodes, .. } = effect;
        let recovery = html! { @if !new_nodes.is_empty() { "on " (nodes_text(new_nodes)) " after about " (recovery_ms.div_ceil(1_000)) " s" } };
        [
            link("service", name),
            badge(Tone::of(&effect.effect), &effect.effect.replace('-', " ")),
            text(format_args!("{before} → {during} → {after}")),
            recovery,
        ]
    };
    html! {
        p.verdict {
            @if is_survived(loss, false) { (badge(Tone::Good, "The cluster survives.")) } @else { (badge(Tone::Bad, "The cluster does not survive.")) }
            " " (loss.voters_left) " of " (loss.voters) " managers remain" @if loss.services.is_empty() { ", and no service loses a task" } "."
        }
        @if !loss.services.is_empty() {
            (table(["Service", "Effect", "Tasks: now, then, at last", "Replacements"], loss.services.iter().take(MAX_EFFECTS).map(row)))
        }
        @if loss.services.len() > MAX_EFFECTS { p.quiet { "and " (loss.services.len() - MAX_EFFECTS + loss.omitted as usize) " more" } }
        ul.findings {
            @for Finding { text, remedy, .. } in loss.findings.iter().take(MAX_EFFECTS).chain(&reply.caveats) {
                li { (badge(Tone::Warning, text)) p.remedy { (sentence(remedy)) } }
            }
        }
    }
}
