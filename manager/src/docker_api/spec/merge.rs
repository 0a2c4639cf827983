//! Applies the changes of a client that sees only a part of a spec.
//!
//! ```text
//! current ─ write ─► Docker's spec ─ read ─► base
//!                         └─ the client's changes ─ read ─► wanted
//! result = current + (wanted − base)
//! ```

use goat_core::model::{ServiceFile, ServiceSpec};
use goat_core::spec_diff;
use goat_proto::convert::image_text;
use tonic::Status;

use super::mounts::directory;

/// Returns `current` with the fields in which `wanted` differs from `base`.
pub(super) fn apply_changes(
    current: &ServiceSpec,
    base: &ServiceSpec,
    wanted: &ServiceSpec,
) -> Result<ServiceSpec, Status> {
    let mut spec = spec_diff::merge(current, base, wanted).map_err(Status::invalid_argument)?;
    // Clients see one reference, which `base` may split differently than `current`.
    if image_text(wanted) != image_text(base) {
        spec.image.clone_from(&wanted.image);
        spec.image_digest.clone_from(&wanted.image_digest);
    }
    // Clients see no subpath. Without it, a task would look for its data in the root of the volume.
    for mount in &mut spec.mounts {
        if let Some(old) = current.mounts.iter().find(|old| old.source == mount.source && old.target == mount.target) {
            mount.subpath.clone_from(&old.subpath);
        }
    }
    // Docker has no maximum delay, so that of `wanted` is only derived from the first one.
    spec.restart.max_delay_ms = current.restart.max_delay_ms.max(spec.restart.delay_ms);
    Ok(spec)
}

/// Turns the files of `spec` that stand for variables of `current` into variables again. Clients see a variable as a file
/// with its name.
pub(super) fn find_variables(current: &ServiceSpec, spec: &mut ServiceSpec) {
    for variable in current.files.iter().filter(|file| file.is_variable) {
        let path = format!("{}{}", directory(variable.kind), variable.target);
        let is_there = |file: &ServiceFile| file.kind == variable.kind && file.target == path;
        let mut found: Vec<_> = spec.files.iter_mut().filter(|file| is_there(file)).collect();
        // The service may have a real file there, too.
        let real = current.files.iter().find(|file| is_there(file));
        if let Some(at) = real.and_then(|real| found.iter().position(|file| file.name == real.name)) {
            found.remove(at);
        }
        if let Some(file) = found.into_iter().next() {
            file.target.clone_from(&variable.target);
            file.is_variable = true;
        }
    }
}
