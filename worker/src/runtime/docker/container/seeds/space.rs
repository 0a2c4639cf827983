//! Finds out whether a merge fits on the disk, before a task is stopped or a file is changed for it.

use std::path::Path;

use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;

use super::merge::Plan;

const BLOCK_BYTES: usize = 4 << 10;

/// Returns the space for a merge and its undoing. The list of an open merge contains the earlier list.
pub(super) fn needed_bytes(plan: &Plan, list_bytes: usize) -> u64 {
    let entries = plan.written.iter().chain(&plan.replaced).chain(&plan.set_aside);
    let lengths = entries.map(|entry| entry.data.len()).chain([2 * list_bytes]);
    lengths.map(|length| length.max(1).next_multiple_of(BLOCK_BYTES) as u64).sum()
}

/// Whether a directory is known to lack this space. Blocks.
///
/// Allocates a file without a name, since the count of free blocks shows neither quotas nor how much of the reserve root may use.
pub(super) fn is_lacking(dir: &Path, bytes: u64) -> bool {
    let file = rustix::fs::open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
    let allocated = file.and_then(|file| rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes));
    matches!(allocated, Err(Errno::NOSPC | Errno::DQUOT))
}

#[cfg(test)]
mod tests {
    use tar::EntryType;

    use super::super::list::Access;
    use super::*;

    #[test]
    fn a_merge_needs_space_for_both_versions_and_always_for_its_list() {
        let file = |bytes: usize| vec![Access::DEFAULT.entry("file", EntryType::Regular, vec![0; bytes])];
        let plan = Plan { written: file(5_000), replaced: file(1), ..Plan::default() };
        assert_eq!(needed_bytes(&plan, 100), 16 << 10);
        assert_eq!(needed_bytes(&Plan::default(), 100), 4 << 10);
    }

    #[test]
    fn the_check_leaves_no_file_and_passes_a_directory_that_it_cannot_reach() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(!is_lacking(dir.path(), 1) && !is_lacking(&dir.path().join("missing"), 1));
        assert_eq!(dir.path().read_dir().expect("listed").count(), 0);
    }
}
