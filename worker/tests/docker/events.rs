//! Passes the events of a runtime to the reconciler. A test can withhold the periodic listings, which would hide an ignored event.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use goat_core::model::Driver;
use goat_system::task_set::TaskSet;
use goat_worker::runtime::docker::DockerRuntime;
use goat_worker::runtime::{Event, Runtime};
use tokio::sync::mpsc;

#[derive(Clone, Default)]
pub struct Listings {
    are_withheld: Arc<AtomicBool>,
}

impl Listings {
    pub fn withhold(&self) {
        self.are_withheld.store(true, Ordering::Relaxed);
    }
}

pub fn forward_events(runtime: Arc<DockerRuntime>, tasks: &TaskSet) -> (mpsc::Receiver<(Driver, Event)>, Listings) {
    let ((sender, mut watched), (forward, events)) = (mpsc::channel(1), mpsc::channel(1_024));
    let listings = Listings::default();
    let are_withheld = listings.are_withheld.clone();
    tasks.spawn("watch", async move { runtime.watch(sender).await });
    tasks.spawn("forward", async move {
        while let Some(event) = watched.recv().await {
            let is_withheld = matches!(event.1, Event::Resync { .. }) && are_withheld.load(Ordering::Relaxed);
            if !is_withheld && forward.send(event).await.is_err() {
                return;
            }
        }
    });
    (events, listings)
}
