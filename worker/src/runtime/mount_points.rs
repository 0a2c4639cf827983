//! Finds the file systems that a person has mounted inside a volume. A deletion of its files would descend into them.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const TABLE: &str = "/proc/self/mounts";

/// Refuses a volume whose directory has a mount point below it.
pub(crate) fn check_has_none(volume: &str, dir: &Path) -> Result<(), String> {
    // An agent that cannot see the directory cannot see its mounts either.
    let Ok(dir) = dir.canonicalize() else { return Ok(()) };
    let table = std::fs::read(TABLE).map_err(|error| format!("{TABLE}: {error}"))?;
    match first_below(&table, &dir) {
        None => Ok(()),
        Some(point) => Err(format!(
            "a file system is mounted at {point:?} in the volume {volume}, and its files would be deleted; unmount it first"
        )),
    }
}

/// Whether the agent sees a file system that is mounted at the directory itself.
pub(crate) fn is_mount_point(dir: &Path) -> bool {
    let Ok(dir) = dir.canonicalize() else { return false };
    let wanted = escaped(&dir);
    std::fs::read(TABLE).is_ok_and(|table| points(&table).any(|point| point == wanted.as_slice()))
}

/// Returns the mount point of the file system that has a path; `None` for that of the root, and if the agent cannot see the path.
pub(crate) fn mount_point_of(path: &Path) -> Option<PathBuf> {
    let table = std::fs::read(TABLE).ok()?;
    let is_mounted = |dir: &&Path| dir.parent().is_some() && points(&table).any(|point| point == escaped(dir));
    path.canonicalize().ok()?.ancestors().find(is_mounted).map(Path::to_owned)
}

fn points(table: &[u8]) -> impl Iterator<Item = &[u8]> {
    table.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(1))
}

fn escaped(dir: &Path) -> Vec<u8> {
    let escape = |byte: &u8| match byte {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
        _ => vec![*byte],
    };
    dir.as_os_str().as_bytes().iter().flat_map(escape).collect()
}

/// Returns the rest of the path of a mount point below a directory, with the escapes of fstab(5).
fn first_below(table: &[u8], dir: &Path) -> Option<String> {
    let mut prefix = escaped(dir);
    prefix.push(b'/');
    points(table)
        .find_map(|point| point.strip_prefix(&prefix[..]))
        .map(|rest| String::from_utf8_lossy(rest).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_point_below_the_directory_is_found() {
        let table = b"/dev/a /my\\040disk/a/_data ext4 rw 0 0\n/dev/b /my\\040disk/ab/_data/photos ext4 rw 0 0\n";
        assert_eq!(first_below(table, Path::new("/my disk/a/_data")), None);
        assert_eq!(first_below(table, Path::new("/my disk/a")), Some("_data".into()));
        assert_eq!(first_below(table, Path::new("/my disk/ab/_data")), Some("photos".into()));
    }
}
