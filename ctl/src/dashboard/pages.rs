//! The frame of all pages, and the choice of a page. Templates escape every text; nothing here writes markup from a text.

mod history;
mod members;
mod overview;
mod parts;
mod problems;
mod resources;
mod service;
mod services;

use std::rc::Rc;

use maud::{DOCTYPE, Html, html};

use super::location::Location;
use super::shared_state::{Dashboard, Notice};
use super::sources::View;
use crate::terminal::printable;
use parts::{Tone, badge};

type Renderer = fn(&View<'_>) -> Html;

/// Each page's name, the entry of the menu to which it belongs, and its content. The first page of an entry is its target.
const PAGES: [(&str, &str, Renderer); 12] = [
    ("", "Overview", overview::page),
    ("stacks", "Stacks", services::stacks),
    ("stack", "Stacks", services::stack),
    ("services", "Services", services::list),
    ("service", "Services", service::page),
    ("nodes", "Nodes", members::list),
    ("node", "Nodes", members::page),
    ("jobs", "Jobs", services::jobs),
    ("volumes", "Volumes", resources::volumes),
    ("routes", "Routes", resources::routes),
    ("events", "Events", history::events),
    ("audit", "Audit", history::audit),
];

/// A rendered page.
#[derive(Debug)]
pub struct Page {
    title: String,
    /// The part that is replaced live.
    pub body: String,
    pub exists: bool,
    /// Whether it has all data that comes quickly.
    pub is_complete: bool,
}

pub fn render(dashboard: &Rc<Dashboard>, at: &Location) -> Page {
    let is_starting = dashboard.managers().iter().all(|manager| !manager.is_live && manager.problem.is_none());
    let view = View { dashboard, at, is_waiting: is_starting.into() };
    let found = PAGES.iter().find(|(name, ..)| *name == at.page);
    let entry = found.map_or("Not found", |(_, entry, _)| entry);
    let body = html! {
        (header(&view, entry))
        main #main tabindex="-1" {
            #banners { (connection_banner(dashboard)) (notice(&view)) }
            @match found {
                Some((.., page)) => (page(&view)),
                None => { h1 { "There is no such page" } p { a href="./" { "Go to the overview" } } },
            }
        }
    };
    Page {
        title: Some(at.get("name")).filter(|name| !name.is_empty()).unwrap_or(entry).into(),
        body: printable(&body.into_string()).into_owned(),
        exists: found.is_some(),
        is_complete: !view.is_waiting.get(),
    }
}

impl Page {
    pub fn into_document(self) -> String {
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (printable(&self.title)) " · GOAT" }
                    link rel="icon" href="icon.svg";
                    link rel="stylesheet" href="style.css";
                    script src="live.js" defer {}
                }
                body {
                    a.skip href="#main" { "Skip to the content" }
                    p #offline role="alert" hidden { "This page is not updated: " code { "goatctl ui" } " does not answer." }
                    #page { (Html::from_already_escaped(self.body)) }
                }
            }
        };
        document.into_string()
    }
}

fn header(view: &View<'_>, current: &str) -> Html {
    let mut entries = PAGES.to_vec();
    entries.dedup_by_key(|(_, entry, _)| *entry);
    html! {
        header {
            a.brand href="./" { "GOAT" }
            nav aria-label="Pages" {
                @for (name, entry, _) in entries {
                    a href=(Location::new(name)) aria-current=[(entry == current).then_some("page")] { (entry) }
                }
            }
            .who {
                span #leader role="status" {
                    @match view.dashboard.source() {
                        Some((_, it)) if !it.leader.is_empty() => (badge(Tone::Good, &format!("{} leads", it.leader))),
                        Some(_) => (badge(Tone::Bad, "no leader")),
                        None => (badge(Tone::Bad, "no manager")),
                    }
                }
                @if let Some(user) = view.user().value {
                    span #user { strong { (user.name) } @if user.name != user.grant.to_string() { " " span.quiet { (user.grant) } } }
                }
            }
        }
    }
}

fn connection_banner(dashboard: &Dashboard) -> Html {
    let problem = dashboard.managers().into_iter().find_map(|manager| manager.problem);
    match (dashboard.source(), problem) {
        (Some((_, source)), _) if source.leader.is_empty() => html! {
            .banner.bad role="alert" {
                strong { "No manager leads." } " Tasks keep running, and changes wait. This is the last state of " (source.name) "."
            }
        },
        (None, Some(problem)) => html! {
            .banner.bad role="alert" { strong { "No manager answers." } " This is the last known state." pre { (problem) } }
        },
        _ => html! {},
    }
}

fn notice(view: &View<'_>) -> Html {
    let Some(Notice { line, result, .. }) = view.dashboard.notice(view.at.get("notice")) else { return html! {} };
    html! {
        #notice.banner.good[result.is_ok()].bad[result.is_err()] role="status" {
            a.dismiss href=(view.at.current()) { "Dismiss" }
            strong { @if result.is_ok() { "Accepted: " } @else { "Failed: " } } code { (line) }
            @match &result {
                Ok(warnings) => @for warning in warnings { p { "Warning: " (warning) } },
                Err(failure) => { p { (failure.message) } @if let Some(hint) = &failure.hint { p { (hint) } } },
            }
        }
    }
}
