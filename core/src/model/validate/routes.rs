//! Validation of a service's routes, and of the settings of all routes.

use std::collections::BTreeSet;

use super::{Invalid, ensure, ensure_within, validate_name};
use crate::model::ServiceSpec;
use crate::model::certificate::{MAX_ACME_TEXT_BYTES, MAX_CHAIN_BYTES};
use crate::model::network::PEER_PORT;
use crate::model::route::{MAX_ROUTES, Route, RouteSettings};

/// The longest name in DNS (RFC 1035).
const MAX_HOST_BYTES: usize = 253;
const MAX_PATH_BYTES: usize = 256;
/// RFC 5321.
pub const MAX_EMAIL_BYTES: usize = 254;
const MAX_TRUSTED_PROXIES: usize = 256;

pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Invalid> {
    let routes = &spec.routing.routes;
    ensure_within("routes", routes.len(), "routes", MAX_ROUTES, "; remove some")?;
    let mut locations = BTreeSet::new();
    for route in routes {
        validate_route(route)?;
        ensure(locations.insert(route.location()), "routes", || format!("{} is named twice", route.location()))?;
    }
    Ok(())
}

/// Whether the text is a DNS name in lower case.
pub fn is_host(host: &str) -> bool {
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    host.len() <= MAX_HOST_BYTES
        && host.split('.').all(|label| validate_name(label).is_ok())
        && !host.rsplit('.').next().is_some_and(is_number)
}

fn validate_route(Route { host, path, port, .. }: &Route) -> Result<(), Invalid> {
    ensure(is_host(host), "routes", || {
        let remedy = match () {
            () if host.contains('*') => "name each host without a wildcard",
            () if host.contains(':') => "write the port of the tasks after =, as in shop.example.org=8080",
            () if !host.is_ascii() => "write an international name in its form with xn--",
            () => "use a DNS name of at most 253 of a-z, 0-9, - and ., as in shop.example.org",
        };
        format!("\"{host:.80}\" is not a host; {remedy}")
    })?;
    let is_segment = |segment: &str| {
        !["", ".", ".."].contains(&segment)
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~@+,".contains(&byte))
    };
    let is_path = path.is_empty() || path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment));
    ensure(is_path && path.len() <= MAX_PATH_BYTES, "routes", || {
        format!(
            "\"{path:.80}\" is not a path prefix; use up to {MAX_PATH_BYTES} letters, digits and -._~@+, between slashes, \
             without a wildcard, as in /api"
        )
    })?;
    ensure(*port > 0, "routes", || format!("the port of {host}{path} is 0; use the one on which the tasks listen"))
}

pub fn validate_settings(RouteSettings { proxy, acme }: &RouteSettings) -> Result<(), Invalid> {
    for (field, port) in [("http_port", proxy.http_port), ("https_port", proxy.https_port)] {
        ensure(port > 0 && port != PEER_PORT, field, || format!("{port} cannot be used; choose another port"))?;
    }
    ensure(proxy.http_port != proxy.https_port, "https_port", || {
        format!("{} is the port of HTTP, too; choose another", proxy.https_port)
    })?;
    ensure_within("trusted_proxies", proxy.trusted_proxies.len(), "entries", MAX_TRUSTED_PROXIES, "; use subnets")?;
    let is_printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_email = acme.email.split_once('@').is_some_and(|(user, host)| {
        !user.is_empty() && is_printable(user) && !user.contains([',', '?']) && is_host(&host.to_ascii_lowercase())
    });
    ensure(acme.email.is_empty() || (is_email && acme.email.len() <= MAX_EMAIL_BYTES), "acme_email", || {
        format!("\"{:.80}\" is not one address, as in ops@example.org", acme.email)
    })?;
    let url = acme.directory();
    ensure(
        url.starts_with("https://") && is_printable(url) && url.len() <= MAX_ACME_TEXT_BYTES,
        "acme_directory",
        || format!("\"{url:.80}\" is not a URL with https:// of at most {MAX_ACME_TEXT_BYTES} bytes"),
    )?;
    ensure_within("acme_ca", acme.authorities.len(), "bytes", MAX_CHAIN_BYTES, "; give only the root")
}
