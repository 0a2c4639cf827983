//! A database of SQLite or DuckDB has its newest commits in a journal next to it. Parted from that, it loses them.

use std::path::{Path, PathBuf};

use crate::task::archive::Entry;

const JOURNAL_ENDINGS: [&str; 3] = ["-wal", "-journal", ".wal"];
/// An encrypted database has no header.
const EXTENSIONS: [&str; 4] = ["db", "sqlite", "sqlite3", "duckdb"];

pub(super) fn has_name_of_database(path: &Path) -> bool {
    path.extension().is_some_and(|own| EXTENSIONS.iter().any(|known| own == *known))
}

/// Returns the paths at which a file has its journal, if it may be a database.
pub(super) fn paths_of(file: &Entry) -> Vec<PathBuf> {
    let has_header = file.data.starts_with(b"SQLite format 3\0") || file.data.get(8..12) == Some(b"DUCK");
    if !file.header.entry_type().is_file() || !(has_header || has_name_of_database(&file.path)) {
        return Vec::new();
    }
    let with_ending = |ending: &str| {
        let mut name = file.path.clone().into_os_string();
        name.push(ending);
        name.into()
    };
    JOURNAL_ENDINGS.map(with_ending).into()
}
