//! Bind mounts of a project's own files, which nodes do not have.
//!
//! | source | becomes |
//! | --- | --- |
//! | a file, or a directory that no service writes | a part of the revision, mounted read-only |
//! | a missing or empty directory | a volume on one node, `STACK__data.PATH` |
//! | another directory | a volume on one node, `STACK__copy.PATH`, into which each revision's files are copied |
//!
//! A directory that has become a volume stays one, whatever happens to it in the project.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use goat_core::model::MAX_FILE_BYTES;
use goat_proto::v1;

use super::archive::{self, Access, Covered};
use super::service::PartialService;
use super::volumes::ProjectPath;
use super::{Context, path_label};

/// Beginnings of targets that programs only read, unless the mount says `rw`.
const READ_ONLY_TARGETS: [&str; 4] = ["/etc/", "/usr/local/etc/", "/usr/share/", "/docker-entrypoint"];
const REMEDY: &str = "build it into the image, use a named volume, or give an absolute path that the nodes have";

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    File,
    ReadOnly,
    /// With the name of the volume.
    Data(String),
    Copy(String),
}

fn is_writer(ProjectPath { mount, is_written, .. }: &ProjectPath<'_>) -> bool {
    !mount.read_only && (*is_written || !READ_ONLY_TARGETS.iter().any(|start| mount.target.starts_with(start)))
}

/// `uses` are the mounts of one path in all services.
fn classify(uses: &[&ProjectPath<'_>], context: &Context<'_>) -> Kind {
    let (ProjectPath { path, relative, .. }, target) = (uses[0], context.target);
    let [data, copy] = ["data", "copy"].map(|kind| format!("{}__{kind}.{}", target.stack, path_label(relative, 80)));
    let has_content = path.exists() && !archive::is_empty(path);
    let is_declared_read_only = has_content && uses.iter().all(|one| one.mount.read_only);
    match () {
        () if path.exists() && !path.is_dir() => Kind::File,
        () if is_declared_read_only => Kind::ReadOnly,
        () if target.data.contains(&data) => Kind::Data(data),
        () if target.data.contains(&copy) => Kind::Copy(copy),
        () if !has_content && !uses.iter().all(|one| one.mount.read_only && path.exists()) => Kind::Data(data),
        () if uses.iter().any(|one| is_writer(one)) => Kind::Copy(copy),
        () => Kind::ReadOnly,
    }
}

/// Turns the paths of all services into mounts and files. Returns the directories by the names of their volumes.
pub fn resolve(drafts: &mut [PartialService<'_>], context: &Context<'_>) -> BTreeMap<String, String> {
    let mut uses: BTreeMap<&PathBuf, Vec<&ProjectPath<'_>>> = BTreeMap::new();
    drafts.iter().flat_map(|draft| &draft.paths).for_each(|one| uses.entry(&one.path).or_default().push(one));
    let kinds: BTreeMap<PathBuf, (Kind, ProjectPath<'_>)> =
        uses.into_iter().map(|(path, uses)| (path.clone(), (classify(&uses, context), uses[0].clone()))).collect();
    let volumes = kinds.values().filter_map(|(kind, one)| match kind {
        Kind::Data(name) | Kind::Copy(name) => Some((name, one)),
        Kind::File | Kind::ReadOnly => None,
    });
    let volumes: Vec<(&String, &ProjectPath<'_>)> = volumes.collect();
    for draft in drafts {
        add_inner_volumes(draft, &volumes);
        let is_file = |target: &str| {
            draft.spec.files.iter().any(|file| file.target == target && !file.is_archive)
                || draft.paths.iter().any(|one| one.mount.target == target && kinds[&one.path].0 == Kind::File)
                || draft.spec.mounts.iter().any(|mount| mount.target == target && looks_like_file(mount))
        };
        let targets: Covered = draft.targets().map(|target| (target.into(), !is_file(target))).collect();
        for one in std::mem::take(&mut draft.paths) {
            let added = add(&one, &kinds[&one.path].0, &below(&targets, &one.mount.target), context, &mut draft.spec);
            added
                .unwrap_or_else(|error| one.field.error(format!("{} cannot be sent: {error}; {REMEDY}", one.relative)));
        }
    }
    volumes.into_iter().map(|(name, one)| (name.clone(), one.relative.clone())).collect()
}

/// Only the node knows.
fn looks_like_file(mount: &v1::Mount) -> bool {
    mount.source.starts_with('/') && Path::new(&mount.target).extension().is_some_and(|extension| extension != "d")
}

fn below(targets: &Covered, parent: &str) -> Covered {
    let inner =
        targets.iter().filter_map(|(target, is_dir)| Some((target.strip_prefix(parent).ok()?.to_owned(), *is_dir)));
    inner.filter(|(path, _)| !path.as_os_str().is_empty()).collect()
}

/// A service that mounts a directory also sees what others write into its subdirectories.
fn add_inner_volumes<'a>(draft: &mut PartialService<'a>, volumes: &[(&String, &ProjectPath<'a>)]) {
    for outer in draft.paths.clone() {
        for (_, inner) in volumes.iter().filter(|(_, inner)| inner.path != outer.path) {
            let Ok(rest) = inner.path.strip_prefix(&outer.path) else { continue };
            let target = Path::new(&outer.mount.target).join(rest).display().to_string();
            if draft.targets().all(|used| used != target) {
                draft
                    .paths
                    .push(ProjectPath { mount: v1::Mount { target, ..outer.mount.clone() }, ..(*inner).clone() });
            }
        }
    }
}

fn add(
    one: &ProjectPath<'_>,
    kind: &Kind,
    covered: &Covered,
    context: &Context<'_>,
    spec: &mut v1::ServiceSpec,
) -> io::Result<()> {
    let ProjectPath { field, path, relative, mount, is_written } = one;
    let file = |data: Vec<u8>, is_writable: bool| -> io::Result<v1::ServiceFile> {
        let (Access(user_id, group_id, mode), target) =
            (Access::of(&path.metadata()?, is_writable), mount.target.clone());
        Ok(v1::ServiceFile {
            target,
            user_id,
            group_id,
            mode,
            is_archive: true,
            ..context.files.add_path(relative, data)
        })
    };
    let name = match kind {
        Kind::File if !path.is_file() => return Err(io::Error::other("it is neither a file nor a directory")),
        Kind::File => {
            let data = archive::read_file(path)?;
            if !mount.read_only && (*is_written || data.is_empty()) {
                field.warn("a single file is mounted read-only; if the program writes it, mount its directory");
            }
            let is_archive = data.len() > MAX_FILE_BYTES;
            let data = if is_archive { archive::pack_file(&data)? } else { data };
            spec.files.push(v1::ServiceFile { is_archive, ..file(data, false)? });
            return Ok(());
        }
        Kind::ReadOnly => {
            spec.files.push(file(archive::pack(path, covered, false)?, false)?);
            return Ok(());
        }
        Kind::Data(name) | Kind::Copy(name) => name,
    };
    let volume = Some(v1::VolumeOptions { no_copy: true, ..Default::default() });
    spec.mounts.push(v1::Mount { source: name.clone(), volume, ..mount.clone() });
    let is_in_use = matches!(kind, Kind::Data(_)) && context.target.data.contains(name);
    if is_in_use && path.exists() && !archive::is_empty(path) {
        field.warn(format!(
            "the files in {relative} are not sent, since the cluster has its own data there; use `goatctl cp`"
        ));
    }
    match () {
        () if mount.read_only => {}
        // The empty archive that gave the volume its owner stays, so that the service does not change.
        () if is_in_use => {
            let current = context.target.current.iter().filter(|now| now.name == spec.name).map(v1::ServiceSpec::from);
            let files: Vec<_> = current.flat_map(|now| now.files).collect();
            spec.files.extend(files.into_iter().filter(|file| file.is_archive && file.target == mount.target));
        }
        () if path.exists() => spec.files.push(file(archive::pack(path, covered, true)?, true)?),
        () => {}
    }
    Ok(())
}
