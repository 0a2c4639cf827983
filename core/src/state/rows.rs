//! Encoding of the state as rows, loading it from rows, and a hash of all rows to compare the states of managers.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::change::RowChange;
use super::keys::{
    ADDRESS, AUDIT, BACKUPS, CERTIFICATE, CLIENT, FILE, FILE_KEY, IMAGE, Key, LoadError, MANAGER, META, NODE, NOTICE,
    OLD_SPEC, REQUEST, REVISIONS, REVOKED, ROUTE_SETTINGS, RUNS, SECURITY, SERVICE, TASK, TRANSFER, VOLUME, WEBHOOK,
};
use super::{Client, Meta, Service, State, security};
use crate::codec;
use crate::model::backup::VolumeBackups;
use crate::model::certificate::Certificate;
use crate::model::notice::Notice;
use crate::model::{
    Manager, Node, NodeId, PushedImage, RequestId, ServiceId, ServiceSpec, StoredFile, Version, Volume,
};

fn parse_u64(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

/// Returns [`State::newest_version`] if this row contains it.
pub fn newest_version_in(key: &[u8], value: &[u8]) -> Option<Version> {
    (key == [META]).then_some(())?;
    let meta: Meta = codec::decode("meta row", value).ok()?;
    Some(Version(meta.index_base.saturating_add(meta.applied_index)))
}

impl State {
    /// Loads a state from its rows, in any order.
    pub fn from_rows<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        rows: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, LoadError> {
        let mut state = Self::new();
        for (key, value) in rows {
            state.load_row(key.as_ref(), value.as_ref())?;
        }
        state.build_indexes()?;
        Ok(state)
    }

    /// Returns a copy without tasks, on which changes of services can be tried.
    pub fn rehearsal(&self) -> Result<Self, LoadError> {
        let mut copy = Self {
            meta: self.meta,
            services: self.services.clone(),
            old_specs: self.old_specs.clone(),
            revisions: self.revisions.clone(),
            nodes: self.nodes.clone(),
            managers: self.managers.clone(),
            clients: self.clients.clone(),
            files: self.files.clone(),
            images: self.images.clone(),
            route_settings: self.route_settings.clone(),
            address_plan: self.address_plan.clone(),
            ..Self::default()
        };
        copy.build_indexes()?;
        Ok(copy)
    }

    fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let unknown = || LoadError::Key(key.iter().copied().take(32).collect());
        match key.split_first() {
            Some((&META, [])) => self.meta = codec::decode_checked("meta row", value)?,
            Some((&SERVICE, _)) => insert(&mut self.services, "service row", value, |service: &Service| service.id)?,
            Some((&OLD_SPEC, rest)) if rest.len() == 16 => {
                let service = parse_u64(&rest[..8]).ok_or_else(unknown)?;
                let version = parse_u64(&rest[8..]).ok_or_else(unknown)?;
                let spec: ServiceSpec = codec::decode("spec row", value)?;
                self.old_specs.insert((ServiceId::from_bits(service), Version(version)), Arc::new(spec));
            }
            Some((&TASK, _)) => insert(&mut self.tasks, "task row", value, |task| task.id)?,
            Some((&NODE, _)) => insert(&mut self.nodes, "node row", value, |node: &Node| node.id)?,
            Some((&MANAGER, _)) => insert(&mut self.managers, "manager row", value, |manager: &Manager| manager.id)?,
            Some((&REVOKED, rest)) => {
                let id = NodeId::from_bits(parse_u64(rest).ok_or_else(unknown)?);
                self.revoked.insert(id, codec::decode("revoked row", value)?);
            }
            Some((&CLIENT, _)) => {
                insert(&mut self.clients, "client row", value, |client: &Client| client.name.clone())?
            }
            Some((&REVISIONS, rest)) => {
                let id = ServiceId::from_bits(parse_u64(rest).ok_or_else(unknown)?);
                self.revisions.insert(id, codec::decode("revisions row", value)?);
            }
            Some((&RUNS, rest)) => {
                let id = ServiceId::from_bits(parse_u64(rest).ok_or_else(unknown)?);
                self.runs.insert(id, codec::decode("runs row", value)?);
            }
            Some((&FILE_KEY, [])) => self.files.key = Some(codec::decode("key row", value)?),
            Some((&(FILE_KEY | FILE), _)) => {
                let file: StoredFile = codec::decode("file row", value)?;
                self.files.by_name.insert((file.kind, file.name.clone()), Arc::new(file));
            }
            Some((&VOLUME, _)) => insert(&mut self.volumes.0, "volume row", value, Volume::key)?,
            Some((&IMAGE, _)) => insert(&mut self.images, "image row", value, |row: &PushedImage| row.digest.clone())?,
            Some((&ROUTE_SETTINGS, [])) => self.route_settings = codec::decode("route settings row", value)?,
            Some((&CERTIFICATE, _)) => {
                insert(&mut self.certificates, "certificate row", value, |row: &Certificate| row.name.clone())?
            }
            Some((&TRANSFER, _)) => self.transfers.insert(codec::decode("transfer row", value)?),
            Some((&BACKUPS, _)) => {
                insert(&mut self.backups, "backups row", value, |row: &VolumeBackups| row.volume.clone())?
            }
            Some((&WEBHOOK, [])) => self.notices.webhook = Some(codec::decode("webhook row", value)?),
            Some((&NOTICE, _)) => insert(&mut self.notices.queue, "notice row", value, |row: &Notice| row.number)?,
            Some((&AUDIT, _)) => Arc::make_mut(&mut self.audit).insert(codec::decode("audit row", value)?),
            Some((&ADDRESS, &[a, b, c, d])) => {
                self.address_plan.insert([a, b, c, d].into(), codec::decode("address row", value)?)
            }
            Some((&SECURITY, [])) => self.security = Some(security::read(value)?),
            Some((&REQUEST, rest)) => {
                let id = RequestId::from_bits(parse_u64(rest).ok_or_else(unknown)?);
                self.requests.insert(id, codec::decode("request row", value)?, value.len());
            }
            _ => return Err(unknown()),
        }
        Ok(())
    }

    fn build_indexes(&mut self) -> Result<(), LoadError> {
        self.requests.sort();
        for service in self.services.values() {
            self.index.add_service(service);
        }
        for node in self.nodes.values() {
            self.index.add_node(node);
        }
        for task in self.tasks.values() {
            let Some(service) = self.services.get(&task.service) else {
                return Err(LoadError::Inconsistent(format!("task {} has no service {}", task.id, task.service)));
            };
            let is_old = service.spec_version != task.spec_version;
            if is_old && !self.old_specs.contains_key(&(task.service, task.spec_version)) {
                return Err(LoadError::Inconsistent(format!("the spec of task {} is missing", task.id)));
            }
            let tasks = &self.tasks;
            self.index.add_task(task, |id| tasks.get(&id).map_or(0, |task| task.attempt));
        }
        Ok(())
    }

    /// Returns all rows in key order.
    pub fn rows(&self) -> Vec<RowChange> {
        let mut rows = vec![Key::Meta.write(&self.meta)];
        rows.extend(self.services().map(|service| Key::Service(service.id).write(service)));
        rows.extend(self.old_specs.iter().map(|((id, version), old)| Key::OldSpec(*id, *version).write(&**old)));
        rows.extend(self.revisions.iter().map(|(id, revisions)| Key::Revisions(*id).write(revisions)));
        rows.extend(self.runs.iter().map(|(id, runs)| Key::Runs(*id).write(runs)));
        rows.extend(self.tasks().map(|task| Key::Task(task.id).write(task)));
        rows.extend(self.nodes().map(|node| Key::Node(node.id).write(node)));
        rows.extend(self.managers().map(|manager| Key::Manager(manager.id).write(manager)));
        rows.extend(self.revoked.iter().map(|(id, revoked)| Key::Revoked(*id).write(revoked)));
        rows.extend(self.security().map(|security| Key::Security.write(security)));
        rows.extend(self.clients().map(|client| Key::Client(&client.name).write(client)));
        rows.extend(self.key_ring().map(|keys| Key::EncryptionKeys.write(keys)));
        rows.extend(self.files.by_name.iter().map(|((kind, name), file)| Key::File(*kind, name).write(&**file)));
        rows.extend(self.requests.iter().map(|(id, response)| Key::Request(*id).write(response)));
        rows.extend(self.volumes.0.values().map(|volume| Key::Volume(&volume.name, volume.node).write(volume)));
        rows.extend(self.address_plan.rows().map(|(address, value)| Key::Address(address).write(value)));
        rows.extend(self.pushed_images().map(|image| Key::Image(&image.digest).write(image)));
        if !codec::is_default(&self.route_settings) {
            rows.push(Key::RouteSettings.write(&self.route_settings));
        }
        rows.extend(self.certificates().map(|found| Key::Certificate(&found.name).write(found)));
        rows.extend(self.transfers().map(|transfer| Key::Transfer(transfer.id).write(transfer)));
        rows.extend(self.all_backups().map(|backups| Key::Backups(&backups.volume).write(backups)));
        rows.extend(self.webhook().map(|webhook| Key::Webhook.write(webhook)));
        rows.extend(self.notices().map(|notice| Key::Notice(notice.number).write(notice)));
        rows.extend(self.audit.after(0).map(|entry| Key::Audit(entry.number).write(entry)));
        rows.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        rows
    }

    pub(super) fn meta_row(meta: &Meta) -> RowChange {
        Key::Meta.write(meta)
    }

    /// Returns a hash of all rows (FNV-1a). It is equal on managers that have applied the same commands.
    pub fn hash(&self) -> u64 {
        let mut hash = RowHash::default();
        for row in self.rows() {
            hash.add(&row.key, row.value.as_deref().unwrap_or_default());
        }
        hash.finish()
    }
}

/// Decodes a row that contains its own key, and adds it to its table.
fn insert<K: Ord, V: DeserializeOwned>(
    table: &mut BTreeMap<K, V>,
    what: &'static str,
    value: &[u8],
    key: impl Fn(&V) -> K,
) -> Result<(), LoadError> {
    let row: V = codec::decode(what, value)?;
    table.insert(key(&row), row);
    Ok(())
}

/// Computes [`State::hash`] from rows in key order, such as rows read from disk.
#[derive(Debug, Clone, Copy)]
pub struct RowHash(u64);

impl Default for RowHash {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl RowHash {
    /// Adds the next row. Version bytes with the same meaning count as equal, because a row on disk keeps the byte of
    /// the build that wrote it.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let (version, body) = match value {
            [version, body @ ..] if codec::UNRELEASED_FORMATS.contains(version) => {
                (Some(codec::SECOND_RELEASE_FORMAT), body)
            }
            _ => (None, value),
        };
        for byte in key.iter().chain(&version).chain(body) {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    /// Returns the hash of all rows so far.
    pub const fn finish(self) -> u64 {
        self.0
    }
}
