//! Samples of the commands and rows of routes and their certificates.

use goat_core::model::Version;
use goat_core::model::certificate::{CertificateChange, OrderFailure, certificate_key};
use goat_core::model::route::RouteSettingsChange;
use goat_core::state::command::Action;

use crate::routes::{begin, issued, key, settings, with_acme};
use crate::support::rows_of;

const HOST: &str = "a.example";

fn changes() -> Vec<Action> {
    let host = || HOST.to_owned();
    let seen_version = Version(1);
    let failure = OrderFailure { error: "error".into(), count: 1, retry_at_ms: 2 };
    let changes = [
        CertificateChange::SetAccountKey { key: key("account".into()) },
        CertificateChange::Upload { name: host(), issued: issued(HOST, 1, None), key: key(certificate_key(HOST)) },
        CertificateChange::Retry { host: host() },
        CertificateChange::Fail { host: host(), seen_version, failure, is_order_void: true },
        CertificateChange::CompleteOrder {
            host: host(),
            seen_version,
            issued: issued(HOST, 1, Some("url")),
            key: key(host()),
        },
        CertificateChange::Remove { name: host(), seen_version: Some(seen_version) },
    ];
    changes.map(Action::ChangeCertificates).into()
}

pub fn actions() -> Vec<Action> {
    let trusted_proxies = "192.0.2.0/24".parse().ok().map(|subnet| vec![subnet]);
    [changes(), vec![settings(RouteSettingsChange { trusted_proxies, ..Default::default() })]].concat()
}

/// The rows of the service, the settings and the order.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = with_acme();
    leader.done(begin(Version(0)));
    rows_of(&leader.state).into_iter().filter(|(key, _)| [0x02, 0x0e, 0x12, 0x13].contains(&key[0])).collect()
}
