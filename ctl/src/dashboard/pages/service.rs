//! The page of one service or job: its rollout, tasks, output, revisions and spec.

use std::collections::BTreeMap;

use goat_proto::v1::{Revision, Run, Service, Task};
use maud::{Html, html};

use super::parts::{Tone, action, ago, badge, bar, empty, link, paged, state, table, task_note, text, with};
use super::services::{program, service_state};
use crate::cmd::revisions::{Difference, differences};
use crate::dashboard::actions::{Action, Verb};
use crate::dashboard::sources::{MAX_SAMPLED_TASKS, View};
use crate::describe::{has_ended, revision_text, since_ms, spec_page, task_name};
use crate::output::{format_bytes, format_duration, local_time};
use crate::rows::{is_job, name_of, spec_of, stack_of};

const MAX_REASONS: usize = 5;
const MAX_RUNS: usize = 20;

pub fn page(view: &View<'_>) -> Html {
    let loaded = view.service(view.at.get("name"));
    html! {
        @if loaded.value.is_none() { h1 { (view.at.get("name")) } }
        (with(loaded, |service| details(view, service)))
    }
}

fn details(view: &View<'_>, service: &Service) -> Html {
    let name = name_of(service);
    let tasks = view.tasks(name, "");
    let listed = tasks.value.clone();
    let listed = listed.as_ref().map_or(&[][..], |reply| &reply.tasks);
    html! {
        .heading {
            h1 { (name) } (state(service_state(service)))
            span.quiet { @if let Some(stack) = stack_of(service) { "of " (link("stack", stack)) " · " } code { (program(service)) } }
            .actions { @if !service.removed && !is_job(service) { (actions(view, service)) } }
        }
        @if is_job(service) { section #runs { h2 { "Runs" } (with(view.runs(name), |reply| runs(&reply.runs))) } }
        @else { (rollout(service, listed)) }
        (reasons(listed))
        section #tasks { h2 { "Tasks" } (with(tasks, |reply| html! {
            (task_table(view, name, &reply.tasks))
            @if !reply.next.is_empty() { p.quiet { "These are the first slots. " code { "goatctl service ps " (name) } " lists all." } }
        })) }
        section #logs { h2 { "Output" } (logs(view, service, listed)) }
        section #revisions { h2 { "Revisions" } (with(view.revisions(name), |reply| revisions(view, service, &reply.revisions))) }
        section #spec { h2 { "Spec" } dl.panel {
            @for (label, value) in spec_of(service.spec.as_ref()).iter().flat_map(spec_page) { dt { (label) } dd { (value) } }
        } }
    }
}

fn actions(view: &View<'_>, service: &Service) -> Html {
    let name = name_of(service);
    let stack = stack_of(service);
    let scale = Action { number: service.replicas_desired, ..Action::new(Verb::Scale, name) };
    html! {
        @if matches!(service_state(service), "canary" | "paused") {
            (action(view, &Action::new(Verb::Promote, name), stack, "Promote", "The update continues with the other tasks."))
        }
        @if service.spec.as_ref().is_some_and(|spec| spec.mode != "global") {
            (action(view, &scale, stack, "Scale", "Starts or stops tasks until this many run."))
        }
        (action(view, &Action::new(Verb::Restart, name), stack, "Restart", "Replaces all tasks, as an update would."))
    }
}

fn rollout(service: &Service, tasks: &[Task]) -> Html {
    let Service { replicas_running: running, replicas_desired: desired, .. } = *service;
    let is_updated = |task: &&Task| task.state == "running" && task.spec_version == service.spec_version;
    let updated = tasks.iter().filter(is_updated).count() as u64;
    html! {
        section #rollout.panel aria-label="Rollout" {
            .load {
                (bar("Running", running.into(), desired.into(), &format!("{running} of {desired}")))
                @if matches!(service_state(service), "updating" | "canary" | "paused") {
                    (bar("Updated", updated, desired.into(), &format!("{updated} of {desired}")))
                }
            }
            @if let Some(revision) = &service.revision { p.quiet { "Revision " (revision_text(revision)) } }
        }
    }
}

/// Shows why tasks wait, with the failure before a wait for a restart.
fn reasons(tasks: &[Task]) -> Html {
    let mut reasons: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (at, task) in tasks.iter().enumerate().filter(|(_, task)| task.state == "pending") {
        let earlier = tasks.get(at + 1).filter(|earlier| earlier.slot == task.slot).map(task_note);
        let reason = match (task_note(task), earlier.unwrap_or_default()) {
            (own, earlier) if own.is_empty() && earlier.is_empty() => continue,
            (own, earlier) if own.is_empty() => format!("waits to start again after: {earlier}"),
            (own, _) => own,
        };
        reasons.entry(reason).or_default().push(task_name(task));
    }
    html! {
        @if !reasons.is_empty() {
            section #pending.panel { h2 { "Why tasks are pending" } ul.findings {
                @for (reason, names) in reasons.iter().take(MAX_REASONS) {
                    li { (badge(Tone::Warning, reason)) p.remedy { (goat_core::model::text::list(names)) } }
                }
            } }
        }
    }
}

/// Each slot's tasks that have not ended, and the newest one that has.
fn task_table(view: &View<'_>, service: &str, tasks: &[Task]) -> Html {
    let running = tasks.iter().filter(|task| task.state == "running").take(MAX_SAMPLED_TASKS);
    let running: Vec<Task> = running.cloned().collect();
    let usage = (!running.is_empty()).then(|| view.usage(service, running).value).flatten().unwrap_or_default();
    let mut shown: Vec<&Task> = tasks.iter().collect();
    shown.dedup_by(|older, newer| {
        older.slot == newer.slot && has_ended(&older.state) && (has_ended(&newer.state) || older.state == "stopped")
    });
    let row = |task: &Task| {
        let usage = usage.get(&task.id).filter(|_| task.state == "running");
        [
            html! { span.quiet[has_ended(&task.state)] title=(task.id) { (task_name(task)) } },
            state(&task.state),
            link("node", &task.node),
            ago(since_ms(task)),
            text(usage.map(|usage| format!("{:.1}%", usage.cpu_millis as f64 / 10.0)).unwrap_or_default()),
            text(usage.map(|usage| format_bytes(usage.memory_bytes)).unwrap_or_default()),
            text(task_note(task)),
        ]
    };
    paged(view, shown, "It has no tasks.", ["Task", "State", "Node", "Since", "CPU", "Memory", "Note"], row)
}

fn logs(view: &View<'_>, service: &Service, tasks: &[Task]) -> Html {
    if !view.grant().may_read_logs(stack_of(service)) {
        return empty("Your role does not include the output of this service.");
    }
    let mut started: Vec<&Task> =
        tasks.iter().filter(|task| task.started_at_ms.is_some() && task.state != "lost").collect();
    started.sort_by_key(|task| (task.state != "running", std::cmp::Reverse(task.started_at_ms)));
    if started.is_empty() {
        return empty("No task has started.");
    }
    let name = name_of(service);
    let time = |text: &str| {
        text.parse::<jiff::Timestamp>().map(|at| local_time(at.as_millisecond().unsigned_abs())).unwrap_or_default()
    };
    with(view.logs(name, started.into_iter().take(MAX_SAMPLED_TASKS).cloned().collect()), |lines| {
        html! {
            @if lines.is_empty() { (empty("The tasks have written nothing.")) } @else {
                .output tabindex="0" role="region" aria-label="Output" { pre {
                    @for line in lines { span.quiet { (time(&line.time)) " " (line.task) } " " (line.text) "\n" }
                } }
            }
            code.line { "goatctl service logs --follow " (name) }
        }
    })
}

fn runs(runs: &[Run]) -> Html {
    let row = |run: &Run| {
        let took = run
            .finished_at_ms
            .map(|at_ms| format_duration(at_ms.saturating_sub(run.started_at_ms).div_ceil(1_000) * 1_000));
        let by = if run.due_at_ms.is_some() { "the schedule" } else { &run.author };
        let note = if run.error.is_empty() { &run.message } else { &run.error };
        [
            text(run.number),
            state(&run.state),
            ago(run.started_at_ms),
            text(took.unwrap_or_default()),
            text(by),
            text(note),
        ]
    };
    match runs {
        [] => empty("It has not run yet."),
        _ => table(["Run", "State", "Started", "Took", "By", "Note"], runs.iter().rev().take(MAX_RUNS).map(row)),
    }
}

fn revisions(view: &View<'_>, service: &Service, revisions: &[Revision]) -> Html {
    let changes = |at: usize| {
        let [before, after] = [at.checked_sub(1)?, at].map(|at| spec_of(revisions[at].spec.as_ref()).ok());
        Some(differences(&before?, &after?))
    };
    let roll_back = |revision: &Revision| {
        let target = Action { number: revision.number, ..Action::new(Verb::RollBack, name_of(service)) };
        let effect =
            format!("Replaces the tasks with those of revision {}. The number of replicas stays.", revision.number);
        action(view, &target, stack_of(service), "Roll back", &effect)
    };
    html! {
        @if revisions.is_empty() { (empty("It has not changed since the cluster records revisions.")) }
        @for (at, revision) in revisions.iter().enumerate().rev() {
            article.panel.revision id={ "revision-" (revision.number) } {
                .heading {
                    h3 { "Revision " (revision.number) } (state(&revision.state))
                    span.quiet {
                        (ago(revision.created_at_ms)) @if !revision.author.is_empty() { " by " (revision.author) }
                        @if let Some(restored) = revision.restores { ", back to " (restored) }
                    }
                    .actions { @if at + 1 == revisions.len() { span.quiet { "current" } } @else if !service.removed { (roll_back(revision)) } }
                }
                @for note in [&revision.message, &revision.error] { @if !note.is_empty() { p { (note) } } }
                @if let Some(changes) = changes(at).filter(|changes| !changes.is_empty()) {
                    dl { @for Difference { field, removed, added } in changes {
                        dt { (field) } dd { @for line in removed { del { (line) } } @for line in added { ins { (line) } } }
                    } }
                }
            }
        }
    }
}
