//! The table of [certificates](crate::model::certificate).

use crate::model::certificate::{
    ACCOUNT_KEY, Certificate, CertificateChange, IssuedCertificate, MAX_CERTIFICATES, certificate_key, order_key,
};
use crate::model::validate::routes::is_host;
use crate::model::{FileKind, StoredFile, Version};
use crate::state::apply::{Apply, ApplyResult, check_version};
use crate::state::command::{Answer, Refusal};
use crate::state::keys::Key;
use crate::state::{State, files};

impl State {
    /// Returns the certificates and their orders, ordered by name.
    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.certificates.values()
    }

    pub fn certificate(&self, name: &str) -> Option<&Certificate> {
        self.certificates.get(name)
    }
}

pub(in crate::state) fn change_certificates(apply: &mut Apply<'_>, change: &CertificateChange) -> ApplyResult {
    match change {
        CertificateChange::SetAccountKey { key } => {
            if apply.state.file(FileKind::TlsKey, ACCOUNT_KEY).is_none() {
                files::put_tls_key(apply, ACCOUNT_KEY, key)?;
            }
        }
        CertificateChange::Upload { name, issued, key } => set_issued(apply, row(apply, name, None)?, issued, key)?,
        CertificateChange::CompleteOrder { host, seen_version, issued, key } => {
            set_issued(apply, row(apply, host, Some(*seen_version))?, issued, key)?;
        }
        CertificateChange::BeginOrder { host, seen_version, order, key } => {
            let mut row = row(apply, host, Some(*seen_version))?;
            files::put_tls_key(apply, &order_key(host), key)?;
            row.failure.iter_mut().for_each(|failure| failure.retry_at_ms = 0);
            put(apply, Certificate { order: Some(order.clone()), ..row });
        }
        CertificateChange::Fail { host, seen_version, failure, is_order_void } => {
            let mut row = row(apply, host, Some(*seen_version))?;
            if *is_order_void {
                row.order = None;
                files::delete_tls_key(apply, &order_key(host));
            }
            put(apply, Certificate { failure: Some(failure.clone()), ..row });
        }
        CertificateChange::Retry { host } => {
            let mut row = existing_row(apply, host, None)?;
            if let Some(failure) = &mut row.failure {
                failure.retry_at_ms = 0;
                put(apply, row);
            }
        }
        CertificateChange::Remove { name, seen_version } => {
            existing_row(apply, name, *seen_version)?;
            files::delete_tls_key(apply, &order_key(name));
            files::delete_tls_key(apply, &certificate_key(name));
            apply.delete(Key::Certificate(name));
            apply.state.certificates.remove(name);
        }
    }
    Ok(Answer::Nothing)
}

/// Without ACME, no key of an account stays that a user could not remove.
pub(in crate::state) fn drop_unused_account(apply: &mut Apply<'_>) {
    if !apply.state.route_settings().acme.is_enabled() {
        files::delete_tls_key(apply, ACCOUNT_KEY);
    }
}

fn existing_row(apply: &Apply<'_>, name: &str, seen: Option<Version>) -> Result<Certificate, Refusal> {
    if apply.state.certificate(name).is_none() {
        let what = format!("there is no certificate or order named {name:.80}; see `goatctl route certificate ls`");
        return Err(Refusal::Impossible { what });
    }
    row(apply, name, seen)
}

/// Returns a copy of a row, or a new one.
fn row(apply: &Apply<'_>, name: &str, seen: Option<Version>) -> Result<Certificate, Refusal> {
    let stored = apply.state.certificate(name);
    if !is_host(name.strip_prefix("*.").unwrap_or(name)) {
        return Err(Refusal::Invalid { field: "name".into(), problem: format!("\"{name:.80}\" is not a host") });
    }
    if stored.is_none() && apply.state.certificates.len() >= MAX_CERTIFICATES {
        let what =
            format!("there can be {MAX_CERTIFICATES} certificates; remove some with `goatctl route certificate rm`");
        return Err(Refusal::Impossible { what });
    }
    let row = stored.cloned().unwrap_or_else(|| Certificate { name: name.to_owned(), ..Certificate::default() });
    check_version(seen.unwrap_or(row.version), row.version)?;
    Ok(row)
}

fn set_issued(
    apply: &mut Apply<'_>,
    row: Certificate,
    issued: &IssuedCertificate,
    key: &StoredFile,
) -> Result<(), Refusal> {
    files::put_tls_key(apply, &certificate_key(&row.name), key)?;
    files::delete_tls_key(apply, &order_key(&row.name));
    put(apply, Certificate { issued: Some(issued.clone()), order: None, failure: None, ..row });
    Ok(())
}

fn put(apply: &mut Apply<'_>, row: Certificate) {
    let row = Certificate { changed_at_ms: apply.now_ms, version: apply.version, ..row };
    apply.write(Key::Certificate(&row.name), &row);
    apply.state.certificates.insert(row.name.clone(), row);
}
