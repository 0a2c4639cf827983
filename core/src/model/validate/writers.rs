//! Rules and warnings for submitted specs that could lose data or give it two writers.

use super::Invalid;
use crate::model::{Mode, Mount, ServiceSpec, UpdateOrder, host_name, volume};

/// Refuses a spec that asks for `start-first` although its tasks have exclusive data. `current` is the service's spec
/// before the change.
///
/// A service that has this combination already stays changeable, and so does one without replicas. The planner updates
/// both `stop-first`, and [`data_warnings`] says so.
///
/// # Errors
/// [`Invalid`] for the order of updates or of rollbacks.
pub fn validate_writers(spec: &ServiceSpec, current: Option<&ServiceSpec>) -> Result<(), Invalid> {
    let is_stored = current.and_then(overlapping_writers).is_some();
    match overlapping_writers(spec) {
        Some((field, mount)) if !is_stored && spec.mode != (Mode::Replicated { replicas: 0 }) => {
            let problem =
                format!("start-first would let two tasks write {}; use stop-first, or {}", name(mount), remedy(mount));
            Err(Invalid { field, problem })
        }
        _ => Ok(()),
    }
}

/// Returns what a user must know about the data of a service that is created or changed.
pub fn data_warnings(spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some((_, mount)) = overlapping_writers(spec) {
        warnings.push(format!(
            "{} is updated stop-first, because start-first would let two tasks write {}; to start first, {}",
            spec.name,
            name(mount),
            remedy(mount)
        ));
    }
    if let Some(mount) = volume::contended_mount(spec) {
        warnings.push(format!(
            "several tasks of {} can write {} at the same time; put {{{{.Task.Slot}}}} into its source for a copy for each \
             replica, or {}",
            spec.name,
            name(mount),
            remedy(mount)
        ));
    }
    if let Some(mount) = volume::roaming_slot_mount(spec).filter(|_| !spec.on_disconnect().is_leased()) {
        warnings.push(format!(
            "a task of {} keeps running on a node that is cut off, so its replacement is a second writer of {} if a server has that; \
             --on-disconnect stop-if-isolated prevents this",
            spec.name,
            name(mount)
        ));
    }
    if let Some(mount) = volume::anonymous_data(spec).next() {
        warnings.push(format!(
            "each new task of {} starts with an empty anonymous volume at {:?}, also after an update or a restart; name the \
             volume to keep its data, or {}",
            spec.name, mount.target, volume::way_to_start_empty(spec)
        ));
    }
    let is_of_node = |mount: &&Mount| volume::is_of_one_node(mount) && !mount.read_only;
    if let Some(mount) = volume::lasting_mounts(spec).find(is_of_node).filter(|_| spec.mode != Mode::Global) {
        warnings.push(format!(
            "{} has the node in its name and ties no task, so {} starts empty whenever it moves to a new node; remove that \
             placeholder to keep its data, or write {{{{.Node.ID}}}} for a cache",
            name(mount),
            spec.name
        ));
    }
    let data: Vec<&Mount> = volume::exclusive_mounts(spec).filter(|mount| !volume::is_of_one_node(mount)).collect();
    let count = data.len() + spec.mounts.iter().filter(|mount| volume::is_anonymous(mount)).count();
    // The user may have meant only one of them.
    if let Some(mount) = data.first().filter(|_| spec.placement.allow_empty_volumes && count > 1) {
        warnings.push(format!(
            "{} allows empty volumes for all its mounts, so a task can also start on another node without {}; to give up only \
             one volume, remove that option, and put {{{{.Node.ID}}}} into that volume's name",
            spec.name,
            name(mount)
        ));
    }
    if !data.is_empty() && host_name::changes_with_task(spec) {
        warnings.push(format!(
            "RabbitMQ keeps its data under its host name, so each new task of {0} starts empty; set `hostname` in its Compose file, \
             or --hostname; if {0} has data already, take the name that `goatctl exec {0}.1 hostname` prints",
            spec.name
        ));
    }
    warnings
}

/// Returns the field that asks for `start-first`, and a mount that forbids it.
fn overlapping_writers(spec: &ServiceSpec) -> Option<(&'static str, &Mount)> {
    let policies = [("update.order", spec.update), ("rollback.order", spec.rollback)];
    let (field, _) = policies.into_iter().find(|(_, policy)| policy.order == UpdateOrder::StartFirst)?;
    // The runs of a job keep their spec, so the order has no effect.
    Some((field, volume::exclusive_mounts(spec).next().filter(|_| spec.job.is_none())?))
}

fn name(mount: &Mount) -> String {
    format!("the {} {:?}", if mount.source.starts_with('/') { "path" } else { "volume" }, mount.source)
}

fn remedy(mount: &Mount) -> String {
    let option = volume::SHARED_CONSISTENCY;
    format!("declare the mount at {:?} as shared with its option consistency={option}", mount.target)
}
