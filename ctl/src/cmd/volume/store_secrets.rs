//! The secrets with which backups open their store.

use goat_core::model::{FileKind, ServiceSpec};
use goat_proto::v1::BackupSettings;

use crate::cmd::file;
use crate::exit::print_stderr;

pub fn secrets_of(settings: &BackupSettings) -> impl Iterator<Item = &String> {
    let names = settings.store.iter().flat_map(|store| [&store.password_secret, &store.credentials_secret]);
    names.filter(|name| !name.is_empty())
}

/// A changed secret of a stack gets another name. The project then lacks the password that opens the store.
pub fn warn_if_superseded<'a>(specs: impl Iterator<Item = &'a ServiceSpec>, volume: &str, settings: &BackupSettings) {
    let files = specs.flat_map(|spec| &spec.files).filter(|it| it.kind == FileKind::Secret);
    let used: Vec<&String> = files.map(|it| &it.name).collect();
    for secret in secrets_of(settings) {
        let numbered = secret.rsplit_once(".v").and_then(|(base, _)| Some((base, file::version(secret, base)?)));
        let (base, own) = numbered.unwrap_or((secret, 1));
        if let Some(later) = used.iter().find(|name| file::version(name, base).is_some_and(|version| version > own)) {
            let content = if own == 1 { "the first" } else { "an earlier" };
            print_stderr(&format!(
                "warning: the backups of {volume}: they keep {content} content of the secret {secret}; the new one is {later}"
            ));
        }
    }
}
