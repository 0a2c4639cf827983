//! Secrets and configs, and the key that encrypts them.
//!
//! The content of a file never changes, and cannot be removed while a service uses it. So all tasks of a revision get the same content.

mod removal;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::State;
use super::apply::{Apply, ApplyResult};
use super::change::ObjectChange;
use super::command::{Answer, FileChange, Refusal};
use super::keys::Key;
use crate::codec::{SAFETY_FORMAT, SECOND_RELEASE_FORMAT, Versioned};
use crate::model::docker_names::STACK_LABEL;
use crate::model::file::{is_file_name, is_login_name};
use crate::model::{
    FileKind, KeyRing, MAX_FILE_BYTES, MAX_FILE_LABELS_BYTES, MAX_FILES, MAX_FILES_BYTES, Revision, Secret, ServiceId,
    ServiceSpec, StoredFile,
};

/// Largest encrypted content: base64, with the nonce and the tag.
const MAX_SEALED_BYTES: usize = MAX_FILE_BYTES / 3 * 4 + 64;

/// The tables.
#[derive(Debug, Clone, Default)]
pub(super) struct Files {
    pub key: Option<KeyRing>,
    pub by_name: BTreeMap<(FileKind, String), Arc<StoredFile>>,
}

impl Versioned for StoredFile {
    fn format(&self) -> u8 {
        if self.kind == FileKind::TlsKey { SAFETY_FORMAT } else { SECOND_RELEASE_FORMAT }
    }
}

pub(super) fn change_files(apply: &mut Apply<'_>, change: &FileChange) -> ApplyResult {
    let answer = match change {
        FileChange::SetKey { key } => set_file_key(apply, key),
        FileChange::Create { file } => create_file(apply, file),
        FileChange::Remove { kind, name, force } => remove_file(apply, *kind, name, *force),
        FileChange::RotateKey { keys } => rotate_key(apply, keys),
        FileChange::SetLabels { kind, name, labels } => set_labels(apply, *kind, name, labels),
        FileChange::Reencrypt { file } => reencrypt_file(apply, file),
    }?;
    prune_keys(apply);
    Ok(answer)
}

/// Sets the key if there is none. A second one is refused, since the files of the first could not be read.
fn set_file_key(apply: &mut Apply<'_>, key: &Secret) -> ApplyResult {
    if apply.state.files.key.is_some() {
        return Err(Refusal::Impossible { what: "secrets and configs have an encryption key already".into() });
    }
    put_keys(apply, KeyRing { key: key.clone(), generation: 0, previous: Vec::new(), autolock: false });
    Ok(Answer::Nothing)
}

fn put_keys(apply: &mut Apply<'_>, keys: KeyRing) {
    apply.write(Key::EncryptionKeys, &keys);
    apply.state.files.key = Some(keys);
    apply.changes.security = true;
}

fn put_file(apply: &mut Apply<'_>, file: StoredFile) {
    apply.write(Key::File(file.kind, &file.name), &file);
    apply.state.files.by_name.insert((file.kind, file.name.clone()), Arc::new(file));
}

/// Refuses a command that was prepared with another key than the current one.
fn check_generation(apply: &Apply<'_>, generation: u32) -> Result<(), Refusal> {
    if apply.state.key_ring().map_or(0, |keys| keys.generation) == generation {
        return Ok(());
    }
    Err(Refusal::Impossible { what: "the key of secrets was rotated in the meantime; repeat the command".into() })
}

fn rotate_key(apply: &mut Apply<'_>, keys: &KeyRing) -> ApplyResult {
    check_generation(apply, keys.generation.wrapping_sub(1))?;
    if let Some(file) = apply.state.all_files().find(|file| keys.get(file.key_generation).is_none()) {
        let what = format!("{} {} was created in the meantime; repeat the command", file.kind, file.name);
        return Err(Refusal::Impossible { what });
    }
    put_keys(apply, keys.clone());
    Ok(Answer::Nothing)
}

/// Does nothing if the file was removed or replaced since the proposer has read it: a replacement has the current key.
fn reencrypt_file(apply: &mut Apply<'_>, file: &StoredFile) -> ApplyResult {
    validate_file(file)?;
    check_generation(apply, file.key_generation)?;
    let stored = apply.state.file(file.kind, &file.name).filter(|stored| stored.key_generation < file.key_generation);
    if let Some(labels) = stored.map(|stored| stored.labels.clone()) {
        put_file(apply, StoredFile { labels, ..file.clone() });
    }
    Ok(Answer::Nothing)
}

fn set_labels(apply: &mut Apply<'_>, kind: FileKind, name: &str, labels: &BTreeMap<String, String>) -> ApplyResult {
    let missing = || Refusal::Impossible { what: format!("there is no {kind} named {name:.80}") };
    let file =
        StoredFile { labels: labels.clone(), ..StoredFile::clone(apply.state.file(kind, name).ok_or_else(missing)?) };
    validate_file(&file)?;
    put_file(apply, file);
    Ok(Answer::Nothing)
}

/// Deletes the earlier keys that no file needs.
fn prune_keys(apply: &mut Apply<'_>) {
    let Some(mut keys) = apply.state.key_ring().cloned() else { return };
    keys.previous.retain(|(generation, _)| apply.state.all_files().any(|file| file.key_generation == *generation));
    if apply.state.key_ring() != Some(&keys) {
        put_keys(apply, keys);
    }
}

fn validate_file(file: &StoredFile) -> Result<(), Refusal> {
    let (is_login, name) = (file.kind == FileKind::Registry, &file.name);
    let invalid = |field: &str, problem: String| Err(Refusal::Invalid { field: field.into(), problem });
    let shown: String = name.chars().take(80).collect();
    if is_login && !is_login_name(name) {
        return invalid("name", format!("{shown:?} is not of the form HOST[:PORT][/REPOSITORY]"));
    }
    if matches!(file.kind, FileKind::Secret | FileKind::Config) && !is_file_name(name) {
        return invalid(
            "name",
            format!("{shown:?} is not 1 to 64 of a-z, A-Z, 0-9, -, _ and ., or does not begin with a letter or digit"),
        );
    }
    if file.size_bytes > MAX_FILE_BYTES as u64 || file.sealed.expose().len() > MAX_SEALED_BYTES {
        return invalid("data", format!("{} bytes are over the limit of {MAX_FILE_BYTES}", file.size_bytes));
    }
    let label_bytes: usize = file.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if label_bytes > MAX_FILE_LABELS_BYTES {
        return invalid("labels", format!("{label_bytes} bytes are over the limit of {MAX_FILE_LABELS_BYTES}"));
    }
    Ok(())
}

fn create_file(apply: &mut Apply<'_>, file: &StoredFile) -> ApplyResult {
    validate_file(file)?;
    check_generation(apply, file.key_generation)?;
    let (kind, name) = (file.kind, &file.name);
    if kind != FileKind::Registry && apply.state.file(kind, name).is_some() {
        let how = removal::replacement_in_backups(apply.state, kind, name)
            .unwrap_or_else(|| format!("replace it with `goatctl service update --{kind}-rm {name} --{kind}-add ...`"));
        let what = format!(
            "a {kind} named {name} exists already, and its content cannot change: create one with another name, and {how}"
        );
        return Err(Refusal::Impossible { what });
    }
    let files = || apply.state.all_files().filter(|file| file.kind != FileKind::TlsKey);
    let total: u64 = files().map(|file| file.size_bytes).sum();
    if files().count() >= MAX_FILES || total + file.size_bytes > MAX_FILES_BYTES {
        let what = format!(
            "there can be {MAX_FILES} secrets and configs, with {MAX_FILES_BYTES} bytes together; remove unused ones"
        );
        return Err(Refusal::Impossible { what });
    }
    let mut file = StoredFile { created_at_ms: apply.now_ms, ..file.clone() };
    // A new password must not open the login of one stack to all others.
    let stack = apply.state.file(kind, name).and_then(|replaced| replaced.labels.get(STACK_LABEL));
    if let Some(stack) = stack.filter(|_| apply.state.format() >= SAFETY_FORMAT) {
        file.labels.entry(STACK_LABEL.into()).or_insert_with(|| stack.clone());
    }
    apply.changes.objects.push(change_of(&file, false));
    put_file(apply, file);
    Ok(Answer::Nothing)
}

/// Stores or replaces a private key of a certificate.
pub(super) fn put_tls_key(apply: &mut Apply<'_>, name: &str, file: &StoredFile) -> Result<(), Refusal> {
    if (file.kind, file.name.as_str()) != (FileKind::TlsKey, name) {
        return Err(Refusal::Invalid { field: "key".into(), problem: format!("is not the TLS key {name}") });
    }
    validate_file(file)?;
    check_generation(apply, file.key_generation)?;
    put_file(apply, StoredFile { created_at_ms: apply.now_ms, ..file.clone() });
    prune_keys(apply);
    Ok(())
}

pub(super) fn delete_tls_key(apply: &mut Apply<'_>, name: &str) {
    if apply.state.files.by_name.remove(&(FileKind::TlsKey, name.to_owned())).is_some() {
        apply.delete(Key::File(FileKind::TlsKey, name));
        prune_keys(apply);
    }
}

fn change_of(file: &StoredFile, is_removed: bool) -> ObjectChange {
    ObjectChange { kind: file.kind.as_str(), name: file.name.clone(), created_at_ms: file.created_at_ms, is_removed }
}

/// Removes a file that no service needs.
fn remove_file(apply: &mut Apply<'_>, kind: FileKind, name: &str, force: bool) -> ApplyResult {
    if apply.state.file(kind, name).is_none() {
        return Err(Refusal::Impossible { what: format!("there is no {kind} named {name}") });
    }
    let obstacle = match apply.state.format() >= SAFETY_FORMAT {
        true => removal::obstacle(apply.state, kind, name, force),
        false => removal::obstacle_in_earlier_formats(apply.state, kind, name, force),
    };
    if let Some(what) = obstacle {
        return Err(Refusal::Impossible { what });
    }
    apply.delete(Key::File(kind, name));
    let removed = apply.state.files.by_name.remove(&(kind, name.to_owned()));
    apply.changes.objects.extend(removed.map(|file| change_of(&file, true)));
    Ok(Answer::Nothing)
}

/// Refuses a spec with a file, a network or a pushed image that does not exist, or with privileges that the cluster does not allow.
pub(super) fn check_admission(apply: &Apply<'_>, spec: &ServiceSpec) -> Result<(), Refusal> {
    if spec.container.is_privileged() && !apply.state.settings().allow_privileged {
        let problem =
            "privileged containers and namespaces of the host need `goatctl cluster settings --allow-privileged`";
        return Err(Refusal::Invalid { field: "privileged".into(), problem: problem.into() });
    }
    super::networks::check_admission(apply.state, &[spec])?;
    super::routes::check_admission(apply.state, &[spec])?;
    super::images::check_admission(apply.state, spec)?;
    let missing = spec
        .files
        .iter()
        .find(|file| file.kind == FileKind::TlsKey || apply.state.file(file.kind, &file.name).is_none());
    let Some(file) = missing else { return Ok(()) };
    let (kind, name) = (file.kind, &file.name);
    let problem = format!("there is no {kind} named {name}; create it with `goatctl {kind} create {name} FILE`");
    Err(Refusal::Invalid { field: "files".into(), problem })
}

/// Whether a secret or config of a revision is gone, so that an automatic rollback must not restore it.
pub(super) fn lacks_files(state: &State, service: ServiceId, revision: &Revision) -> bool {
    let mut files = state.spec(service, revision.spec_version).into_iter().flat_map(|spec| &spec.files);
    state.format() >= SAFETY_FORMAT && files.any(|file| state.file(file.kind, &file.name).is_none())
}
