//! Further user requests: updating services, draining and removing nodes, debug reports.

use goat_proto::v1;
use tonic::{Response, Status};

use super::{Client, Control, request_id};
use crate::Error;

impl Client {
    /// Updates a service regardless of its current version.
    pub async fn update_service(&self, spec: v1::ServiceSpec) -> Result<v1::ServiceReply, Error> {
        let request = v1::UpdateServiceRequest {
            request_id: request_id(),
            reference: spec.name.clone(),
            seen_version: None,
            spec: Some(spec),
            ..Default::default()
        };
        self.call("update the service", request, Control::update_service).await
    }

    /// Removes a node that is down.
    pub async fn remove_node(&self, name: &str) -> Result<v1::NodeReply, Error> {
        let request =
            v1::RemoveNodeRequest { request_id: request_id(), reference: name.to_owned(), ..Default::default() };
        self.call("remove the node", request, Control::remove_node).await
    }

    /// Sets the availability of a node: active or drain.
    pub async fn set_availability(&self, node: &str, availability: &str) -> Result<v1::NodeReply, Error> {
        self.set_availability_within(node, availability, None).await
    }

    /// Like [`Self::set_availability`]. With a time, a drain is graceful.
    pub async fn set_availability_within(
        &self,
        node: &str,
        availability: &str,
        within_ms: Option<u64>,
    ) -> Result<v1::NodeReply, Error> {
        let request = v1::SetNodeAvailabilityRequest {
            request_id: request_id(),
            reference: node.to_owned(),
            availability: availability.to_owned(),
            within_ms,
            ..Default::default()
        };
        self.call("set the node's availability", request, Control::set_node_availability).await
    }

    /// Returns the runs of a job, oldest first.
    pub async fn runs(&self, job: &str) -> Result<Vec<v1::Run>, Error> {
        let request = v1::ListRunsRequest { reference: job.to_owned(), ..Default::default() };
        Ok(self.call("list the runs", request, Control::list_runs).await?.runs)
    }

    /// Returns the debug report of the manager with the given index, counted from 0.
    pub async fn debug_of(&self, at: usize) -> Result<v1::DebugReport, Status> {
        let request = v1::GetDebugRequest { own_only: true };
        let report = self.once(at, request, async |control, request| {
            let mut reports = control.get_debug(request).await?.into_inner();
            reports.message().await.map(Response::new)
        });
        let report = report.await?.ok_or_else(|| Status::internal("the debug report is empty"))?;
        if report.error.is_empty() { Ok(report) } else { Err(Status::unavailable(report.error)) }
    }

    /// Returns the members known to the manager with the given index, counted from 0.
    pub async fn peers_of(&self, at: usize) -> Result<Vec<v1::Peer>, Status> {
        Ok(self.once(at, v1::ListPeersRequest {}, Control::list_peers).await?.peers)
    }
}
