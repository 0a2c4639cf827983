//! Determines the cluster and the credentials: from options and environment variables, or from a saved context.
//!
//! | file in `~/.config/goat` (or `$GOAT_CONFIG_DIR`) | contents |
//! | --- | --- |
//! | `contexts.toml` | name, addresses and credentials file of each cluster, and the current context |
//! | `NAME.pem` | credentials (mode 0600) |
//!
//! Global options: which managers to contact, with which credentials, and the output format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use goat_system::atomic_file::{self, Durability};
use goat_tls::Transport;
use serde::{Deserialize, Serialize};

use crate::client::address::Addresses;
use crate::client::credentials::load_credentials;
use crate::exit::Failure;
use crate::output::Format;
use crate::values;

const FILE: &str = "contexts.toml";

/// A saved cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedContext {
    /// HOST:PORT of the managers.
    pub addresses: Vec<String>,
    /// Credentials file; `None` if the cluster is not encrypted.
    pub credentials: Option<PathBuf>,
}

/// The contents of `contexts.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Contexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, SavedContext>,
}

/// How to reach a cluster: addresses and transport security.
#[derive(Debug)]
pub struct ResolvedTarget {
    pub addresses: Addresses,
    pub transport: Transport,
    /// File that the credentials were read from; `None` without encryption.
    pub credentials: Option<PathBuf>,
}

/// The directory of the saved contexts.
pub fn config_dir() -> Result<PathBuf, Failure> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    set("GOAT_CONFIG_DIR")
        .or_else(|| set("XDG_CONFIG_HOME").map(|dir| dir.join("goat")))
        .or_else(|| set("HOME").map(|dir| dir.join(".config").join("goat")))
        .ok_or_else(|| Failure::usage("no home directory found to save contexts in; set GOAT_CONFIG_DIR"))
}

impl Contexts {
    /// Reads the file; returns an empty list if it does not exist.
    pub fn read(dir: &Path) -> Result<Self, Failure> {
        let path = dir.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(Failure::failed(format!("cannot read {}: {error}", path.display()))),
        };
        toml::from_str(&text).map_err(|error| {
            Failure::usage(format!("{}: {error}", path.display())).with_hint("correct the file or delete it")
        })
    }

    pub fn write(&self, dir: &Path) -> Result<(), Failure> {
        let path = dir.join(FILE);
        let failed = |error: std::io::Error| Failure::failed(format!("cannot write {}: {error}", path.display()));
        std::fs::create_dir_all(dir).map_err(failed)?;
        let text = toml::to_string(self).map_err(|error| Failure::failed(error.to_string()))?;
        atomic_file::replace(&path, text.as_bytes(), Durability::Machine).map_err(failed)
    }

    /// Returns a context by name. The error lists the existing ones.
    pub fn find(&self, name: &str) -> Result<&SavedContext, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<_> = self.contexts.keys().map(String::as_str).collect();
            let hint = match known.is_empty() {
                true => "none exist yet; create one with `goatctl context add`".to_owned(),
                false => format!("existing contexts: {}", known.join(", ")),
            };
            Failure::usage(format!("no context {name:?}")).with_hint(hint)
        })
    }
}

/// Resolves the target cluster. Options and environment variables take precedence over the selected context, which
/// takes precedence over the current one.
pub fn resolve(globals: &Globals) -> Result<ResolvedTarget, Failure> {
    let has_explicit_credentials = globals.plaintext || globals.credentials.is_some();
    let saved = match (&globals.context, has_explicit_credentials) {
        (Some(name), _) => Some(Contexts::read(&config_dir()?)?.find(name)?.clone()),
        (None, true) => None,
        (None, false) => {
            let contexts = Contexts::read(&config_dir()?)?;
            contexts.current.as_deref().map(|name| contexts.find(name).cloned()).transpose()?
        }
    };
    let addresses = match (&globals.address, &saved) {
        (Some(addresses), _) => addresses.clone(),
        (None, Some(saved)) => parse(&saved.addresses.join(","))?,
        (None, None) => parse("")?,
    };
    let credentials =
        globals.credentials.clone().or_else(|| saved.as_ref().and_then(|saved| saved.credentials.clone()));
    let is_plaintext =
        globals.plaintext || (globals.credentials.is_none() && saved.is_some_and(|saved| saved.credentials.is_none()));
    let transport = match (&credentials, is_plaintext) {
        (_, true) => {
            refuse_remote(&addresses)?;
            Transport::plaintext()
        }
        (Some(path), false) => {
            Transport::new(load_credentials(path)?).map_err(|error| Failure::usage(error.to_string()))?
        }
        (None, false) => return Err(no_credentials()),
    };
    Ok(ResolvedTarget { addresses, transport, credentials: credentials.filter(|_| !is_plaintext) })
}

fn parse(text: &str) -> Result<Addresses, Failure> {
    text.parse().map_err(Failure::usage)
}

fn no_credentials() -> Failure {
    Failure::usage("no credentials given").with_hint(
        "use --credentials FILE (or GOAT_CREDENTIALS) with the file that `goat-manager init` has written, or save it with \
         `goatctl context add`; for a cluster that was created with --plaintext, use --plaintext",
    )
}

/// Refuses addresses of other machines, since unencrypted connections are only safe on the loopback interface.
fn refuse_remote(addresses: &Addresses) -> Result<(), Failure> {
    match addresses.0.iter().find(|address| !address.is_loopback()) {
        Some(address) => Err(Failure::usage(format!(
            "--plaintext only works on this machine, but {address} is not a loopback address"
        ))),
        None => Ok(()),
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    /// Managers to contact, tried in turn: HOST[:PORT],... [default: from the context; 127.0.0.1:7700 if there is none,
    /// or with --credentials or --plaintext but no --context]
    #[arg(short = 'H', long, global = true, env = "GOAT_ADDR")]
    pub address: Option<Addresses>,
    /// Credentials file, as written by `goat-manager init` or `cluster issue-client` [default: from the context]
    #[arg(long, global = true, env = "GOAT_CREDENTIALS", value_name = "FILE")]
    pub credentials: Option<PathBuf>,
    /// Saved context to use [default: the current one, see `context use`]
    #[arg(long = "context", global = true, env = "GOAT_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Connect without encryption, to managers on this machine only
    #[arg(long, global = true, env = "GOAT_PLAINTEXT", conflicts_with = "credentials")]
    pub plaintext: bool,
    /// Maximum duration of a request, including retries with other managers
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = values::timeout)]
    pub timeout: Duration,
    /// OTLP collector that receives a trace of this command, as in http://127.0.0.1:4317
    #[arg(long, global = true, env = "GOAT_OTLP_ENDPOINT", value_name = "URL")]
    pub otlp_endpoint: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "table")]
    pub output: Format,
}
