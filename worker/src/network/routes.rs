//! Routes on this node: keeps the site table, and a proxy that serves it, with or without managers.
//!
//! ```text
//! session ─► site table ─┬─► sites.json                           for the next agent, also after a reboot
//!        view ───────────┴─► table.json, certificates.json ─► proxy    in memory
//! ```
//! With autolock, `sites.json` is in memory, too, since it has the keys.

mod metrics;
mod supervisor;
mod table;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use goat_core::endpoints::Endpoint;
use goat_core::model::NodeId;
use goat_core::routes::sites::{SiteSettings, SiteTable};
use goat_proto::{convert, v1};
use goat_proxy::status::Status;
use goat_proxy::table::{CERTIFICATES_FILE, TABLE_FILE};
use goat_system::atomic_file::{self, Durability};
use goat_system::task_set::TaskSet;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{AUDIT_INTERVAL, Networks, wait_for};
use crate::persistence::durable;
use crate::persistence::identity::Identity;
use crate::task::files::{NODE_DIR, PROXY_DIR, check_private, node_dir, with_private_dir};

const SITES_FILE: &str = "sites.json";
const ACCESS_LOG_FILE: &str = "access.log";
/// Minimum time between two writes of the proxy's table.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// The beginning of a problem that heartbeats carry.
const MAX_PROBLEM_CHARS: usize = 250;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct VersionedSites {
    /// The file has a `version` of its own.
    #[serde(rename = "state_version")]
    version: u64,
    table: SiteTable,
}

/// The agent's handle to its routes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Routes {
    sites: watch::Sender<Arc<VersionedSites>>,
    /// The last report of the proxy.
    status: watch::Sender<Status>,
}

impl Routes {
    pub fn has_sites(&self) -> bool {
        !self.sites.borrow().table.sites.is_empty()
    }

    /// Adds a part of an update to `parts`, which belongs to one session. The last part changes the table.
    pub fn receive(&self, update: v1::SiteUpdate, parts: &mut Vec<v1::Site>) -> Result<(), convert::Error> {
        let settings = SiteSettings::try_from(&update)?;
        parts.extend(update.sites);
        if update.more {
            return Ok(());
        }
        let known = self.sites.borrow().clone();
        let mut sites = if update.replaces { Default::default() } else { known.table.sites.clone() };
        for wire in std::mem::take(parts) {
            let (host, mut site) = convert::read_site(wire)?;
            // A locked leader has no keys.
            if site.certificate.as_ref().is_some_and(|certificate| certificate.key.is_none()) {
                site.certificate =
                    known.table.sites.get(&host).and_then(|it| it.certificate.clone()).or(site.certificate);
            }
            if site.routes.is_empty() {
                sites.remove(&host)
            } else {
                sites.insert(host, site)
            };
        }
        let now = VersionedSites { version: update.version, table: SiteTable { settings, sites } };
        self.sites.send_replace(Arc::new(now));
        Ok(())
    }

    /// Waits for the first table. Without a saved one, the proxy of an earlier agent continues until the leader has sent one.
    async fn subscribe(&self) -> watch::Receiver<Arc<VersionedSites>> {
        wait_for(&self.sites, |sites| sites.version > 0).await;
        self.sites.subscribe()
    }

    /// Whether a route leads to this port of an endpoint.
    pub fn lead_to(&self, endpoint: &Endpoint, port: u16) -> bool {
        let sites = self.sites.borrow();
        let mut routes = sites.table.sites.values().flat_map(|site| &site.routes);
        routes.any(|route| route.service == endpoint.service && route.ports.contains(&(endpoint.routed_version, port)))
    }

    /// Returns the status for a heartbeat.
    pub fn proxy_status(&self) -> Option<v1::ProxyStatus> {
        let status = self.status.borrow();
        let problem = status.problems.first().map(|text| format!("{text:.MAX_PROBLEM_CHARS$}")).unwrap_or_default();
        self.has_sites().then_some(v1::ProxyStatus { version: status.version, problem })
    }
}

/// The places of this node's files.
#[derive(Debug, Clone)]
struct Paths {
    data_dir: PathBuf,
    /// The proxy's directory, in memory.
    memory: PathBuf,
}

pub(super) fn memory_dir(node: NodeId) -> PathBuf {
    node_dir(node).join(PROXY_DIR)
}

/// Starts to keep the proxy. `program` is `goat-worker`.
pub(super) fn start(networks: &Networks, identity: &Identity, program: PathBuf, tasks: &TaskSet) {
    let paths = Paths { data_dir: identity.root().to_owned(), memory: memory_dir(identity.node_id()) };
    networks.routes.sites.send_replace(Arc::new(paths.load_sites()));
    tasks.spawn_duty("save-routes", save_sites(networks.routes.clone(), paths.clone()));
    tasks.spawn_duty("proxy-table", write_tables(networks.clone(), paths.clone()));
    tasks.spawn_duty("proxy", supervisor::run(networks.clone(), program, paths.memory, identity.file()));
}

/// Ends the proxy of a removed node, and deletes its keys.
pub(crate) fn remove(identity: &Identity) {
    let paths = Paths { data_dir: identity.root().to_owned(), memory: memory_dir(identity.node_id()) };
    if let Err(error) = paths.save_sites(&VersionedSites::default()) {
        warn!(%error, "the keys of routes could not be removed");
    }
}

impl Paths {
    fn load_sites(&self) -> VersionedSites {
        let dirs = is_private(&self.memory).then_some(&self.memory).into_iter().chain([&self.data_dir]);
        let unreadable = |error: &durable::Error| warn!(%error, "routes are served when the leader has sent them");
        let mut saved = dirs.filter_map(|dir| durable::read(&dir.join(SITES_FILE)).inspect_err(unreadable).ok()?);
        saved.next().unwrap_or_default()
    }

    /// The copy in memory is also the newer one while the disk is full.
    fn save_sites(&self, sites: &VersionedSites) -> io::Result<()> {
        let on_disk = self.data_dir.join(SITES_FILE);
        let is_empty = sites.table.sites.is_empty();
        let write = || durable::write_unsynced(&self.memory.join(SITES_FILE), sites).map_err(io::Error::other);
        if is_empty {
            remove_memory(&self.memory)?
        } else {
            with_private_dir(&self.memory, write)?
        }
        match is_empty || sites.table.settings.keeps_keys_in_memory {
            true if on_disk.exists() => durable::remove(&on_disk).map_err(io::Error::other),
            true => Ok(()),
            false => durable::write(&on_disk, sites).map_err(io::Error::other),
        }
    }

    fn write_for_proxy(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let bytes = serde_json::to_vec(value)?;
        with_private_dir(&self.memory, || atomic_file::replace(&self.memory.join(name), &bytes, Durability::Process))
    }
}

fn is_private(memory: &Path) -> bool {
    memory.parent().is_some_and(|root| check_private(root).is_ok())
}

/// Removes the directory of a proxy, which ends without its table.
pub(super) fn remove_memory(memory: &Path) -> io::Result<()> {
    let _guard = NODE_DIR.lock();
    if is_private(memory) && memory.exists() {
        std::fs::remove_dir_all(memory)?;
        // Fails while a task has files.
        let _ = memory.parent().map(std::fs::remove_dir);
    }
    Ok(())
}

async fn save_sites(routes: Routes, paths: Paths) {
    let mut changes = routes.subscribe().await;
    loop {
        let sites = changes.borrow_and_update().clone();
        let paths = paths.clone();
        match tokio::task::spawn_blocking(move || paths.save_sites(&sites)).await {
            Ok(Err(error)) => {
                warn!(%error, "the site table could not be saved");
                let _ = timeout(AUDIT_INTERVAL, changes.changed()).await;
            }
            _ => _ = changes.changed().await,
        }
    }
}

async fn write_tables(networks: Networks, paths: Paths) {
    let mut changes = networks.routes.subscribe().await;
    let mut views = networks.view.subscribe();
    let mut certificates_of = None::<Arc<VersionedSites>>;
    let mut written = None;
    loop {
        let sites = changes.borrow_and_update().clone();
        let view = views.borrow_and_update().clone();
        let mut write = || {
            // `save_sites` may have removed the directory before the last write.
            if sites.table.sites.is_empty() {
                return remove_memory(&paths.memory);
            }
            // The view is empty for a moment after the agent's start.
            let Some(ingress) = view.ingress() else { return Ok(()) };
            let is_missing = !paths.memory.join(TABLE_FILE).exists();
            if is_missing || certificates_of.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &sites)) {
                paths.write_for_proxy(CERTIFICATES_FILE, &table::certificates(&sites.table))?;
                certificates_of = Some(sites.clone());
            }
            let table = table::table(&sites.table, sites.version, ingress, &paths.data_dir.join(ACCESS_LOG_FILE));
            if is_missing || written.as_ref() != Some(&table) {
                paths.write_for_proxy(TABLE_FILE, &table)?;
                written = Some(table);
            }
            Ok(())
        };
        if let Err(error) = write() {
            warn!(%error, dir = %paths.memory.display(), "the proxy's table could not be written");
        }
        sleep(WRITE_INTERVAL).await;
        let has_sites = !sites.table.sites.is_empty();
        tokio::select! {
            _ = changes.changed() => {}
            _ = views.changed(), if has_sites => {}
            () = sleep(AUDIT_INTERVAL), if has_sites => {}
        }
    }
}
