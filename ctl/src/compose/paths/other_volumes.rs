//! Warnings about volumes that may have the data of a project's directory, and that the file does not mount for it.

use std::path::Path;

use goat_core::model::ServiceSpec;

use super::{Kind, has_outer_writer, is_mounted, is_sent_read_only, is_settings, unselected_parts, volume_names};
use crate::compose::field::Field;
use crate::compose::ignored::Ignored;
use crate::compose::seeds::import_hint;
use crate::compose::service::PartialService;
use crate::compose::volumes::ProjectPath;
use crate::compose::{Context, archive};

/// After `stack rm`, no mount shows that a part of a directory had a volume of its own.
pub(super) fn warn_about_inner_volumes(
    outer: &str,
    one: &ProjectPath<'_>,
    used: &[(&String, &ProjectPath<'_>)],
    context: &Context<'_>,
) {
    let ProjectPath { field, relative, .. } = one;
    let target = context.target;
    if !target.data.contains(outer) || is_mounted(outer, context) {
        return;
    }
    let own_names = volume_names(relative, context);
    let starts = if relative == "." { volume_names("", context) } else { own_names.clone().map(|name| name + ".") };
    let is_inner = |name: &&String| starts.iter().any(|start| name.starts_with(start)) && !own_names.contains(name);
    for inner in target.data.iter().filter(is_inner).filter(|name| used.iter().all(|(used, _)| used != name)) {
        field.warn(format!(
            "does not show the volume {inner}, which may have the data of a directory inside {relative}; if a service with a profile \
             mounts that directory, select it; otherwise mount the directory itself, or remove the volume"
        ));
    }
}

/// The name of a volume depends on the checkout that has created it, so a restore may have brought the other name.
pub(super) fn warn_about_unused_volume(used: &str, one: &ProjectPath<'_>, context: &Context<'_>) {
    let ProjectPath { field, relative, .. } = one;
    let names = volume_names(relative, context);
    if let Some(other) = names.iter().find(|name| *name != used && context.target.data.contains(*name)) {
        field.warn(format!(
            "{relative} uses the volume {used}, not {other}; if that has the right data, run `goatctl volume export {other} \
             FILE.tar` and {}; otherwise remove {other}",
            import_hint(used, "FILE.tar")
        ));
    }
}

/// Warns if a directory does not get the volume that may have its data. Only running services are compared with their earlier mounts.
pub(super) fn warn_about_data_elsewhere(
    kind: &Kind,
    one: &ProjectPath<'_>,
    drafts: &[PartialService<'_>],
    context: &Context<'_>,
) {
    let ProjectPath { field, relative, .. } = one;
    let target = context.target;
    let around = Path::new(relative)
        .ancestors()
        .filter_map(Path::to_str)
        .take_while(|dir| !dir.is_empty() || one.path.starts_with(&context.project.dir));
    let mut names = around.flat_map(|dir| volume_names(if dir.is_empty() { "." } else { dir }, context));
    let Some(volume) = names.find(|name| target.data.contains(name)) else { return };
    let writers =
        target.current.iter().filter(|spec| spec.mounts.iter().any(|it| it.source == volume && !it.read_only));
    let (selected, others): (Vec<&ServiceSpec>, Vec<&ServiceSpec>) =
        writers.partition(|spec| drafts.iter().any(|draft| draft.spec.name == spec.name));
    // No mount of a writer that covers the directory changes.
    let is_compared = !selected.is_empty() && has_outer_writer(&one.path, drafts);
    match (kind, others.first()) {
        (Kind::Data(own) | Kind::Copy(own), _) if !target.data.contains(own) && !is_compared => field.warn(format!(
            "{relative} gets the new volume {own}, and what services may have written there stays in {volume}; to bring that, run \
             `goatctl volume export {volume} DIR`, and import that part of DIR into the new volume"
        )),
        _ if !selected.is_empty() => {}
        (Kind::ReadOnly, Some(writer)) if !is_settings(&one.mount.target) => field.warn(format!(
            "gets the project's files, not what {} writes into {volume}; if that service has a profile, select it, too",
            writer.name
        )),
        (Kind::ReadOnly, None) if volume_names(relative, context).contains(&volume) && !is_sent_read_only(one, drafts, context) => {
            field.warn(format!(
                "gets the project's files, not the data in {volume}; to keep that, mount the volume by its `name`"
            ));
        }
        _ => {}
    }
}

/// A file without the outer mount may have created the volume of an inner directory by mistake.
pub(super) fn warn_about_hidden_part(
    field: &Field<'_>,
    own: &str,
    (outer, subpath): (&str, &str),
    context: &Context<'_>,
) {
    let target = context.target;
    if target.data.contains(outer) && target.has_subpaths && !(is_mounted(own, context) && is_mounted(outer, context)) {
        field.warn(format!(
            "has the volume {own}, which hides {subpath} of {outer}; if its data is missing, look into `goatctl volume export {outer} DIR`"
        ));
    }
}

/// Ignored files in a directory that services only read are more likely the result of a build than left by a local run.
pub(super) fn warn_about_later_files(one: &ProjectPath<'_>, volume: &str) {
    let ProjectPath { field, path, relative, .. } = one;
    if archive::has_files(path, None) {
        field.warn(format!(
            "the files in {relative} are not sent, since it had none when its volume was created; to bring them, use {}",
            import_hint(volume, relative)
        ));
    }
}

pub(super) fn warn_about_unselected_parts(
    kind: &Kind,
    one: &ProjectPath<'_>,
    context: &Context<'_>,
    ignored: &Ignored<'_>,
) {
    let Kind::Copy(volume) = kind else { return };
    for part in unselected_parts(volume, context) {
        if archive::has_files(&one.path.join(&part), Some(ignored)) {
            one.field.warn(format!(
                "the files in {}/{} are not sent, since a service outside of this file writes there; an `apply` after the removal \
                 of that service sends them",
                one.relative,
                part.display()
            ));
        }
    }
}
