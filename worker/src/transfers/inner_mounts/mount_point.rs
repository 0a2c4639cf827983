//! Finds the place on which Docker puts a mount. Links are followed as the container sees them, never on the node itself.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use crate::runtime::{ContainerMount, MountSource};

/// As in Linux, see path_resolution(7).
const MAX_LINKS: usize = 40;

/// A path without links in a mounted directory. It need not exist.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MountPoint {
    /// On the node.
    pub root: PathBuf,
    pub path: PathBuf,
    /// Docker cannot create it then.
    pub is_read_only: bool,
}

/// Links lead in a circle, or into `/proc`.
#[derive(Debug)]
pub(super) struct BadLink;

impl MountPoint {
    /// `own`: the directory with the volume's files. `None` if the place is in the image or in memory.
    pub(super) fn of(mount: &ContainerMount, all: &[ContainerMount], own: &Path) -> Result<Option<Self>, BadLink> {
        // Docker mounts the shorter targets first.
        let depth = |it: &ContainerMount| it.target.iter().count();
        let is_working = |it: &ContainerMount| it.source == MountSource::WorkingDirectory;
        let is_earlier =
            |it: &ContainerMount| is_working(mount) || (it.target != mount.target && depth(it) <= depth(mount));
        let earlier = Vec::from_iter(all.iter().filter(|it| !is_working(it) && is_earlier(it)));
        let mut seen = PathBuf::new();
        let mut rest: Vec<OsString> = mount.target.iter().rev().map(OsStr::to_owned).collect();
        let mut links = 0;
        while let Some(part) = rest.pop() {
            if part == ".." {
                seen.pop();
                continue;
            }
            seen.push(part);
            let place = Self::at(&seen, &earlier, own).filter(|place| !place.path.as_os_str().is_empty());
            if let Some(link) = place.and_then(|place| place.root.join(place.path).read_link().ok()) {
                links += 1;
                if links > MAX_LINKS {
                    return Err(BadLink);
                }
                seen.pop();
                rest.extend(link.iter().rev().map(OsStr::to_owned));
            }
        }
        if links > 0 && seen.starts_with("/proc") { Err(BadLink) } else { Ok(Self::at(&seen, &earlier, own)) }
    }

    /// Returns the place that the container sees at a path whose parents are no links.
    fn at(seen: &Path, mounts: &[&ContainerMount], own: &Path) -> Option<Self> {
        let outer = seen.ancestors().find_map(|parent| mounts.iter().find(|it| it.target == parent))?;
        let rest = seen.strip_prefix(&outer.target).ok()?;
        let (root, path) = match &outer.source {
            MountSource::Own(part)
                if part.ancestors().any(|it| it.file_name().is_some() && own.join(it).is_symlink()) =>
            {
                return None;
            }
            MountSource::Own(part) => (own.to_owned(), part.iter().chain(rest).collect()),
            MountSource::OnNode(dir) => (dir.clone(), rest.to_owned()),
            MountSource::OnOtherNode { .. } | MountSource::Memory | MountSource::WorkingDirectory => return None,
        };
        Some(Self { root, path, is_read_only: outer.is_read_only })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_followed_as_the_container_sees_them() {
        let own = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(own.path().join("part")).expect("created");
        let mount = |target: &str, source| ContainerMount { target: target.into(), source, is_read_only: true };
        let all =
            [mount("/app", MountSource::Own("part".into())), mount("/other", MountSource::OnNode("/absent".into()))];
        let behind = |name: &str, link: &str| {
            std::os::unix::fs::symlink(link, own.path().join("part").join(name)).expect("linked");
            let point =
                MountPoint::of(&mount(&format!("/app/{name}/inner"), MountSource::Memory), &all, own.path()).ok()??;
            Some(point.root.join(point.path))
        };
        for (name, link) in [("relative", "a"), ("absolute", "/app/a"), ("around", "../app/./a"), ("twice", "relative")]
        {
            assert_eq!(behind(name, link), Some(own.path().join("part/a/inner")), "{name}");
        }
        assert_eq!(behind("across", "../other/a"), Some("/absent/a/inner".into()));
        for (name, link) in [("up", ".."), ("out", "/etc")] {
            assert_eq!(behind(name, link), None, "{name}");
        }
        for (name, link) in [("circle", "circle"), ("log", "/proc/1/fd/1")] {
            behind(name, link);
            assert!(
                MountPoint::of(&mount(&format!("/app/{name}"), MountSource::Memory), &all, own.path()).is_err(),
                "{name}"
            );
        }
    }
}
