//! The limits of transfers, and of the settings of backups.

use super::{Invalid, ensure, ensure_within};
use crate::model::backup::{BackupMethod, BackupSettings, BackupStore};
use crate::model::file::is_file_name;
use crate::model::transfer::{BackupReference, TransferWork};
use crate::model::volume::{MAX_NAME_BYTES, is_volume_name};
use crate::schedule;

pub const MAX_REPOSITORY_BYTES: usize = 512;
/// Maximum size of a command that writes or reads a dump, with a separator after each word.
pub const MAX_DUMP_COMMAND_BYTES: usize = 4_096;
const MAX_SCHEDULE_BYTES: usize = 256;
const SNAPSHOT_DIGITS: usize = 64;

pub fn validate_volume_name(name: &str) -> Result<(), Invalid> {
    ensure(is_volume_name(name), "volume", || {
        format!("\"{name:.80}\" is not the name of a volume: 2 to {MAX_NAME_BYTES} of a-z, A-Z, 0-9, -, _ and .")
    })
}

pub fn validate_store(
    BackupStore { repository, password_secret, credentials_secret }: &BackupStore,
) -> Result<(), Invalid> {
    let bytes = repository.len();
    ensure_within("store", bytes, "bytes", MAX_REPOSITORY_BYTES, "")?;
    let url = repository.strip_prefix("s3:");
    // The text may contain a key, so it is not repeated.
    ensure(url.is_none_or(|url| !url.contains('@')), "store", || {
        "must not contain credentials; put them into a secret, as AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=..."
            .into()
    })?;
    let is_known = url.map_or(repository.starts_with('/') && bytes > 1, |url| url.contains('/'));
    ensure(is_known && !repository.contains(char::is_control), "store", || {
        format!(
            "{:?} is neither an absolute path nor s3:URL, as in s3:https://s3.example.org/bucket",
            format!("{repository:.80}")
        )
    })?;
    ensure(is_file_name(password_secret), "password_secret", || {
        format!(
            "\"{password_secret:.80}\" is not the name of a secret; create one with `goatctl secret create NAME FILE`"
        )
    })?;
    ensure(credentials_secret.is_empty() || is_file_name(credentials_secret), "credentials_secret", || {
        format!("\"{credentials_secret:.80}\" is not the name of a secret")
    })
}

fn validate_command(field: &'static str, command: &[String], service: &str) -> Result<(), Invalid> {
    let bytes: usize = command.iter().map(|word| word.len() + 1).sum();
    ensure(command.first().is_some_and(|program| !program.is_empty()), field, || "the command is empty".into())?;
    ensure_within(field, bytes, "bytes", MAX_DUMP_COMMAND_BYTES, "; use a script of the image, or a config")?;
    ensure(command.iter().all(|word| !word.contains('\0')), field, || "contains a NUL character".into())?;
    validate_optional_name("service", service)
}

fn validate_optional_name(field: &'static str, name: &str) -> Result<(), Invalid> {
    if name.is_empty() { Ok(()) } else { super::validate_name(name).map_err(|invalid| Invalid { field, ..invalid }) }
}

pub fn validate_backup_settings(settings: &BackupSettings) -> Result<(), Invalid> {
    validate_store(&settings.store)?;
    validate_optional_name("stack", &settings.stack)?;
    if let BackupMethod::Dump { command, service } = &settings.method {
        validate_command("dump", command, service)?;
    }
    if !settings.load_command.is_empty() {
        let is_dump = matches!(settings.method, BackupMethod::Dump { .. });
        ensure(is_dump, "load", || "is only for a dump; a backup of files needs no command".into())?;
        validate_command("load", &settings.load_command, "")?;
    }
    let Some(times) = &settings.schedule else { return Ok(()) };
    let bytes = times.cron.len() + times.time_zone.len();
    ensure_within("schedule", bytes, "bytes", MAX_SCHEDULE_BYTES, "")?;
    schedule::check(times).map_err(|error| Invalid { field: "schedule", problem: error.to_string() })
}

fn validate_reference(BackupReference { store, volume, snapshot }: &BackupReference) -> Result<(), Invalid> {
    validate_store(store)?;
    validate_volume_name(volume)?;
    let is_id = snapshot.len() <= SNAPSHOT_DIGITS && snapshot.bytes().all(|digit| digit.is_ascii_hexdigit());
    ensure(is_id, "backup", || format!("\"{snapshot:.80}\" is not an id; `goatctl volume backups {volume}` lists them"))
}

pub fn validate_transfer(volumes: &[String], work: &TransferWork) -> Result<(), Invalid> {
    let most = work.kind().properties().max_volumes;
    ensure((1..=most).contains(&volumes.len()), "volumes", || {
        format!("a {} has 1 to {most} volumes, not {}", work.as_str(), volumes.len())
    })?;
    volumes.iter().try_for_each(|name| validate_volume_name(name))?;
    ensure(volumes.is_sorted_by(|a, b| a < b), "volumes", || "must be sorted, and name each volume once".into())?;
    match work {
        TransferWork::Move { .. } | TransferWork::Import { .. } => Ok(()),
        TransferWork::Backup(settings) => validate_backup_settings(settings),
        TransferWork::Restore { backup, .. } => validate_reference(backup),
        TransferWork::Load { backup, command, service } => {
            validate_reference(backup).and_then(|()| validate_command("load", command, service))
        }
    }
}
