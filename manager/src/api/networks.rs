//! The gRPC service for networks, on any manager.

use std::net::Ipv4Addr;

use goat_core::endpoints::entries_in;
use goat_core::model::Network;
use goat_core::model::network::{NetworkChange, NewNetwork};
use goat_core::model::validate::routing::validate_network;
use goat_core::model::validate::validate_name;
use goat_core::state::command::Action;
use goat_proto::v1::networks_server::Networks as NetworksService;
use goat_proto::{convert, v1};
use tonic::{Request, Response, Status, async_trait};

use super::{Reply, propose_as};
use crate::raft::group_cell::GroupCell;
use crate::rpc::invalid_argument;

/// Entries in one page. The largest entry has about 3 KiB.
const ENTRIES_PER_PAGE: usize = 256;

/// The service.
#[derive(Debug, Clone)]
pub struct Networks(pub GroupCell);

impl Networks {
    async fn change(&self, request_id: &str, change: NetworkChange) -> Result<(), Status> {
        let (request, group) = (convert::parse("request_id", request_id)?, self.0.linearized().await?);
        propose_as(&group, Some(request), Action::ChangeNetworks(change)).await.map(drop)
    }
}

#[async_trait]
impl NetworksService for Networks {
    async fn create_network(&self, request: Request<v1::CreateNetworkRequest>) -> Reply<v1::CreateNetworkReply> {
        let request = request.into_inner();
        let (request_id, new) = (request.request_id.clone(), NewNetwork::try_from(request)?);
        validate_network(&new).map_err(invalid_argument)?;
        self.change(&request_id, NetworkChange::Create(new)).await?;
        Ok(Response::new(v1::CreateNetworkReply {}))
    }

    async fn remove_network(&self, request: Request<v1::RemoveNetworkRequest>) -> Reply<v1::RemoveNetworkReply> {
        let v1::RemoveNetworkRequest { request_id, name } = request.into_inner();
        validate_name(&name).map_err(invalid_argument)?;
        self.change(&request_id, NetworkChange::Remove { name }).await?;
        Ok(Response::new(v1::RemoveNetworkReply {}))
    }

    async fn list_networks(&self, _request: Request<v1::ListNetworksRequest>) -> Reply<v1::ListNetworksReply> {
        let group = self.0.linearized().await?;
        let state = group.view().read();
        let plan = state.address_plan();
        let summary = |network: &Network| v1::NetworkSummary {
            network: Some(network.clone().into()),
            services: plan.services(network).count() as u32,
            nodes: plan.slices(network).count() as u32,
            max_nodes: network.gateways().len() as u32,
        };
        Ok(Response::new(v1::ListNetworksReply { networks: plan.networks().map(summary).collect() }))
    }

    async fn get_network(&self, request: Request<v1::GetNetworkRequest>) -> Reply<v1::GetNetworkReply> {
        let v1::GetNetworkRequest { name, page } = request.into_inner();
        let from: Ipv4Addr = if page.is_empty() { Ipv4Addr::UNSPECIFIED } else { convert::parse("page", &page)? };
        let group = self.0.linearized().await?;
        let state = group.view().read();
        let network = state.address_plan().network(&name);
        let network = network.ok_or_else(|| Status::not_found(format!("there is no network named {name:.80}")))?;
        let (first, last) = network.addresses().into_inner();
        let mut found = entries_in(&state, from.clamp(first, last)..=last);
        let entries = found.by_ref().take(ENTRIES_PER_PAGE);
        let entries = entries.map(|(address, entry)| convert::address_entry(address, Some(entry))).collect();
        let next = found.next().map(|(address, _)| address.to_string()).unwrap_or_default();
        Ok(Response::new(v1::GetNetworkReply { entries, next }))
    }
}
