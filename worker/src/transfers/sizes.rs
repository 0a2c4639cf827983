//! Measures the space that volumes take on the disk.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use goat_proto::v1::VolumeSizes;

use super::job::{Error, Job, Machine, blocking};

/// A user waits for the answer, and a volume may have millions of files.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// A dump of PostgreSQL without any table has about half of this.
const TINY_DUMP_BYTES: u64 = 2 << 10;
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
        sizes.last_uses.extend(last_use.map(|last_use| (name.clone(), last_use)));
        let Some(dir) = dir else { continue };
        let is_last = index + 1 == names.len();
        let deadline = if is_last { end } else { end - end.saturating_duration_since(Instant::now()) / 2 };
        if let Ok(Some(bytes)) = blocking(move || Ok(size_of(dir, deadline, u64::MAX))).await {
            sizes.bytes.insert(name.clone(), bytes);
        }
    }
    Ok(sizes)
}

/// Warns of a dump that is too small for the data of its volume. Nothing else judges a dump that was wrong from the first one on.
pub(super) async fn warn_of_tiny_dump(job: &Job<'_>, name: &str, dump_bytes: u64) {
    if dump_bytes > TINY_DUMP_BYTES {
        return;
    }
    let Ok((_, dir)) = job.machine.volume(name).await else { return };
    let found = blocking(move || Ok(size_of(dir, Instant::now() + TIME_LIMIT, FILLED_VOLUME_BYTES))).await;
    if found.ok().flatten().is_some_and(|bytes| bytes >= FILLED_VOLUME_BYTES) {
        job.warn(&format!(
            "the dump has only {dump_bytes} bytes, and {name} has {} MiB or more; unless the database is almost empty, check that the dump \
             command names it, and prints its data",
            FILLED_VOLUME_BYTES >> 20
        ));
    }
}

/// Follows no link, and counts a file with several names once. `None` after the deadline, or if the directory cannot be read.
/// Stops counting at `enough_bytes`.
fn size_of(root: PathBuf, deadline: Instant, enough_bytes: u64) -> Option<u64> {
    root.read_dir().ok()?;
    let mut bytes = 0;
    let mut linked = HashSet::new();
    let mut dirs = vec![root];
    while let Some(dir) = dirs.pop() {
        // Tasks delete files meanwhile.
        for entry in dir.read_dir().into_iter().flatten().flatten() {
            if Instant::now() >= deadline {
                return None;
            }
            let Ok(found) = entry.metadata() else { continue };
            if found.is_dir() {
                dirs.push(entry.path());
            }
            if found.is_dir() || found.nlink() == 1 || linked.insert(found.ino()) {
                bytes += found.blocks() * BLOCK_BYTES;
            }
            if bytes >= enough_bytes {
                return Some(bytes);
            }
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_known_to_be_filled_before_all_files_are_counted() {
        let dir = tempfile::tempdir().expect("a directory");
        for number in 0..8 {
            std::fs::write(dir.path().join(number.to_string()), [1; 8192]).expect("written");
        }
        let size = |enough| size_of(dir.path().into(), Instant::now() + Duration::from_secs(600), enough);
        assert_eq!(size(1).expect("measured") * 8, size(u64::MAX).expect("measured"));
    }
}
