//! Keeps the files that `apply` sends only for a new volume out of the data that an import or a restore has brought.

use std::collections::HashMap;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use goat_core::model::file::{MAX_UNPACKED_BYTES, SENT_FILES_LIST};

/// The empty list of a volume that has never got sent files, and that of one whose data has replaced some.
const WITHOUT_SENT_FILES: &str = "{}";
const AFTER_SENT_FILES: &str = r#"{".goat-files":""}"#;

pub(super) fn has_got_files(dir: &Path) -> bool {
    dir.join(SENT_FILES_LIST).symlink_metadata().is_ok_and(|list| list.len() != WITHOUT_SENT_FILES.len() as u64)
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
    list.write_all(if had_files { AFTER_SENT_FILES } else { WITHOUT_SENT_FILES }.as_bytes())?;
    list.sync_all()
}

fn end_first_fill(path: &Path) -> io::Result<()> {
    // A task may have put anything there, such as a link.
    let found = path.symlink_metadata()?;
    if !found.is_file() || found.len() > MAX_UNPACKED_BYTES as u64 {
        return Ok(());
    }
    let Some(data) = without_first_fill(&std::fs::read(path)?) else { return Ok(()) };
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
