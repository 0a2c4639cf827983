//! The command lines of managers and workers, which are all that testcluster knows about these programs.
//!
//! Runs goatctl for a test cluster, as its user would.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use super::layout::{Layout, Member};
use super::{daemons, programs};
use crate::Error;
use crate::cluster::Options;

/// Timeout of a command that exits by itself.
const GOATCTL_TIMEOUT: Duration = Duration::from_secs(60);

/// The port of each manager's Docker Engine API. It bypasses the proxy. A Docker daemon may use 2376 on all addresses.
const DOCKER_PORT: u16 = 7776;

/// The command that initializes a cluster in the first manager's directory.
pub fn init(layout: &Layout, binaries: &Path, member: Member) -> (PathBuf, Vec<String>) {
    let mut args = vec!["init".to_owned()];
    args.extend(identity_args(layout, member));
    args.extend(["--client".to_owned(), layout.credentials().display().to_string()]);
    (binaries.join("goat-manager"), args)
}

/// The command that restores the cluster from a snapshot file in that manager's directory.
pub fn restore(layout: &Layout, binaries: &Path, member: Member, file: &Path) -> (PathBuf, Vec<String>) {
    let (program, mut args) = init(layout, binaries, member);
    args.extend(["--from-snapshot".to_owned(), file.display().to_string()]);
    (program, args)
}

/// The command that joins another member.
pub fn join(layout: &Layout, binaries: &Path, member: Member) -> (PathBuf, Vec<String>) {
    let mut args = vec!["join".to_owned(), "--bind-source".to_owned(), layout.member_ip(member).to_string()];
    let program = match member {
        Member::Manager(_) => {
            args.extend(identity_args(layout, member));
            "goat-manager"
        }
        Member::Worker(_) => {
            args.extend(["--data-dir".to_owned(), layout.data_dir(member).display().to_string()]);
            "goat-worker"
        }
    };
    let own = layout.advertised(member).to_string();
    args.extend(layout.addresses().into_iter().filter(|address| *address != own));
    (binaries.join(program), args)
}

/// The command that turns that manager into a cluster with a single manager.
pub fn recover(layout: &Layout, binaries: &Path, member: Member) -> (PathBuf, Vec<String>) {
    let dir = layout.data_dir(member).display().to_string();
    let args = ["recover", "--force-new-cluster", "--yes", "--data-dir", &dir].map(str::to_owned);
    (binaries.join("goat-manager"), args.into())
}

fn identity_args(layout: &Layout, member: Member) -> Vec<String> {
    let options = [
        ("--name", member.name()),
        ("--data-dir", layout.data_dir(member).display().to_string()),
        ("--advertise", layout.advertised(member).to_string()),
    ];
    options.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
}

/// How a member is started.
#[derive(Debug, Clone, Copy)]
pub struct Launch<'a> {
    /// The directory of its program.
    pub binaries: &'a Path,
    /// Whether a worker is started at its second address.
    pub is_moved: bool,
}

/// The program of a member and its arguments.
pub fn command(layout: &Layout, options: &Options, launch: Launch<'_>, member: Member) -> (PathBuf, Vec<String>) {
    let Launch { binaries, is_moved } = launch;
    let (ip, listen, advertised) = match member {
        Member::Worker(n) if is_moved => (layout.second_ip(n), layout.second_address(n), layout.second_address(n)),
        _ => (layout.member_ip(member), layout.listen(member), layout.advertised(member)),
    };
    let ip = ip.to_string();
    let data_dir = layout.data_dir(member).display().to_string();
    let mut args = vec!["run".to_owned()];
    let mut add = |name: &str, value: String| args.extend([format!("--{name}"), value]);
    add("data-dir", data_dir);
    add("bind-source", ip.clone());
    add("log-level", options.log_level.clone());
    add("listen", listen.to_string());
    add("http-listen", layout.http(member).to_string());
    if let Some(endpoint) = &options.otlp_endpoint {
        add("otlp-endpoint", endpoint.clone());
    }
    match member {
        Member::Manager(_) => {
            args.extend(manager_args(layout, options, member));
            (binaries.join("goat-manager"), args)
        }
        Member::Worker(n) => {
            add("name", member.name());
            add("advertise", advertised.to_string());
            add("address", ip);
            // Workers learn the addresses of spare managers when those have joined.
            let managers = layout.first_managers().map(|member| layout.advertised(member).to_string());
            add("managers", managers.collect::<Vec<_>>().join(","));
            add("runtimes", layout.runtime.as_str().to_owned());
            add("cpu-millis", options.cpu_millis.to_string());
            add("memory", "8GiB".to_owned());
            options.max_tasks.into_iter().for_each(|max_tasks| add("max-tasks", max_tasks.to_string()));
            args.extend(docker_args(layout, n));
            (binaries.join("goat-worker"), args)
        }
    }
}

/// The options for a worker's Docker daemon, and for the address of that daemon's namespace.
fn docker_args(layout: &Layout, n: u8) -> Vec<String> {
    let socket = layout.docker_socket(Member::Worker(n)).map(|socket| ("--docker-host", socket.display().to_string()));
    let tunnel = layout.has_daemons.then(|| ("--labels", format!("network.address={}", daemons::address(n))));
    socket.into_iter().chain(tunnel).flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
}

fn manager_args(layout: &Layout, options: &Options, member: Member) -> Vec<String> {
    let socket = layout.dir.join(format!("{}.sock", member.name())).display().to_string();
    let mut args = vec!["--docker-listen".into(), docker_address(layout, member), "--docker-socket".into(), socket];
    if options.is_backed_up {
        let dir = layout.backups().display().to_string();
        args.extend(["--backup-dir", &dir, "--backup-every", "1s", "--backup-keep", "5"].map(str::to_owned));
    }
    args.extend(options.manager_args.iter().cloned());
    args
}

fn docker_address(layout: &Layout, manager: Member) -> String {
    format!("{}:{DOCKER_PORT}", layout.member_ip(manager))
}

/// Returns the shell command that points Docker's clients at a manager. Writes their credentials to the cluster's directory.
pub async fn docker_environment(layout: &Layout, name: &str) -> Result<String, Error> {
    let manager @ Member::Manager(_) = layout.find(name)? else {
        return Err(Error::usage(format!("{name} is a worker; only managers serve the Docker API")));
    };
    let (address, dir) = (docker_address(layout, manager), layout.dir.join("docker").display().to_string());
    goatctl(layout, &["context", "export-docker", "--docker-address", &address, "--dir", &dir]).await
}

/// Returns a goatctl command with the cluster's addresses and credentials. The process is killed when its handle is
/// dropped.
pub fn goatctl_command(layout: &Layout) -> Result<Command, Error> {
    let mut command = Command::new(Options::binaries()?.join("goatctl"));
    command.env("GOAT_ADDR", layout.addresses().join(",")).env("GOAT_CREDENTIALS", layout.credentials());
    command.kill_on_drop(true);
    Ok(command)
}

/// Runs goatctl and returns its output, or an error if it fails.
pub async fn goatctl(layout: &Layout, args: &[&str]) -> Result<String, Error> {
    let output = tokio::time::timeout(GOATCTL_TIMEOUT, goatctl_command(layout)?.args(args).output())
        .await
        .map_err(|_| Error::failed(format!("goatctl {} timed out", args.join(" "))))?
        .map_err(|source| Error::Io { what: "cannot start goatctl".into(), source })?;
    programs::stdout_of(&format!("goatctl {}", args.join(" ")), &output)
}
