//! Warns that a volume of another driver ties no task. Some drivers keep their data on one node, and GOAT cannot tell which:
//! Docker also gives the scope `local` to drivers of servers that name no scope.

use goat_core::model::volume::holds_data;
use goat_core::model::{Mode, ServiceSpec};

use super::findings::Findings;
use super::mounts::Comparison;
use crate::compose::plan::PlannedService;

pub fn check(comparison: &Comparison<'_>, findings: &mut Findings) {
    for spec in
        comparison.planned.iter().filter_map(PlannedService::new_spec).filter(|it| !comparison.is_step(&it.name))
    {
        let before = comparison.spec_before(spec).map(untied).unwrap_or_default();
        for (volume, driver) in untied(spec).into_iter().filter(|found| !before.contains(found)) {
            findings.warn(format!(
                "{} can run on any node, since GOAT takes the volume {volume} of the driver {driver:?} for data on a server; if that \
                 driver keeps its data on one node, give the service a constraint for that node, or it starts empty on others",
                spec.name
            ));
        }
    }
}

/// Returns the volumes of other drivers that the service writes on whichever node it gets, with their drivers.
fn untied(spec: &ServiceSpec) -> Vec<(&str, &str)> {
    let placement = &spec.placement;
    if !placement.constraints.is_empty() || placement.allow_empty_volumes || spec.mode == Mode::Global {
        return Vec::new();
    }
    let written = spec.mounts.iter().filter(|mount| holds_data(mount));
    let drivers = written.filter_map(|mount| Some((mount.source.as_str(), mount.volume.as_ref()?.driver.as_str())));
    drivers.filter(|(_, driver)| !["", "local"].contains(driver)).collect()
}
