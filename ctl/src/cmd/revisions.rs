//! `service history`, `diff`, `rollback`, `pause` and `resume`.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::ServiceSpec;
use goat_core::spec_diff::changed_fields;
use goat_proto::v1::{ListRevisionsRequest, Revision, RollBackServiceRequest, ServiceReply, SetUpdatePausedRequest};

use serde::Serialize;
use serde_json::json;

use super::apply::sent_files;
use super::service::{converge, get, name_or_reference};
use crate::cli::{ConvergeFlags, ReadFlags};
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::describe::spec_page;
use crate::exit::Failure;
use crate::option_names::with_option_names;
use crate::output::{local_time, or_dash};
use crate::rows::{RevisionRow, spec_of};
use crate::wait::ChangeKind;

pub async fn roll_back(
    context: &CommandContext,
    reference: String,
    (revision, message): (Option<u32>, String),
    flags: &ConvergeFlags,
) -> Result<(), Failure> {
    let request =
        RollBackServiceRequest { request_id: new_request_id(), reference: reference.clone(), revision, message };
    let reply = context.client.unary(request, Control::roll_back_service).await.map_err(with_option_names)?;
    converge(context, &reply, name_or_reference(&reply.name, &reference), (ChangeKind::Rollback, flags)).await?;
    if !flags.wait.detach
        && let Ok(service) = get(context, reference, &ReadFlags { stale: false }).await
        && let Ok(spec) = spec_of(service.spec.as_ref())
    {
        sent_files::report_start(&context.client, &spec).await;
    }
    Ok(())
}

pub async fn pause(context: &CommandContext, reference: String) -> Result<(), Failure> {
    let reply = set_paused(context, reference.clone(), true).await?;
    context.out.line(format_args!("the update of {} is paused", name_or_reference(&reply.name, &reference)))
}

pub async fn resume(context: &CommandContext, reference: String, flags: &ConvergeFlags) -> Result<(), Failure> {
    let reply = set_paused(context, reference.clone(), false).await?;
    converge(context, &reply, name_or_reference(&reply.name, &reference), (ChangeKind::Resume, flags)).await
}

async fn set_paused(context: &CommandContext, reference: String, paused: bool) -> Result<ServiceReply, Failure> {
    let request = SetUpdatePausedRequest { request_id: new_request_id(), reference, paused };
    context.client.unary(request, Control::set_update_paused).await
}

pub async fn history(context: &CommandContext, reference: String, read: &ReadFlags) -> Result<(), Failure> {
    let request = ListRevisionsRequest { read: read.options(), reference };
    let reply = context.client.unary(request, Control::list_revisions).await?;
    context.note_staleness(read, reply.read);
    let mut rows = Vec::new();
    for (at, revision) in reply.revisions.iter().enumerate() {
        let previous = at.checked_sub(1).and_then(|before| reply.revisions.get(before));
        rows.push(RevisionRow::new(revision, changes(previous, revision)?));
    }
    let header = ["REVISION", "CREATED", "BY", "STATE", "IMAGE", "CHANGES", "MESSAGE"];
    let line = |row: &RevisionRow| {
        let rollback = row.restores.map(|restored| format!("rollback to {restored}"));
        vec![
            row.revision.to_string(),
            local_time(row.created_at_ms),
            or_dash(row.author.as_deref().unwrap_or_default()),
            row.state.clone(),
            or_dash(&row.image),
            or_dash(&rollback.unwrap_or_else(|| row.changes.join(", "))),
            row.error.clone().or_else(|| row.message.clone()).unwrap_or_default(),
        ]
    };
    context.out.list(rows.iter().rev(), |row| row, &header, line)
}

pub async fn diff(
    context: &CommandContext,
    reference: String,
    (from, to): (Option<u32>, Option<u32>),
    read: &ReadFlags,
) -> Result<(), Failure> {
    let request = ListRevisionsRequest { read: read.options(), reference: reference.clone() };
    let reply = context.client.unary(request, Control::list_revisions).await?;
    context.note_staleness(read, reply.read);
    let (from, to) = select_revisions(&reply.revisions, &reference, from, to)?;
    let differences = differences(&spec_of(from.spec.as_ref())?, &spec_of(to.spec.as_ref())?);
    if context.out.is_json() {
        return context.out.json(&json!({ "from": from.number, "to": to.number, "differences": differences }));
    }
    context.out.line(format_args!("revision {} -> {}", from.number, to.number))?;
    if differences.is_empty() {
        context.out.line("  no difference")?;
    }
    for Difference { field, removed, added } in differences {
        context.out.line(format_args!("  {field}"))?;
        removed.iter().try_for_each(|line| context.out.line(format_args!("    - {line}")))?;
        added.iter().try_for_each(|line| context.out.line(format_args!("    + {line}")))?;
    }
    Ok(())
}

fn select_revisions<'a>(
    revisions: &'a [Revision],
    reference: &str,
    from: Option<u32>,
    to: Option<u32>,
) -> Result<(&'a Revision, &'a Revision), Failure> {
    let find = |number: u32| {
        let found = revisions.iter().find(|revision| revision.number == number);
        let hint = format!("`goatctl service history {reference}` lists those that are kept");
        found.ok_or_else(|| Failure::failed(format!("{reference} has no revision {number}")).with_hint(hint))
    };
    let none = || Failure::failed(format!("{reference} has no earlier revision to compare with"));
    let to = to.map_or_else(|| revisions.last().ok_or_else(none), find)?;
    let before = || revisions.iter().rev().find(|revision| revision.number < to.number).ok_or_else(none);
    Ok((from.map_or_else(before, find)?, to))
}

/// A field in which two specs differ, with the lines that only one of them has.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    pub field: &'static str,
    pub removed: Vec<String>,
    pub added: Vec<String>,
}

pub fn differences(from: &ServiceSpec, to: &ServiceSpec) -> Vec<Difference> {
    let lines = |spec: &ServiceSpec| -> BTreeMap<&'static str, Vec<String>> {
        let split = |(field, text): (_, String)| (field, text.lines().map(str::to_owned).collect());
        spec_page(spec).into_iter().map(split).collect()
    };
    let (old, new) = (lines(from), lines(to));
    let fields: BTreeSet<&'static str> = old.keys().chain(new.keys()).copied().collect();
    let of = |spec: &BTreeMap<_, Vec<String>>, field| spec.get(field).cloned().unwrap_or_default();
    let difference = |field| {
        let (mut removed, mut added): (Vec<String>, Vec<String>) = (of(&old, field), of(&new, field));
        let is_same = removed == added;
        let kept = removed.clone();
        removed.retain(|line| !added.contains(line));
        added.retain(|line| !kept.contains(line));
        (!is_same).then_some(Difference { field, removed, added })
    };
    fields.into_iter().filter_map(difference).collect()
}

/// Returns the names of the fields that a revision has changed.
fn changes(previous: Option<&Revision>, revision: &Revision) -> Result<Vec<&'static str>, Failure> {
    let Some(previous) = previous else { return Ok(Vec::new()) };
    Ok(changed_fields(&spec_of(previous.spec.as_ref())?, &spec_of(revision.spec.as_ref())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_that_differ_are_listed() {
        let spec = |image: &str, env: &[(&str, &str)]| ServiceSpec {
            image: image.into(),
            env: env.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            ..ServiceSpec::default()
        };
        let found = differences(&spec("a:1", &[("A", "1"), ("B", "2")]), &spec("a:2", &[("A", "1"), ("C", "3")]));
        let text = |text: &str| vec![text.to_owned()];
        let expected = [("Environment", text("B=2"), text("C=3")), ("Image", text("a:1"), text("a:2"))];
        assert_eq!(found, expected.map(|(field, removed, added)| Difference { field, removed, added }));
        assert!(differences(&spec("a:1", &[]), &spec("a:1", &[])).is_empty());
    }
}
