//! The elements of which pages are made: states, tables, filters and forms.

use goat_proto::v1::Task;
use maud::{Html, html};

use crate::dashboard::actions::{Action, Verb};
use crate::dashboard::cache::Loaded;
use crate::dashboard::location::Location;
use crate::dashboard::sources::View;
use crate::describe::{leaving_reason, problem};
use crate::output::{age, local_time};

const ROWS_PER_PAGE: usize = 100;

/// Each tone has its own symbol next to its colour, and always stands with a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Busy,
    Warning,
    Bad,
    Idle,
}

impl Tone {
    pub const fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Busy => "busy",
            Self::Warning => "warning",
            Self::Bad => "bad",
            Self::Idle => "idle",
        }
    }

    /// Returns the tone of a state's name, as the managers and these pages use it.
    pub fn of(state: &str) -> Self {
        match state {
            "running" | "ready" | "leader" | "follower" | "complete" | "completed" | "done" | "goes-on" => Self::Good,
            "assigned" | "preparing" | "starting" | "updating" | "removing" | "draining" | "joining" | "moves" => {
                Self::Busy
            }
            "pending" | "disconnected" | "paused" | "canary" | "degraded" | "no leader" | "shrinks" | "missed" => {
                Self::Warning
            }
            "failed" | "rejected" | "lost" | "down" | "no answer" | "denied" | "stops" => Self::Bad,
            _ => Self::Idle,
        }
    }
}

pub fn badge(tone: Tone, text: &str) -> Html {
    html! { span class={ "state " (tone.class()) } { (text) } }
}

pub fn state(name: &str) -> Html {
    badge(Tone::of(name), name)
}

/// Returns a link to the page of a stack, a service or a node; nothing without a name.
pub fn link(page: &str, name: &str) -> Html {
    html! { @if !name.is_empty() { a href=(Location::new(page).with("name", name)) { (name) } } }
}

pub fn links<'a>(page: &str, names: impl IntoIterator<Item = &'a String>) -> Html {
    html! { @for (at, name) in names.into_iter().enumerate() { @if at > 0 { ", " } (link(page, name)) } }
}

pub fn text(text: impl std::fmt::Display) -> Html {
    html! { (text.to_string()) }
}

pub fn ago(at_ms: u64) -> Html {
    html! { @if at_ms > 0 { time title=(local_time(at_ms)) { (age(at_ms)) } } }
}

/// Shows the commands in a text of the managers, which stand between backticks, as code.
pub fn sentence(text: &str) -> Html {
    html! { @for (at, part) in text.split('`').enumerate() { @if at % 2 == 1 { code { (part) } } @else { (part) } } }
}

pub fn empty(text: &str) -> Html {
    html! { p.empty { (sentence(text)) } }
}

pub fn bar(label: &str, part: u64, total: u64, figure: &str) -> Html {
    html! { .bar { span { (label) } progress aria-label=(label) value=(part.min(total)) max=(total.max(1)) {} span { (figure) } } }
}

/// Returns the reason why a task fails, waits or leaves.
pub fn task_note(task: &Task) -> String {
    Some(problem(task)).filter(|text| !text.is_empty()).unwrap_or_else(|| leaving_reason(task))
}

/// Shows an answer, or why there is none.
pub fn with<T>(loaded: Loaded<T>, show: impl FnOnce(&T) -> Html) -> Html {
    html! {
        @match (&loaded.error, &loaded.value) {
            (Some(error), Some(_)) => p.problem title=(error) { (badge(Tone::Warning, "Outdated: the managers do not answer.")) },
            (Some(error), None) => p.problem.empty { (sentence(error)) },
            (None, None) => p.empty.loading { "Loading…" },
            (None, Some(_)) => {},
        }
        @if let Some(value) = &loaded.value { (show(value)) }
    }
}

/// On a narrow screen each row becomes a list, with the names of the columns.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [Html; N]>) -> Html {
    html! {
        table {
            thead { tr { @for name in header { th scope="col" { (name) } } } }
            tbody { @for row in rows { tr { @for (name, cell) in header.iter().zip(row) { td data-label=(name) { (cell) } } } } }
        }
    }
}

/// Shows one page of a list. `if_empty` is for a list that is empty without a filter.
pub fn paged<T, const N: usize>(
    view: &View<'_>,
    items: Vec<T>,
    if_empty: &str,
    header: [&str; N],
    row: impl Fn(T) -> [Html; N],
) -> Html {
    let count = items.len();
    if count == 0 {
        let is_filtered = view.at.current().with("name", "") != Location::new(&view.at.page);
        return empty(if is_filtered { "Nothing matches the filter." } else { if_empty });
    }
    let from = view.at.get("from").parse().unwrap_or(0).min((count - 1) / ROWS_PER_PAGE * ROWS_PER_PAGE);
    let end = count.min(from + ROWS_PER_PAGE);
    let page_from = |from: usize| view.at.current().with("from", from);
    html! {
        (table(header, items.into_iter().skip(from).take(ROWS_PER_PAGE).map(row)))
        @if count > ROWS_PER_PAGE {
            nav.pager aria-label="Rows" {
                span.quiet { (from + 1) " to " (end) " of " (count) }
                @if from > 0 { a href=(page_from(from.saturating_sub(ROWS_PER_PAGE))) { "Previous" } }
                @if end < count { a href=(page_from(end)) { "Next" } }
            }
        }
    }
}

/// Returns a page's heading with the form of its filters: each a parameter, its label, and its choices unless it is a text.
pub fn heading(view: &View<'_>, title: &str, filters: &[(&str, &str, &[&str])]) -> Html {
    html! {
        .heading {
            h1 { (title) }
            form #filters role="search" action=(Location::new(&view.at.page)) {
                @for (name, label, choices) in filters {
                    @if choices.is_empty() {
                        input type="search" name=(name) value=(view.at.get(name)) placeholder=(label) aria-label=(label);
                    } @else {
                        select name=(name) aria-label=(label) {
                            option value="" { (label) ": all" }
                            @for choice in *choices { option selected[*choice == view.at.get(name)] { (choice) } }
                        }
                    }
                }
                button { "Filter" }
            }
        }
    }
}

/// Whether one of the texts contains the page's search text.
pub fn is_found(view: &View<'_>, texts: &[&str]) -> bool {
    let wanted = view.at.get("q").to_lowercase();
    wanted.is_empty() || texts.iter().any(|text| text.to_lowercase().contains(&wanted))
}

/// Whether a filter with choices is not set, or has this value.
pub fn is_chosen(view: &View<'_>, parameter: &str, value: &str) -> bool {
    ["", value].contains(&view.at.get(parameter))
}

fn form(view: &View<'_>, action: &Action, controls: &Html) -> Html {
    html! {
        form method="post" action="action" {
            input type="hidden" name="verb" value=(action.key());
            input type="hidden" name="name" value=(action.name);
            input type="hidden" name="back" value=(view.at.current());
            @if action.verb == Verb::RollBack { input type="hidden" name="number" value=(action.number); }
            (controls)
        }
    }
}

/// Returns an action that the user opens, reads and confirms; nothing if the role does not allow it.
pub fn action(view: &View<'_>, action: &Action, stack: Option<&str>, label: &str, effect: &str) -> Html {
    let revision = if action.verb == Verb::RollBack { action.number } else { 0 };
    let controls = html! {
        p { (effect) }
        @if action.verb == Verb::Scale {
            label { "Replicas " input type="number" name="number" min="0" max=(u32::MAX) value=(action.number) required; }
        }
        code.line { (action.line()) }
        button.primary { (label) " " (action.name) }
    };
    html! {
        @if action.is_allowed(&view.grant(), stack) {
            details.action id={ (action.key()) "-" (action.name) "-" (revision) } name="action" data-verb=(action.key()) {
                summary { (label) }
                (form(view, action, &controls))
            }
        }
    }
}

/// Returns a button of the test cluster, which acts at once.
pub fn fault_button(view: &View<'_>, action: &Action, label: &str) -> Html {
    form(
        view,
        action,
        &html! { button.small data-verb=(action.key()) title=(action.line()) aria-label={ (label) " " (action.name) } { (label) } },
    )
}
