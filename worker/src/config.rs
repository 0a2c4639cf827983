//! The options: from a TOML file, the environment and flags, in increasing order of precedence.

mod checks;
pub mod man;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use conflate::Merge;
use goat_core::model::{Driver, validate};
use goat_system::config_file;
use serde::Deserialize;

use crate::persistence::identity;

pub use goat_observe::LogFormat;
pub use values::{Bytes, DurationOrNever, DurationValue, Labels, RuntimeName};

const PRUNE_IMAGES_AFTER: Duration = Duration::from_secs(30 * 60);
const RUNTIME_DOWN_AFTER: Duration = Duration::from_secs(60);

/// Why the options are invalid.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] config_file::Error),
    #[error("{key} is missing: set it in the config file, with --{flag} or with \
     {env}", flag = .key.replace('_', "-"), env = format!("GOAT_WORKER_{}", .key.to_uppercase()))]
    Missing { key: &'static str },
    #[error("{key}: {problem}")]
    Invalid { key: &'static str, problem: String },
}

/// Every option can be set in the file, in the environment (`GOAT_WORKER_` and the key in capitals) or with a flag.
#[derive(Debug, Clone, Default, Args, Deserialize, Merge)]
#[merge(strategy = conflate::option::overwrite_none)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// This worker's name, unique in the cluster [default: the host's name]
    #[arg(long, env = "GOAT_WORKER_NAME")]
    pub name: Option<String>,
    /// Managers to connect to; one is enough, it names the others [default: the managers known from joining]
    #[arg(long, env = "GOAT_WORKER_MANAGERS", value_name = "HOST:PORT", value_delimiter = ',')]
    pub managers: Option<Vec<String>>,
    /// IP address that published ports bind to and are reached at [default: 127.0.0.1]
    #[arg(long, env = "GOAT_WORKER_ADDRESS", value_name = "IP")]
    pub address: Option<IpAddr>,
    /// IP address that host ports bind to instead of `address`; 0.0.0.0 for all, as in Docker [default: the address]
    #[arg(long, env = "GOAT_WORKER_PUBLISH_ADDRESS", value_name = "IP")]
    pub publish_address: Option<IpAddr>,
    /// Address on which this agent answers pings of managers and other workers [default: port 7701 of the address]
    #[arg(long, env = "GOAT_WORKER_LISTEN", value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// Address of /healthz, /readyz and /metrics over plain HTTP; they contain no secrets [default: none]
    #[arg(long, env = "GOAT_WORKER_HTTP_LISTEN", value_name = "IP:PORT")]
    pub http_listen: Option<SocketAddr>,
    /// Address at which others reach `listen`, if it is another one
    #[arg(long, env = "GOAT_WORKER_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// The cluster was created without encryption and certificates; only allowed on the loopback interface
    #[arg(long, env = "GOAT_WORKER_PLAINTEXT")]
    #[merge(strategy = conflate::bool::overwrite_false)]
    pub plaintext: bool,
    /// Local source address of connections to managers
    #[arg(long, env = "GOAT_WORKER_BIND_SOURCE", value_name = "IP")]
    pub bind_source: Option<IpAddr>,
    /// Directory for this worker's identity and the journal of its tasks; must not be shared with another worker
    #[arg(long, env = "GOAT_WORKER_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Labels that constraints of services match
    #[arg(long, env = "GOAT_WORKER_LABELS", value_name = "KEY=VALUE,...")]
    pub labels: Option<Labels>,
    /// Runtimes to enable; `process` provides no isolation and is disabled by default [default: docker]
    #[arg(long, env = "GOAT_WORKER_RUNTIMES", value_delimiter = ',')]
    pub runtimes: Option<Vec<RuntimeName>>,
    /// Docker's socket [default: /var/run/docker.sock]
    #[arg(long, env = "GOAT_WORKER_DOCKER_HOST", value_name = "PATH")]
    pub docker_host: Option<String>,
    /// Docker configuration with the credentials for registries, as written by `docker login` [default:
    /// .docker/config.json in the home directory]
    #[arg(long, env = "GOAT_WORKER_DOCKER_CONFIG", value_name = "FILE")]
    pub docker_config: Option<PathBuf>,
    /// Data directory of containerd, whose disk is measured if Docker keeps its images there [default:
    /// /var/lib/containerd]
    #[arg(long, env = "GOAT_WORKER_CONTAINERD_ROOT", value_name = "DIR")]
    pub containerd_root: Option<PathBuf>,
    /// CPU to offer, in thousandths of a CPU [default: the machine's]
    #[arg(long, env = "GOAT_WORKER_CPU_MILLIS", value_name = "N")]
    pub cpu_millis: Option<u64>,
    /// Memory to offer, as in 8GiB [default: the machine's]
    #[arg(long, env = "GOAT_WORKER_MEMORY", value_name = "SIZE")]
    pub memory: Option<Bytes>,
    /// Disk space to offer, as in 100GiB [default: the size of the runtime's file system]
    #[arg(long, env = "GOAT_WORKER_DISK", value_name = "SIZE")]
    pub disk: Option<Bytes>,
    /// CPU reserved for the system, subtracted from the offered CPU [default: 0]
    #[arg(long, env = "GOAT_WORKER_RESERVE_CPU_MILLIS", value_name = "N")]
    pub reserve_cpu_millis: Option<u64>,
    /// Memory reserved for the system, subtracted from the offered memory [default: 0]
    #[arg(long, env = "GOAT_WORKER_RESERVE_MEMORY", value_name = "SIZE")]
    pub reserve_memory: Option<Bytes>,
    /// Disk space reserved for the system, subtracted from the offered disk space [default: 0]
    #[arg(long, env = "GOAT_WORKER_RESERVE_DISK", value_name = "SIZE")]
    pub reserve_disk: Option<Bytes>,
    /// Free disk space below which this worker gets no new tasks [default: 5 % of the file system, at most 1GiB]
    #[arg(long, env = "GOAT_WORKER_DISK_PRESSURE_BELOW", value_name = "SIZE")]
    pub disk_pressure_below: Option<Bytes>,
    /// Remove images that were pulled for tasks after this time without use, as in 30m, or never [default: 30m]
    #[arg(long, env = "GOAT_WORKER_PRUNE_IMAGES_AFTER", value_name = "DURATION")]
    pub prune_images_after: Option<DurationOrNever>,
    /// How long Docker may be down before tasks that have certainly ended count as failed, as in 60s [default: 60s]
    #[arg(long, env = "GOAT_WORKER_RUNTIME_DOWN_AFTER", value_name = "DURATION")]
    pub runtime_down_after: Option<DurationValue>,
    /// Give up the pull of an image after this time without progress [default: 2m]
    #[arg(long, env = "GOAT_WORKER_PULL_STALL_AFTER", value_name = "DURATION")]
    pub pull_stall_after: Option<DurationValue>,
    /// Maximum number of tasks that are started concurrently [default: twice the number of CPUs, at least 4]
    #[arg(long, env = "GOAT_WORKER_MAX_CONCURRENT_STARTS", value_name = "N")]
    pub max_concurrent_starts: Option<usize>,
    /// Maximum number of tasks on this worker [default: 125 per CPU or one per 16MiB of memory, whichever is less]
    #[arg(long, env = "GOAT_WORKER_MAX_TASKS", value_name = "N")]
    pub max_tasks: Option<u32>,
    /// Log level, or directives as in goat_worker=debug,info [default: info]
    #[arg(long, env = "GOAT_WORKER_LOG_LEVEL")]
    pub log_level: Option<String>,
    /// Log format [default: text]
    #[arg(long, env = "GOAT_WORKER_LOG_FORMAT")]
    pub log_format: Option<LogFormat>,
    /// Collector for the traces of traced requests, over OTLP, as in http://127.0.0.1:4317 [default: none]
    #[arg(long, env = "GOAT_WORKER_OTLP_ENDPOINT", value_name = "URL")]
    pub otlp_endpoint: Option<String>,
}

/// The validated configuration of a worker.
#[derive(Debug, Clone)]
pub struct Config {
    pub name: String,
    pub managers: Vec<String>,
    pub address: IpAddr,
    pub publish_address: IpAddr,
    pub listen: SocketAddr,
    pub http_listen: Option<SocketAddr>,
    pub advertise: String,
    pub plaintext: bool,
    pub bind_source: Option<IpAddr>,
    pub data_dir: PathBuf,
    pub labels: BTreeMap<String, String>,
    pub runtimes: Vec<Driver>,
    pub docker_host: String,
    /// `None` if there is neither a configured file nor a home directory.
    pub docker_config: Option<PathBuf>,
    /// `None` uses the default.
    pub containerd_root: Option<PathBuf>,
    pub advertised_resources: AdvertisedResources,
    /// `None` uses the default, which depends on the size of the file system.
    pub disk_pressure_below: Option<u64>,
    /// `None` disables the removal.
    pub prune_images_after: Option<Duration>,
    pub runtime_down_after: Duration,
    pub pull_stall_after: Option<Duration>,
    pub max_concurrent_starts: usize,
    pub log_level: String,
    pub log_format: LogFormat,
    pub otlp_endpoint: Option<String>,
}

/// The default port of agents.
const DEFAULT_PORT: u16 = 7701;

/// The configured resources; `None` means those of the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct AdvertisedResources {
    pub cpu_millis: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
    pub max_tasks: Option<u32>,
    pub reserved: goat_core::model::Resources,
}

impl Options {
    /// Applies defaults and checks everything that does not need the data directory or the network.
    pub fn into_config(self) -> Result<Config, Error> {
        let advertised_resources = self.advertised_resources();
        let name = self.name.or_else(identity::host_name).ok_or(Error::Missing { key: "name" })?;
        validate::validate_name(&name).map_err(|invalid| Error::Invalid { key: "name", problem: invalid.problem })?;
        // A worker that has joined knows its managers.
        let managers = self.managers.unwrap_or_default();
        if self.plaintext && managers.is_empty() {
            return Err(Error::Missing { key: "managers" });
        }
        managers.iter().try_for_each(|address| checks::check_manager(address))?;
        let labels = self.labels.unwrap_or_default().0;
        checks::check_labels(&labels).and_then(|()| checks::check_max_tasks(self.max_tasks))?;
        let address = self.address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let listen = self.listen.unwrap_or(SocketAddr::new(address, DEFAULT_PORT));
        checks::check_plaintext(self.plaintext, listen)?;
        Ok(Config {
            name,
            managers,
            plaintext: self.plaintext,
            address,
            publish_address: self.publish_address.unwrap_or(address),
            advertise: checks::advertised(self.advertise, listen, address)?,
            listen,
            http_listen: self.http_listen,
            bind_source: self.bind_source,
            data_dir: values::absolute(self.data_dir.ok_or(Error::Missing { key: "data_dir" })?)?,
            labels,
            runtimes: checks::runtimes(self.runtimes)?,
            docker_host: checks::docker_socket(self.docker_host)?,
            docker_config: checks::docker_config(self.docker_config),
            containerd_root: self.containerd_root,
            advertised_resources,
            disk_pressure_below: self.disk_pressure_below.map(|bytes| bytes.0),
            prune_images_after: self.prune_images_after.unwrap_or(DurationOrNever(Some(PRUNE_IMAGES_AFTER))).0,
            runtime_down_after: self.runtime_down_after.map_or(RUNTIME_DOWN_AFTER, |duration| duration.0),
            pull_stall_after: self.pull_stall_after.map(|duration| duration.0),
            max_concurrent_starts: checks::concurrent_starts(self.max_concurrent_starts)?,
            log_level: self.log_level.unwrap_or_else(|| "info".into()),
            log_format: self.log_format.unwrap_or_default(),
            otlp_endpoint: self.otlp_endpoint,
        })
    }

    fn advertised_resources(&self) -> AdvertisedResources {
        let bytes = |size: Option<Bytes>| size.map(|bytes| bytes.0);
        AdvertisedResources {
            cpu_millis: self.cpu_millis,
            memory_bytes: bytes(self.memory),
            disk_bytes: bytes(self.disk),
            max_tasks: self.max_tasks,
            reserved: goat_core::model::Resources {
                cpu_millis: self.reserve_cpu_millis.unwrap_or(0),
                memory_bytes: bytes(self.reserve_memory).unwrap_or(0),
                disk_bytes: bytes(self.reserve_disk).unwrap_or(0),
            },
        }
    }
}
