//! Orders and renews the certificates of routes by ACME (RFC 8555). `goat_core::routes::certificate_orders` decides which are due.

mod account;
mod error;
mod https;
mod order;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use goat_core::model::certificate::IssuedCertificate;
use goat_core::routes::certificate_orders::plan_orders;
use goat_core::state::command::Action;
use goat_tls::server_certificate::ServerCertificate;
use tracing::warn;

use super::dispatcher::SessionManager;
use crate::raft::Group;
use account::Accounts;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Orders in progress at the same time.
const MAX_ORDERS: usize = 4;

/// Runs until it is cancelled.
pub(super) async fn run(group: Group, sessions: SessionManager) {
    let accounts = Accounts::default();
    let mut hosts = BTreeSet::<String>::new();
    let mut orders = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(host) = orders.next() => {
                hosts.remove(&host);
            }
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        let now_ms = group.view().now_ms();
        let plan = plan_orders(&group.view().read(), now_ms);
        for host in plan.due {
            if hosts.len() < MAX_ORDERS && hosts.insert(host.clone()) {
                let group = &group;
                let sessions = &sessions;
                let accounts = &accounts;
                orders.push(async move {
                    order::run(group, sessions, accounts, &host).await;
                    host
                });
            }
        }
        if let Some(removal) = plan.removals.into_iter().next()
            && let Err(error) = group.propose_locally(Action::ChangeCertificates(removal)).await
        {
            warn!(%error, "cannot remove an expired certificate, retrying");
        }
    }
}

/// Returns the record of a certificate. `directory` is `None` for an uploaded one.
pub(crate) fn record_of(certificate: ServerCertificate, directory: Option<String>) -> Box<IssuedCertificate> {
    let ServerCertificate { chain, hosts, issuer, not_before_ms, not_after_ms, certified_key: _ } = certificate;
    Box::new(IssuedCertificate { chain, hosts, issuer, not_before_ms, not_after_ms, directory })
}
