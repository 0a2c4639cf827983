//! Routes, their settings, and site tables.

use std::net::IpAddr;

use goat_core::model::certificate::Challenge;
use goat_core::model::route::{IpNet, ProxySettings, RouteSettingsChange};
use goat_core::model::{Route, Secret, Version};
use goat_core::routes::sites::{Site, SiteCertificate, SiteRoute, SiteSettings};
use goat_core::state::{SettingsChange, State};

use super::fields::convert_fields;
use super::{Error, first_chars, port};
use crate::v1;

convert_fields! {
    Route = v1::Route { same: host, path; renamed: is_plain = plain_http; }
    try_read(wire) { port: port("routes", wire.port)?, }
    write(core) { port: core.port.into(), }
}

fn subnet(text: &str) -> Result<IpNet, Error> {
    text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).map_err(|_| {
        let problem = format!("{:?} is not an address or a subnet, as in 192.0.2.0/24", first_chars(text));
        Error::new("trusted_proxies", problem)
    })
}

impl TryFrom<v1::Settings> for SettingsChange {
    type Error = Error;

    fn try_from(wire: v1::Settings) -> Result<Self, Error> {
        let subnets = |list: String| list.split(',').map(str::trim).filter(|it| !it.is_empty()).map(subnet).collect();
        let routes = RouteSettingsChange {
            http_port: wire.http_port.map(|number| port("http_port".to_owned(), number)).transpose()?,
            https_port: wire.https_port.map(|number| port("https_port".to_owned(), number)).transpose()?,
            trusted_proxies: wire.trusted_proxies.map(subnets).transpose()?,
            has_access_log: wire.access_log,
            acme_email: wire.acme_email,
            acme_directory: wire.acme_directory,
            acme_authorities: wire.acme_ca,
        };
        Ok(Self {
            auto_rebalance: wire.auto_rebalance,
            allow_privileged: wire.allow_privileged,
            share_docker_api: wire.share_docker_api,
            is_docker_api_read_only: match wire.docker_api_role.as_deref() {
                None => None,
                Some("viewer") => Some(true),
                Some("admin") => Some(false),
                Some(other) => {
                    return Err(Error::new("docker_api_role", format!("\"{other:.40}\" is neither viewer nor admin")));
                }
            },
            routes: (routes != RouteSettingsChange::default()).then(|| Box::new(routes)),
        })
    }
}

/// Returns all settings of a cluster.
pub fn settings(state: &State) -> v1::Settings {
    let general = state.settings();
    let acme = &state.route_settings().acme;
    let proxy = v1::ProxySettings::from(&state.route_settings().proxy);
    v1::Settings {
        auto_rebalance: Some(general.auto_rebalance),
        allow_privileged: Some(general.allow_privileged),
        share_docker_api: Some(general.share_docker_api),
        docker_api_role: Some(if general.is_docker_api_read_only { "viewer" } else { "admin" }.into()),
        acme_email: Some(acme.email.clone()),
        acme_directory: Some(acme.directory().to_owned()),
        acme_ca: Some(acme.authorities.clone()),
        http_port: Some(proxy.http_port),
        https_port: Some(proxy.https_port),
        trusted_proxies: Some(proxy.trusted_proxies.join(",")),
        access_log: Some(proxy.access_log),
    }
}

impl From<&ProxySettings> for v1::ProxySettings {
    fn from(core: &ProxySettings) -> Self {
        Self {
            http_port: core.http_port.into(),
            https_port: core.https_port.into(),
            trusted_proxies: core.trusted_proxies.iter().map(IpNet::to_string).collect(),
            access_log: core.has_access_log,
        }
    }
}

impl From<&SiteSettings> for v1::SiteUpdate {
    fn from(SiteSettings { proxy, orders_certificates, keeps_keys_in_memory }: &SiteSettings) -> Self {
        Self {
            settings: Some(proxy.into()),
            orders_certificates: *orders_certificates,
            keeps_keys_in_memory: *keeps_keys_in_memory,
            ..Self::default()
        }
    }
}

impl TryFrom<&v1::SiteUpdate> for SiteSettings {
    type Error = Error;

    fn try_from(update: &v1::SiteUpdate) -> Result<Self, Error> {
        let wire = update.settings.clone().unwrap_or_default();
        Ok(Self {
            proxy: ProxySettings {
                http_port: port("http_port".to_owned(), wire.http_port)?,
                https_port: port("https_port".to_owned(), wire.https_port)?,
                trusted_proxies: wire.trusted_proxies.iter().map(|text| subnet(text)).collect::<Result<_, _>>()?,
                has_access_log: wire.access_log,
            },
            orders_certificates: update.orders_certificates,
            keeps_keys_in_memory: update.keeps_keys_in_memory,
        })
    }
}

impl From<SiteRoute> for v1::SiteRoute {
    fn from(SiteRoute { path, service, is_plain, ports }: SiteRoute) -> Self {
        let ports =
            ports.into_iter().map(|(version, port)| v1::RoutePort { spec_version: version.0, port: port.into() });
        Self { path, service, plain_http: is_plain, ports: ports.collect() }
    }
}

impl TryFrom<v1::SiteRoute> for SiteRoute {
    type Error = Error;

    fn try_from(v1::SiteRoute { path, service, plain_http, ports }: v1::SiteRoute) -> Result<Self, Error> {
        let read = |wire: v1::RoutePort| Ok((Version(wire.spec_version), port("ports".to_owned(), wire.port)?));
        Ok(Self { path, service, is_plain: plain_http, ports: ports.into_iter().map(read).collect::<Result<_, _>>()? })
    }
}

/// Converts a site. The default one stands for its removal.
pub fn site(host: &str, Site { routes, certificate, challenge }: Site) -> v1::Site {
    let pem = |SiteCertificate { chain, key }| v1::PemCertificate {
        chain,
        key: key.map(|key| key.expose().to_owned()).unwrap_or_default(),
    };
    let (challenge_token, challenge_answer) = challenge.map(|found| (found.token, found.answer)).unwrap_or_default();
    v1::Site {
        host: host.to_owned(),
        routes: routes.into_iter().map(Into::into).collect(),
        certificate: certificate.map(pem),
        challenge_token,
        challenge_answer,
    }
}

/// The reverse of [`site`].
pub fn read_site(wire: v1::Site) -> Result<(String, Site), Error> {
    let v1::Site { host, routes, certificate, challenge_token: token, challenge_answer: answer } = wire;
    let read =
        |v1::PemCertificate { chain, key }| SiteCertificate { chain, key: (!key.is_empty()).then(|| Secret::new(key)) };
    let site = Site {
        routes: routes.into_iter().map(SiteRoute::try_from).collect::<Result<_, _>>()?,
        certificate: certificate.map(read),
        challenge: (!token.is_empty()).then_some(Challenge { token, answer }),
    };
    Ok((host, site))
}
