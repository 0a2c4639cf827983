//! The sent files that an `apply` from another checkout takes away from a program. A fresh one lacks those that git ignores, such as a
//! key, and with a stricter umask only their owner can read the others.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use goat_core::model::{ServiceFile, ServiceSpec};
use goat_core::service_restore::CurrentService;

use super::sent_files::{MAX_SHOWN, fetch_archive, shown};
use crate::client::Client;
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::file::version;
use crate::compose::plan::current_spec;
use crate::compose::{Stack, StackFile};
use crate::exit::print_stderr;

const READABLE_BY_ALL: u32 = 0o004;

/// A file or a directory of the project that replaces an earlier version.
struct Replacement<'a> {
    /// The service that has the earlier version, and its mount of that.
    before: (&'a ServiceSpec, &'a ServiceFile),
    after: (&'a ServiceSpec, &'a ServiceFile),
    source: &'a StackFile,
}

/// Names the files that running tasks can read, and their successors cannot. The stack must have the names of its versions.
pub(super) async fn warn(client: &Client, stack: &Stack, current: &[CurrentService]) {
    for spec in stack.services.iter().map(|service| &service.spec) {
        for change in spec.files.iter().filter_map(|file| Replacement::of(stack, current, spec, file)) {
            let ((earlier, old), (_, new)) = (change.before, change.after);
            let is_hidden = is_made_private(old.mode, new.mode);
            if is_hidden {
                change.warn_about_private(&new.target);
            }
            let is_in_volume = earlier.mounts.iter().any(|mount| mount.target == old.target);
            if old.is_archive && new.is_archive && old.name != new.name && !is_in_volume {
                change.compare_files(client, is_hidden).await;
            }
        }
    }
}

const fn is_made_private(old_mode: u32, new_mode: u32) -> bool {
    old_mode & !new_mode & READABLE_BY_ALL != 0
}

impl<'a> Replacement<'a> {
    fn of(
        stack: &'a Stack,
        current: &'a [CurrentService],
        spec: &'a ServiceSpec,
        file: &'a ServiceFile,
    ) -> Option<Self> {
        let source = stack.files.iter().find(|own| own.path.is_some() && version(&file.name, &own.name).is_some())?;
        let before = match current_spec(current, &spec.name) {
            Some(own) => (own, own.files.iter().find(|old| old.target == file.target)?),
            // The service may have been renamed.
            None => current.iter().filter(|other| !other.removed).find_map(|other| {
                let old = other.spec.files.iter().find(|old| version(&old.name, &source.name).is_some())?;
                Some((&other.spec, old))
            })?,
        };
        Some(Self { before, after: (spec, file), source })
    }

    /// Only the spec's `user` is known here. A server that starts as root may read its files as another user.
    fn warn_about_private(&self, paths: &str) {
        let (spec, file) = self.after;
        let user = spec.container.user.split(':').next().unwrap_or_default();
        if user == "root" || user.parse().is_ok_and(|id: u32| id == 0 || id == file.user_id) {
            return;
        }
        print_stderr(&format!(
            "warning: {} may lose its access to {paths}, which this checkout keeps from other users, as with umask 027; unless you \
             want that, run `chmod -R o+rX` on {}, and apply again",
            spec.name,
            self.source.path.as_deref().unwrap_or_default()
        ));
    }

    async fn compare_files(&self, client: &Client, is_hidden: bool) {
        let ((earlier, old), (spec, new)) = (self.before, self.after);
        let next = files_in(GzDecoder::new(&self.source.data[..]), 0);
        // A large single file is an archive, too.
        if next.contains_key(Path::new(".")) {
            return;
        }
        // A download would also read the volumes in the directory.
        let has_mount = earlier.mounts.iter().any(|mount| Path::new(&mount.target).starts_with(&old.target));
        let present = if has_mount { None } else { fetch_archive(client, &earlier.name, &old.target).await };
        let Some(present) = present else {
            if has_tasks(earlier) && earlier.job.is_none() && !earlier.runs_once() {
                print_stderr(&format!(
                    "warning: {} of {} loses the files that this checkout lacks, if any, such as those that git ignores; naming them \
                     needs a running task, the right `exec`, and no volume inside",
                    new.target, spec.name
                ));
            }
            return;
        };
        let is_mounted = |path: &Path| {
            let mut others = earlier.files.iter().filter(|other| other.target.len() > old.target.len());
            others.any(|other| Path::new(&old.target).join(path).starts_with(&other.target))
        };
        let (mut dropped, mut private) = (Vec::new(), Vec::new());
        for (path, mode) in files_in(&present[..], 1).into_iter().filter(|(path, _)| !is_mounted(path)) {
            match next.get(&path) {
                None => dropped.push(path.display().to_string()),
                Some(new_mode) if is_made_private(mode, *new_mode) => {
                    private.push(format!("{}/{}", new.target, path.display()))
                }
                Some(_) => {}
            }
        }
        if !dropped.is_empty() {
            let names = shown(&dropped, MAX_SHOWN);
            print_stderr(&format!(
                "warning: {} of {} loses files that this checkout lacks: {names}",
                new.target, spec.name
            ));
        }
        if !private.is_empty() && !is_hidden {
            self.warn_about_private(&shown(&private, MAX_SHOWN));
        }
    }
}

/// Returns the files and links of a tar archive with their modes, without the first `depth` parts of their paths.
fn files_in(archive: impl Read, depth: usize) -> BTreeMap<PathBuf, u32> {
    let mut archive = tar::Archive::new(archive);
    let entries = archive.entries().into_iter().flatten().map_while(Result::ok);
    let files = entries.filter(|entry| !entry.header().entry_type().is_dir());
    let paths = files.filter_map(|entry| {
        Some((entry.path().ok()?.iter().skip(depth).collect::<PathBuf>(), entry.header().mode().ok()?))
    });
    paths.filter(|(path, _)| !path.as_os_str().is_empty()).collect()
}
