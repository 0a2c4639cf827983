//! `service ps`: the newest task of each slot, followed by its earlier tasks, so that crash loops are visible.

use std::collections::BTreeMap;

use goat_core::model::Desired;
use goat_proto::v1::{ListTasksRequest, Task};

use super::service;
use crate::cli::ListFlags;
use crate::command_context::CommandContext;
use crate::describe::{due_ms, has_ended, leaving_reason, since_ms, task_name};
use crate::exit::Failure;
use crate::output::{age, or_dash, time_until};
use crate::rows::TaskRow;

const HEADER: [&str; 10] =
    ["ID", "NAME", "ATTEMPT", "CAUSE", "NODE", "STATE", "SINCE", "EXIT CODE", "REASON", "DETAIL"];

/// The position of the column IMAGE, after NODE.
const IMAGE_COLUMN: usize = 5;

pub async fn ps(context: &CommandContext, reference: String, current: bool, flags: &ListFlags) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    // This also checks whether the service exists.
    let service = service::get(context, reference, &flags.read).await?;
    let (read, all) = (flags.read.options(), !current);
    let request = ListTasksRequest { read, service: service.id, all, ..ListTasksRequest::default() };
    let reply = client.list_tasks(request).await?;
    context.note_staleness(&flags.read, reply.read);
    let slots = by_slot(&reply.tasks);
    let tasks = || slots.values().flatten().copied();
    if flags.quiet {
        return out.names(tasks().map(|task| &task.id));
    }
    if out.is_json() {
        return out.json(&tasks().map(TaskRow::from).collect::<Vec<_>>());
    }
    // Tasks of the process driver have no image.
    let has_images = tasks().any(|task| !task.image.is_empty());
    let with_image = |mut row: Vec<String>, image: String| {
        row.splice(IMAGE_COLUMN..IMAGE_COLUMN, has_images.then_some(image));
        row
    };
    let rows = slots.values().flat_map(|tasks| tasks.iter().enumerate());
    let rows = rows.map(|(at, task)| with_image(row(task, at > 0), short_image(&task.image)));
    let header = with_image(HEADER.map(str::to_owned).to_vec(), "IMAGE".into());
    out.table(&header.iter().map(String::as_str).collect::<Vec<_>>(), rows.collect())
}

/// Shortens the digest of an image to 12 digits, as docker does with IDs.
fn short_image(image: &str) -> String {
    match image.split_once("@sha256:") {
        Some((name, digest)) => format!("{name}@{}", digest.get(..12).unwrap_or(digest)),
        None => or_dash(image),
    }
}

/// Groups tasks by slot, newest first.
fn by_slot(tasks: &[Task]) -> BTreeMap<u32, Vec<&Task>> {
    let mut slots: BTreeMap<u32, Vec<&Task>> = BTreeMap::new();
    for task in tasks {
        slots.entry(task.slot).or_default().push(task);
    }
    for tasks in slots.values_mut() {
        tasks.sort_by_key(|task| std::cmp::Reverse(task.attempt));
    }
    slots
}

fn row(task: &Task, is_earlier: bool) -> Vec<String> {
    let name = task_name(task);
    vec![
        task.id.clone(),
        if is_earlier { format!("└ {name}") } else { name },
        task.attempt.to_string(),
        or_dash(&task.cause),
        or_dash(&task.node),
        task.state.clone(),
        age(since_ms(task)),
        task.exit_code.map_or_else(|| "-".into(), |code| code.to_string()),
        or_dash(&task.reason),
        detail(task),
    ]
}

/// Details that the other columns do not show: the next attempt, why the task is stopping or leaving its node, and the
/// error message.
fn detail(task: &Task) -> String {
    let waits = due_ms(task).and_then(time_until).map(|time| format!("next attempt {time}"));
    let stops = (task.desired() != Some(Desired::Running) && !has_ended(&task.state)).then(|| "stopping".to_owned());
    // For exits, the columns already show the reason and the exit code.
    let error = Some(task.error.clone()).filter(|error| !error.is_empty() && task.reason != "exit");
    let leaves = Some(leaving_reason(task)).filter(|text| (task.misplaced || task.is_successor) && !text.is_empty());
    [waits, stops, leaves, error].into_iter().flatten().collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_detail_column_does_not_repeat_other_columns() {
        let shown = |task: &Task| detail(task);
        let failed = Task {
            state: "failed".into(),
            desired: "running".into(),
            reason: "exit".into(),
            error: "ended with exit code 3".into(),
            exit_code: Some(3),
            ..Task::default()
        };
        assert_eq!(shown(&failed), "");
        assert_eq!(row(&failed, true)[7..9], ["3", "exit"]);
        let unhealthy = Task { reason: "unhealthy".into(), error: "status 503".into(), ..failed.clone() };
        assert_eq!(shown(&unhealthy), "status 503");
        let stopping = Task { state: "running".into(), desired: "removed".into(), ..Task::default() };
        assert_eq!(shown(&stopping), "stopping");
        assert_eq!(shown(&Task { state: "stopped".into(), ..stopping }), "");
    }

    #[test]
    fn a_digest_is_shown_with_its_first_digits() {
        assert_eq!(short_image(&format!("a/b:1@sha256:{}", "0123456789abcdef".repeat(4))), "a/b:1@0123456789ab");
        assert_eq!((short_image("a:1"), short_image("")), ("a:1".into(), "-".into()));
    }

    #[test]
    fn the_next_attempt_is_only_shown_if_it_is_in_the_future() {
        let pending = Task { state: "pending".into(), desired: "running".into(), ..Task::default() };
        let far = Task { not_before_ms: u64::MAX / 2_000_000, ..pending.clone() };
        assert!(detail(&far).starts_with("next attempt in "), "{}", detail(&far));
        let stuck = Task { not_before_ms: 1, error: "no node fits".into(), ..pending };
        assert_eq!(detail(&stuck), "no node fits");
    }
}
