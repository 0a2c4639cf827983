//! The ping service: answers pings, and probes a worker for the leader.

use goat_proto::v1;
use goat_proto::v1::presence_server::Presence as PresenceService;
use goat_tls::Role;
use tonic::{Request, Response, Status, async_trait};

use crate::raft::group_cell::GroupCell;
use crate::rpc::{PING_TIMEOUT, Reply, invalid_argument};

/// The ping service.
#[derive(Debug, Clone)]
pub struct PingService(pub GroupCell);

#[async_trait]
impl PresenceService for PingService {
    async fn ping(&self, request: Request<v1::PingRequest>) -> Reply<v1::PingReply> {
        if !request.get_ref().node_id.is_empty() {
            return Err(Status::not_found("this is a manager"));
        }
        Ok(Response::new(v1::PingReply::default()))
    }

    async fn ping_for(&self, request: Request<v1::PingForRequest>) -> Reply<v1::PingForReply> {
        let group = self.0.group().ok_or_else(|| Status::unavailable("not a member of a group yet"))?;
        let v1::PingForRequest { node_id, address } = request.into_inner();
        let mut client = group.peers().presence(Role::Worker, &address).map_err(invalid_argument)?;
        let asked = tokio::time::timeout(PING_TIMEOUT, client.ping(v1::PingRequest { node_id: node_id.clone() })).await;
        let reached = matches!(&asked, Ok(Ok(reply)) if reply.get_ref().node_id == node_id);
        if !reached {
            group.peers().forget(Role::Worker, &address);
        }
        Ok(Response::new(v1::PingForReply { reached }))
    }
}
