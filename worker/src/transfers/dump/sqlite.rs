//! Notices a dump that only copies the file of a database in WAL mode. Its newest transactions are in another file.

const MAGIC: &[u8] = b"SQLite format 3\0";
/// The offset of the version for writers in the header, and its value in WAL mode.
const WRITE_VERSION: (usize, u8) = (18, 2);
const COPYING_PROGRAMS: [&str; 3] = ["cat", "dd", "gzip"];
const WARNING: &str = "the dump is a copy of a file of SQLite in WAL mode, so it lacks the rows that are still in the -wal file; use --pause, \
    or the commands under \"SQLite\" in docs/backups.md";

/// The output of `.backup` has the same header, so only a command that begins with the copy gets the warning.
pub(super) fn copy_warning(first: &[u8], command: &[String]) -> Option<&'static str> {
    let words = command.iter().flat_map(|word| word.split_whitespace());
    let mut programs = words.map(|word| word.rsplit('/').next().unwrap_or(word));
    let program = programs.find(|word| !["sh", "bash", "exec"].contains(word) && !word.starts_with('-'))?;
    let (offset, wal) = WRITE_VERSION;
    (COPYING_PROGRAMS.contains(&program) && first.starts_with(MAGIC) && first.get(offset) == Some(&wal))
        .then_some(WARNING)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copy_of_a_file_in_wal_mode_gets_a_warning() {
        for (version, script, is_named) in [
            (2, "cat /data/db.sqlite3", true),
            (2, "/bin/gzip </data/db", true),
            (1, "cat /data/db", false),
            (2, "sqlite3 /data/db '.backup /tmp/db' && cat /tmp/db", false),
        ] {
            let first = [MAGIC, &[16, 0, version, version]].concat();
            assert_eq!(copy_warning(&first, &["sh", "-c", script].map(String::from)).is_some(), is_named, "{script}");
        }
    }
}
