//! The versions of a stack's secrets, configs and mounted files. A stored file never changes, so other content gets the name
//! `NAME.vN`, and with that a new revision of each service that has it.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::{FileKind, ServiceSpec};
use goat_proto::v1::FileInfo;

use crate::cmd::file::{self, VERSION_LABEL, version};
use crate::command_context::CommandContext;
use crate::compose::backups::DeclaredBackup;
use crate::compose::{STACK_LABEL, Stack, StackFile, is_merged_archive};
use crate::exit::Failure;

/// The label of an archive whose files a node merges into any data. No client can read a stored archive.
const MERGED_LABEL: &str = "goat.merged";
const KINDS: [FileKind; 2] = [FileKind::Secret, FileKind::Config];

/// A file that the cluster lacks.
pub struct NewFile {
    pub file: StackFile,
    /// The name of its first version.
    pub base: String,
}

/// Gives the services the names of the versions with the project's contents. Returns those that do not exist yet.
/// An `overtaken` archive gets a new version with the same content.
pub async fn choose(
    context: &CommandContext,
    stack: &mut Stack,
    overtaken: &BTreeSet<String>,
) -> Result<Vec<NewFile>, Failure> {
    let (mut missing, mut listed, mut names) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    let used: BTreeSet<_> = used_files(stack).map(|(kind, name)| (kind, name.clone())).collect();
    for wanted @ StackFile { kind, name: base, data, .. } in &stack.files {
        if !listed.contains_key(kind) {
            listed.insert(*kind, file::list(context, *kind).await?);
        }
        let mut versions: Vec<(u64, &FileInfo)> =
            listed[kind].iter().filter_map(|it| Some((version(&it.name, base)?, it))).collect();
        versions.sort_by_key(|(number, stored)| (stored.services.is_empty(), std::cmp::Reverse(*number)));
        let mut found = None;
        for (_, stored) in versions.iter().filter(|(_, stored)| stored.size_bytes == data.len() as u64) {
            if found.is_none() && file::has_content(context, *kind, &stored.name, data).await? {
                found = Some(stored.name.clone());
            }
        }
        let found = found.filter(|name| wanted.path.is_none() || !overtaken.contains(name));
        let is_foreign =
            |(number, stored): &(u64, &FileInfo)| *number == 1 && stored.labels.get(STACK_LABEL) != Some(&stack.name);
        if found.is_none() && wanted.path.is_none() && versions.iter().any(is_foreign) {
            let message = format!("the {kind} {base} exists with other content, and does not belong to the stack");
            return Err(
                Failure::failed(message).with_hint("give it another `name` in the file, or declare it as external")
            );
        }
        // Its users would not get a new version.
        if found.is_none() && !used.contains(&(*kind, base.clone())) && !versions.is_empty() {
            check_opens_no_store(stack, base)?;
            let message = format!("the {kind} {base} exists with other content, and no service of the stack uses it");
            let hint = format!("give it another `name` in the file, or remove it first with `goatctl {kind} rm`");
            return Err(Failure::failed(message).with_hint(hint));
        }
        let name = found.unwrap_or_else(|| {
            let newest = versions.iter().map(|(number, _)| *number).max();
            let name = newest.map_or_else(|| base.clone(), |newest| format!("{base}.v{}", newest + 1));
            missing.push(NewFile { file: StackFile { name: name.clone(), ..wanted.clone() }, base: base.clone() });
            name
        });
        names.insert((*kind, base.clone()), name);
    }
    for file in stack.services.iter_mut().flat_map(|service| &mut service.spec.files) {
        if let Some(name) = names.get(&(file.kind, file.name.clone())) {
            file.name.clone_from(name);
        }
    }
    // `collect` must leave the others.
    stack.files.retain(|file| used.contains(&(file.kind, file.name.clone())));
    Ok(missing)
}

/// A store keeps its password, whatever the project has. Another name for the secret would only hide that.
fn check_opens_no_store(stack: &Stack, secret: &str) -> Result<(), Failure> {
    for (volume, declared) in &stack.backups {
        let DeclaredBackup::On { settings, .. } = declared else { continue };
        let Some(store) = &settings.store else { continue };
        let hint = if store.password_secret == secret {
            "keep the earlier password, since only that opens the store; to change it, run `restic key add` on the store, give the secret \
             another `name`, and set `password_secret` to that"
        } else if store.credentials_secret == secret {
            "give the secret another `name`, and set `credentials_secret` to that"
        } else {
            continue;
        };
        return Err(Failure::failed(format!(
            "the secret {secret} exists with other content, which the backups of {volume} use"
        ))
        .with_hint(hint));
    }
    Ok(())
}

fn used_files(stack: &Stack) -> impl Iterator<Item = (FileKind, &String)> {
    stack.services.iter().flat_map(|service| &service.spec.files).map(|file| (file.kind, &file.name))
}

pub async fn create(context: &CommandContext, stack: &str, NewFile { file, base }: &NewFile) -> Result<(), Failure> {
    let mut labels = vec![(STACK_LABEL.to_owned(), stack.to_owned())];
    labels.extend((file.path.is_some() || file.name != *base).then(|| (VERSION_LABEL.to_owned(), base.clone())));
    labels.extend(
        (file.path.is_some() && is_merged_archive(&file.data)).then(|| (MERGED_LABEL.to_owned(), "true".to_owned())),
    );
    file::store(context, file.kind, &file.name, (file.data.clone(), labels)).await
}

/// Returns the names of the archives with [`MERGED_LABEL`], if one of these services has an archive.
pub async fn merged_archives(context: &CommandContext, specs: &[ServiceSpec]) -> Result<BTreeSet<String>, Failure> {
    if specs.iter().flat_map(|spec| &spec.files).all(|file| !file.is_archive) {
        return Ok(BTreeSet::new());
    }
    let stored = file::list(context, FileKind::Secret).await?;
    Ok(stored.into_iter().filter(|it| it.labels.contains_key(MERGED_LABEL)).map(|it| it.name).collect())
}

/// Removes the versions of a stack that it does not use. The managers keep those that a revision has; a later call tries again.
pub async fn collect(context: &CommandContext, stack: &Stack) -> Result<(), Failure> {
    let used: BTreeSet<_> = used_files(stack).collect();
    for kind in KINDS {
        for stored in file::list(context, kind).await? {
            let is_replaced = stack.files.iter().any(|wanted| wanted.kind == kind && wanted.name == stored.name);
            let is_version = stored.labels.contains_key(VERSION_LABEL) || is_replaced;
            if is_version
                && stored.labels.get(STACK_LABEL) == Some(&stack.name)
                && !used.contains(&(kind, &stored.name))
            {
                file::remove_if_unused(context, kind, &stored.name).await?;
            }
        }
    }
    Ok(())
}
