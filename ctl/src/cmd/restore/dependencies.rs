//! Restores the secrets, configs, logins and networks that restored services need. Those that exist stay as they are.
//!
//! Contents are decrypted here with the keys in the snapshot and stored again, since the cluster may have other keys by now.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use goat_core::model::file::login_names;
use goat_core::model::{FileKind, KeyRing, Network, ServiceSpec, StoredFile};
use goat_core::state::State;
use goat_proto::v1::CreateNetworkRequest;

use crate::cmd::{file, network};
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};

/// The objects of a snapshot that the cluster lacks.
#[derive(Default)]
pub(super) struct Dependencies {
    /// With their contents.
    pub files: Vec<(StoredFile, Vec<u8>)>,
    networks: Vec<Network>,
}

impl Dependencies {
    /// Finds the objects that `specs` need, and decrypts them. Changes nothing.
    pub async fn find(
        context: &CommandContext,
        saved: &State,
        specs: &[&ServiceSpec],
        unlock_key_file: Option<&Path>,
    ) -> Result<Self, Failure> {
        let mut found = Self::default();
        let mut present: BTreeMap<FileKind, BTreeSet<String>> = BTreeMap::new();
        for (kind, names) in needed_files(specs) {
            let Some(stored) = names.iter().find_map(|name| saved.file(kind, name)) else { continue };
            let present = match present.entry(kind) {
                Entry::Occupied(listed) => listed.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(file::list(context, kind).await?.into_iter().map(|file| file.name).collect())
                }
            };
            if !names.iter().any(|name| present.contains(name)) {
                found.files.push(((**stored).clone(), decrypt(saved, stored, unlock_key_file)?));
                present.insert(stored.name.clone());
            }
        }
        let names: BTreeSet<&str> = specs.iter().flat_map(|spec| spec.cluster_networks()).collect();
        found.networks = names.into_iter().filter_map(|name| saved.address_plan().network(name)).cloned().collect();
        if !found.networks.is_empty() {
            let present = network::list(context).await?;
            found.networks.retain(|network| !present.iter().any(|(other, _)| other.name == network.name));
        }
        Ok(found)
    }

    /// Returns the kind and the name of each object.
    pub fn names(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let files = self.files.iter().map(|(file, _)| (file.kind.as_str(), file.name.as_str()));
        files.chain(self.networks.iter().map(|network| ("network", network.name.as_str())))
    }

    pub async fn create(&self, context: &CommandContext) -> Result<(), Failure> {
        for (stored, data) in &self.files {
            let labels = stored.labels.clone().into_iter().collect();
            file::store(context, stored.kind, &stored.name, (data.clone(), labels)).await?;
        }
        for saved in &self.networks {
            let mut request = network_request(saved);
            match network::create(context, &request).await {
                Err(failure) if failure.exit == Exit::Usage => {
                    print_stderr(&format!("note: the network {} gets another subnet: {}", saved.name, failure.message));
                    request.subnet.clear();
                    request.ipv6_subnet.clear();
                    request.options.remove("slice-prefix");
                    network::create(context, &request).await?;
                }
                result => result?,
            }
        }
        Ok(())
    }
}

/// Returns each need with the names that satisfy it: a repository's login and that of its registry stand for each other.
fn needed_files(specs: &[&ServiceSpec]) -> BTreeSet<(FileKind, Vec<String>)> {
    let files = specs.iter().flat_map(|spec| &spec.files).map(|file| (file.kind, vec![file.name.clone()]));
    let images = specs.iter().map(|spec| &spec.image).filter(|image| !image.is_empty());
    files.chain(images.map(|image| (FileKind::Registry, login_names(image).into()))).collect()
}

pub(super) fn decrypt(saved: &State, file: &StoredFile, unlock_key_file: Option<&Path>) -> Result<Vec<u8>, Failure> {
    let name = format!("{} {}", file.kind, file.name);
    let damaged = || Failure::failed(format!("the key or the content of {name} in the snapshot is damaged"));
    let keys = saved.key_ring().ok_or_else(damaged)?;
    let mut key = keys.get(file.key_generation).ok_or_else(damaged)?.expose().to_owned();
    if keys.autolock {
        let hint = "give the unlock key from the time of the snapshot with --unlock-key-file";
        let locked = |problem: &str| Failure::usage(format!("cannot restore {name}: {problem}")).with_hint(hint);
        let unlock_key = file::read(unlock_key_file.ok_or_else(|| locked("the snapshot is locked"))?)?;
        let context = KeyRing::sealing_context(file.key_generation);
        let opened = goat_tls::open(String::from_utf8_lossy(&unlock_key).trim(), &context, &key);
        key = String::from_utf8_lossy(&opened.map_err(|_| locked("the unlock key is wrong"))?).into_owned();
    }
    goat_tls::open(&key, &file.sealing_context(), file.sealed.expose()).map_err(|_| damaged())
}

fn network_request(network: &Network) -> CreateNetworkRequest {
    let options = [
        ("mtu", network.mtu.to_string()),
        ("slice-prefix", network.slice_prefix.to_string()),
        ("encrypted", network.is_encrypted.to_string()),
    ];
    CreateNetworkRequest {
        request_id: String::new(),
        name: network.name.clone(),
        subnet: network.subnet.to_string(),
        internal: network.is_internal,
        labels: network.labels.clone().into_iter().collect(),
        options: options.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        attachable: network.is_attachable,
        ipv6: network.ipv6_subnet.is_some(),
        ipv6_subnet: network.ipv6_subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
    }
}
