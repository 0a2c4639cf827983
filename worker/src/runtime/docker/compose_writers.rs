//! Keeps a task from starting while Docker Compose still runs the same service on its data. Other containers may share data on purpose.

use bollard::models::MountPoint;
use goat_core::model::volume::exclusive_mounts;

use super::DockerRuntime;
use super::container::labels;
use super::daemon::{inspect_volume, list_containers};
use super::mounted_paths::cleaned;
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
        if own_labels.contains_key(labels::NODE) {
            continue;
        }
        for source in exclusive_mounts(&request.spec).map(|mount| request.source_of(mount)) {
            let is_same_path = |path: &str| source.starts_with('/') && cleaned(path) == cleaned(&source);
            let writes = |it: &MountPoint| {
                it.rw != Some(false)
                    && (it.name.as_ref() == Some(&source) || it.source.as_deref().is_some_and(is_same_path))
            };
            if !container.mounts.iter().flatten().any(writes) {
                continue;
            }
            let volume = if source.starts_with('/') { None } else { inspect_volume(runtime, &source).await? };
            let is_creator = volume.is_some_and(|volume| volume.labels.get(PROJECT_LABEL) == Some(project));
            if is_successor(
                &request.meta.service,
                project,
                key,
                is_creator || source.starts_with(&format!("{project}_")),
            ) {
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

/// Whether a service takes the place of the service `key` of a project, whose data it mounts.
fn is_successor(service: &str, project: &str, key: &str, is_own_volume: bool) -> bool {
    let plain = |name: &str| name.to_lowercase().replace(['_', '.'], "-");
    let service = plain(service);
    let Some(stack) = service.strip_suffix(&format!("-{}", plain(key))) else { return false };
    // Compose leaves out the characters of a directory's name for which a stack has a dash.
    let letters = |name: &str| name.to_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "");
    // A stack of another name can take over the project's own volume.
    letters(stack) == letters(project) || is_own_volume
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_succeeds_that_of_its_key_in_its_project_or_in_that_of_its_volume() {
        for (service, project, key, is_own_volume, expected) in [
            ("my-shop-main-db", "my_shop", "main_db", false, true),
            ("example-com-db", "examplecom", "db", false, true),
            ("production-db", "shop", "db", true, true),
            ("shop-worker", "shop", "web", true, false),
            ("blog-web", "shop", "web", false, false),
        ] {
            assert_eq!(is_successor(service, project, key, is_own_volume), expected, "{service}");
        }
    }
}
