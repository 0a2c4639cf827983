//! Fake managers. Each has its own address and faults; all serve the same fake cluster.

use std::sync::Arc;
use std::time::Duration;

use goat_proto::v1::control_server::ControlServer;
use goat_proto::v1::{Event, ImageInfo, ServiceSpec};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::Routes;

use crate::cluster::{ClusterState, FakeCluster, TaskBehavior};
use crate::control::{FakeControl, Fault};
use crate::run::{CommandResult, goatctl};

/// A client that does not answer a ping within this time is disconnected.
pub const KEEPALIVE: Duration = Duration::from_secs(1);

/// A running manager. It stops when dropped.
#[derive(Debug)]
pub struct Manager {
    pub address: String,
    control: Arc<FakeControl>,
    /// Its own runtime, so that its connections end with it.
    runtime: Option<Runtime>,
}

impl Drop for Manager {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Manager {
    /// Starts the first manager of a new cluster.
    pub fn start() -> Self {
        Self::start_with(Routes::default())
    }

    /// Like [`Manager::start`], with further services.
    pub fn start_with(others: Routes) -> Self {
        Self::serve(FakeCluster::new(), others)
    }

    /// Starts another manager of the same cluster.
    pub fn start_peer(&self) -> Self {
        Self::serve(self.control.cluster.clone(), Routes::default())
    }

    fn serve(cluster: Arc<FakeCluster>, others: Routes) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        listener.set_nonblocking(true).expect("it can wait");
        let address = listener.local_addr().expect("the listener is bound").to_string();
        let control = Arc::new(FakeControl { cluster, faults: Mutex::default(), always: Mutex::default() });
        let service = ControlServer::from_arc(control.clone());
        let runtime = Runtime::new().expect("there are threads");
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("it is a listener");
            let served = tonic::transport::Server::builder()
                .http2_keepalive_interval(Some(KEEPALIVE))
                .http2_keepalive_timeout(Some(KEEPALIVE))
                .add_routes(others.add_service(service))
                .serve_with_incoming(TcpListenerStream::new(listener));
            served.await.expect("a server on loopback does not fail");
        });
        Self { address, control, runtime: Some(runtime) }
    }

    pub fn with_service(self, name: &str, replicas: u32) -> Self {
        self.state().create(ServiceSpec { name: name.into(), image: "echo:1".into(), replicas, ..Default::default() });
        self
    }

    /// Lets the image of all services declare a volume at `/data`.
    pub fn with_image_volume(self) -> Self {
        let reference = goat_core::model::image::listed_reference("echo:1");
        let image = ImageInfo { reference, size_bytes: 1, volumes: vec!["/data".into()] };
        self.state().nodes[0].inventory.get_or_insert_default().images.push(image);
        self
    }

    pub fn with_behavior(self, behavior: TaskBehavior) -> Self {
        self.state().behavior = behavior;
        self
    }

    pub fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.control.cluster.state.lock()
    }

    pub fn change(&self, change: impl FnOnce(&mut ClusterState)) {
        change(&mut self.state());
    }

    pub fn emit(&self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            self.state().past.push(event.clone());
            // Without a subscriber, only the history contains the event.
            let _ = self.control.cluster.events.send(event);
        }
    }

    /// Runs a command against this manager alone.
    pub async fn goatctl(&self, line: &str) -> CommandResult {
        goatctl(&self.address, line).await
    }

    /// Sets faults for the next requests, one each.
    pub fn inject(&self, faults: impl IntoIterator<Item = Fault>) {
        self.control.faults.lock().extend(faults);
    }

    /// Sets a fault for all requests after the next `count`.
    pub fn set_fault_after(&self, count: usize, fault: Fault) {
        self.inject(std::iter::repeat_n(Fault::None, count));
        self.set_default_fault(Some(fault));
    }

    /// Sets a fault for all requests without a fault of their own.
    pub fn set_default_fault(&self, fault: Option<Fault>) {
        *self.control.always.lock() = fault;
    }
}

/// Returns an address that nothing listens on.
pub async fn unused_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    listener.local_addr().expect("the listener is bound").to_string()
}
