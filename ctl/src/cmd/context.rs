//! `context`: manages saved clusters. Only `renew` contacts a manager.

use std::path::{Path, PathBuf};

use goat_proto::v1::RenewRequest;
use goat_tls::Credentials;
use goat_tls::credentials::CertificateRequest;
use serde_json::json;

use crate::cli::ContextCommand;
use crate::client::credentials::load_credentials;
use crate::client::{IdentityClient, expiry};
use crate::command_context::CommandContext;
use crate::context::{self, Contexts, Globals, SavedContext};
use crate::exit::{Failure, print_stderr};
use crate::output::{Output, local_time, rfc3339};

pub fn run(command: ContextCommand, globals: Globals, out: &Output) -> Result<(), Failure> {
    let dir = context::config_dir()?;
    let mut contexts = Contexts::read(&dir)?;
    match command {
        ContextCommand::Add { name, file } => {
            let saved = save_context(&dir, &name, file, globals)?;
            contexts.contexts.insert(name.clone(), saved);
            contexts.current = Some(name.clone());
            contexts.write(&dir)?;
            out.line(format_args!("{name}  saved and selected"))
        }
        ContextCommand::Use { name } => {
            contexts.find(&name)?;
            contexts.current = Some(name.clone());
            contexts.write(&dir)?;
            out.line(format_args!("{name}  selected"))
        }
        ContextCommand::Rm { name } => {
            let saved = contexts.find(&name)?.clone();
            contexts.contexts.remove(&name);
            contexts.current = contexts.current.filter(|current| *current != name);
            contexts.write(&dir)?;
            if let Some(path) = saved.credentials.filter(|path| path.starts_with(&dir)) {
                let _ = std::fs::remove_file(path);
            }
            out.line(format_args!("{name}  deleted"))
        }
        ContextCommand::Ls => list(&contexts, out),
        ContextCommand::Renew | ContextCommand::ExportDocker(_) | ContextCommand::ServeDocker { .. } => {
            Err(Failure::failed("this needs the current credentials"))
        }
    }
}

/// Saves a context with a copy of the credentials, since the original file may be on a removable medium.
fn save_context(dir: &Path, name: &str, file: Option<PathBuf>, globals: Globals) -> Result<SavedContext, Failure> {
    check_name(name)?;
    let credentials = match (file.or(globals.credentials), globals.plaintext) {
        (Some(file), false) => Some(save_credentials(dir, name, &load_credentials(&file)?)?),
        (None, true) => None,
        _ => return Err(Failure::usage("either a credentials file or --plaintext is required")),
    };
    let addresses = globals.address.map_or_else(|| "".parse().map_err(Failure::usage), Ok)?;
    Ok(SavedContext { addresses: addresses.0.iter().map(ToString::to_string).collect(), credentials })
}

/// Writes the credentials of a context, and returns their file.
pub fn save_credentials(dir: &Path, name: &str, credentials: &Credentials) -> Result<PathBuf, Failure> {
    let file = dir.join(format!("{name}.pem"));
    std::fs::create_dir_all(dir)
        .map_err(|error| Failure::failed(format!("cannot create {}: {error}", dir.display())))?;
    credentials.save(&file).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(file)
}

pub fn check_name(name: &str) -> Result<(), Failure> {
    let is_fine = !name.is_empty()
        && name.len() <= 64
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_fine {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "invalid context name {name:?}: use up to 64 letters, digits, '-', '_' and '.', not starting with '.'"
    )))
}

fn list(contexts: &Contexts, out: &Output) -> Result<(), Failure> {
    let is_current = |name: &String| contexts.current.as_ref() == Some(name);
    if out.is_json() {
        let rows = contexts.contexts.iter().map(|(name, saved)| {
            json!({
                "name": name, "current": is_current(name), "addresses": saved.addresses,
                "credentials": saved.credentials, "expires_at": expires_s(saved).and_then(|at_s| rfc3339(at_s * 1_000)),
            })
        });
        return out.json(&rows.collect::<Vec<_>>());
    }
    let row = |(name, saved): (&String, &SavedContext)| {
        let file = saved.credentials.as_ref().map_or_else(|| "(plaintext)".into(), |path| path.display().to_string());
        let expires = expires_s(saved).map_or_else(|| "-".into(), |at_s| local_time(at_s * 1_000));
        let current = if is_current(name) { "*".into() } else { String::new() };
        vec![name.clone(), current, saved.addresses.join(","), expires, file]
    };
    out.table(
        &["NAME", "CURRENT", "ADDRESSES", "EXPIRES", "CREDENTIALS"],
        contexts.contexts.iter().map(row).collect(),
    )?;
    for path in contexts.contexts.values().filter_map(|saved| saved.credentials.as_ref()) {
        let warning = load_credentials(path)
            .ok()
            .filter(|own| !own.has_fixed_term())
            .and_then(|own| expiry::warning(own.validity().1, &path.display().to_string()));
        warning.iter().for_each(|warning| print_stderr(warning));
    }
    Ok(())
}

/// When the context's certificate expires (Unix seconds); `None` without encryption, or if the file cannot be read.
fn expires_s(saved: &SavedContext) -> Option<u64> {
    Some(load_credentials(saved.credentials.as_ref()?).ok()?.validity().1)
}

/// Renews the certificate in the credentials file.
pub async fn renew(context: &CommandContext, file: Option<PathBuf>) -> Result<(), Failure> {
    let Some(file) = file else {
        return Err(Failure::usage("a connection with --plaintext has no certificate to renew"));
    };
    let until = renew_certificate(context, &file).await?;
    context.out.line(format_args!("{}  renewed, valid until {}", file.display(), local_time(until * 1_000)))
}

/// Stores a renewed certificate in `file`. Returns when it expires (Unix seconds).
pub async fn renew_certificate(context: &CommandContext, file: &Path) -> Result<u64, Failure> {
    let failed = |error: goat_tls::Error| Failure::failed(error.to_string());
    let own = CertificateRequest::new().map_err(failed)?;
    let request = RenewRequest { certificate_request: own.as_bytes().to_vec().into() };
    let reply = context.client.unary(request, IdentityClient::renew).await?;
    let credentials = own.into_credentials(&reply.certificate, &reply.authorities).map_err(failed)?;
    credentials.save(file).map_err(failed)?;
    Ok(credentials.validity().1)
}
