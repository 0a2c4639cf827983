//! The list of what is wrong now, each with its remedy.

use goat_proto::v1::{Node, Service};
use maud::{Html, html};

use super::members::ManagerCard;
use super::parts::{Tone, badge, link, sentence};
use super::services::service_state;
use crate::dashboard::sources::View;
use crate::rows::{is_job, name_of};

const MAX_SHOWN: usize = 8;
/// The beginning of the managers' warning that the cards of managers replace, since those are more current.
const OF_MANAGERS: &str = "unreachable managers: ";

struct Problem {
    tone: Tone,
    text: Html,
    /// With commands between backticks.
    remedy: String,
}

pub fn section(view: &View<'_>, managers: &[ManagerCard]) -> Html {
    let nodes = view.nodes().value;
    let services = view.services().value;
    let status = view.status().value;
    let mut warnings: Vec<&String> = status.iter().flat_map(|status| &status.warnings).collect();
    warnings.retain(|warning| !warning.starts_with(OF_MANAGERS));
    let has_leader = view.dashboard.source().is_some_and(|(_, source)| !source.leader.is_empty());
    let mut problems: Vec<Problem> = managers.iter().filter_map(|it| of_manager(it, has_leader)).collect();
    problems.extend(nodes.iter().flat_map(|nodes| nodes.iter()).filter_map(of_node));
    problems
        .extend(services.iter().flat_map(|services| services.iter()).filter_map(|it| of_service(it, &mut warnings)));
    problems.extend(warnings.iter().map(|warning| of_warning(warning)));
    problems.sort_by_key(|problem| problem.tone != Tone::Bad);
    let item = |Problem { tone, text, remedy }: &Problem| {
        html! {
            li { span class={ "state " (tone.class()) } { span { (text) } } @if !remedy.is_empty() { p.remedy { (sentence(remedy)) } } }
        }
    };
    html! {
        section #problems.panel aria-label="Problems" {
            @if !problems.is_empty() {
                h2 { "Needs attention" }
                ul.findings { @for problem in problems.iter().take(MAX_SHOWN) { (item(problem)) } }
                @if problems.len() > MAX_SHOWN {
                    p.quiet { "and " (problems.len() - MAX_SHOWN) " more among the " a href="./nodes" { "nodes" } " and " a href="./services" { "services" } ", and in " code { "goatctl status" } }
                }
            } @else if has_leader && status.is_some() && nodes.is_some() && services.is_some() {
                p { (badge(Tone::Good, "Nothing needs attention.")) }
            } @else {
                p { (badge(Tone::Idle, "Checking…")) }
            }
        }
    }
}

fn of_manager(ManagerCard { name, state, .. }: &ManagerCard, has_leader: bool) -> Option<Problem> {
    let (text, remedy) = match state.as_str() {
        "no answer" if !has_leader => (
            "does not answer",
            "Start it, or check its network. If most managers are lost permanently: `goat-manager recover`".to_owned(),
        ),
        "no answer" => (
            "does not answer",
            format!("Start it, or check its network. If it is lost permanently: `goatctl manager rm {name}`"),
        ),
        "no leader" => ("reaches no leader", "Check its network, and that most managers run.".to_owned()),
        _ => return None,
    };
    Some(Problem { tone: Tone::Bad, text: html! { "Manager " (name) " " (text) }, remedy })
}

fn of_node(Node { name, state, .. }: &Node) -> Option<Problem> {
    let remedy = match state.as_str() {
        "ready" => return None,
        "disconnected" => "Check its network. Its tasks move when its lease has expired.".to_owned(),
        _ => format!("Start its worker, or check its network. If it is lost permanently: `goatctl node rm {name}`"),
    };
    Some(Problem { tone: Tone::of(state), text: html! { "Node " (link("node", name)) " is " (state) }, remedy })
}

/// Takes the managers' warning about the service out of `warnings`, since it has the reason.
fn of_service(service: &Service, warnings: &mut Vec<&String>) -> Option<Problem> {
    let name = name_of(service);
    let state = service_state(service);
    let Service { replicas_running: running, replicas_desired: desired, .. } = service;
    let (text, remedy) = match state {
        "down" | "degraded" => {
            (format!("runs {running} of {desired} tasks"), format!("`goatctl service ps {name}` shows each task"))
        }
        "paused" => (
            "has a paused update".into(),
            format!("`goatctl service rollback {name}`, or `goatctl service resume {name}`"),
        ),
        "canary" => {
            ("waits after its canary".into(), format!("`goatctl service resume {name}` updates the other tasks"))
        }
        "failed" => ("has failed in its last run".into(), format!("`goatctl service logs {name}` shows its output")),
        _ => return None,
    };
    let start = format!("{} {name} ", if is_job(service) { "job" } else { "service" });
    let warning = warnings.iter().position(|warning| warning.starts_with(&start)).map(|at| warnings.remove(at));
    let remedy = match warning.and_then(|warning| warning.split_once(": ")) {
        Some((_, reason)) if reason.contains('`') => reason.to_owned(),
        Some((_, reason)) => format!("{reason}. {remedy}"),
        None => remedy,
    };
    Some(Problem { tone: Tone::of(state), text: html! { (link("service", name)) " " (text) }, remedy })
}

/// The managers' warnings end with their remedy, if they have one.
fn of_warning(warning: &str) -> Problem {
    let (text, remedy) = warning.split_once("; ").unwrap_or((warning, ""));
    Problem { tone: Tone::Warning, text: sentence(text), remedy: remedy.into() }
}
