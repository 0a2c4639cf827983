//! Decrypts what workers need to reach registries and the stores of backups.

use goat_core::model::FileKind;
use goat_core::model::backup::BackupStore;
use goat_core::model::file::login_names;
use goat_proto::v1::RegistryLogin;
use prost::Message;
use tonic::Status;

use super::data_keys::content;
use crate::raft::Group;

/// Maximum size of a store's password, and of its credentials. Session tokens have a few KiB.
const MAX_STORE_SECRET_BYTES: usize = 16 << 10;

/// Returns the stored login that applies to an image.
pub(crate) fn login_for(group: &Group, image: &str) -> Result<Option<RegistryLogin>, Status> {
    let is_stored = |name: &String| group.view().read().file(FileKind::Registry, name).is_some();
    let Some(name) = login_names(image).into_iter().find(is_stored) else { return Ok(None) };
    let login = RegistryLogin::decode(&content(group, FileKind::Registry, &name)?[..]);
    login
        .map(Some)
        .map_err(|_| Status::data_loss(format!("the login for {name} is invalid; repeat `goatctl registry login`")))
}

fn text_of(group: &Group, name: &str) -> Result<String, Status> {
    let text = String::from_utf8(content(group, FileKind::Secret, name)?).ok();
    let text = text.filter(|text| text.len() <= MAX_STORE_SECRET_BYTES && !text.contains('\0'));
    let text = text.map(|text| text.trim_start_matches('\u{feff}').trim().to_owned()).filter(|text| !text.is_empty());
    text.ok_or_else(|| {
        Status::invalid_argument(format!("the secret {name} must be a text of 1 to {MAX_STORE_SECRET_BYTES} bytes"))
    })
}

/// Reads `AWS_...=VALUE` as in a file for a shell. Other variables could make restic run a program.
fn parse_credential(line: &str) -> Option<String> {
    let (key, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    let key = key.trim().to_uppercase();
    let known = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION"];
    known.contains(&key.as_str()).then(|| format!("{key}={}", value.trim().trim_matches(['"', '\''])))
}

/// Returns the variables with which restic opens a store, as KEY=VALUE.
pub(crate) fn store_environment(group: &Group, store: &BackupStore) -> Result<Vec<String>, Status> {
    let mut variables = vec![
        format!("RESTIC_REPOSITORY={}", store.repository),
        format!("RESTIC_PASSWORD={}", text_of(group, &store.password_secret)?),
    ];
    let name = &store.credentials_secret;
    let credentials = if name.is_empty() { String::new() } else { text_of(group, name)? };
    let lines = credentials.lines().map(str::trim).zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with(['#', '['])) {
        variables.push(parse_credential(line).ok_or_else(|| {
            Status::invalid_argument(format!(
                "line {number} of the secret {name} must set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN or \
                 AWS_DEFAULT_REGION"
            ))
        })?);
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_people_write_them_and_set_nothing_else() {
        for line in ["AWS_ACCESS_KEY_ID=a=b", "export AWS_ACCESS_KEY_ID=\"a=b\"", "aws_access_key_id = a=b"] {
            assert_eq!(parse_credential(line).as_deref(), Some("AWS_ACCESS_KEY_ID=a=b"), "{line}");
        }
        for line in
            ["RESTIC_PASSWORD_COMMAND=id", "LD_PRELOAD=/x", "AWS_SHARED_CREDENTIALS_FILE=/x", "AWS_ACCESS_KEY_ID"]
        {
            assert_eq!(parse_credential(line), None, "{line}");
        }
    }
}
