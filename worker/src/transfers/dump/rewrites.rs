//! Notices a table that PostgreSQL has rewritten while `pg_dump` waited for its locks. That program takes its snapshot first, so it
//! saves such a table without rows, and succeeds ("Caveats" in the chapter "Concurrency Control" of PostgreSQL's manual).
//!
//! The commit of a rewrite empties the table's former file. So do harmless commands such as `REINDEX`, hence the limit of repetitions.
//! A migration that exchanges columns or tables empties no file, so the wait itself counts, too.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::Output;
use crate::task::TaskMeta;
use crate::transfers::job::{Error, Job, blocking};
use crate::transfers::{file_search, task_processes};

/// `pg_dump` prints nothing before it has its locks. The server empties the files only just after it has released those.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// `pg_dump` asks for its locks within this time. A later wait is that of another client.
const LOCK_TIME: Duration = Duration::from_secs(10);
const MAX_REPETITIONS: u32 = 3;
const PROBLEM: &str = "PostgreSQL has locked, rewritten, emptied or dropped a table or an index as the dump began, and pg_dump can save such a table without rows";

#[derive(Default)]
pub(super) struct TableWatch {
    /// The container of the server and the end of its watch.
    container: Option<(String, Instant)>,
    /// The files of tables and indexes that had data before the dump began.
    paths: Vec<PathBuf>,
}

impl TableWatch {
    /// Watches nothing for another program, and only what the agent can read: a dump needs no access to files or processes.
    pub(super) async fn begin(job: &Job<'_>, task: &TaskMeta, command: &[String], name: &str) -> Self {
        if !command.iter().any(|word| word.contains("pg_dump")) {
            return Self::default();
        }
        let container = task_processes::container_of(job, task).await.ok().flatten();
        let paths = match job.machine.files_of(name).await {
            Ok(Some(dir)) => blocking(move || Ok(filled_files(&dir)?)).await.unwrap_or_default(),
            Ok(None) | Err(_) => Vec::new(),
        };
        Self { container: container.map(|id| (id, Instant::now() + LOCK_TIME)), paths }
    }

    /// Fails if the dump should be repeated. Returns the doubt about one that was repeated often enough.
    /// A long dump is judged early, so that its repetition costs little.
    pub(super) async fn judge(self, job: &Job<'_>, output: &Output) -> Result<Option<String>, Error> {
        let has_waited = tokio::select! {
            () = output.begun() => false,
            () = self.notice_wait() => true,
        };
        if !has_waited && self.has_all_files(output).await? {
            return Ok(None);
        }
        if job.count_doubtful_dump() <= MAX_REPETITIONS {
            // A repetition must not queue for the same lock at once.
            output.begun().await;
            return Err(Error::passing(PROBLEM));
        }
        Ok(Some(format!("{PROBLEM}; that happened in each attempt; if a migration runs, repeat the backup after it")))
    }

    /// Returns only if the dump waits for a lock.
    async fn notice_wait(&self) {
        while let Some((container, _)) = self.container.clone().filter(|(_, end)| Instant::now() < *end) {
            tokio::time::sleep(POLL_INTERVAL).await;
            if matches!(task_processes::find(container, waits_for_lock).await, Ok(Some(_))) {
                return;
            }
        }
        std::future::pending().await
    }

    async fn has_all_files(self, output: &Output) -> Result<bool, Error> {
        if self.paths.is_empty() {
            return Ok(true);
        }
        let _ = tokio::time::timeout(SETTLE_TIME, output.ended()).await;
        blocking(move || Ok(self.paths.iter().all(|path| is_filled(path)))).await
    }
}

/// The title of a server's process ends with its command.
fn waits_for_lock(process: &Path) -> bool {
    std::fs::read(process.join("cmdline"))
        .is_ok_and(|title| String::from_utf8_lossy(&title).contains(" LOCK TABLE waiting"))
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
