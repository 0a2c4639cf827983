//! Measures the space that volumes take on the disk.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use goat_proto::v1::{VolumeSizes, VolumeUse};
use goat_system::clock::{now_ms, unix_ms};

use super::job::{Error, Job, Machine, blocking};

/// A user waits for the answer, and a volume may have millions of files.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// A dump of PostgreSQL without any table has about half of this.
const TINY_DUMP_BYTES: u64 = 2 << 10;
/// With `pg_dump -Ft` it has 5 KiB, in whole blocks.
const TINY_TAR_BYTES: u64 = 6 << 10;
pub(super) const TAR_BLOCK_BYTES: u64 = 512;
/// The name of the first file in an archive of `pg_dump -Ft`.
pub(super) const START_OF_POSTGRES_TAR: &[u8] = b"toc.dat\0";
const FILLED_VOLUME_BYTES: u64 = 1 << 20;

/// Returns the sizes of the volumes that were measured in time. Each may take half of the time that is left, so that a large one
/// does not hide all others. Fails if Docker does, since a volume without a size counts as a large and sound one.
pub(super) async fn measure(machine: &Machine, names: &[String]) -> Result<VolumeSizes, Error> {
    let end = Instant::now() + TIME_LIMIT;
    let mut sizes = VolumeSizes::default();
    for (index, name) in names.iter().enumerate().take_while(|_| Instant::now() < end) {
        let Some(volume) = machine.volumes().find_volume(name).await?.filter(|it| !it.has_lost_dir()) else {
            sizes.absent.push(name.clone());
            continue;
        };
        if volume.is_unmarked {
            sizes.unmarked.push(name.clone());
        }
        let (dir, last_use) = blocking(move || Ok((volume.dir.clone(), volume.describe_last_use()))).await?;
        let Some(dir) = dir else { continue };
        let is_last = index + 1 == names.len();
        let deadline = if is_last { end } else { end - end.saturating_duration_since(Instant::now()) / 2 };
        let contents = blocking(move || Ok(examine(dir, deadline, u64::MAX))).await.unwrap_or_default();
        sizes.bytes.extend(contents.bytes.map(|bytes| (name.clone(), bytes)));
        let written_at_ms = contents.written_at_ms;
        sizes.last_uses.extend(last_use.map(|last_use| (name.clone(), VolumeUse { written_at_ms, ..last_use })));
    }
    Ok(sizes)
}

/// Warns of a dump that is too small for the data of its volume. Nothing else judges a dump that was wrong from the first one on.
pub(super) async fn warn_of_tiny_dump(job: &Job<'_>, name: &str, beginning: &[u8], dump_bytes: u64) {
    if !is_tiny(beginning, dump_bytes) {
        return;
    }
    let Ok(Some(dir)) = job.machine.files_of(name).await else { return };
    let found = blocking(move || Ok(examine(dir, Instant::now() + TIME_LIMIT, FILLED_VOLUME_BYTES).bytes)).await;
    if found.ok().flatten().is_some_and(|bytes| bytes >= FILLED_VOLUME_BYTES) {
        job.warn(&format!(
            "the dump has only {dump_bytes} bytes, and {name} has {} MiB or more; unless the database is almost empty, check that the dump \
             command names it, and prints its data",
            FILLED_VOLUME_BYTES >> 20
        ));
    }
}

/// `beginning` may be that of the content of a compressed dump, which then has no whole blocks.
fn is_tiny(beginning: &[u8], dump_bytes: u64) -> bool {
    let is_tar = beginning.starts_with(START_OF_POSTGRES_TAR) && dump_bytes.is_multiple_of(TAR_BLOCK_BYTES);
    dump_bytes <= if is_tar { TINY_TAR_BYTES } else { TINY_DUMP_BYTES }
}

#[derive(Default)]
struct Contents {
    /// `None` after the deadline, or if the directory cannot be read.
    bytes: Option<u64>,
    /// The latest time of modification that was seen. One in the future would hide all writes, and does not count.
    written_at_ms: u64,
}

/// Follows no link, and counts a file with several names once. Stops counting at `enough_bytes`.
fn examine(root: PathBuf, deadline: Instant, enough_bytes: u64) -> Contents {
    if root.read_dir().is_err() {
        return Contents::default();
    }
    let mut written_at_ms = 0;
    let mut bytes = 0;
    let mut linked = HashSet::new();
    let mut dirs = vec![root];
    while let Some(dir) = dirs.pop() {
        // Tasks delete files meanwhile.
        for entry in dir.read_dir().into_iter().flatten().flatten() {
            if Instant::now() >= deadline {
                return Contents { bytes: None, written_at_ms };
            }
            let Ok(found) = entry.metadata() else { continue };
            let modified_at_ms = found.modified().map_or(0, unix_ms);
            if modified_at_ms > written_at_ms && modified_at_ms <= now_ms() {
                written_at_ms = modified_at_ms;
            }
            if found.is_dir() {
                dirs.push(entry.path());
            }
            if found.is_dir() || found.nlink() == 1 || linked.insert(found.ino()) {
                bytes += found.blocks() * BLOCK_BYTES;
            }
            if bytes >= enough_bytes {
                return Contents { bytes: Some(bytes), written_at_ms };
            }
        }
    }
    Contents { bytes: Some(bytes), written_at_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tar_archive_is_larger_than_other_dumps_without_a_table() {
        let sizes = [900, 3_000, 5_120, 7_168];
        assert_eq!(sizes.map(|bytes| is_tiny(START_OF_POSTGRES_TAR, bytes)), [true, false, true, false]);
        assert_eq!(sizes.map(|bytes| is_tiny(b"SQLite format 3", bytes)), [true, false, false, false]);
    }

    #[test]
    fn a_volume_is_known_to_be_filled_before_all_files_are_counted() {
        let dir = tempfile::tempdir().expect("a directory");
        for number in 0..8 {
            std::fs::write(dir.path().join(number.to_string()), [1; 8192]).expect("written");
        }
        let size = |enough| examine(dir.path().into(), Instant::now() + Duration::from_secs(600), enough).bytes;
        assert_eq!(size(1).expect("measured") * 8, size(u64::MAX).expect("measured"));
    }
}
