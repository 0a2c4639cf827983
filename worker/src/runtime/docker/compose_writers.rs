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
        if own_labels.contains_key(labels::NODE) {
            continue;
        }
        for source in exclusive_mounts(&request.spec).map(|mount| request.source_of(mount)) {
            let writes = |it: &MountPoint| {
                it.rw != Some(false) && [it.name.as_ref(), it.source.as_ref()].contains(&Some(&source))
            };
            if container.mounts.iter().flatten().any(writes)
                && is_successor(&request.meta.service, project, key, &source)
            {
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

/// Whether a service that mounts `source` takes the place of the service `key` of a project.
fn is_successor(service: &str, project: &str, key: &str, source: &str) -> bool {
    let plain = |name: &str| name.to_lowercase().replace(['_', '.'], "-");
    let service = plain(service);
    let Some(stack) = service.strip_suffix(&format!("-{}", plain(key))) else { return false };
    // Compose leaves out the characters of a directory's name for which a stack has a dash.
    let letters = |name: &str| name.to_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "");
    // A stack of another name can take over the project's own volume.
    letters(stack) == letters(project) || source.starts_with(&format!("{project}_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_succeeds_that_of_its_key_in_its_project_or_in_that_of_its_volume() {
        for (service, project, key, source, expected) in [
            ("my-shop-main-db", "my_shop", "main_db", "/srv/db", true),
            ("example-com-db", "examplecom", "db", "/srv/db", true),
            ("production-db", "shop", "db", "shop_rows", true),
            ("shop-worker", "shop", "web", "shop_uploads", false),
            ("blog-web", "shop", "web", "uploads", false),
        ] {
            assert_eq!(is_successor(service, project, key, source), expected, "{service}");
        }
    }
}
