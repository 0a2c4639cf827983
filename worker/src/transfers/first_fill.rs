//! Keeps the files that `apply` sends only for a new volume out of the data that an import or a restore has brought.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use goat_core::model::file::{MAX_UNPACKED_BYTES, SENT_FILES_LIST};
use rustix::fs::{Mode, OFlags};

/// The list of a volume whose data has replaced sent files.
const AFTER_SENT_FILES: &str = r#"{".goat-files":"{\"was_offered_files\":true}"}"#;

/// Whether the tasks of a volume bring files, which they would write into it if it were empty.
pub(super) fn is_offered_files(dir: &Path) -> bool {
    let Ok(Some(data)) = read_list(&dir.join(SENT_FILES_LIST)) else { return false };
    let Ok(mut list) = serde_json::from_slice::<HashMap<String, String>>(&data) else { return true };
    let details = list.remove(SENT_FILES_LIST).and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
    !list.is_empty() || details.is_some_and(|details| details["was_offered_files"] == true)
}

/// Makes the list of sent files say that the next task must not add the files that are meant for a new volume.
pub(super) fn mark_as_filled(dir: &Path, had_files: bool) -> io::Result<()> {
    if dir.join(SENT_FILES_LIST).symlink_metadata().is_ok() {
        return end_first_fill(&dir.join(SENT_FILES_LIST));
    }
    // A database may refuse a directory with nothing but a list.
    if !had_files && dir.read_dir()?.next().is_none() {
        return Ok(());
    }
    let root = dir.metadata()?;
    let mut list = std::fs::File::create_new(dir.join(SENT_FILES_LIST))?;
    std::os::unix::fs::fchown(&list, Some(root.uid()), Some(root.gid()))?;
    list.write_all(if had_files { AFTER_SENT_FILES } else { "{}" }.as_bytes())?;
    list.sync_all()
}

/// `None` if a task has put something else there, such as a link.
fn read_list(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let found = path.symlink_metadata()?;
    if !found.is_file() || found.len() > MAX_UNPACKED_BYTES as u64 {
        return Ok(None);
    }
    // A running task can still replace the file.
    let file =
        rustix::fs::open(path, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    let mut data = Vec::new();
    std::fs::File::from(file).take(found.len()).read_to_end(&mut data)?;
    Ok(Some(data))
}

fn end_first_fill(path: &Path) -> io::Result<()> {
    let Some(data) = read_list(path)?.and_then(|data| without_first_fill(&data)) else { return Ok(()) };
    let mut list = std::fs::File::create(path)?;
    list.write_all(&data)?;
    list.sync_all()
}

/// `None` if the data is not the list of a first fill.
fn without_first_fill(data: &[u8]) -> Option<Vec<u8>> {
    let mut list: HashMap<String, String> = serde_json::from_slice(data).ok()?;
    let mut details: HashMap<String, serde_json::Value> = serde_json::from_str(list.get(SENT_FILES_LIST)?).ok()?;
    if !details.remove("is_first_fill")?.as_bool()? {
        return None;
    }
    list.insert(SENT_FILES_LIST.into(), serde_json::to_string(&details).ok()?);
    serde_json::to_vec(&list).ok()
}
