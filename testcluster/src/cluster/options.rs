//! The options of a cluster, and their validation on this machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::daemons::{self, DaemonOptions};
use super::disk_images::FileSystem;
use super::layout::{MAX_MANAGERS, MAX_WORKERS, RuntimeKind};
use super::runtime::docker_socket;
use crate::Error;

/// The options of a cluster.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The cluster's directory. Files of an earlier cluster are deleted.
    pub dir: PathBuf,
    pub managers: u8,
    /// Number of managers that do not run until they join.
    pub spares: u8,
    pub workers: u8,
    pub runtime: RuntimeKind,
    /// The directory of goat-manager and goat-worker.
    pub binaries: PathBuf,
    pub front: Option<std::net::SocketAddr>,
    /// Additional command-line options for every manager.
    pub manager_args: Vec<String>,
    /// Additional environment variables, by name of the member.
    pub env: BTreeMap<String, Vec<(String, String)>>,
    /// CPU that each worker advertises.
    pub cpu_millis: u64,
    pub log_level: String,
    /// The OTLP collector for traces.
    pub otlp_endpoint: Option<String>,
    /// Members are reached directly, without proxies, so that links cannot be cut. For benchmarks.
    pub is_direct: bool,
    /// Puts each manager's data on a separate in-memory file system of this size. Requires root.
    pub manager_disk_mib: Option<u32>,
    /// The same for each worker's data. Requires root.
    pub worker_disk_mib: Option<u32>,
    /// Puts each manager's data on a separate file system in a file, for which a power loss can be simulated. Requires
    /// root.
    pub manager_image: Option<FileSystem>,
    /// The Unix socket of the Docker daemon that workers without their own daemon use.
    pub docker_host: Option<PathBuf>,
    /// Starts a separate Docker daemon for each worker. Requires root.
    pub daemons: Option<DaemonOptions>,
    /// Managers load a library that can slow down their disks.
    pub slow_disks: bool,
    /// Managers save a snapshot every second into the cluster's directory.
    pub is_backed_up: bool,
    /// Task limit of each worker; `None` for the worker's default.
    pub max_tasks: Option<u32>,
}

impl Options {
    pub fn env_of(&self, name: &str) -> &[(String, String)] {
        self.env.get(name).map_or(&[], Vec::as_slice)
    }

    /// The directory of this program, which also contains the others.
    pub fn binaries() -> Result<PathBuf, Error> {
        let own = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
        let dir = own.parent().unwrap_or(Path::new("/"));
        // Tests run from target/debug/build/PACKAGE/HASH/out.
        let build = dir.ancestors().nth(3).filter(|build| build.ends_with("build") && dir.ends_with("out"));
        Ok(build.and_then(Path::parent).unwrap_or(dir).to_owned())
    }

    /// Options for three managers and three workers, without the load balancer for echo.
    pub fn new(dir: PathBuf, runtime: RuntimeKind) -> Result<Self, Error> {
        Ok(Self {
            dir,
            managers: 3,
            workers: 3,
            runtime,
            binaries: Self::binaries()?,
            cpu_millis: 16_000,
            log_level: "info".into(),
            docker_host: if runtime == RuntimeKind::Docker { Some(docker_socket()?) } else { None },
            ..Self::default()
        })
    }
}

/// Validates the options before anything is started.
pub fn check(options: &Options) -> Result<(), Error> {
    if options.managers == 0 || options.managers.saturating_add(options.spares) > MAX_MANAGERS {
        return Err(Error::usage(format!(
            "--managers: must be 1 to {MAX_MANAGERS} including spare managers, preferably an odd number"
        )));
    }
    if options.workers > MAX_WORKERS {
        return Err(Error::usage(format!("--workers: must be at most {MAX_WORKERS}")));
    }
    if let (Some(_), Some(missing)) = (options.daemons, daemons::missing_requirement()) {
        return Err(Error::failed(format!("--daemons requires {missing}")));
    }
    if options.daemons.is_some() && options.runtime != RuntimeKind::Docker {
        return Err(Error::usage("--daemons cannot be used with --runtime process"));
    }
    for name in ["goat-manager", "goat-worker"] {
        let path = options.binaries.join(name);
        if !path.is_file() {
            return Err(Error::failed(format!("{} is missing; build it with `cargo build -p {name}`", path.display())));
        }
    }
    Ok(())
}
