//! `cluster autolock`, `unlock` and `rotate-key`: the keys that encrypt secrets.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use goat_proto::v1::{LockStatus, RotateKeyRequest, UnlockRequest};
use serde_json::json;

use super::file;
use crate::cli::{AutolockCommand, KeyCommand};
use crate::client::{FilesClient, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};

pub async fn run(context: &CommandContext, command: KeyCommand) -> Result<(), Failure> {
    let (change, status) = match command {
        KeyCommand::RotateKey => ("key rotated", rotate(context, None).await?),
        KeyCommand::Autolock(AutolockCommand::Off) => ("autolock is off", rotate(context, Some(String::new())).await?),
        KeyCommand::Autolock(AutolockCommand::On { key_file }) => ("autolock is on", lock(context, &key_file).await?),
        KeyCommand::Unlock { key_file } => {
            let unlock_key = String::from_utf8_lossy(&file::read(&key_file)?).trim().to_owned();
            let request = UnlockRequest { unlock_key, is_forwarded: false };
            ("unlocked", context.client.unary(request, FilesClient::unlock).await?)
        }
    };
    let LockStatus { autolock, key_generation, unconfirmed_managers } = status;
    for name in &unconfirmed_managers {
        print_stderr(&format!(
            "warning: {name} did not confirm the key; run `goatctl cluster unlock` when it is reachable"
        ));
    }
    let shown =
        json!({ "autolock": autolock, "key_generation": key_generation, "unconfirmed_managers": unconfirmed_managers });
    context.out.json_or_line(&shown, format_args!("{change}; secrets are encrypted with data key {key_generation}"))
}

async fn lock(context: &CommandContext, key_file: &Path) -> Result<LockStatus, Failure> {
    let shown = key_file.display();
    let key = create_key(key_file).map_err(|error| {
        Failure::usage(format!("{shown}: {error}")).with_hint("name a file that does not exist yet")
    })?;
    let hint =
        format!("keep {shown}, and any earlier key, until `goatctl cluster unlock` shows which one is in effect");
    let status = rotate(context, Some(key)).await.map_err(|failure| failure.with_hint(hint))?;
    print_stderr(&format!(
        "note: {shown} is the only stored copy of the unlock key. Earlier backups and log entries keep their earlier keys, so \
         replace the secrets that exist already"
    ));
    Ok(status)
}

/// The key is durable before the cluster depends on it, and never replaces another one.
fn create_key(path: &Path) -> io::Result<String> {
    let key = goat_tls::new_sealing_key().map_err(io::Error::other)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{key}")?;
    file.sync_all()?;
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(key)
}

async fn rotate(context: &CommandContext, unlock_key: Option<String>) -> Result<LockStatus, Failure> {
    let request = RotateKeyRequest { request_id: new_request_id(), unlock_key };
    context.client.unary(request, FilesClient::rotate_key).await
}
