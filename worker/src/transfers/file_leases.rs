//! Files on which a task has a lease of the kernel, as Samba can. A reader waits until the task gives the lease up. A frozen
//! task cannot, so each file would keep it frozen for 45 s (`lease-break-time` in fcntl(2)).

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::DirEntryExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::file_search;

/// Asks for the end of all leases below a directory that keep a reader waiting, and returns their number.
pub(super) fn recall(root: &Path) -> io::Result<usize> {
    let inodes = leased_inodes();
    if inodes.is_empty() {
        return Ok(0);
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut count = 0;
    file_search::find(root, |entry| {
        if inodes.contains(&entry.ino()) && entry.file_type()?.is_file() {
            count +=
                usize::from(matches!(rustix::fs::open(entry.path(), flags, Mode::empty()), Err(Errno::WOULDBLOCK)));
        }
        Ok(false)
    })?;
    Ok(count)
}

/// A line is like `1: LEASE ACTIVE WRITE PID MAJOR:MINOR:INODE 0 EOF`. That of a waiting program has no inode.
fn leased_inodes() -> BTreeSet<u64> {
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();
    // A lease for writing is listed with the kind that it will have, once it is recalled.
    let blocks_readers =
        |line: &&str| line.contains(" LEASE ") && (line.contains("WRITE") || line.contains("BREAKING"));
    let words = locks.lines().filter(blocks_readers).flat_map(str::split_whitespace);
    words.filter_map(|word| word.split(':').nth(2)?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    /// The signal that recalls its lease ends it.
    const HOLDER: &str = "import fcntl; file = open('db', 'w'); fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK); print(flush=True); input()";

    #[test]
    fn a_lease_is_found_without_a_wait() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut command = Command::new("python3");
        command.args(["-c", HOLDER]).current_dir(dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().expect("it starts");
        holder.stdout.take().expect("it is piped").read_exact(&mut [0]).expect("it has the lease");
        let before = recall(dir.path()).ok();
        holder.wait().expect("it ends");
        assert_eq!((before, recall(dir.path()).ok()), (Some(1), Some(0)));
    }
}
