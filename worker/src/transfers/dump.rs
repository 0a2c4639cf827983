//! Runs the user's dump command, and judges its output.
//!
//! Docker drops output that is not read within two seconds of a command's end, and still reports exit code 0. If the image has `sh`,
//! that prints a mark after the dump, which shows that nothing is missing.

pub(super) mod gzip;
mod rdb;
mod rewrites;
mod sqlite;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join;
use goat_proto::v1::TransferOrder;
use goat_system::clock;
use tokio::io::AsyncWriteExt;
use tokio::sync::{oneshot, watch};

use super::commands::TransferCommand;
use super::entrypoint::initialized_task;
use super::job::{Error, Job};
use super::output::{ErrorOutput, is_redis_rejection, is_redis_unready};
use super::sizes::warn_of_tiny_dump;
use super::spool::Spool;

/// Runs its arguments, and then prints [`END_MARK`]. They may begin with `exec`.
const MARKING_SCRIPT: &str = r#"("$@") || exit; echo goat-end-of-dump"#;
const END_MARK: &[u8] = b"goat-end-of-dump\n";
/// The only sign that `.dump` of sqlite3 has failed. Its load would succeed, and load nothing.
const FAILED_SQLITE_END: &[u8] = b"ROLLBACK; -- due to errors\n";
/// The end of the output that waits for its check.
const HELD_BYTES: usize = FAILED_SQLITE_END.len() + END_MARK.len();
/// The beginning of the output that is checked.
const FIRST_BYTES: usize = 8 << 10;
const POSTGRES_MAGIC: &str = "PGDMP\x01";
const TEXT_BEFORE_ARCHIVE: &str =
    "the dump has text before its archive, which pg_restore cannot read; print messages with `>&2`";
const REDIS_MAGIC: &str = "REDIS00";
const TEXT_BEFORE_RDB: &str = "the dump has text before the file of Redis, which Redis cannot load; add `>&2` to the other commands, such as `redis-cli save`";
const MONGO_MAGIC: &[u8] = &[0x6d, 0xe2, 0x99, 0x81];

/// The part of a dump that has arrived.
#[derive(Debug, Default)]
struct Progress {
    has_begun: bool,
    /// At most [`FIRST_BYTES`] of the content.
    first: Vec<u8>,
    /// Whether the command has ended with success.
    has_ended: bool,
}

impl Progress {
    /// Records more output. Returns `false` once the beginning is known.
    fn advance(&mut self, first: &[u8]) -> bool {
        if self.first.len() == FIRST_BYTES {
            return false;
        }
        // pigz prints its header before it has read anything.
        self.has_begun = !first.is_empty() && !first.starts_with(&gzip::MAGIC);
        first.clone_into(&mut self.first);
        true
    }
}

/// Lets the checks of a dump follow its output.
#[derive(Debug, Default)]
struct Output(watch::Sender<Progress>);

impl Output {
    async fn wait_for(&self, is_reached: fn(&Progress) -> bool) {
        let mut progress = self.0.subscribe();
        drop(progress.wait_for(|at| at.has_ended || is_reached(at)).await.expect("this value has the sender"));
    }

    async fn begun(&self) {
        self.wait_for(|at| at.has_begun).await;
    }

    async fn ended(&self) {
        self.wait_for(|_| false).await;
    }

    async fn beginning(&self) -> Vec<u8> {
        self.wait_for(|at| at.first.len() == FIRST_BYTES).await;
        self.0.borrow().first.clone()
    }
}

/// Writes the dump to the spool, and completes that only if the dump is whole.
/// Sends to `doubt` early why the dump may not bring the data back, or `None`. The backup records that from its start.
pub(super) async fn run(
    job: &Job<'_>,
    order: &TransferOrder,
    name: &str,
    spool: &Spool,
    doubt: oneshot::Sender<Option<String>>,
) -> Result<(), Error> {
    let task = initialized_task(job, order).await?;
    let has_mark = job.machine.can_run_script(&task, "echo", &order.command).await?;
    let mut argv = order.command.clone();
    if has_mark {
        argv.splice(..0, ["sh", "-c", MARKING_SCRIPT, "sh"].map(String::from));
    }
    let tables = rewrites::TableWatch::begin(job, &task, &order.command, name).await;
    let began_ms = clock::now_ms();
    let command = job.machine.start_command(&task, argv).await?;
    let output = Output::default();
    let judge = async {
        let of_tables = tables.judge(job, &output).await?;
        let first = output.beginning().await;
        // The receiver is gone only after the backup has failed.
        let _ = doubt.send(of_tables.or(doubt_about_beginning(&first).map(String::from)));
        Ok(())
    };
    let (dump_bytes, ()) = try_join(read(job, order, command, has_mark, spool, &output), judge).await?;
    let first = output.beginning().await;
    if let Some(warning) = rdb::age_warning(&first, began_ms) {
        job.warn(&warning);
    }
    if let Some(warning) = sqlite::copy_warning(&first, &order.command) {
        job.warn(warning);
    }
    if is_empty_mongo_archive(&first) {
        job.warn("the archive of mongodump has no collection; check the names after --db and --collection");
    } else {
        warn_of_tiny_dump(job, name, &first, dump_bytes).await;
    }
    // The mark has shown that the end has arrived.
    if !has_mark {
        spool.check_end()?;
    }
    spool.complete();
    Ok(())
}

/// Appends the command's output to the spool, and returns its length. Fails unless the command has succeeded.
async fn read(
    job: &Job<'_>,
    order: &TransferOrder,
    mut command: TransferCommand,
    has_mark: bool,
    spool: &Spool,
    output: &Output,
) -> Result<u64, Error> {
    // A prompt for a password must not wait for input. This fails only if the command has ended already.
    let _ = command.streams().input.shutdown().await;
    let mut errors = ErrorOutput::of_command(&order.command);
    let mut first: Vec<u8> = Vec::new();
    let mut held = Vec::new();
    let mut passed_bytes = 0;
    let mut decoder = gzip::Decoder::new();
    while let Some(chunk) = command.streams().output.try_next().await? {
        if chunk.is_stderr {
            errors.add(&chunk.data);
            continue;
        }
        first.extend(chunk.data.iter().take(FIRST_BYTES - first.len()));
        held.extend_from_slice(&chunk.data);
        let end = held.split_off(held.len().saturating_sub(HELD_BYTES));
        let part = Bytes::from(std::mem::replace(&mut held, end));
        passed_bytes += part.len() as u64;
        decoder.add(part.clone()).await?;
        output.0.send_if_modified(|at| at.advance(decoder.first().unwrap_or(&first)));
        spool.append(part).await?;
    }
    job.set_progress(|progress| progress.output = errors.tail());
    errors.check("dump", command.exit_code().await?)?;
    check_beginning(&first)?;
    let end = Bytes::copy_from_slice(checked_end(&held, has_mark)?);
    passed_bytes += end.len() as u64;
    decoder.add(end.clone()).await?;
    let first = check_unpacked(decoder)?.unwrap_or(first);
    output.0.send_replace(Progress { has_begun: true, first, has_ended: true });
    spool.append(end).await?;
    Ok(passed_bytes)
}

/// Judges the content of a compressed dump like a plain one, and returns its beginning.
fn check_unpacked(decoder: gzip::Decoder) -> Result<Option<Vec<u8>>, Error> {
    let Some(ends) = decoder.finish()? else { return Ok(None) };
    check_beginning(&ends.first)?;
    checked_end(&ends.last, false)?;
    Ok(Some(ends.first))
}

/// Whether the list of collections ends directly after the header, which is a BSON document and begins with its length.
fn is_empty_mongo_archive(first: &[u8]) -> bool {
    let Some(header) = first.strip_prefix(MONGO_MAGIC) else { return false };
    let Some(length) = header.first_chunk::<4>() else { return false };
    header.get(u32::from_le_bytes(*length) as usize..).is_some_and(|rest| rest.starts_with(&[0xff; 4]))
}

/// Refuses a message in place of the dump, as redis-cli prints it with exit code 0, or before it.
fn check_beginning(first: &[u8]) -> Result<(), Error> {
    let is_rejection = |line: &&str| is_redis_rejection(line) || line.starts_with("ERR ") || is_redis_unready(line);
    let text = String::from_utf8_lossy(first);
    if let Some(line) = text.lines().next().filter(is_rejection) {
        return Err(Error::permanent(format!("the dump begins with a rejection by its server: {line:.200}")));
    }
    // Other text may be a header that the load command reads.
    match text_before(&text, POSTGRES_MAGIC)
        .filter(|before| before.contains("pg_dump: ") || before.contains("WARNING: "))
    {
        Some(before) => Err(Error::permanent(format!(
            "the dump has text before the archive of pg_dump, so pg_restore could not read it; remove `2>&1`, and print messages \
             with `>&2`: {:.200}",
            before.trim_end()
        ))),
        None => Ok(()),
    }
}

/// Returns why a server may not read a dump with this beginning.
fn doubt_about_beginning(first: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(first);
    let doubts = [(POSTGRES_MAGIC, TEXT_BEFORE_ARCHIVE), (REDIS_MAGIC, TEXT_BEFORE_RDB)];
    doubts.into_iter().find(|(magic, _)| text_before(&text, magic).is_some()).map(|(_, doubt)| doubt)
}

/// Returns the lines before the magic number of a binary format. The header of another archive around it has zeros.
fn text_before<'a>(first: &'a str, magic: &str) -> Option<&'a str> {
    let (before, _) = first.split_once(magic)?;
    (before.ends_with('\n') && !before.contains('\0')).then_some(before)
}

/// Returns the end of the dump, without the mark.
fn checked_end(held: &[u8], has_mark: bool) -> Result<&[u8], Error> {
    match if has_mark { held.strip_suffix(END_MARK) } else { Some(held) } {
        None => Err(Error::passing("Docker has dropped the end of the dump, since the node was too busy to read it")),
        Some([]) => Err(Error::permanent("the dump command has written nothing to its standard output")),
        Some(end) if end.ends_with(FAILED_SQLITE_END) => Err(Error::permanent(
            "the dump ends with a rollback, since SQLite could not read the database; run `PRAGMA integrity_check`",
        )),
        Some(end) => Ok(end),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    async fn is_accepted(dump: &[u8]) -> bool {
        let mut decoder = gzip::Decoder::new();
        for part in dump.chunks(7) {
            decoder.add(Bytes::copy_from_slice(part)).await.expect("it does not panic");
        }
        check_unpacked(decoder).is_ok()
    }

    fn packed(content: &str) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content.as_bytes()).expect("it is in memory");
        encoder.finish().expect("it is in memory")
    }

    #[tokio::test]
    async fn a_cut_or_damaged_gzip_dump_has_failed() {
        let whole = packed("INSERT INTO t VALUES(1);\n");
        for length in 3..whole.len() {
            assert!(!is_accepted(&whole[..length]).await, "{length}");
            assert!(!is_accepted(&whole.repeat(2)[..whole.len() + length]).await, "{length}");
        }
        let mut damaged = whole.clone();
        damaged[whole.len() - 8] ^= 1;
        assert!(!is_accepted(&damaged).await);
        let padded = [whole.clone(), vec![0; 512]].concat();
        assert!(is_accepted(&whole.repeat(2)).await && is_accepted(&padded).await);
        assert!(!is_accepted(&padded.repeat(2)).await, "gzip would ignore the second part");
    }

    #[tokio::test]
    async fn gzip_hides_no_failure() {
        let rows = "INSERT INTO t VALUES(1);\n".repeat(5000);
        for (content, is_good) in [
            (format!("{rows}COMMIT;\n"), true),
            (format!("{rows}ROLLBACK; -- due to errors\n"), false),
            ("NOAUTH Authentication required.\n".to_owned(), false),
            (String::new(), false),
        ] {
            assert_eq!(is_accepted(&packed(&content)).await, is_good);
        }
        assert!(is_accepted(rows.as_bytes()).await && is_accepted(b"row").await);
    }

    #[test]
    fn a_dump_begins_with_its_content_and_not_with_the_header_of_gzip() {
        let mut progress = Progress::default();
        for (first, has_begun) in [(&packed("rows")[..10], false), (b"", false), (b"rows", true)] {
            progress.advance(first);
            assert_eq!(progress.has_begun, has_begun, "{first:?}");
        }
    }

    #[test]
    fn a_rejection_by_redis_is_no_dump() {
        assert!(check_beginning(b"NOAUTH Authentication required.\n\nREDIS0010").is_err());
        assert!(check_beginning(b"LOADING Redis is loading the dataset in memory").is_err());
        assert!(check_beginning(b"ERR Background save already in progress").is_err());
        assert!(check_beginning(b"ERR wrong number of arguments for 'save' command").is_err());
        assert!(check_beginning(b"ERRAND,DATE").is_ok());
        assert!(check_beginning(b"REDIS0010\nNOAUTH Authentication required.").is_ok());
    }

    #[test]
    fn a_message_spoils_an_archive_of_pg_dump() {
        let is_sound = |before: &str| check_beginning(format!("{before}{POSTGRES_MAGIC}").as_bytes()).is_ok();
        assert_eq!(["", "app.dump\0\0", "WARNING: collation version mismatch\n"].map(is_sound), [true, true, false]);
        assert!(is_sound("v1\n") && text_before("v1\nPGDMP\x01", POSTGRES_MAGIC) == Some("v1\n"));
    }

    #[test]
    fn a_reply_before_the_file_of_redis_is_doubtful() {
        assert_eq!(doubt_about_beginning(b"OK\nREDIS0010\xfa"), Some(TEXT_BEFORE_RDB));
        assert_eq!(doubt_about_beginning(b"REDIS0010\xfaOK\nREDIS0010"), None);
        assert_eq!(doubt_about_beginning(b"dump.rdb\0\0\nREDIS0010"), None);
    }

    #[test]
    fn a_dump_is_whole_only_with_its_whole_mark() {
        let output = [&b"rows"[..], END_MARK].concat();
        assert_eq!(checked_end(&output, true).ok(), Some(&b"rows"[..]));
        assert!((0..output.len()).all(|length| checked_end(&output[..length], true).is_err()));
        assert!(checked_end(END_MARK, true).is_err(), "it is empty");
        assert_eq!(checked_end(b"rows", false).ok(), Some(&b"rows"[..]));
    }

    #[test]
    fn an_archive_of_mongodump_without_a_collection_is_noticed() {
        let document: &[u8] = &[5, 0, 0, 0, 0];
        let end: &[u8] = &[0xff; 4];
        assert!(is_empty_mongo_archive(&[MONGO_MAGIC, document, end, END_MARK].concat()));
        assert!(!is_empty_mongo_archive(&[MONGO_MAGIC, document, document, end].concat()));
        assert!(!is_empty_mongo_archive(&[document, end].concat()));
    }
}
