//! `secret` and `config`: creates, lists, shows and removes the files that services get in memory.

use std::fs::File;
use std::path::Path;

use goat_core::model::{FileKind, MAX_FILE_BYTES};
use goat_proto::convert::WireEnum;
use goat_proto::v1::{CreateFileRequest, FileInfo, GetConfigRequest, ListFilesRequest, RemoveFileRequest};
use serde_json::json;
use tonic::Code;

use crate::cli::FileCommand;
use crate::client::{FilesClient, new_request_id};
use crate::command_context::CommandContext;
use crate::describe::key_value_lines;
use crate::exit::{Failure, print_stderr};
use crate::output::{age, format_bytes, local_time, rfc3339};
use crate::spec::files::read_content;

/// The label of a stored file that only `apply` knows by its name, and that goes when no revision has it.
pub(super) const VERSION_LABEL: &str = "goat.version-of";

/// Returns the number of a version of `base`.
pub(super) fn version(name: &str, base: &str) -> Option<u64> {
    let rest = name.strip_prefix(base)?;
    if rest.is_empty() { Some(1) } else { rest.strip_prefix(".v")?.parse::<u32>().ok().map(u64::from) }
}

pub async fn run(context: &CommandContext, kind: FileKind, command: FileCommand) -> Result<(), Failure> {
    match command {
        FileCommand::Create { name, file, label } => create(context, kind, name, (&file, label)).await,
        FileCommand::Ls { quiet } => ls(context, kind, quiet).await,
        FileCommand::Inspect { name } => inspect(context, kind, name).await,
        FileCommand::Rm { names, force } => rm(context, kind, names, force).await,
    }
}

/// Reads a file, or the standard input for `-`.
pub(super) fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    let data =
        if file.as_os_str() == "-" { read_content(std::io::stdin()) } else { File::open(file).and_then(read_content) };
    data.map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
}

async fn create(
    context: &CommandContext,
    kind: FileKind,
    name: String,
    (file, labels): (&Path, Vec<(String, String)>),
) -> Result<(), Failure> {
    let data = read(file)?;
    if data.len() > MAX_FILE_BYTES {
        let problem = format!("the content of {kind} {name} has more than {}", format_bytes(MAX_FILE_BYTES as u64));
        return Err(Failure::usage(problem).with_hint("mount a volume for large files"));
    }
    store(context, kind, &name, (data, labels)).await?;
    report(context, &name, "created")
}

pub(super) async fn store(
    context: &CommandContext,
    kind: FileKind,
    name: &str,
    (data, labels): (Vec<u8>, Vec<(String, String)>),
) -> Result<(), Failure> {
    let request = CreateFileRequest {
        request_id: new_request_id(),
        kind: kind.wire_name().into(),
        name: name.to_owned(),
        labels: labels.into_iter().collect(),
        data: data.into(),
    };
    context.client.unary(request, FilesClient::create_file).await.map(drop)
}

pub(super) async fn has_content(
    context: &CommandContext,
    kind: FileKind,
    name: &str,
    data: &[u8],
) -> Result<bool, Failure> {
    if kind == FileKind::Config {
        return Ok(get_config(context, name).await? == *data);
    }
    let request = CreateFileRequest {
        kind: kind.wire_name().into(),
        name: name.into(),
        data: data.to_vec().into(),
        ..Default::default()
    };
    let reply = context.client.unary_unless(&[Code::Unimplemented], request, FilesClient::compare_file).await?;
    if reply.is_none() {
        print_stderr(&format!("note: the secret {name} keeps its content, which these managers cannot compare"));
    }
    Ok(reply.is_none_or(|reply| reply.is_equal))
}

async fn get_config(context: &CommandContext, name: &str) -> Result<Vec<u8>, Failure> {
    let request = GetConfigRequest { name: name.to_owned() };
    Ok(context.client.unary(request, FilesClient::get_config).await?.data.to_vec())
}

pub(super) async fn list(context: &CommandContext, kind: FileKind) -> Result<Vec<FileInfo>, Failure> {
    let request = ListFilesRequest { kind: kind.wire_name().into() };
    Ok(context.client.unary(request, FilesClient::list_files).await?.files)
}

fn row(file: &FileInfo) -> serde_json::Value {
    json!({
        "name": file.name,
        "labels": file.labels,
        "created_at": rfc3339(file.created_at_ms),
        "size_bytes": file.size_bytes,
        "services": file.services,
    })
}

async fn ls(context: &CommandContext, kind: FileKind, quiet: bool) -> Result<(), Failure> {
    let (out, files) = (context.out, list(context, kind).await?);
    if quiet {
        return out.names(files.iter().map(|file| &file.name));
    }
    let line = |file: &FileInfo| {
        vec![file.name.clone(), format_bytes(file.size_bytes), age(file.created_at_ms), file.services.join(", ")]
    };
    out.list(&files, row, &["NAME", "SIZE", "CREATED", "SERVICES"], line)
}

async fn inspect(context: &CommandContext, kind: FileKind, name: String) -> Result<(), Failure> {
    let found = list(context, kind).await?.into_iter().find(|file| file.name == name);
    let file = found.ok_or_else(|| Failure::failed(format!("there is no {kind} named {name}")))?;
    let content = match kind {
        FileKind::Secret | FileKind::Registry | FileKind::TlsKey => None,
        FileKind::Config => Some(String::from_utf8_lossy(&get_config(context, &name).await?).into_owned()),
    };
    if context.out.is_json() {
        let mut shown = row(&file);
        shown["content"] = json!(content);
        return context.out.json(&shown);
    }
    context.out.page(&[
        ("Name", file.name),
        ("Labels", key_value_lines(&file.labels)),
        ("Created", local_time(file.created_at_ms)),
        ("Size", format_bytes(file.size_bytes)),
        ("Services", file.services.join(", ")),
        ("Content", content.unwrap_or_else(|| "only tasks can read it".into())),
    ])
}

pub(super) async fn rm(
    context: &CommandContext,
    kind: FileKind,
    names: Vec<String>,
    force: bool,
) -> Result<(), Failure> {
    for name in names {
        context.client.unary(removal_request(kind, &name, force), FilesClient::remove_file).await?;
        report(context, &name, "removed")?;
    }
    Ok(())
}

/// Removes a file unless a service or a revision has it.
pub(super) async fn remove_if_unused(context: &CommandContext, kind: FileKind, name: &str) -> Result<(), Failure> {
    let request = removal_request(kind, name, false);
    context.client.unary_unless(&[Code::FailedPrecondition], request, FilesClient::remove_file).await.map(drop)
}

fn removal_request(kind: FileKind, name: &str, force: bool) -> RemoveFileRequest {
    RemoveFileRequest { request_id: new_request_id(), kind: kind.wire_name().into(), name: name.into(), force }
}

pub(super) fn report(context: &CommandContext, name: &str, what: &str) -> Result<(), Failure> {
    context.out.json_or_line(&json!({ "name": name, "change": what }), format_args!("{name}  {what}"))
}
