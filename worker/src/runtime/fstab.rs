//! Finds a disk or a share that `/etc/fstab` wants below a path, and that is not mounted. It only reads.

use std::path::{Path, PathBuf};

use super::mount_points::is_mount_point;

const FILE: &str = "/etc/fstab";
/// Ends a loop of bind mounts.
const MAX_DEPTH: usize = 8;

#[derive(Debug)]
struct Entry {
    point: PathBuf,
    /// The directories that a bind mount or mergerfs shows at the mount point.
    sources: Vec<PathBuf>,
}

/// The mounts that the machine is set up to have.
#[derive(Debug)]
pub(crate) struct Fstab(Vec<Entry>);

impl Fstab {
    /// Is empty if the file cannot be read. Blocks.
    pub fn read() -> Self {
        Self::parse(&String::from_utf8_lossy(&std::fs::read(FILE).unwrap_or_default()))
    }

    fn parse(text: &str) -> Self {
        Self(text.lines().filter_map(parse_entry).collect())
    }

    /// Returns a mount point on which a path depends, and on which nothing is mounted. Blocks.
    pub fn missing_mount(&self, path: &Path) -> Option<PathBuf> {
        // The path need not exist, and may lead through a link.
        let resolved =
            path.ancestors().find_map(|dir| Some(dir.canonicalize().ok()?.join(path.strip_prefix(dir).ok()?)))?;
        self.find_missing(&resolved, &is_mount_point, MAX_DEPTH)
    }

    fn find_missing(&self, path: &Path, is_mounted: &dyn Fn(&Path) -> bool, depth: usize) -> Option<PathBuf> {
        let entry = self.0.iter().filter(|entry| path.starts_with(&entry.point)).max_by_key(|entry| &entry.point)?;
        // The path is on a file system that was mounted without an entry.
        if path.ancestors().take_while(|dir| *dir != entry.point).any(is_mounted) {
            return None;
        }
        if !is_mounted(&entry.point) {
            return Some(entry.point.clone());
        }
        let depth = depth.checked_sub(1)?;
        entry.sources.iter().find_map(|source| self.find_missing(source, is_mounted, depth))
    }
}

/// Returns `None` for a comment, for swap, and for the root, which an agent in a container may not see as a mount.
fn parse_entry(line: &str) -> Option<Entry> {
    let mut fields = line.split_whitespace().map(|field| field.replace("\\040", " "));
    let source = fields.next().filter(|source| !source.starts_with('#'))?;
    let point = fields.next().filter(|point| point.starts_with('/') && point != "/")?;
    let kind = fields.next().unwrap_or_default();
    let options = fields.next().unwrap_or_default();
    let sources = if kind.ends_with("mergerfs") {
        // A branch may have a mode, as in `/mnt/a=RW`.
        source.split(':').filter_map(|branch| branch.split('=').next()).map(PathBuf::from).collect()
    } else if goat_core::model::volume::is_bind(&options) {
        vec![source.into()]
    } else {
        Vec::new()
    };
    Some(Entry { point: point.into(), sources })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "\
#/dev/old /mnt/old ext4 defaults
UUID=1 / ext4 defaults 0 1
/swapfile none swap sw
nas:/backups /mnt/my\\040nas nfs nofail
/dev/sdb /mnt/a ext4 nofail
/dev/sdc /mnt/b ext4 nofail
/mnt/a/db /srv/db none bind,nofail
/mnt/a=RW:/mnt/b /pool fuse.mergerfs defaults
/loop /loop none bind
";

    #[test]
    fn a_missing_disk_is_found_behind_other_mounts() {
        for (path, unmounted, is_found) in [
            ("/mnt/my nas/store", "/mnt/my nas", true),
            ("/srv/db/base", "/mnt/a", true),
            ("/pool/media", "/mnt/a", true),
            ("/pool/media", "/mnt/b", true),
            ("/srv/db/base", "/mnt/b", false),
            ("/mnt/ab", "/mnt/a", false),
            ("/mnt/a/by-hand/db", "/mnt/a", false),
            ("/mnt/old/store", "/mnt/old", false),
            ("/var/store", "/", false),
            ("/loop/store", "/mnt/a", false),
        ] {
            let fstab = Fstab::parse(TEXT);
            let is_mounted = |point: &Path| {
                point.ends_with("by-hand")
                    || (point != Path::new(unmounted) && fstab.0.iter().any(|it| it.point == point))
            };
            let found = fstab.find_missing(Path::new(path), &is_mounted, MAX_DEPTH);
            assert_eq!(found, is_found.then(|| unmounted.into()), "{path} without {unmounted}");
        }
    }
}
