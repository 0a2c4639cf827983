//! Passes a downloaded dump to the user's command, and judges the result.
//!
//! Docker takes all input whether or not the command reads it. If the image has `sh` and `wc`, these count what the command has left.

mod archives;
mod changes;
mod open_files;
mod redis;

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{Either, select};
use goat_core::model::LifeId;
use goat_core::volumes::pg_restore;
use goat_proto::v1::TransferOrder;
use goat_tree_copy::Tree;
use tokio::io::AsyncWriteExt;

use self::open_files::OpenFile;
use super::entrypoint::initialized_task;
use super::job::{Error, Job, blocking, mebibytes};
use super::output::ErrorOutput;
use super::restic::DUMP_FILE;
use super::sizes::warn_of_tiny_dump;
use super::{image_volumes, space};
use crate::task::TaskMeta;

/// Runs its arguments, and ends its output with the number of bytes that they have not read.
const COUNTING_SCRIPT: &str = r#""$@" || exit; echo; echo "goat-unread $(wc -c)""#;
const COUNT_PREFIX: &str = "goat-unread ";
const END_OF_POSTGRES_DUMP: &str = "-- PostgreSQL database dump complete";
/// A program may end without reading the padding of an archive.
const MAX_UNREAD_BYTES: u64 = 64 << 10;
/// Time to write that padding after the end of the command.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command at most once: a second run would find what the first one has loaded.
pub(super) async fn run(job: &Job<'_>, order: &TransferOrder, name: &str, dir: &Path) -> Result<(), Error> {
    let in_doubt = |problem: &str| {
        Error::permanent(format!(
            "{problem}; it may have loaded a part, so check the data, and restart the service if the command still runs; no backup is made until a restore succeeds, or until \
             `goatctl volume backup {name} --confirm`"
        ))
    };
    let started = dir.with_extension("started");
    if started.exists() {
        return Err(in_doubt("the load command was interrupted"));
    }
    let path = dir.join(DUMP_FILE);
    let mut dump = tokio::fs::File::open(&path).await?.into_std().await;
    let (first, dump) = blocking(move || Ok((archives::first_block(&mut dump)?, tokio::fs::File::from(dump)))).await?;
    warn_of_tiny_dump(job, name, &first, dump.metadata().await?.len()).await;
    let task = initialized_task(job, order).await?;
    let has_count = job.machine.can_run_script(&task, "wc -c </dev/null", &order.command).await?;
    let watch = redis::watch(job.machine, name).await.unwrap_or_else(|error| {
        job.warn(&format!("the programs that use {name} could not be checked: {}", error.text));
        None
    });
    // Files that cannot be listed must not prevent a restore.
    let open_before = open_files::list(job.machine, name).await.unwrap_or_default();
    tokio::fs::File::create(&started).await?.sync_all().await?;
    let started_unix_s = started.metadata()?.ctime();
    job.machine.set_incomplete(name, true).await;
    // Until the command has succeeded, the data is of no life that has backups. The managers assume the same after a failure.
    let own_life = Some(LifeId::beginning_with(job.id.bits(), name));
    job.machine.record_new_data(order, name, own_life).await;
    job.note("loading the dump");
    let loaded = tokio::select! {
        loaded = pass(job, &task, order.command.clone(), dump, has_count) => loaded,
        error = fills_disk(job, name) => Err(error),
    };
    loaded.map_err(|error| in_doubt(&error.text))?;
    let command_line = order.command.join(" ");
    if let Some(problem) = blocking(move || Ok(archives::find_skipped(&path, &command_line)?)).await? {
        return Err(in_doubt(problem));
    }
    let is_redis = watch.as_ref().is_some_and(|watch| watch.is_of_volume);
    let outcome = watch.map(|watch| watch.outcome(&order.command.join(" ")));
    if outcome == Some(redis::Outcome::Unconfirmed) {
        job.warn("the load has written dump.rdb, and GOAT cannot see whether the next server reads it; check `redis-cli dbsize` after its start");
    }
    if outcome == Some(redis::Outcome::Ignored) {
        return Err(Error::permanent(format!(
            "the load has written dump.rdb, but the server ignores that file, now or at its next start; follow \
             \"Bring back a dump of Redis\" in docs/backups.md, since with appendonly an import of that file alone empties {name}; back up such a server with --stop"
        )));
    }
    check_open_files(job, name, started_unix_s, &open_before).await?;
    image_volumes::check_load_has_arrived(job.machine, name).await?;
    // Redis keeps loaded keys in memory.
    if !is_redis {
        changes::check(job, name, &order.command, started_unix_s).await?;
    }
    sync(job, name)
        .await
        .map_err(|error| in_doubt(&format!("the loaded data has not reached the disk: {}", error.text)))?;
    let life = job.progress().life.parse().ok();
    job.machine.record_new_data(order, name, life).await;
    job.machine.set_incomplete(name, life == own_life).await;
    Ok(())
}

/// Fails if a program goes on with a file from before the load.
async fn check_open_files(job: &Job<'_>, name: &str, started_unix_s: i64, before: &[OpenFile]) -> Result<(), Error> {
    match open_files::find_replaced(job.machine, name, started_unix_s, before).await {
        Ok(None) => {}
        Ok(Some(path)) => {
            return Err(Error::permanent(format!(
                "the load has replaced {path:?} while a program has it open, so that program has the old data and loses its writes; \
                 restart the services of {name} now with `goatctl service restart`, and check the data; no backup is made until \
                 `goatctl volume backup {name} --confirm`"
            )));
        }
        Err(error) => job.warn(&format!("the open files of {name} could not be checked: {}", error.text)),
    }
    Ok(())
}

/// Returns when the volume's disk is about to be full. A database can still roll back then, but may not start on a full one.
async fn fills_disk(job: &Job<'_>, name: &str) -> Error {
    let dir = job.machine.files_of(name).await.ok().flatten();
    let free = mebibytes(space::run_out(dir.and_then(|dir| Tree::open(&dir).ok())).await);
    Error::permanent(format!(
        "the load was ended with {free} left on the disk of {name}; make room for a second copy of the data, and for its log"
    ))
}

/// A command such as tar does not sync its files. A load also works if the agent cannot reach them.
async fn sync(job: &Job<'_>, name: &str) -> Result<(), Error> {
    let Ok(Some(dir)) = job.machine.files_of(name).await else { return Ok(()) };
    blocking(move || Ok(Tree::open(&dir).map_or(Ok(()), |tree| tree.sync())?)).await
}

async fn pass(
    job: &Job<'_>,
    task: &TaskMeta,
    mut argv: Vec<String>,
    mut dump: tokio::fs::File,
    has_count: bool,
) -> Result<(), Error> {
    let mut errors = ErrorOutput::of_command(&argv);
    let mut output = ErrorOutput::of_standard_output(&argv);
    let command_line = argv.join(" ");
    if has_count {
        argv.splice(..0, ["sh", "-c", COUNTING_SCRIPT, "sh"].map(String::from));
    }
    let _loading = job.machine.volumes().mark_loading(task.task);
    let mut command = job.machine.start_command(task, argv).await?;
    let streams = command.streams();
    let write = async {
        let bytes = tokio::io::copy(&mut dump, &mut streams.input).await?;
        streams.input.shutdown().await.map(|()| bytes)
    };
    let read = (&mut streams.output).try_for_each(|chunk| {
        let stream = if chunk.is_stderr { &mut errors } else { &mut output };
        stream.add(&chunk.data);
        std::future::ready(Ok(()))
    });
    let (written, read) = match select(pin!(write), read).await {
        Either::Left((written, reading)) => (written, reading.await),
        // Docker neither reads nor closes the input of a command that has ended.
        Either::Right((read, writing)) => {
            (tokio::time::timeout(LAST_WRITE_TIMEOUT, writing).await.unwrap_or_else(|late| Err(late.into())), read)
        }
    };
    read?;
    job.set_progress(|progress| progress.output = errors.tail());
    errors.check_with(&mut output, "load", command.exit_code().await?)?;
    if has_only_printed(&command_line, &output.tail()) {
        return Err(Error::permanent(
            "pg_restore has printed the dump instead of loading it; give it `-d DATABASE` in place of `-f` or `-l`",
        ));
    }
    if has_restored_no_document(&command_line, &(errors.tail() + &output.tail())) {
        return Err(Error::permanent(
            "mongorestore has restored no document; check the names in its options, as in `--nsInclude 'shop.*'`",
        ));
    }
    if command_line.contains("mongorestore") && command_line.contains("--quiet") {
        job.warn("with --quiet, mongorestore hides the documents that it could not restore; check the data");
    }
    if output.tail().contains(END_OF_POSTGRES_DUMP) {
        job.warn("the load command has printed the dump; check that it has also passed it to the server");
    }
    let dump_bytes =
        written.map_err(|error| Error::permanent(format!("the load command has not read the whole dump: {error}")))?;
    if has_count {
        check_count(&output.tail(), dump_bytes)?;
    }
    Ok(())
}

/// A script with a similar name may do anything with its options and its input.
fn is_pg_restore(call: &pg_restore::Call) -> bool {
    Path::new(&call.program).ends_with("pg_restore")
}

/// Whether pg_restore has written its SQL to the output or a file, and nothing in the command may have executed it too, as `psql -a` does.
fn has_only_printed(command_line: &str, output: &str) -> bool {
    let may_have_client = command_line.contains("psql") || command_line.contains(['|', '&', ';', '\n']);
    let calls = pg_restore::calls(&[command_line.to_owned()]);
    let prints = calls.iter().any(|call| is_pg_restore(call) && (call.has("file") || call.has("list")));
    command_line.contains("pg_restore") && !may_have_client && (prints || output.contains(END_OF_POSTGRES_DUMP))
}

/// Whether the summary of the command's only mongorestore counts nothing, and not since its collections are empty.
fn has_restored_no_document(command_line: &str, output: &str) -> bool {
    command_line.matches("mongorestore").count() == 1
        && output.contains("\t0 document(s) restored successfully")
        && !output.contains("collection ")
        && !output.contains("finished restoring")
}

/// Fails if the output lacks its count, or the command has left the dump or much of it unread.
fn check_count(output: &str, dump_bytes: u64) -> Result<(), Error> {
    // A process that the command has left may write after the count.
    let count = output.lines().rev().find_map(|line| line.strip_prefix(COUNT_PREFIX));
    let Some(unread_bytes) = count.and_then(|count| count.trim().parse::<u64>().ok()) else {
        return Err(Error::permanent(
            "the output of the load command lacks its end, which may have reported errors; if it leaves a process running, \
             redirect that one's output",
        ));
    };
    if unread_bytes < dump_bytes && unread_bytes <= MAX_UNREAD_BYTES {
        return Ok(());
    }
    let read_bytes = dump_bytes.saturating_sub(unread_bytes);
    let remedy = if read_bytes == 0 {
        "the dump arrives only there, so let the command read that instead of a file"
    } else {
        "if it is meant to load only a part, end its script with `&& cat >/dev/null`"
    };
    Err(Error::permanent(format!(
        "the load command has read only {read_bytes} of the dump's {dump_bytes} bytes from its standard input; {remedy}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_padding_of_a_dump_may_stay_unread() {
        let is_read = |output: &str, dump_bytes| check_count(output, dump_bytes).is_ok();
        assert!(is_read("COPY 3\n\ngoat-unread 0", 10) && is_read("goat-unread     512", 10_240));
        assert!(!is_read("goat-unread 10", 10) && !is_read("goat-unread 900000", 1_000_000));
    }

    #[test]
    fn a_load_that_only_prints_its_sql_has_failed() {
        let printed = "--\n-- PostgreSQL database dump complete\n--\n\ngoat-unread 0";
        assert!(has_only_printed("pg_restore --clean -f -", printed));
        assert!(!has_only_printed("sh -c pg_restore -f - | psql -a", printed));
        assert!(has_only_printed("pg_restore -d app --list", "") && has_only_printed("pg_restore -l", ""));
        assert!(!has_only_printed("pg_restore -d app", "goat-unread 0"));
        for line in ["pg_restore -f /tmp/sql", "pg_restore -cf sql", "sh -c /usr/bin/pg_restore -c --file=sql"] {
            assert!(has_only_printed(line, ""), "{line}");
        }
        for line in [
            "sh -c pg_restore -f a && psql -f a",
            "pg_restore.sh -f",
            "my_pg_restore -f",
            "sh -c pg_restore -d $(cut -f1 a)",
        ] {
            assert!(!has_only_printed(line, ""), "{line}");
        }
    }

    #[test]
    fn a_load_of_no_document_has_failed() {
        let summary = |count| format!("2027-01-01T03:00:00.000+0000\t{count} document(s) restored successfully.");
        assert!(has_restored_no_document("mongorestore --archive", &summary(0)));
        assert!(!has_restored_no_document("mongorestore --archive", &summary(10)));
        let of_empty = format!("finished restoring shop.orders (0 documents, 0 failures)\n{}", summary(0));
        assert!(!has_restored_no_document("mongorestore --archive", &of_empty));
    }

    #[test]
    fn a_load_whose_output_breaks_off_has_failed() {
        assert!(["", "COPY 3", "COPY 3\n\ngoat-unread"].iter().all(|output| check_count(output, 10).is_err()));
        assert!(check_count("goat-unread 0\nserver started", 10).is_ok());
    }

    #[test]
    fn a_load_that_has_read_nothing_is_not_advised_to_discard_the_dump() {
        let advises = |output: &str| check_count(output, 900_000).is_err_and(|error| error.text.contains("/dev/null"));
        assert!(!advises("goat-unread 900000") && advises("goat-unread 800000"));
    }
}
