//! The proxy's files as values, from the site table and the ingress network. Pure.

use std::net::Ipv4Addr;
use std::path::Path;

use goat_core::model::network::PEER_PORT;
use goat_core::routes::sites::{Site, SiteRoute, SiteTable};
use goat_proxy::table::{self, Certificates, PemCertificate, Relay, Table, Target};

use crate::network::peers::{CONNECTED, Request};
use crate::network::plan::liveness::EndpointState;
use crate::network::plan::view::LocalNetwork;

pub(super) fn certificates(table: &SiteTable) -> Certificates {
    let of_site = |(host, site): (&String, &Site)| {
        let certificate = site.certificate.as_ref()?;
        let key = certificate.key.as_ref()?.expose().to_owned();
        Some((host.clone(), PemCertificate { chain: certificate.chain.clone(), key }))
    };
    table.sites.iter().filter_map(of_site).collect()
}

pub(super) fn table(sites: &SiteTable, version: u64, ingress: &LocalNetwork, access_log: &Path) -> Table {
    let proxy = &sites.settings.proxy;
    let own_address = ingress.tunnel_address;
    let site = |(host, site): (&String, &Site)| {
        let has_https = sites.settings.orders_certificates || site.certificate.is_some();
        let routes = site.routes.chunk_by(|a, b| a.path == b.path).map(|rivals| route(rivals, has_https, ingress));
        let challenges = site.challenge.iter().map(|it| (it.token.clone(), it.answer.clone())).collect();
        (host.clone(), table::Site { routes: routes.collect(), challenges })
    };
    // An unreachable endpoint is in use only if its service has no other.
    let reachable = ingress.states.iter().filter(|(_, state)| **state != EndpointState::Unreachable);
    let live = reachable.map(|(address, _)| *address).chain(ingress.all_backends());
    Table {
        version,
        // Several nodes with loopback addresses may share a machine.
        listen: own_address.is_loopback().then_some(own_address.into()),
        http_port: proxy.http_port,
        https_port: proxy.https_port,
        trusted_proxies: proxy.trusted_proxies.clone(),
        access_log: proxy.has_access_log.then(|| access_log.to_owned()),
        sites: sites.sites.iter().map(site).collect(),
        live_tasks: live.filter_map(|address| Some(ingress.endpoints.get(&address)?.task.bits())).collect(),
    }
}

/// `rivals`: the routes of all services that have one path; at least one.
fn route(rivals: &[SiteRoute], has_https: bool, ingress: &LocalNetwork) -> table::Route {
    let served = rivals.iter().map(|route| (route, targets(route, ingress))).find(|(_, targets)| !targets.is_empty());
    let (route, targets) = served.unwrap_or((&rivals[0], Vec::new()));
    let requires_https = has_https && !route.is_plain;
    table::Route { path: route.path.clone(), service: route.service.clone(), requires_https, targets }
}

fn targets(route: &SiteRoute, ingress: &LocalNetwork) -> Vec<Target> {
    let target = |address: &Ipv4Addr| {
        let endpoint = ingress.endpoints.get(address)?;
        let slice = ingress.node_of(*address)?;
        let (_, port) = *route.ports.iter().find(|(version, _)| *version == endpoint.routed_version)?;
        let task = endpoint.task.bits();
        if !ingress.needs_proxy(*address) {
            return Some(Target {
                task,
                address: (*address, port).into(),
                source: Some(ingress.gateway.into()),
                relay: None,
            });
        }
        let request = Request { node: slice.node, target: Some((endpoint.task, port)) }.encode();
        Some(Target {
            task,
            address: (slice.tunnel_address, PEER_PORT).into(),
            source: Some(ingress.tunnel_address.into()),
            relay: Some(Relay { request, reply: CONNECTED }),
        })
    };
    ingress.backends(&route.service).iter().filter_map(target).collect()
}
