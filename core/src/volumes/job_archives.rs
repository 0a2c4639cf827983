//! Tells a node which services share the sent files of a job. It cannot see one that is between a crash and its restart.

use super::commands::is_idle;
use crate::model::{Mount, ServiceSpec};
use crate::state::State;

/// Returns the targets of a job's archives whose volumes services merge into as well, with the number of tasks that those want.
pub fn archive_servers<'a>(state: &'a State, job: &'a ServiceSpec) -> impl Iterator<Item = (String, u32)> + 'a {
    fn merged(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
        let has_archive = |mount: &Mount| spec.files.iter().any(|file| file.is_archive && file.target == mount.target);
        spec.mounts.iter().filter(move |mount| !mount.read_only && has_archive(mount))
    }
    merged(job).filter(|_| job.job.is_some()).filter_map(move |own| {
        let is_same = |mount: &Mount| mount.source == own.source && mount.subpath == own.subpath;
        let servers =
            state.services().filter(|it| !it.removed && !it.spec.runs_once() && merged(&it.spec).any(is_same));
        let wanted = servers.map(|it| if is_idle(state, it) { 0 } else { state.wanted_tasks(it) });
        Some((own.target.clone(), wanted.reduce(u32::saturating_add)?))
    })
}
