//! `operator snapshot save` and `inspect`. A file gets its final name once it is complete, verified and synced to disk.

use std::fs::File;
use std::io::{BufReader, Write};
use std::path::Path;

use goat_core::archive::{self, Reader, SnapshotHeader};
use goat_core::state::State;
use goat_proto::v1::{SaveSnapshotRequest, SnapshotPiece};
use goat_system::atomic_file::TempFile;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use crate::client::{Control, is_connection_lost};
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};
use crate::output::{Output, format_bytes, local_time, rfc3339};

pub async fn save(context: &CommandContext, path: &Path) -> Result<(), Failure> {
    if path.exists() {
        let hint = "choose another name: existing files are not overwritten";
        return Err(Failure::failed(format!("{} already exists", path.display())).with_hint(hint));
    }
    let partial = temp_file_for(path)?;
    receive(context.client.stream(SaveSnapshotRequest {}, Control::save_snapshot).await?, &partial).await?;
    let (head, bytes) = check(partial.path())?;
    partial.persist_new(path).map_err(|error| io_failure("make", path, &error))?;
    // Other errors can mean that this program is older than the managers.
    if let Err(error @ archive::LoadError::InvalidState(_)) = archive::load(open(path)?.0) {
        print_stderr(&format!("warning: keep your earlier snapshots, since a restore would refuse this one: {error}"));
    }
    let SnapshotHeader { services, tasks, nodes, index, .. } = head;
    let content = format!("{services} services, {tasks} tasks, {nodes} nodes as of index {index}");
    let line = format!("saved {}: {content}, {}", path.display(), format_bytes(bytes));
    context.out.json_or_line(&to_json(path, &head, bytes), line)
}

async fn receive(mut pieces: tonic::Streaming<SnapshotPiece>, partial: &TempFile) -> Result<(), Failure> {
    // Only a terminal shows it.
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} rows").expect("the template is valid");
    let bar = ProgressBar::no_length().with_style(style);
    while let Some(piece) = pieces.message().await.map_err(|status| stream_failure(&status))? {
        bar.set_length(piece.rows);
        bar.set_position(piece.rows_done);
        (&partial.file).write_all(&piece.data).map_err(|error| io_failure("write", partial.path(), &error))?;
    }
    bar.finish_and_clear();
    partial.file.sync_all().map_err(|error| io_failure("sync", partial.path(), &error))
}

/// Converts the error of a broken stream: either the connection was lost, or the manager refused to continue.
fn stream_failure(status: &tonic::Status) -> Failure {
    if !is_connection_lost(status) {
        return Failure::from_status(status);
    }
    Failure::new(Exit::Unreachable, format!("the connection was lost during the transfer: {}", status.message()))
        .with_hint("the incomplete file was deleted: repeat the command")
}

pub fn inspect(out: &Output, path: &Path) -> Result<(), Failure> {
    let (head, bytes, _) = load(path)?;
    if out.is_json() {
        return out.json(&to_json(path, &head, bytes));
    }
    out.page(&[
        ("File", path.display().to_string()),
        ("Size", format_bytes(bytes)),
        ("Cluster", head.cluster_id),
        ("Index", head.index.to_string()),
        ("Term", head.term.to_string()),
        ("Saved", local_time(head.created_at_ms)),
        ("By", format!("manager {}, version {}", head.created_by, head.program_version)),
        ("Services", head.services.to_string()),
        ("Tasks", head.tasks.to_string()),
        ("Nodes", head.nodes.to_string()),
        ("Rows", head.rows.to_string()),
        ("Valid", "yes: the checksum is correct and the state is complete".into()),
    ])
}

/// Reads the whole file. Returns its header, its size and the state.
pub(super) fn load(path: &Path) -> Result<(SnapshotHeader, u64, State), Failure> {
    let (file, bytes) = open(path)?;
    let loaded = archive::load(file).map_err(|error| unusable(path, &error))?;
    Ok((loaded.header, bytes, loaded.state))
}

/// Verifies the whole file. Returns its header and its size.
fn check(path: &Path) -> Result<(SnapshotHeader, u64), Failure> {
    let (file, bytes) = open(path)?;
    let mut reader = Reader::begin(file).map_err(|error| unusable(path, &error))?;
    while reader.next_row().map_err(|error| unusable(path, &error))?.is_some() {}
    Ok((reader.header().clone(), bytes))
}

fn open(path: &Path) -> Result<(BufReader<File>, u64), Failure> {
    let file = File::open(path).map_err(|error| io_failure("open", path, &error))?;
    let bytes = file.metadata().map_err(|error| io_failure("read", path, &error))?.len();
    Ok((BufReader::with_capacity(256 << 10, file), bytes))
}

fn unusable(path: &Path, error: &impl std::fmt::Display) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}

fn to_json(path: &Path, head: &SnapshotHeader, bytes: u64) -> serde_json::Value {
    json!({
        "file": path, "size_bytes": bytes, "cluster_id": head.cluster_id, "index": head.index, "term": head.term,
        "made_at": rfc3339(head.created_at_ms), "made_by": head.created_by, "program_version": head.program_version,
        "services": head.services, "tasks": head.tasks, "nodes": head.nodes, "rows": head.rows,
    })
}

pub(super) fn io_failure(action: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(format!("cannot {action} {}: {error}", path.display()))
}

/// Creates a temporary file next to `path`.
pub(super) fn temp_file_for(path: &Path) -> Result<TempFile, Failure> {
    let name = path.file_name().ok_or_else(|| Failure::usage(format!("{} names no file", path.display())))?;
    let partial = path.with_file_name(format!("{}.partial-{}", name.to_string_lossy(), std::process::id()));
    TempFile::create(&partial).map_err(|error| io_failure("create", &partial, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;

    #[test]
    fn a_refusal_keeps_its_message_and_exit_code() {
        let refusal = stream_failure(&Status::permission_denied("client bob may not save snapshots"));
        assert_eq!((refusal.exit, refusal.message.as_str()), (Exit::Failed, "client bob may not save snapshots"));
        assert_eq!(stream_failure(&Status::deadline_exceeded("it was not read for 30 s")).exit, Exit::TimedOut);
        let gone = stream_failure(&Status::unavailable("this manager is stopping"));
        assert_eq!(gone.exit, Exit::Unreachable);
        assert!(gone.message.contains("during the transfer: this manager is stopping"), "{gone}");
    }
}
