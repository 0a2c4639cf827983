//! Services that share a route, but not their data. Requests go to the older one while the newer one has no ready task.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::text::list;
use crate::model::volume::{holds_data, local_mounts};
use crate::model::{Mode, ServiceSpec};

/// Routes that are shown.
const MAX_WARNINGS: usize = 5;

/// Returns a warning for each route whose services write different volumes.
pub fn split_data_warnings<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> Vec<String> {
    let mut routes: BTreeMap<String, BTreeMap<&str, BTreeSet<&str>>> = BTreeMap::new();
    for spec in specs.filter(|spec| spec.mode != Mode::Replicated { replicas: 0 }) {
        let written = || local_mounts(spec).filter(|mount| holds_data(mount)).map(|mount| mount.source.as_str());
        for route in spec.routing.routes.iter().filter(|_| written().next().is_some()) {
            routes.entry(route.location()).or_default().insert(&spec.name, written().collect());
        }
    }
    let split = routes.into_iter().filter(|(_, services)| services.values().min() != services.values().max());
    let warning = |(route, services): (String, BTreeMap<&str, _>)| {
        format!(
            "{} share the route {route}, but write different volumes; while the newest of them has no ready task, as during a \
             backup or an update, what clients write goes to another one; remove the route from the old service, or scale it to 0",
            list(services.into_keys())
        )
    };
    split.take(MAX_WARNINGS).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Mount, Route};

    fn spec(name: &str, volume: &str) -> ServiceSpec {
        let mounts = vec![Mount { source: volume.into(), target: "/data".into(), ..Mount::default() }];
        let mut spec = ServiceSpec { name: name.into(), mounts, ..ServiceSpec::default() };
        spec.routing.routes.push(Route::at("example.org", 80));
        spec
    }

    #[test]
    fn only_a_running_service_with_other_data_splits_the_data_of_a_route() {
        let warnings = |old: ServiceSpec| split_data_warnings([&spec("new", "data"), &old].into_iter());
        assert!(warnings(spec("old", "other")).concat().starts_with("new, old share the route example.org"));
        let (mut reader, mut elsewhere) = (spec("old", "other"), spec("old", "other"));
        reader.mounts[0].read_only = true;
        elsewhere.routing.routes[0].path = "/old".into();
        let stopped = ServiceSpec { mode: Mode::Replicated { replicas: 0 }, ..spec("old", "other") };
        for old in [spec("old", "data"), stopped, reader, elsewhere] {
            assert_eq!(warnings(old), [""; 0]);
        }
    }
}
