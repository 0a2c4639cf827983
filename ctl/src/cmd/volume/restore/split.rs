//! Refuses a restore in place while the volumes of a service are on two nodes. That happens if a lost node returns between their restores.

use goat_core::model::ServiceSpec;
use goat_core::model::volume::binding_mounts;
use goat_proto::v1::Volume;

use crate::cmd::changed_mounts::has_tasks;
use crate::exit::Failure;

/// The restore would replace the returned data, and the service would still not start.
pub(super) fn check(specs: &[ServiceSpec], volumes: &[Volume], name: &str) -> Result<(), Failure> {
    let home_of = |name: &str| {
        let mut used = volumes.iter().filter(|it| it.name == name && !it.is_spare);
        used.next().filter(|first| first.node_state == "ready" && used.next().is_none())
    };
    let Some(Volume { node, node_id, .. }) = home_of(name) else { return Ok(()) };
    for spec in specs.iter().filter(|spec| has_tasks(spec) && binding_mounts(spec).any(|mount| mount.source == name)) {
        let mut others = binding_mounts(spec).filter_map(|mount| home_of(&mount.source));
        let Some(Volume { name: other, node: target, .. }) = others.find(|it| it.node_id != *node_id) else { continue };
        return Err(Failure::failed(format!(
            "nothing was changed: {} cannot start while {name} is on {node} and {other} on {target}, and the copy on {node} may be \
             newer than the backup",
            spec.name
        ))
        .with_hint(format!(
            "`goatctl volume move {name} --to {target}` keeps that data; this command with `--to {target}` restores the backup \
             there instead, and keeps the copy on {node} as an earlier one"
        )));
    }
    Ok(())
}
