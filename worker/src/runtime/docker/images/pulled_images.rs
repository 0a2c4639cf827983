//! Remembers the images that this worker has pulled for tasks, and removes those that were not used for a while.
//!
//! Only images that this worker pulled are ever removed, and only while the reference still names the image that was
//! pulled. Images that somebody else pulled, built or tagged are left alone. `images.json` in the data directory keeps
//! the list across restarts of the agent; if it is damaged, that costs disk space but no tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bollard::{Docker, query_parameters as query};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::persistence::durable;
use crate::runtime::Error;
use crate::runtime::docker::daemon::timeouts::{self, call_daemon, call_if_exists, with_timeout};

/// The contents of `images.json`: the image id that each reference had when it was pulled.
#[derive(Debug, Default, Serialize, Deserialize)]
struct PullRecordFile {
    images: BTreeMap<String, String>,
}

#[derive(Debug, Clone)]
struct PulledImage {
    id: String,
    /// When this agent last saw the image in use.
    used_at: Instant,
}

/// The images that this worker has pulled.
#[derive(Debug)]
pub(crate) struct PulledImages {
    path: PathBuf,
    images: Mutex<BTreeMap<String, PulledImage>>,
    /// Serializes writers, so that the last state is the one on disk.
    writing: tokio::sync::Mutex<()>,
}

impl PulledImages {
    /// Blocks.
    pub(crate) fn open(path: PathBuf) -> Self {
        let written = durable::read::<PullRecordFile>(&path).unwrap_or_else(|error| {
            warn!(%error, "the list of pulled images is lost, so they will not be pruned");
            None
        });
        let used_at = Instant::now();
        let images =
            written.unwrap_or_default().images.into_iter().map(|(name, id)| (name, PulledImage { id, used_at }));
        Self { path, images: Mutex::new(images.collect()), writing: tokio::sync::Mutex::default() }
    }

    pub(crate) async fn add(&self, reference: &str, id: String) {
        {
            let mut images = self.images.lock();
            let pulled = PulledImage { id: id.clone(), used_at: Instant::now() };
            // The earlier image has lost its reference to the new one, so that only its id names it.
            if let Some(earlier) = images.insert(reference.to_owned(), pulled).filter(|earlier| earlier.id != id) {
                images.insert(earlier.id.clone(), earlier);
            }
        }
        self.write().await;
    }

    /// Returns the id of the image that a reference named when this worker pulled it.
    pub(crate) fn id_of(&self, reference: &str) -> Option<String> {
        self.images.lock().get(reference).map(|pulled| pulled.id.clone())
    }

    async fn write(&self) {
        let turn = self.writing.lock().await;
        let images = self.images.lock().iter().map(|(name, pulled)| (name.clone(), pulled.id.clone())).collect();
        let (path, written) = (self.path.clone(), PullRecordFile { images });
        let write = tokio::task::spawn_blocking(move || durable::write(&path, &written)).await;
        if let Err(error) = write.expect("file operations do not panic and are not aborted") {
            warn!(%error, "the list of pulled images could not be saved");
        }
        drop(turn);
    }

    /// Removes the images that were not used for `unused_for`. Returns their references.
    pub(crate) async fn prune(&self, client: &Docker, unused_for: Duration) -> Result<Vec<String>, Error> {
        let known = self.images.lock().clone();
        if known.is_empty() {
            return Ok(Vec::new());
        }
        let used_at = used_images(client).await?;
        let (mut removed, mut forgotten) = (Vec::new(), Vec::new());
        for (reference, pulled) in known {
            match prune_image(client, &reference, &pulled, &used_at, unused_for).await? {
                PruneDecision::Used => self.mark_used(&reference),
                PruneDecision::Idle => {}
                PruneDecision::NotOurs => forgotten.push(reference),
                PruneDecision::Removed => {
                    info!(image = reference, "removed an unused image");
                    removed.push(reference);
                }
            }
        }
        if !removed.is_empty() || !forgotten.is_empty() {
            self.images.lock().retain(|reference, _| !removed.contains(reference) && !forgotten.contains(reference));
            self.write().await;
        }
        Ok(removed)
    }

    fn mark_used(&self, reference: &str) {
        if let Some(pulled) = self.images.lock().get_mut(reference) {
            pulled.used_at = Instant::now();
        }
    }
}

enum PruneDecision {
    Used,
    Idle,
    /// The image is gone, or the reference names another image now.
    NotOurs,
    Removed,
}

/// The images of all containers, running or not, including those that GOAT did not create.
async fn used_images(client: &Docker) -> Result<BTreeSet<String>, Error> {
    let options = query::ListContainersOptionsBuilder::default().all(true).build();
    let listed = call_daemon(timeouts::LIST, client.list_containers(Some(options))).await?;
    Ok(listed.into_iter().filter_map(|container| container.image_id).collect())
}

async fn prune_image(
    client: &Docker,
    reference: &str,
    pulled: &PulledImage,
    used_at: &BTreeSet<String>,
    unused_for: Duration,
) -> Result<PruneDecision, Error> {
    let image =
        call_if_exists(timeouts::INSPECT, client.inspect_image(reference, None::<query::InspectImageOptions>)).await?;
    let Some(image) = image.filter(|image| image.id.as_ref() == Some(&pulled.id)) else {
        return Ok(PruneDecision::NotOurs);
    };
    // Somebody has given a name to an image that had lost its own.
    if reference == pulled.id && image.repo_tags.is_some_and(|tags| !tags.is_empty()) {
        return Ok(PruneDecision::NotOurs);
    }
    if used_at.contains(&pulled.id) {
        return Ok(PruneDecision::Used);
    }
    if pulled.used_at.elapsed() < unused_for {
        return Ok(PruneDecision::Idle);
    }
    // Not forced: a container that was created in the meantime keeps its image.
    match with_timeout(timeouts::REMOVE, client.remove_image(reference, None::<query::RemoveImageOptions>, None)).await
    {
        Ok(_) => Ok(PruneDecision::Removed),
        Err(error) if error.is_not_found() => Ok(PruneDecision::NotOurs),
        Err(error) if error.status() == Some(409) => Ok(PruneDecision::Used),
        Err(error) => Err(error.into_unreachable()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pulled_images_are_remembered_and_a_damaged_list_is_ignored() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("images.json");
        let pulled_images = PulledImages::open(path.clone());
        pulled_images.add("a:1", "sha256:1".into()).await;
        pulled_images.add("b:1", "sha256:2".into()).await;
        let names = |pulled_images: PulledImages| pulled_images.images.lock().keys().cloned().collect::<Vec<_>>();
        assert_eq!(names(PulledImages::open(path.clone())), ["a:1", "b:1"]);
        pulled_images.add("b:1", "sha256:3".into()).await;
        assert_eq!(
            names(PulledImages::open(path.clone())),
            ["a:1", "b:1", "sha256:2"],
            "its tag names another image now"
        );
        std::fs::write(&path, "{").expect("written");
        assert!(names(PulledImages::open(path)).is_empty());
    }
}
