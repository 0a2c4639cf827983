//! Keeps the files that `apply` sends only for a new volume out of the data that an import or a restore has brought.

use std::collections::HashMap;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use goat_core::model::file::{MAX_UNPACKED_BYTES, SENT_FILES_LIST};

pub(super) fn has_list(dir: &Path) -> bool {
    dir.join(SENT_FILES_LIST).symlink_metadata().is_ok()
}

/// Makes the list of sent files say that the next task must not add the files that are meant for a new volume.
pub(super) fn mark_as_filled(dir: &Path, had_list: bool) -> io::Result<()> {
    if has_list(dir) {
        return end_first_fill(&dir.join(SENT_FILES_LIST));
    }
    // A database that has never had a list may refuse a directory with nothing else.
    if !had_list && dir.read_dir()?.next().is_none() {
        return Ok(());
    }
    let root = dir.metadata()?;
    let mut list = std::fs::File::create_new(dir.join(SENT_FILES_LIST))?;
    std::os::unix::fs::fchown(&list, Some(root.uid()), Some(root.gid()))?;
    list.write_all(b"{}")?;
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
