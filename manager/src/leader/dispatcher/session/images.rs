//! Records which pushed images a worker has, and sends it those that it must keep.

use std::collections::BTreeSet;
use std::time::Duration;

use goat_core::image_copies::{must_keep, plan_report};
use goat_core::state::command::Action;
use goat_proto::v1::{self, manager_message};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Session;
use crate::leader::dispatcher::session_handle::{SessionEnd, UntilEnd};

/// Minimum time between two comparisons of one node with the state.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// The worker's newest report.
#[derive(Debug, Default)]
pub(super) struct HeldImages {
    digests: Mutex<BTreeSet<String>>,
    has_changed: Notify,
}

impl HeldImages {
    pub(super) fn set(&self, report: v1::ImageDigests) {
        *self.digests.lock() = report.digests.into_iter().collect();
        self.has_changed.notify_one();
    }
}

/// Begins with the first report. An agent that stores no images sends none.
pub(super) async fn exchange_images(session: &Session<'_>) -> UntilEnd {
    session.images.has_changed.notified().await;
    let (mut changes, mut sent) = (session.active.images_changed.subscribe(), None);
    loop {
        changes.mark_unchanged();
        Box::pin(compare(session, &mut sent)).await?;
        tokio::select! {
            () = session.images.has_changed.notified() => {}
            _ = changes.changed() => {}
        }
        tokio::time::sleep(UPDATE_INTERVAL).await;
    }
}

async fn compare(session: &Session<'_>, sent: &mut Option<Vec<String>>) -> Result<(), SessionEnd> {
    let (node, view) = (session.entry.node, session.active.group.view());
    let held = session.images.digests.lock().clone();
    let report = plan_report(&view.read(), node, &held);
    if let Some(change) = report {
        session.active.propose_until_decided(node, Action::ChangeImages(change)).await?;
    }
    let digests: Vec<String> =
        view.read().pushed_images().filter(|image| must_keep(image, node)).map(|image| image.digest.clone()).collect();
    if sent.as_ref() != Some(&digests) {
        *sent = Some(digests.clone());
        session.send(manager_message::Message::KeptImages(v1::ImageDigests { digests })).await?;
    }
    Ok(())
}
