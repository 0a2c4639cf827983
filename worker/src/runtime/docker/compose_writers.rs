//! Keeps a task from starting while Docker Compose still runs the same service on its data. Other containers may share data on purpose.

use bollard::models::MountPoint;
use goat_core::model::volume::exclusive_mounts;

use super::DockerRuntime;
use super::container::labels;
use super::daemon::list_containers;
use crate::runtime::Error;
use crate::task::StartRequest;

const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";

/// Returns an error after which the task waits, and tries again.
pub(super) async fn check(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    if exclusive_mounts(&request.spec).next().is_none() {
        return Ok(());
    }
    // An image that Compose has built has the label of its service, but no number.
    for container in list_containers(runtime, vec!["com.docker.compose.container-number".into()], false).await? {
        let own_labels = container.labels.unwrap_or_default();
        let (Some(project), Some(key)) = (own_labels.get(PROJECT_LABEL), own_labels.get(SERVICE_LABEL)) else {
            continue;
        };
        // The name of a task's service may have other separators.
        let plain = |name: &str| name.to_lowercase().replace(['_', '.'], "-");
        let is_same_service = plain(&request.meta.service) == plain(&format!("{project}-{key}"));
        if !is_same_service || own_labels.contains_key(labels::NODE) {
            continue;
        }
        for source in exclusive_mounts(&request.spec).map(|mount| request.source_of(mount)) {
            let writes = |it: &MountPoint| {
                it.rw != Some(false) && [it.name.as_ref(), it.source.as_ref()].contains(&Some(&source))
            };
            if container.mounts.iter().flatten().any(writes) {
                let name = container.names.iter().flatten().next().map_or("", |name| name.trim_start_matches('/'));
                return Err(Error::Unreachable {
                    problem: format!(
                        "the container {name} of Compose still writes {source}; run `docker compose down` on this node, or add \
                         `consistency: shared` to the mount if both can write it"
                    ),
                });
            }
        }
    }
    Ok(())
}
