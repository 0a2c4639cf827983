//! Sends a worker its site table, then the changes, and records the status of its proxy. A worker of a cluster that has no
//! routes, and had none, gets no message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use goat_core::routes::sites::Site;
use goat_proto::convert;
use goat_proto::v1::{self, manager_message};

use super::Session;
use crate::leader::dispatcher::session_handle::{SessionEnd, UntilEnd};
use crate::leader::dispatcher::sites::SharedSites;
use crate::problems::PROXY_PROBLEM;

/// Sites in one message. The largest site has about 80 KiB.
const SITES_PER_MESSAGE: usize = 12;

type Sites = BTreeMap<String, Arc<Site>>;

/// `has_table`: the worker has sites from an earlier session.
pub(super) async fn send_sites(session: &Session<'_>, has_table: bool) -> UntilEnd {
    let mut changes = session.active.sites.subscribe();
    // The table that the worker has from this session.
    let mut sent: Option<Arc<SharedSites>> = None;
    loop {
        let now = changes.borrow_and_update().clone();
        let has_sites = sent.as_ref().map_or(has_table, |sent| !sites_of(session, sent).is_empty());
        if now.version > 0 && (has_sites || !sites_of(session, &now).is_empty()) {
            Box::pin(send_changes(session, sent.as_deref(), &now)).await?;
            sent = Some(now);
        }
        // The session has the sender, so the channel stays open.
        let _ = changes.changed().await;
    }
}

fn sites_of<'a>(session: &Session<'_>, shared: &'a SharedSites) -> &'a Sites {
    static NONE: Sites = Sites::new();
    if shared.content.excluded.contains(&session.entry.node) { &NONE } else { &shared.content.sites }
}

async fn send_changes(session: &Session<'_>, sent: Option<&SharedSites>, now: &SharedSites) -> Result<(), SessionEnd> {
    let before = sent.map(|sent| sites_of(session, sent));
    let after = sites_of(session, now);
    let changed = after.iter().filter(|(host, site)| before.and_then(|before| before.get(*host)) != Some(site));
    let removed = before.into_iter().flat_map(Sites::keys).filter(|host| !after.contains_key(*host));
    let hosts: Vec<&String> = changed.map(|(host, _)| host).chain(removed).collect();
    let count = hosts.len().div_ceil(SITES_PER_MESSAGE).max(1);
    let mut parts = hosts.chunks(SITES_PER_MESSAGE);
    for number in 1..=count {
        let site =
            |host: &&String| convert::site(host, after.get(*host).map(|site| Site::clone(site)).unwrap_or_default());
        let update = v1::SiteUpdate {
            replaces: sent.is_none(),
            more: number < count,
            version: now.version,
            sites: parts.next().unwrap_or_default().iter().map(site).collect(),
            ..(&now.content.settings).into()
        };
        session.send_bulk(manager_message::Message::Sites(update)).await?;
    }
    Ok(())
}

pub(super) fn record_status(session: &Session<'_>, status: v1::ProxyStatus) {
    // Ordinary heartbeats must not wait for the lock of the state.
    let beginning = || {
        let name = session.active.group.view().read().node(session.entry.node).map(|node| node.name.clone());
        format!("{PROXY_PROBLEM}{} ", name.unwrap_or_default())
    };
    if !status.problem.is_empty() {
        session.problems.record_frequent(beginning() + &status.problem);
    } else if session.problems.current().iter().any(|text| text.starts_with(PROXY_PROBLEM)) {
        session.problems.forget(&beginning());
    }
    session.entry.served_sites_version.store(status.version, Ordering::Relaxed);
}
