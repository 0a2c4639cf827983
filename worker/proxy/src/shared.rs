//! The state that all connections share.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::certificates::CertificateStore;
use crate::router::Router;
use crate::status::Meters;

#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub router: RwLock<Arc<Router>>,
    pub certificates: Arc<CertificateStore>,
    pub meters: Arc<Meters>,
    /// One task for each connection of a client. Unlike in a `TaskSet`, a panic ends only its own.
    pub connections: TaskTracker,
    /// Cancelled when a successor has the listeners.
    pub draining: CancellationToken,
}

impl Shared {
    pub fn router(&self) -> Arc<Router> {
        self.router.read().clone()
    }
}
