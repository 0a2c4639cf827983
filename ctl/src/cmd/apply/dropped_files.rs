//! The files that an `apply` takes out of read-only directories. A fresh checkout lacks those that git ignores, such as a key.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use goat_core::service_restore::CurrentService;

use super::sent_files::{MAX_SHOWN, fetch_archive, shown};
use crate::client::Client;
use crate::cmd::file::version;
use crate::compose::plan::current_spec;
use crate::compose::{Stack, archive_at};
use crate::exit::print_stderr;

/// Names the files that running tasks have, and their successors lack. The stack must have the names of its versions.
pub(super) async fn warn(client: &Client, stack: &Stack, current: &[CurrentService]) {
    for spec in stack.services.iter().map(|service| &service.spec) {
        let Some(before) = current_spec(current, &spec.name) else { continue };
        for file in spec.files.iter().filter(|file| file.is_archive) {
            let is_changed = archive_at(before, &file.target).is_some_and(|old| old.name != file.name);
            // A download would also read the volumes in the directory.
            let has_mount = before.mounts.iter().any(|mount| Path::new(&mount.target).starts_with(&file.target));
            let source = stack.files.iter().find(|own| version(&file.name, &own.name).is_some());
            let Some(source) = source.filter(|_| is_changed && !has_mount) else { continue };
            let Some(present) = fetch_archive(client, &spec.name, &file.target).await else { continue };
            let next = files_in(GzDecoder::new(&source.data[..]), 0);
            let is_mounted = |path: &Path| {
                let mut others = before.files.iter().filter(|other| other.target.len() > file.target.len());
                others.any(|other| Path::new(&file.target).join(path).starts_with(&other.target))
            };
            let mut dropped = files_in(&present[..], 1);
            dropped.retain(|path| !next.contains(path) && !is_mounted(path));
            if !dropped.is_empty() {
                let names = Vec::from_iter(dropped.iter().map(|path| path.display().to_string()));
                print_stderr(&format!(
                    "warning: {} of {} loses files that this checkout lacks: {}",
                    file.target,
                    spec.name,
                    shown(&names, MAX_SHOWN)
                ));
            }
        }
    }
}

/// Returns the files and links of a tar archive, without the first `depth` parts of their paths.
fn files_in(archive: impl Read, depth: usize) -> BTreeSet<PathBuf> {
    let mut archive = tar::Archive::new(archive);
    let entries = archive.entries().into_iter().flatten().map_while(Result::ok);
    let files = entries.filter(|entry| !entry.header().entry_type().is_dir());
    let paths = files.filter_map(|entry| Some(entry.path().ok()?.iter().skip(depth).collect::<PathBuf>()));
    paths.filter(|path| !path.as_os_str().is_empty()).collect()
}
