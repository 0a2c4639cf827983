//! The site table: everything that a node must know to serve routes, derived from the state. A site is a host with its routes.
//! Nodes find the tasks of a route in their [endpoint table](crate::endpoints).

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use crate::model::certificate::{Certificate, Challenge};
use crate::model::route::ProxySettings;
use crate::model::{Secret, Version};
use crate::state::State;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTable {
    pub settings: SiteSettings,
    /// By host.
    pub sites: BTreeMap<String, Site>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteSettings {
    pub proxy: ProxySettings,
    /// Whether hosts without a certificate will get one.
    pub orders_certificates: bool,
    /// Whether keys must not be written to a disk, because autolock is on.
    pub keeps_keys_in_memory: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// The longest path first. Of several services with one path, the first one with a ready task gets the requests.
    pub routes: Vec<SiteRoute>,
    pub certificate: Option<SiteCertificate>,
    pub challenge: Option<Challenge>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRoute {
    pub path: String,
    pub service: String,
    pub is_plain: bool,
    /// The port of the tasks of each spec that has the route, the newest spec last.
    pub ports: Vec<(Version, u16)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCertificate {
    /// PEM.
    pub chain: String,
    /// PEM; `None` while the leader is locked.
    pub key: Option<Secret>,
}

impl SiteSettings {
    pub fn of(state: &State) -> Self {
        Self {
            proxy: state.route_settings().proxy.clone(),
            orders_certificates: state.route_settings().acme.is_enabled(),
            keeps_keys_in_memory: state.key_ring().is_some_and(|keys| keys.autolock),
        }
    }
}

/// Returns the routes of each host. A route that an update removes lasts as long as tasks with it may run.
pub fn routes_by_host(state: &State) -> BTreeMap<&str, Vec<SiteRoute>> {
    let mut services: Vec<_> = state.ingress_services().collect();
    services.sort_by_key(|service| (service.removed, Reverse(service.created_at_ms)));
    let mut hosts: BTreeMap<&str, Vec<(bool, SiteRoute)>> = BTreeMap::new();
    for service in services {
        for (version, spec) in state.active_specs(service) {
            for route in &spec.routing.routes {
                let routes = hosts.entry(&route.host).or_default();
                let known = routes.iter().position(|(_, known)| known.service == spec.name && known.path == route.path);
                let mut ports = known.map(|at| routes.remove(at).1.ports).unwrap_or_default();
                ports.push((version, route.port));
                let path = route.path.clone();
                let name = spec.name.clone();
                let is_outdated = version != service.spec_version;
                routes.push((is_outdated, SiteRoute { path, service: name, is_plain: route.is_plain, ports }));
            }
        }
    }
    let in_order = |mut routes: Vec<(bool, SiteRoute)>| {
        routes.sort_by_key(|(is_outdated, route)| (Reverse(route.path.len()), route.path.clone(), *is_outdated));
        routes.into_iter().map(|(_, route)| route).collect()
    };
    hosts.into_iter().map(|(host, routes)| (host, in_order(routes))).collect()
}

/// Returns the hosts with a route that needs a certificate.
pub fn secure_hosts(state: &State) -> impl Iterator<Item = &str> {
    let hosts = routes_by_host(state).into_iter();
    hosts.filter(|(_, routes)| routes.iter().any(|route| !route.is_plain)).map(|(host, _)| host)
}

/// Finds the certificates of hosts.
#[derive(Debug)]
pub struct CertificateIndex<'a> {
    state: &'a State,
    /// The uploaded certificate that expires last, for each of their names.
    uploaded: HashMap<&'a str, &'a Certificate>,
}

fn expiry_ms(row: &&Certificate) -> Option<u64> {
    row.issued.as_ref().map(|issued| issued.not_after_ms)
}

impl<'a> CertificateIndex<'a> {
    pub fn new(state: &'a State) -> Self {
        let mut rows: Vec<_> = state.certificates().filter(|row| row.is_uploaded()).collect();
        rows.sort_by_key(expiry_ms);
        let hosts = |row: &'a Certificate| row.issued.iter().flat_map(|it| &it.hosts).map(move |host| (&**host, row));
        Self { state, uploaded: rows.into_iter().flat_map(hosts).collect() }
    }

    /// Returns an uploaded certificate for the host, or else the row of its orders.
    pub fn of(&self, host: &str) -> Option<&'a Certificate> {
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}")).unwrap_or_default();
        let uploaded = [host, &wildcard].into_iter().filter_map(|name| self.uploaded.get(name).copied());
        uploaded.max_by_key(expiry_ms).or_else(|| self.state.certificate(host))
    }
}
