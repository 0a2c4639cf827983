//! Finds ACLs that a merge would not bring back. Docker's archives have none, so the agent reads the volume's directory itself.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::runtime::docker::container::volume_access::is_inside;

const ACCESS: &str = "system.posix_acl_access";
const DEFAULT: &str = "system.posix_acl_default";
/// The kernel's limit for an extended attribute.
const MAX_BYTES: usize = 64 << 10;
/// An ACL is a version and its entries, each of which begins with a tag (`linux/posix_acl_xattr.h`).
const VERSION_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;
/// The tags of the owner, the mask and all others, whose rights are those of the mode.
const TAGS_OF_MODE: [u8; 3] = [0x01, 0x10, 0x20];

/// Whether one of the paths below `dir` has an ACL that it would not inherit again. A path that cannot be read has none.
pub(super) async fn any_has_own(dir: PathBuf, paths: Vec<PathBuf>) -> bool {
    let search = move || paths.iter().any(|path| has_own(&dir, path) == Some(true));
    tokio::task::spawn_blocking(search).await.unwrap_or_default()
}

/// Follows no link below `dir`: tasks can change the volume at any time.
fn has_own(dir: &Path, path: &Path) -> Option<bool> {
    let name = path.file_name().filter(|_| is_inside(path))?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut opened = rustix::fs::open(dir, flags, Mode::empty()).ok()?;
    for part in path.parent()? {
        opened = rustix::fs::openat(&opened, part, flags | OFlags::NOFOLLOW, Mode::empty()).ok()?;
    }
    let parent = PathBuf::from(format!("/proc/self/fd/{}/.", opened.as_raw_fd()));
    let inherited = read(&parent, DEFAULT).unwrap_or_default();
    let entry = parent.join(name);
    let has_own_access = read(&entry, ACCESS).is_some_and(|acl| beyond_mode(&acl).ne(beyond_mode(&inherited)));
    Some(has_own_access || read(&entry, DEFAULT).is_some_and(|acl| acl != inherited))
}

/// Returns the entries of an ACL.
fn read(path: &Path, attribute: &str) -> Option<Vec<u8>> {
    let mut value = vec![0_u8; MAX_BYTES];
    let bytes = rustix::fs::lgetxattr(path, attribute, &mut value[..]).ok()?;
    value.get(VERSION_BYTES..bytes).map(<[u8]>::to_vec)
}

fn beyond_mode(entries: &[u8]) -> impl Iterator<Item = &[u8]> {
    entries.chunks(ENTRY_BYTES).filter(|entry| !TAGS_OF_MODE.contains(&entry[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allow(path: &Path, attribute: &str, user: u8) {
        let mut acl = vec![2_u8, 0, 0, 0];
        for tag in [0x01, 0x02, 0x04, 0x10, 0x20] {
            acl.extend([tag, 0, 7, 0, user, 0, 0, 0]);
        }
        rustix::fs::setxattr(path, attribute, &acl, rustix::fs::XattrFlags::empty()).expect("a file system with ACLs");
    }

    #[test]
    fn only_an_acl_that_is_not_inherited_is_the_work_of_a_step() {
        let volume = tempfile::tempdir().expect("a directory");
        let dir = volume.path();
        std::fs::create_dir(dir.join("var")).expect("created");
        allow(&dir.join("var"), DEFAULT, 33);
        std::fs::create_dir(dir.join("var/cache")).expect("created");
        for file in ["plain", "given", "var/inherited", "var/given"] {
            std::fs::write(dir.join(file), "").expect("written");
        }
        allow(&dir.join("given"), ACCESS, 33);
        allow(&dir.join("var/given"), ACCESS, 34);
        std::os::unix::fs::symlink("var", dir.join("link")).expect("linked");
        for path in ["given", "var", "var/given"] {
            assert_eq!(has_own(dir, Path::new(path)), Some(true), "{path}");
        }
        for path in ["plain", "var/inherited", "var/cache", "link"] {
            assert_eq!(has_own(dir, Path::new(path)), Some(false), "{path}");
        }
        assert_eq!(has_own(dir, Path::new("link/given")), None);
    }
}
