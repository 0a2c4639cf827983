//! The lists of stacks, services and jobs.

use std::collections::BTreeMap;

use goat_proto::v1::Service;
use maud::{Html, html};

use super::parts::{Tone, ago, badge, heading, is_chosen, is_found, link, paged, state, text, with};
use crate::dashboard::sources::View;
use crate::output::time_until;
use crate::rows::{is_job, name_of, stack_of};

const STATES: [&str; 8] = ["running", "updating", "canary", "paused", "degraded", "down", "stopped", "removing"];
const JOB_STATES: [&str; 5] = ["running", "complete", "failed", "stopped", "waiting"];

/// Returns the image, or the program of a process.
pub fn program(service: &Service) -> &str {
    let of_spec = service
        .spec
        .as_ref()
        .and_then(|spec| [&spec.image].into_iter().chain(&spec.command).find(|text| !text.is_empty()));
    of_spec.map_or("", String::as_str)
}

/// Returns one word for a service. That of a job is the state of its last run.
pub fn service_state(service: &Service) -> &str {
    let revision = service.revision.as_ref();
    match revision.map(|revision| revision.state.as_str()) {
        _ if service.removed => "removing",
        _ if is_job(service) => service.run.as_ref().map_or("waiting", |run| &run.state),
        Some("paused") if revision.is_some_and(|revision| revision.waits_after_canary) => "canary",
        Some("paused") => "paused",
        _ if service.replicas_desired == 0 => "stopped",
        _ if service.replicas_running == 0 => "down",
        Some("updating") if revision.is_some_and(|revision| revision.number > 1) => "updating",
        _ if service.replicas_running < service.replicas_desired => "degraded",
        _ => "running",
    }
}

fn service_table(view: &View<'_>, services: Vec<&Service>, if_empty: &str) -> Html {
    let row = |service: &Service| {
        [
            link("service", name_of(service)),
            state(service_state(service)),
            html! { @if !is_job(service) { (service.replicas_running) " of " (service.replicas_desired) } },
            link("stack", stack_of(service).unwrap_or_default()),
            html! { code { (program(service)) } },
            ago(service.updated_at_ms),
        ]
    };
    paged(view, services, if_empty, ["Service", "State", "Tasks", "Stack", "Image", "Changed"], row)
}

fn is_selected(view: &View<'_>, service: &Service) -> bool {
    is_chosen(view, "state", service_state(service))
        && is_found(view, &[name_of(service), program(service), stack_of(service).unwrap_or_default()])
}

pub fn list(view: &View<'_>) -> Html {
    let if_empty = "There is no service. `goatctl run IMAGE` starts one.";
    html! {
        (heading(view, "Services", &[("q", "Name, stack or image", &[]), ("state", "State", &STATES)]))
        (with(view.services(), |all| service_table(view, all.iter().filter(|it| !is_job(it) && is_selected(view, it)).collect(), if_empty)))
    }
}

pub fn stack(view: &View<'_>) -> Html {
    let name = view.at.get("name");
    html! {
        .heading {
            h1 { (name) } span.quiet { "stack" }
            .actions { a.button href=(crate::dashboard::location::Location::new("audit").with("stack", name)) { "Who changed it?" } }
        }
        (with(view.services(), |all| {
            service_table(view, all.iter().filter(|service| stack_of(service) == Some(name)).collect(), "There is no such stack.")
        }))
    }
}

pub fn stacks(view: &View<'_>) -> Html {
    let row = |(name, services): (&str, Vec<&Service>)| {
        let is_unwell = |service: &&&Service| matches!(Tone::of(service_state(service)), Tone::Warning | Tone::Bad);
        let lasting = || services.iter().filter(|service| !is_job(service));
        let (running, desired) = lasting().fold((0_u64, 0_u64), |sum, it| {
            (sum.0 + u64::from(it.replicas_running), sum.1 + u64::from(it.replicas_desired))
        });
        let health = match services.iter().filter(is_unwell).count() {
            0 => badge(Tone::Good, "healthy"),
            1 => badge(Tone::Warning, "1 needs attention"),
            count => badge(Tone::Warning, &format!("{count} need attention")),
        };
        let changed_at_ms = services.iter().map(|service| service.updated_at_ms).max().unwrap_or(0);
        [
            link("stack", name),
            health,
            text(services.len()),
            text(format_args!("{running} of {desired}")),
            ago(changed_at_ms),
        ]
    };
    let show = |all: &Vec<Service>| {
        let mut stacks: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
        for (stack, service) in all.iter().filter_map(|service| Some((stack_of(service)?, service))) {
            stacks.entry(stack).or_default().push(service);
        }
        stacks.retain(|name, _| is_found(view, &[name]));
        let if_empty = "There is no stack. `goatctl apply` deploys a Compose file as one.";
        paged(view, stacks.into_iter().collect(), if_empty, ["Stack", "State", "Services", "Tasks", "Changed"], row)
    };
    html! { (heading(view, "Stacks", &[("q", "Name", &[])])) (with(view.services(), show)) }
}

pub fn jobs(view: &View<'_>) -> Html {
    let row = |job: &Service| {
        let schedule = job.spec.as_ref().and_then(|spec| spec.job.as_ref()?.schedule.as_ref());
        [
            link("service", name_of(job)),
            state(service_state(job)),
            ago(job.run.as_ref().map_or(0, |run| run.started_at_ms)),
            html! { @if let Some(schedule) = schedule { code { (schedule.cron) } } },
            text(job.next_run_at_ms.and_then(time_until).unwrap_or_default()),
            link("stack", stack_of(job).unwrap_or_default()),
            text(job.run.as_ref().map_or("", |run| &run.error)),
        ]
    };
    let header = ["Job", "Last run", "Started", "Schedule", "Next run", "Stack", "Note"];
    let if_empty = "There is no job. `goatctl run --mode replicated-job IMAGE` starts one.";
    html! {
        (heading(view, "Jobs", &[("q", "Name, stack or image", &[]), ("state", "Last run", &JOB_STATES)]))
        (with(view.services(), |all| paged(view, all.iter().filter(|it| is_job(it) && is_selected(view, it)).collect(), if_empty, header, row)))
    }
}
