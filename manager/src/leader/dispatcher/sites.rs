//! Derives the site table once for all sessions, and decrypts its keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::certificate::certificate_key;
use goat_core::model::{FileKind, NodeId, Secret, StoredFile};
use goat_core::routes::sites::{CertificateIndex, Site, SiteCertificate, SiteSettings, routes_by_host};
use tokio::time::{sleep, timeout};

use super::LeaderSessions;
use crate::raft::Group;
use crate::security::data_keys::decrypt;

/// Minimum time between two derivations.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a locked leader tries its keys again. Unlocking does not change the state.
const UNLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct SharedSites {
    /// The version of the state in which the content was first seen; 0 before the first derivation.
    pub version: u64,
    pub content: Content,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Content {
    pub settings: SiteSettings,
    /// An unchanged site keeps its `Arc`, which makes its comparison quick.
    pub sites: BTreeMap<String, Arc<Site>>,
    /// The nodes that get no sites.
    pub excluded: BTreeSet<NodeId>,
}

/// The decrypted keys by name, each with the file that it is from.
type Keys = HashMap<String, (Arc<StoredFile>, Secret)>;

/// Runs until it is cancelled.
pub(super) async fn run(active: Arc<LeaderSessions>) {
    // Once a worker is registered, the state contains all entries of earlier leaders.
    let _ = active.registrations.subscribe().wait_for(|count| *count > 0).await;
    let mut applied = active.group.view().applied();
    let mut keys = Keys::new();
    loop {
        applied.mark_unchanged();
        let known = active.sites.borrow().clone();
        let now = derive(&active.group, &known.content, &mut keys);
        let is_locked = now.content.sites.values().flat_map(|site| &site.certificate).any(|found| found.key.is_none());
        if known.version == 0 || now.content != known.content {
            active.sites.send_replace(Arc::new(now));
        }
        sleep(UPDATE_INTERVAL).await;
        if is_locked {
            let _ = timeout(UNLOCK_CHECK_INTERVAL, applied.changed()).await;
        } else if applied.changed().await.is_err() {
            return;
        }
    }
}

fn derive(group: &Group, known: &Content, keys: &mut Keys) -> SharedSites {
    let state = group.view().read();
    let version = state.newest_version().0;
    let hosts = routes_by_host(&state);
    if hosts.is_empty() {
        keys.clear();
        return SharedSites { version, content: Content::default() };
    }
    let index = CertificateIndex::new(&state);
    let mut earlier_keys = std::mem::take(keys);
    let mut key_of = |name: &str| {
        if !keys.contains_key(name) {
            let file = state.file(FileKind::TlsKey, &certificate_key(name))?;
            let earlier = earlier_keys.remove(name).filter(|(of, _)| Arc::ptr_eq(of, file)).map(|(_, key)| key);
            let open = || String::from_utf8(decrypt(group, state.key_ring()?, file).ok()?).ok().map(Secret::new);
            keys.insert(name.to_owned(), (file.clone(), earlier.or_else(open)?));
        }
        keys.get(name).map(|(_, key)| key.clone())
    };
    let site = |(host, routes): (&str, _)| {
        let row = index.of(host);
        let issued = row.and_then(|row| Some((&row.name, row.issued.as_ref()?)));
        let site = Site {
            routes,
            certificate: issued
                .map(|(name, issued)| SiteCertificate { chain: issued.chain.clone(), key: key_of(name) }),
            challenge: row.and_then(|row| row.order.as_ref()?.challenge.clone()),
        };
        let unchanged = known.sites.get(host).filter(|known| ***known == site).cloned();
        (host.to_owned(), unchanged.unwrap_or_else(|| Arc::new(site)))
    };
    let content = Content {
        settings: SiteSettings::of(&state),
        sites: hosts.into_iter().map(site).collect(),
        excluded: state.nodes().filter(|node| !node.serves_routes()).map(|node| node.id).collect(),
    };
    SharedSites { version, content }
}
