//! Names the data that an update leaves behind in volumes that only an image declares, before any task stops. Compose passes such
//! a volume on to the next container; GOAT and Swarm do not.

use std::path::Path;

use goat_core::model::volume::loses_image_volume;
use goat_core::model::{Mode, Mount, ServiceSpec};
use goat_core::service_restore::CurrentService;
use goat_proto::v1::Node;

use super::findings::Findings;
use super::mounts::{Comparison, has_same_program};
use crate::client::Client;
use crate::cmd::bypassed_volumes;
use crate::cmd::changed_mounts::{KnownData, describe, has_tasks, source_of};
use crate::cmd::image_data::{endangered_paths, image_data_loss, left_mount, lost_paths};
use crate::compose::plan::{Effect, PlannedService, current_spec};
use crate::exit::Failure;

pub async fn check(client: &Client, comparison: &Comparison<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let specs = comparison.planned.iter().filter_map(PlannedService::new_spec);
    // A renamed service may have had no mount by which to know it.
    let before = |spec: &ServiceSpec| {
        comparison.spec_before(spec).or_else(|| comparison.left().find(|old| has_same_program(old, spec)))
    };
    let mut changes: Vec<_> = specs.filter_map(|spec| Some((before(spec)?, spec))).collect();
    // A step has the mounts of its owner, and no task that could keep data.
    changes
        .retain(|(before, _)| before.mode != (Mode::Replicated { replicas: 0 }) && !comparison.is_step(&before.name));
    let removals = comparison.planned.iter().filter(|it| it.effect == Effect::Removed);
    let mut removed: Vec<_> = removals.filter_map(|it| current_spec(comparison.current, &it.name)).collect();
    removed
        .retain(|old| has_tasks(old) && !old.runs_once() && changes.iter().all(|(before, _)| before.name != old.name));
    if changes.is_empty() && removed.is_empty() {
        return Ok(());
    }
    let nodes = client.list_nodes(None).await?.nodes;
    for old in removed {
        for path in lost_paths(&nodes, old) {
            findings.warn(format!(
                "the removal of {} deletes its data in {path:?}, where only its image declares a volume",
                old.name
            ));
        }
    }
    for (before, after) in changes {
        let name = &before.name;
        warn_of_hidden_data(&nodes, comparison.known, before, after, findings);
        if let Some(loss) = left_mount(&nodes, before, after) {
            findings.refuse(loss.text, loss.remedy);
        }
        for warning in bypassed_volumes::warnings(client, &nodes, before).await {
            findings.warn(warning);
        }
        for path in endangered_paths(&nodes, before, after) {
            if let Some(loss) = image_data_loss(client, before, after, path).await? {
                findings.refuse(loss.text, loss.remedy);
            } else if loses_image_volume(after, path) {
                findings.warn(format!(
                    "a new task of {name} starts without the data in {path:?}, where only its image declares a volume"
                ));
            }
        }
    }
    Ok(())
}

/// Repeats the check of new images after a rollout. Only a node that has pulled one knows its volumes.
pub async fn check_pulled(
    client: &Client,
    planned: &[PlannedService],
    current: &[CurrentService],
    findings: &mut Findings,
) -> Result<(), Failure> {
    let specs = planned.iter().filter_map(PlannedService::new_spec);
    let mut changes: Vec<_> = specs.filter_map(|spec| Some((current_spec(current, &spec.name)?, spec))).collect();
    changes.retain(|(before, after)| before.image_reference() != after.image_reference() && !before.mounts.is_empty());
    let created = planned.iter().filter(|it| it.effect == Effect::Created).filter_map(PlannedService::new_spec);
    let created: Vec<_> = created.filter(|spec| !spec.mounts.is_empty() && !spec.runs_once()).collect();
    if changes.is_empty() && created.is_empty() {
        return Ok(());
    }
    let nodes = client.list_nodes(None).await?.nodes;
    if !changes.is_empty() {
        let known = KnownData::read(client).await?;
        for (before, after) in changes {
            warn_of_hidden_data(&nodes, &known, before, after, findings);
            left_mount(&nodes, before, after).into_iter().for_each(|loss| findings.warn(loss.text));
        }
    }
    for warning in created.into_iter().flat_map(|spec| bypassed_volumes::first_warnings(&nodes, spec)) {
        findings.warn(warning);
    }
    findings.report(false)
}

fn warn_of_hidden_data(
    nodes: &[Node],
    known: &KnownData,
    before: &ServiceSpec,
    after: &ServiceSpec,
    findings: &mut Findings,
) {
    for path in lost_paths(nodes, after).filter(|path| lost_paths(nodes, before).all(|old| old != *path)) {
        let has_data = |mount: &&Mount| Path::new(path).starts_with(&mount.target) && known.has(mount, before);
        // The loss of a mount has a refusal of its own.
        let stays = |mount: &&Mount| after.mounts.iter().any(|later| later.target == mount.target);
        if let Some(outer) = before.mounts.iter().filter(stays).find(has_data) {
            let (name, hidden) = (&before.name, describe(&source_of(outer, before)));
            findings.warn(format!(
                "the image of {name} declares a volume at {path:?}, which hides what {hidden} has there; if that is data, go back \
                 to the earlier image, or mount that directory at exactly this path as a subpath"
            ));
        }
    }
}
