//! The volumes that images declare. Docker's list of images lacks them, so each image is inspected once.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bollard::Docker;
use parking_lot::Mutex;

use crate::runtime::docker::daemon::timeouts::{self, with_timeout};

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
                && let Ok(image) = with_timeout(timeouts::INSPECT, client.inspect_image(&id)).await
            {
                let mut paths = image.config.and_then(|config| config.volumes).unwrap_or_default();
                paths.sort();
                present.insert(id, paths);
            }
        }
        self.0.lock().clone_from(&present);
        present
    }
}
