//! Networks in one run of three. They have their own random stream, so that the other actions do not depend on them.

use goat_core::model::network::{NetworkChange, NewNetwork};
use goat_core::model::{NetworkAttachment, Port, Protocol, Route, ServiceSpec};
use goat_core::state::command::Action;
use serde::{Deserialize, Serialize};

use super::{FaultAction, UserRequest, schedule};
use crate::random::Random;
use crate::script::{Parameters, ScheduledAction};

const NETWORKS: u8 = 2;

/// The networks of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// One bit for each network.
    pub networks: u8,
    pub ingress_port: Option<u16>,
    #[serde(default)]
    pub has_route: bool,
}

impl Membership {
    pub(super) fn apply(self, spec: &mut ServiceSpec) {
        let attachment =
            |network| NetworkAttachment { name: name(network), is_cluster_wide: true, ..Default::default() };
        spec.container.networks = (0..NETWORKS).filter(|bit| (self.networks >> bit) & 1 == 1).map(attachment).collect();
        let port = |host_port| Port { host_port, container_port: 80, protocol: Protocol::Tcp, host_ip: None };
        spec.routing.ingress_ports = self.ingress_port.into_iter().map(port).collect();
        spec.routing.routes.extend(self.has_route.then(|| Route::at(&format!("{}.example.org", spec.name), 8_000)));
    }
}

fn name(network: u8) -> String {
    format!("n{network}")
}

/// The first network has seven slices with five addresses each, the second three with 13. Both therefore run out.
pub(crate) fn create_network(network: u8) -> Action {
    let (subnet, slice_prefix) = (format!("10.{}.0.0/26", 100 + network).parse().ok(), 29 - network);
    let new = NewNetwork { name: name(network), subnet, slice_prefix: Some(slice_prefix), ..NewNetwork::default() };
    Action::ChangeNetworks(NetworkChange::Create(new))
}

pub(crate) fn remove_network(network: u8) -> Action {
    Action::ChangeNetworks(NetworkChange::Remove { name: name(network) })
}

/// Adds requests that create and remove networks, and lets most new services join them.
pub(super) fn add_networks(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let mut random = Random::new(parameters.seed, 8);
    let mut for_routes = Random::new(parameters.seed, 48);
    if !random.once_in(3) {
        return;
    }
    for scheduled in actions.iter_mut() {
        if let FaultAction::Ask { request: UserRequest::Create(service), .. } = &mut scheduled.action {
            // Host ports have the same numbers.
            let ingress_port = random.once_in(3).then(|| 7_001 + random.below(3) as u16);
            let networks = random.below(1 << NETWORKS) as u8;
            let has_route = for_routes.once_in(3);
            service.membership = Some(Membership { networks, ingress_port, has_route });
        }
    }
    let mut requests = vec![(200, UserRequest::RaiseFormat)];
    requests.extend((0..NETWORKS).map(|network| (350, UserRequest::CreateNetwork { network })));
    for _ in 0..random.below(6) {
        let (at_ms, network) = (random.between(3_000, parameters.heal_at_ms), random.below(NETWORKS.into()) as u8);
        requests.push((at_ms, UserRequest::RemoveNetwork { network }));
        requests.push((at_ms + random.below(3_000), UserRequest::CreateNetwork { network }));
    }
    for (at_ms, request) in requests {
        schedule(actions, at_ms, FaultAction::Ask { via: random.index(parameters.managers), request });
    }
}
