//! The settings of routes, and the admission of specs with routes.

pub(super) mod certificates;

use std::collections::BTreeMap;

use super::apply::Apply;
use super::command::Refusal;
use super::keys::Key;
use super::networks::active_specs;
use super::{Service, State};
use crate::model::network::INGRESS;
use crate::model::route::{MAX_HOSTS, MAX_ROUTES, ProxySettings, Route, RouteSettings, RouteSettingsChange};
use crate::model::validate::routes::validate_settings;
use crate::model::{Protocol, ServiceSpec};

impl State {
    pub const fn route_settings(&self) -> &RouteSettings {
        &self.route_settings
    }

    /// Returns the services that have or had a route or an ingress port.
    pub fn ingress_services(&self) -> impl Iterator<Item = &Service> {
        let members =
            self.address_plan.network(INGRESS).into_iter().flat_map(|found| self.address_plan.services(found));
        members.filter_map(|(_, id)| self.service(id))
    }
}

pub(super) fn change_settings(apply: &mut Apply<'_>, change: &RouteSettingsChange) -> Result<(), Refusal> {
    let before = &apply.state.route_settings;
    let change = change.clone();
    let RouteSettings { mut proxy, mut acme } = before.clone();
    proxy.http_port = change.http_port.unwrap_or(proxy.http_port);
    proxy.https_port = change.https_port.unwrap_or(proxy.https_port);
    proxy.trusted_proxies = change.trusted_proxies.unwrap_or(proxy.trusted_proxies);
    proxy.has_access_log = change.has_access_log.unwrap_or(proxy.has_access_log);
    acme.email = change.acme_email.unwrap_or(acme.email);
    acme.directory = change.acme_directory.unwrap_or(acme.directory);
    acme.authorities = change.acme_authorities.unwrap_or(acme.authorities);
    if acme != before.acme {
        acme.version = apply.version;
    }
    let settings = RouteSettings { proxy, acme };
    validate_settings(&settings)?;
    if stored_specs(apply.state).any(|spec| !spec.routing.routes.is_empty()) {
        check_proxy_ports(&settings.proxy, stored_specs(apply.state), "ports")?;
    }
    // The defaults have no row.
    match settings == RouteSettings::default() {
        true => apply.delete(Key::RouteSettings),
        false => apply.write(Key::RouteSettings, &settings),
    }
    apply.state.route_settings = settings;
    Ok(())
}

fn stored_specs(state: &State) -> impl Iterator<Item = &ServiceSpec> {
    state.services().flat_map(|service| active_specs(state, service))
}

/// Refuses a spec that uses a port on which every node serves routes.
fn check_proxy_ports<'a>(
    proxy: &ProxySettings,
    mut specs: impl Iterator<Item = &'a ServiceSpec>,
    field: &str,
) -> Result<(), Refusal> {
    let conflict = specs.find_map(|spec| Some((used_proxy_port(proxy, spec)?, &spec.name)));
    let Some((port, service)) = conflict else { return Ok(()) };
    let problem = format!(
        "the service {service} uses port {port}, on which every node serves routes; give it another port or a route, or \
         choose other ports with `goatctl cluster settings --http-port N --https-port N`"
    );
    Err(Refusal::Invalid { field: field.into(), problem })
}

fn used_proxy_port(proxy: &ProxySettings, spec: &ServiceSpec) -> Option<u16> {
    let ports = spec.host_ports().into_iter().chain(spec.routing.ingress_ports.iter().copied());
    let mut numbers = ports.filter(|port| port.protocol == Protocol::Tcp).map(|port| port.host_port);
    numbers.find(|port| [proxy.http_port, proxy.https_port].contains(port))
}

/// Refuses specs with a host of another stack, with a route of another service, or with a port of the proxy.
pub(super) fn check_admission(state: &State, specs: &[&ServiceSpec]) -> Result<(), Refusal> {
    let proxy = &state.route_settings.proxy;
    let has_routes = specs.iter().any(|spec| !spec.routing.routes.is_empty());
    if !has_routes && specs.iter().all(|spec| used_proxy_port(proxy, spec).is_none()) {
        return Ok(());
    }
    let is_other = |service: &&Service| specs.iter().all(|spec| spec.name != service.spec.name);
    let mut claims: BTreeMap<&str, Vec<Claim<'_>>> = BTreeMap::new();
    for service in state.ingress_services().filter(is_other) {
        for spec in active_specs(state, service) {
            let is_current = !service.removed && std::ptr::eq(spec, &*service.spec);
            for route in &spec.routing.routes {
                claims.entry(&route.host).or_default().push(Claim { spec, route, is_current });
            }
        }
    }
    for spec in specs {
        for route in &spec.routing.routes {
            let others = claims.entry(&route.host).or_default();
            let claim = Claim { spec, route, is_current: true };
            claim.check(others).map_err(|problem| Refusal::Invalid { field: "routes".into(), problem })?;
            others.push(claim);
        }
    }
    if has_routes && claims.len() > MAX_HOSTS {
        let problem = format!("{} hosts are over the cluster's limit of {MAX_HOSTS}; remove some", claims.len());
        return Err(Refusal::Invalid { field: "routes".into(), problem });
    }
    if claims.is_empty() {
        return Ok(());
    }
    check_proxy_ports(proxy, specs.iter().copied(), "ports")?;
    let others = state.services().filter(is_other).flat_map(|service| active_specs(state, service));
    check_proxy_ports(proxy, others, "routes")
}

/// A route of a spec that tasks run or may run.
struct Claim<'a> {
    spec: &'a ServiceSpec,
    route: &'a Route,
    is_current: bool,
}

impl Claim<'_> {
    fn stack(&self) -> Option<&str> {
        self.spec.stack()
    }

    /// Services of one stack may have the same route, so that `apply` can move it in any order.
    fn check(&self, others: &[Claim<'_>]) -> Result<(), String> {
        let host = &self.route.host;
        if let Some(owner) = others.iter().find(|other| other.stack() != self.stack()) {
            let stack = owner.stack().map_or("without a stack".into(), |name| format!("of the stack {name:.80}"));
            let remedy = match owner.is_current {
                true => "remove its route first, or use another host",
                false => "wait until its removal or update has finished",
            };
            return Err(format!("the host {host} belongs to the service {} {stack}; {remedy}", owner.spec.name));
        }
        let mut current = others.iter().filter(|other| other.is_current);
        if current.clone().count() >= MAX_ROUTES {
            return Err(format!("the host {host} has {MAX_ROUTES} routes, which is the limit; use another host"));
        }
        match current.find(|other| other.route.path == self.route.path && self.stack().is_none()) {
            None => Ok(()),
            Some(owner) => Err(format!(
                "{} leads to the service {}; remove its route first, or use another path",
                self.route.location(),
                owner.spec.name
            )),
        }
    }
}
