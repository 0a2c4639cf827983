//! Finds the secrets and configs whose names have got other contents since a snapshot, as after `stack rm` and another `apply`.
//!
//! A stored file never changes, and other services may use the present one. The saved content therefore returns as a further
//! version, `NAME.vN`, and the restored services get that name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use goat_core::model::{FileKind, ServiceSpec, StoredFile};
use goat_core::service_restore::{CurrentService, RestoreOutcome, RestorePlan};
use goat_core::spec_diff::changed_fields;
use goat_core::state::State;
use goat_core::state::command::ServiceChange;
use goat_proto::v1::FileInfo;

use super::dependencies::decrypt;
use crate::cmd::file::{self, VERSION_LABEL, version};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};

/// A snapshot, and what is needed to read its files.
pub(super) struct Source<'a> {
    pub saved: &'a State,
    pub unlock_key_file: Option<&'a Path>,
    pub is_other_cluster: bool,
}

/// The versions that have the saved contents.
#[derive(Default)]
pub(super) struct Versions {
    /// By the kinds and names in the snapshot.
    names: BTreeMap<(FileKind, String), String>,
    /// Those that the cluster lacks, with their contents.
    pub missing: Vec<(StoredFile, Vec<u8>)>,
}

impl Versions {
    /// Compares the files of all services that the plan restores, also of those whose specs are the same. Changes nothing.
    pub async fn find(context: &CommandContext, source: &Source<'_>, plan: &RestorePlan) -> Result<Self, Failure> {
        let specs = || plan.services.iter().filter_map(|service| saved_spec(source.saved, &service.name));
        let used: BTreeSet<_> = specs().flat_map(|spec| &spec.files).map(|file| (file.kind, &file.name)).collect();
        let mut listed = BTreeMap::new();
        for kind in used.iter().map(|(kind, _)| *kind).collect::<BTreeSet<_>>() {
            listed.insert(kind, file::list(context, kind).await?);
        }
        let mut found = Self::default();
        for stored in used.into_iter().filter_map(|(kind, name)| source.saved.file(kind, name)) {
            let StoredFile { kind, name, .. } = &**stored;
            let Some(present) = listed[kind].iter().find(|present| present.name == *name) else { continue };

            // The same file needs no comparison, and so no unlock key.
            if present.created_at_ms == stored.created_at_ms && present.size_bytes == stored.size_bytes {
                continue;
            }
            // Another cluster has its own passwords under the same names. Only the files of a project are replaced there.
            if source.is_other_cluster && !stored.labels.contains_key(VERSION_LABEL) {
                print_stderr(&format!("note: the {kind} {name} keeps the content that it has in this cluster"));
                continue;
            }
            let data = decrypt(source.saved, stored, source.unlock_key_file)?;
            if !file::has_content(context, *kind, name, &data).await? {
                specs().try_for_each(|spec| check_templates(spec, stored))?;
                found.choose(context, source.saved, stored, data, &listed[kind]).await?;
            }
        }
        Ok(found)
    }

    /// Chooses the version that has the content, as after an earlier restore, or else a new one.
    async fn choose(
        &mut self,
        context: &CommandContext,
        saved: &State,
        stored: &StoredFile,
        data: Vec<u8>,
        present: &[FileInfo],
    ) -> Result<(), Failure> {
        let key = (stored.kind, stored.name.clone());
        let base = stored.labels.get(VERSION_LABEL).unwrap_or(&stored.name);
        for other in present.iter().filter(|it| version(&it.name, base).is_some() && it.size_bytes == stored.size_bytes)
        {
            if file::has_content(context, stored.kind, &other.name, &data).await? {
                self.names.insert(key, other.name.clone());
                return Ok(());
            }
        }
        // The restore may also create other versions of the snapshot under their own names.
        let of_snapshot = saved.files(stored.kind).map(|file| &file.name);
        let taken = present.iter().map(|file| &file.name).chain(of_snapshot).chain(self.names.values());
        let newest = taken.filter_map(|name| version(name, base)).max().unwrap_or(1);
        let mut new = StoredFile { name: format!("{base}.v{}", newest + 1), ..stored.clone() };
        new.labels.insert(VERSION_LABEL.into(), base.clone());
        self.names.insert(key, new.name.clone());
        self.missing.push((new, data));
        Ok(())
    }

    /// Gives the services of a plan the versions, and compares them with the present ones again.
    pub fn insert_into(&self, plan: &mut RestorePlan, saved: &State, current: &[CurrentService]) {
        for service in &mut plan.services {
            let Some(original) = saved_spec(saved, &service.name) else { continue };
            let mut spec = original.clone();
            for file in &mut spec.files {
                if let Some(name) = self.names.get(&(file.kind, file.name.clone())) {
                    file.name.clone_from(name);
                }
            }
            if spec == *original {
                continue;
            }
            let Some(now) = current.iter().find(|now| now.spec.name == spec.name && !now.removed) else {
                // The service is created again.
                service.change.iter_mut().for_each(|change| change.spec = Some(Box::new(spec.clone())));
                continue;
            };
            let fields = changed_fields(&now.spec, &spec);
            let change = ServiceChange { id: now.id, seen_version: now.version, spec: Some(Box::new(spec)) };
            service.change = (!fields.is_empty()).then_some(change);
            service.outcome =
                if fields.is_empty() { RestoreOutcome::Unchanged } else { RestoreOutcome::Reverted(fields) };
        }
    }

    /// Returns a sentence for each new version.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let is_new = |version: &String| self.missing.iter().any(|(file, _)| file.name == *version);
        self.names.iter().filter(move |(_, version)| is_new(version)).map(|((kind, name), version)| {
            format!("{kind} {name} has other content now: the saved one returns as {version}")
        })
    }
}

fn saved_spec<'a>(saved: &'a State, name: &str) -> Option<&'a ServiceSpec> {
    saved.service_by_name(name).filter(|service| !service.removed).map(|service| &*service.spec)
}

/// A template finds a file by its name, or by the end of its target. With another name, it needs the latter.
fn check_templates(spec: &ServiceSpec, StoredFile { kind, name, .. }: &StoredFile) -> Result<(), Failure> {
    let mut uses = spec.files.iter().filter(|file| file.kind == *kind && file.name == *name && !file.is_template);
    if spec.files.iter().any(|file| file.is_template)
        && uses.any(|file| file.target.rsplit('/').next() != Some(name.as_str()))
    {
        let message = format!("the {kind} {name} has other content now, and a template of {} may name it", spec.name);
        let hint = format!("remove its services, run `goatctl {kind} rm {name}`, and repeat the command");
        return Err(Failure::failed(message).with_hint(hint));
    }
    Ok(())
}
