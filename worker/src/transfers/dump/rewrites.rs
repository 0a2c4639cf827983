//! Notices a table that PostgreSQL has rewritten while `pg_dump` waited for its locks. That program takes its snapshot first, so it
//! saves such a table without rows, and succeeds ("Caveats" in the chapter "Concurrency Control" of PostgreSQL's manual).
//!
//! The commit of a rewrite empties the table's former file. So do harmless commands such as `REINDEX`, hence the limit of repetitions.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::transfers::file_search;
use crate::transfers::job::{Error, Job, blocking};

/// `pg_dump` prints nothing before it has its locks. The server empties the files only just after it has released those.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const MAX_REPETITIONS: u32 = 3;
const PROBLEM: &str = "PostgreSQL has rewritten, emptied or dropped a table or an index as the dump began, and pg_dump can save such a table without rows";

/// The files of tables and indexes that had data before the dump began. Empty once they are checked.
#[derive(Default)]
pub(super) struct TableFiles {
    paths: Vec<PathBuf>,
    first_output: Option<Instant>,
}

impl TableFiles {
    /// Finds none for another program, or if the agent cannot read the volume: a dump needs no access to its files.
    pub(super) async fn find(job: &Job<'_>, command: &[String], name: &str) -> Self {
        if !command.iter().any(|word| word.contains("pg_dump")) {
            return Self::default();
        }
        let Ok((_, dir)) = job.machine.volume(name).await else { return Self::default() };
        Self { paths: blocking(move || Ok(filled_files(&dir)?)).await.unwrap_or_default(), first_output: None }
    }

    /// Checks a long dump early, so that its repetition costs little.
    pub(super) async fn observe_output(&mut self, job: &Job<'_>) -> Result<(), Error> {
        if self.first_output.get_or_insert_with(Instant::now).elapsed() < SETTLE_TIME {
            return Ok(());
        }
        self.check(job).await
    }

    pub(super) async fn check(&mut self, job: &Job<'_>) -> Result<(), Error> {
        let paths = std::mem::take(&mut self.paths);
        if paths.is_empty() || blocking(move || Ok(paths.iter().all(|path| is_filled(path)))).await? {
            return Ok(());
        }
        if job.count_doubtful_dump() <= MAX_REPETITIONS {
            return Err(Error::passing(PROBLEM));
        }
        job.doubt_dump(&format!(
            "{PROBLEM}; that happened in each attempt; if a migration runs, repeat the backup after it"
        ));
        Ok(())
    }
}

fn filled_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    file_search::find(dir, |entry| {
        paths.extend(Some(entry.path()).filter(|path| is_table_file(path) && is_filled(path)));
        Ok(false)
    })?;
    Ok(paths)
}

/// The first file of a lasting table is `DATABASE/FILE`, with two numbers.
fn is_table_file(path: &Path) -> bool {
    let is_number = |name: &OsStr| name.as_encoded_bytes().iter().all(u8::is_ascii_digit);
    path.iter().rev().take(2).all(is_number)
}

fn is_filled(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_tables_and_logs_may_vanish() {
        assert!(is_table_file(Path::new("/data/base/5/16384")));
        for path in ["base/5/t3_16384", "base/5/16384_fsm", "base/5/16384.1", "pg_xact/0000"] {
            assert!(!is_table_file(&Path::new("/data").join(path)), "{path}");
        }
    }
}
