//! Replaces the lost keepers of pushed images, and collects unused images. `goat_core::image_copies` decides.

use std::time::Duration;

use goat_core::image_copies::plan_keepers;
use goat_core::model::ImageChange;
use goat_core::state::command::Action;
use tracing::warn;

use crate::raft::Group;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is cancelled.
pub(super) async fn run(group: Group) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (digests, unused): (Vec<String>, Vec<String>) = {
            let (now_ms, state) = (group.view().now_ms(), group.view().read());
            let unused = state.unused_images(now_ms).into_iter().map(str::to_owned).collect();
            (state.pushed_images().map(|image| image.digest.clone()).collect(), unused)
        };
        for digest in digests {
            // Commands are applied between two images.
            tokio::task::yield_now().await;
            let change = if unused.contains(&digest) {
                Some(ImageChange::Collect { digest })
            } else {
                let state = group.view().read();
                state.pushed_image(&digest).and_then(|image| plan_keepers(&state, image))
            };
            let Some(change) = change else { continue };
            if let Err(error) = group.propose_locally(Action::ChangeImages(change)).await {
                warn!(%error, "cannot change the record of a pushed image, retrying");
                break;
            }
        }
    }
}
