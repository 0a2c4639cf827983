//! `context export-docker`: lets Docker's clients use the Docker Engine API of a manager. Contacts no manager.
//!
//! The format of Docker's contexts is not documented, so that the `docker` command writes them.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::Command;

use goat_system::atomic_file::{self, Durability};
use goat_tls::Credentials;
use serde_json::Value;

use crate::cli::ExportDockerArgs;
use crate::context::{Globals, ResolvedTarget, resolve};
use crate::exit::Failure;
use crate::output::Output;

/// Docker's port for TLS.
const DEFAULT_PORT: u16 = 2376;

pub fn export(args: ExportDockerArgs, globals: &Globals, out: &Output) -> Result<(), Failure> {
    let ResolvedTarget { addresses, transport, .. } = resolve(globals)?;
    let credentials = transport.credentials().ok_or_else(|| {
        Failure::usage("a cluster without certificates has no Docker API on the network")
            .with_hint("start a manager with --docker-socket PATH, and use `docker -H unix://PATH`")
    })?;
    let first = addresses.0.first().map(|address| address.uri()).unwrap_or_default();
    let address = args.docker_address.unwrap_or_else(|| format!("{}:{DEFAULT_PORT}", first.host().unwrap_or_default()));
    let host = format!("tcp://{}", address.trim_start_matches("tcp://"));
    if let Some(dir) = &args.dir {
        write_files(&credentials, dir)?;
        let dir = std::path::absolute(dir)?.display().to_string();
        let [host, dir] = [&host, &dir].map(|text| shlex::try_quote(text).unwrap_or_default().into_owned());
        out.line(format_args!("export DOCKER_HOST={host} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={dir}"))?;
    }
    let Some(name) = args.name else { return Ok(()) };
    // Docker copies the files.
    let dir = tempfile::tempdir()?;
    write_files(&credentials, dir.path())?;
    save_context(&name, &host, dir.path())?;
    out.line(format_args!("{name}  saved for {host}; try `docker --context {name} node ls`"))
}

fn write_files(credentials: &Credentials, dir: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::failed(format!("cannot write to {}: {error}", dir.display()));
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    let write =
        |(name, text): (&str, String)| atomic_file::replace(&dir.join(name), text.as_bytes(), Durability::Machine);
    credentials.docker_files().into_iter().try_for_each(write).map_err(failed)
}

/// Creates a context, or replaces one that an earlier export has created.
fn save_context(name: &str, host: &str, dir: &Path) -> Result<(), Failure> {
    const DESCRIPTION: &str = "GOAT cluster";
    let docker = |args: &[&str]| {
        Command::new("docker").arg("context").args(args).args(["--", name]).current_dir(dir).output().map_err(|error| {
            Failure::failed(format!("cannot run docker: {error}"))
                .with_hint("install it, or use --dir for other clients")
        })
    };
    let existing: Value = serde_json::from_slice(&docker(&["inspect"])?.stdout).unwrap_or_default();
    let verb = if existing[0]["Metadata"]["Description"] == DESCRIPTION { "update" } else { "create" };
    let endpoint = format!("host={host},ca=ca.pem,cert=cert.pem,key=key.pem");
    let output = docker(&[verb, "--description", DESCRIPTION, "--docker", &endpoint])?;
    match output.status.success() {
        true => Ok(()),
        false => {
            Err(Failure::failed(format!("docker context {verb}: {}", String::from_utf8_lossy(&output.stderr).trim())))
        }
    }
}
