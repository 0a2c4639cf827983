//! Makes the settings of a stack's backups match its file.

use std::collections::BTreeMap;

use goat_core::model::backup::BackupSettings;
use goat_proto::v1;

use crate::client::Client;
use crate::cmd::volume::backup;
use crate::compose::Stack;
use crate::exit::Failure;

/// The new settings by the names of their volumes; `None` deletes them.
#[derive(Debug, Default)]
pub struct BackupChanges(BTreeMap<String, Option<v1::BackupSettings>>);

impl BackupChanges {
    /// Fails if the managers would refuse a change.
    pub async fn plan(client: &Client, stack: &Stack) -> Result<Self, Failure> {
        let rows = match client.list_backup_settings().await {
            // An older manager has no backups.
            Err(failure) if stack.backups.is_empty() && failure.is_unsupported() => Vec::new(),
            rows => rows?.volumes,
        };
        let stored: BTreeMap<_, _> = rows.into_iter().filter_map(|row| Some((row.volume, row.settings?))).collect();
        let resolved = |settings: &v1::BackupSettings| BackupSettings::try_from(settings.clone()).ok();
        let changed =
            stack.backups.iter().filter(|(name, wanted)| stored.get(*name).and_then(resolved) != resolved(wanted));
        let mut changes: BTreeMap<_, _> = changed.map(|(name, wanted)| (name.clone(), Some(wanted.clone()))).collect();
        for (name, wanted) in &changes {
            let checked = backup::set(client, name, wanted.clone(), true).await;
            checked.map_err(|failure| Failure::new(failure.exit, format!("volume {name}: {}", failure.message)))?;
        }
        // A volume that the file does not mount now, as without its profile, keeps its backups.
        let is_mounted =
            |name: &String| stack.services.iter().flat_map(|it| &it.spec.mounts).any(|mount| mount.source == *name);
        let is_dropped = |name: &String| is_mounted(name) && !stack.backups.contains_key(name);
        let dropped = stored.into_iter().filter(|(name, settings)| settings.stack == stack.name && is_dropped(name));
        changes.extend(dropped.map(|(name, _)| (name, None)));
        Ok(Self(changes))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(name, settings)| {
            format!("  {} backups of the volume {name}", if settings.is_some() { '~' } else { '-' })
        })
    }

    pub async fn apply(&self, client: &Client) -> Result<(), Failure> {
        for (name, settings) in &self.0 {
            backup::set(client, name, settings.clone(), false).await?;
        }
        Ok(())
    }
}
