//! The volumes that images declare. Docker's list of images lacks them, so each image is inspected once.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use bollard::{Docker, query_parameters as query};
use parking_lot::Mutex;

use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::mounted_paths;

/// Time after which the remaining images are left to the next listing.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// The paths, by the id of the image.
#[derive(Debug, Default)]
pub(in crate::runtime::docker) struct DeclaredVolumes(Mutex<HashMap<String, Vec<String>>>);

impl DeclaredVolumes {
    /// Returns the paths of these images, and forgets all others. An image that cannot be inspected now is left out.
    pub(super) async fn of_images(&self, client: &Docker, ids: Vec<String>) -> HashMap<String, Vec<String>> {
        let deadline = Instant::now() + TIME_LIMIT;
        let mut known = self.0.lock().clone();
        let mut present = HashMap::new();
        for id in ids {
            if let Some(paths) = known.remove(&id) {
                present.insert(id, paths);
            } else if Instant::now() < deadline
                && let Ok(image) =
                    with_timeout(timeouts::INSPECT, client.inspect_image(&id, None::<query::InspectImageOptions>)).await
            {
                present.insert(id, as_mounted(&image.config.and_then(|config| config.volumes).unwrap_or_default()));
            }
        }
        self.0.lock().clone_from(&present);
        present
    }
}

/// Returns the paths in order, and as a container sees them.
pub(super) fn as_mounted(declared: &[String]) -> Vec<String> {
    let cleaned = declared.iter().map(|path| mounted_paths::cleaned(path).display().to_string());
    BTreeSet::from_iter(cleaned).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_path_are_one_volume() {
        assert_eq!(
            as_mounted(&["/data/", "/var//lib/./db", "/data", "./data", "/var/../data"].map(String::from)),
            ["/data", "/var/lib/db"]
        );
    }
}
