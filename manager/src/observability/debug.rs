//! Creates this manager's part of a debug bundle. It contains no secrets: options, metrics and log lines hold none, and
//! of the data directory only sizes are reported.

use std::path::Path;
use std::sync::Arc;

use goat_core::state::RowHash;
use goat_observe::LogBuffer;
use goat_observe::metric::render;
use goat_proto::v1::{DebugReport, DirectorySize};
use goat_system::clock;
use prometheus_client::registry::Registry;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tracing::warn;

use crate::config::Config;
use crate::raft::Group;

/// Creates debug reports from the manager's configuration, metrics and log, and from Raft.
#[derive(Debug, Clone)]
pub struct DebugReporter(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: Config,
    registry: Arc<Registry>,
    log: LogBuffer,
    /// Held while a report is created.
    lock: Arc<Mutex<()>>,
}

impl DebugReporter {
    pub fn new(config: Config, registry: Arc<Registry>, log: LogBuffer) -> Self {
        Self(Arc::new(Inner { config, registry, log, lock: Arc::default() }))
    }

    /// Waits until no other report is being created: each report reads all rows.
    pub async fn lock(&self) -> OwnedMutexGuard<()> {
        self.0.lock.clone().lock_owned().await
    }

    /// A report that only says whose it is.
    pub fn header(group: Option<&Group>) -> DebugReport {
        let own = group.and_then(|group| group.members().into_iter().find(|member| member.id == group.id()));
        DebugReport {
            id: group.map_or(0, Group::id),
            name: group.map(Group::name).unwrap_or_default(),
            address: own.map(|member| member.address).unwrap_or_default(),
            ..DebugReport::default()
        }
    }

    /// Creates a report. Blocks. `_lock`: the guard from [`DebugReporter::lock`].
    pub fn report(&self, group: Option<&Group>, _turn: &OwnedMutexGuard<()>) -> DebugReport {
        let Inner { config, registry, log, .. } = &*self.0;
        let (state_index, state_hash) = group.map(state).unwrap_or_default();
        DebugReport {
            version: env!("CARGO_PKG_VERSION").into(),
            at_ms: clock::now_ms(),
            options: format!("{config:#?}\n"),
            metrics: render(registry).unwrap_or_default(),
            raft: group.map(raft_metrics).unwrap_or_default(),
            log_lines: log.lines(),
            directories: sizes(&config.data_dir),
            state_index,
            state_hash,
            ..Self::header(group)
        }
    }
}

/// The index of the last command in the state, and the hash of the state, from a consistent view of the rows on disk:
/// commands are applied in the meantime, and the state is not locked.
fn state(group: &Group) -> (u64, u64) {
    let hashed = group.store().with_rows(|view| {
        let mut hash = RowHash::default();
        for row in view.rows() {
            let (key, value) = row?;
            hash.add(&key, &value);
        }
        let applied = view.applied()?;
        Ok::<_, goat_raft_store::Error>((applied.map_or(0, |id| id.index), hash.finish()))
    });
    hashed.unwrap_or_else(|error| {
        warn!(%error, "cannot read the rows for a debug report");
        (0, 0)
    })
}

fn raft_metrics(group: &Group) -> String {
    let metrics = group.with_metrics(Clone::clone);
    serde_json::to_string_pretty(&metrics).unwrap_or_else(|error| format!("{metrics:#?} ({error})"))
}

/// The sizes of the directory and its subdirectories; unreadable files count as empty.
fn sizes(dir: &Path) -> Vec<DirectorySize> {
    let mut all = vec![DirectorySize { path: dir.display().to_string(), files: 0, bytes: 0 }];
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            all.extend(sizes(&entry.path()));
        } else {
            all[0].files += 1;
            all[0].bytes += metadata.len();
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_reports_contain_only_sizes() {
        let dir = tempfile::tempdir().expect("the directory is writable");
        std::fs::create_dir_all(dir.path().join("db/deep")).expect("the directory is writable");
        for (name, text) in [("identity.pem", "secret"), ("db/1", "12345"), ("db/2", "678"), ("db/deep/3", "9")] {
            std::fs::write(dir.path().join(name), text).expect("the directory is writable");
        }
        let mut found: Vec<_> = sizes(dir.path()).into_iter().map(|size| (size.path, size.files, size.bytes)).collect();
        found.sort();
        let path = |name: &str| dir.path().join(name).display().to_string();
        assert_eq!(found, [(dir.path().display().to_string(), 1, 6), (path("db"), 2, 8), (path("db/deep"), 1, 1)]);
    }
}
