//! Keeps a transfer from filling a disk on which tasks write. A database ends at the first write that fails.

use std::time::Duration;

use goat_tree_copy::Tree;

use super::job::{Error, mebibytes};

/// Disk space that a transfer leaves to the node's tasks, and the part of a small disk that it leaves instead.
const RESERVE_BYTES: u64 = 256 << 20;
const DISK_PARTS: u64 = 20;
/// Interval at which a disk is measured while another program writes. A fast one takes some megabytes in that time.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn reserve_bytes(disk: &Tree) -> Result<u64, Error> {
    Ok(RESERVE_BYTES.min(disk.disk_bytes()? / DISK_PARTS))
}

/// Refuses to write this many bytes if the disk would be almost full.
pub(super) fn check(disk: &Tree, bytes: u64) -> Result<(), Error> {
    let (free_bytes, reserve_bytes) = (disk.free_bytes()?, reserve_bytes(disk)?);
    if bytes.saturating_add(reserve_bytes) <= free_bytes {
        return Ok(());
    }
    let [needed, reserve, free] = [bytes, reserve_bytes, free_bytes].map(mebibytes);
    Err(Error::permanent(format!(
        "the target has no space: {needed} more and a reserve of {reserve} are needed, and {free} are free; make room, or choose another node"
    )))
}

/// Waits until fewer than so many bytes are free, and returns their number.
pub(super) async fn fall_below(disk: &Tree, least_bytes: u64) -> Result<u64, Error> {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let free_bytes = disk.free_bytes()?;
        if free_bytes < least_bytes {
            return Ok(free_bytes);
        }
    }
}

/// Waits until half of the reserve is used, or half of what is left of it, and returns the free bytes. For backups and loads, which
/// a node with a nearly full disk needs most. Never returns without a disk that can be measured.
pub(super) async fn run_out(disk: Option<Tree>) -> u64 {
    let watch = async |disk: Tree| fall_below(&disk, reserve_bytes(&disk)?.min(disk.free_bytes()?) / 2).await;
    if let Some(disk) = disk
        && let Ok(free_bytes) = watch(disk).await
    {
        return free_bytes;
    }
    std::future::pending().await
}
