//! Which parts of a project's directory a mount shows, and which the other mounts of its service cover.

use std::path::{Path, PathBuf};

use goat_proto::v1;

use super::{Kind, Kinds};
use crate::compose::archive::{self, Covered};
use crate::compose::ignored::Ignored;
use crate::compose::service::PartialService;

/// A mount of a project's volume that brings no files itself.
pub(super) struct View {
    volume: String,
    subpath: PathBuf,
    covered: Covered,
}

impl View {
    /// Whether the mount shows this path of a volume, or a part of it.
    pub(super) fn shows(&self, volume: &str, path: &Path) -> bool {
        let is_uncovered = |rest: &Path| rest.ancestors().all(|part| !self.covered.contains_key(part));
        self.volume == volume
            && (self.subpath.starts_with(path) || path.strip_prefix(&self.subpath).is_ok_and(is_uncovered))
    }
}

/// Returns all targets of a service.
pub(super) fn targets_of(draft: &PartialService<'_>, kinds: &Kinds<'_>) -> Covered {
    let is_file = |target: &str| {
        draft.spec.files.iter().any(|file| file.target == target && !file.is_archive)
            || draft.paths.iter().any(|one| one.mount.target == target && kinds[&one.path].0 == Kind::File)
            || draft.spec.mounts.iter().any(|mount| mount.target == target && looks_like_file(mount))
    };
    draft.targets().map(|target| (target.into(), !is_file(target))).collect()
}

pub(super) fn views_of(drafts: &[PartialService<'_>], kinds: &Kinds<'_>, ignored: &Ignored<'_>) -> Vec<View> {
    let has_only_directories =
        |dir: &Path| dir.exists() && !archive::is_empty(dir) && !archive::has_files(dir, Some(ignored));
    let mut views = Vec::new();
    for draft in drafts {
        let targets = targets_of(draft, kinds);
        for one in &draft.paths {
            let (volume, subpath) = match &kinds[&one.path].0 {
                Kind::Copy(volume) if one.mount.read_only => (volume, ""),
                Kind::Part { volume, subpath, is_data } if !is_data || has_only_directories(&one.path) => {
                    (volume, subpath.as_str())
                }
                _ => continue,
            };
            views.push(View {
                volume: volume.clone(),
                subpath: subpath.into(),
                covered: below(&targets, &one.mount.target),
            });
        }
    }
    views
}

/// Only the node knows.
fn looks_like_file(mount: &v1::Mount) -> bool {
    mount.source.starts_with('/') && Path::new(&mount.target).extension().is_some_and(|extension| extension != "d")
}

pub(super) fn below(targets: &Covered, parent: &str) -> Covered {
    let inner =
        targets.iter().filter_map(|(target, is_dir)| Some((target.strip_prefix(parent).ok()?.to_owned(), *is_dir)));
    inner.filter(|(path, _)| !path.as_os_str().is_empty()).collect()
}
