//! Options from a TOML file, the environment and flags; a later source overrides an earlier one.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use conflate::Merge;
use goat_core::lease::LeasePolicy;
use goat_system::config_file;
use serde::Deserialize;

pub use goat_observe::LogFormat;

/// A larger log than 1 TiB is a mistake in the unit.
const MAX_SNAPSHOT_MIB: u64 = 1 << 20;

/// The options are invalid; the message says which one and how to correct it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] config_file::Error),
    #[error("{key} is missing: set it in the config file, with --{flag} or with {env}", flag = .key.replace('_', "-"), env = format!("GOAT_MANAGER_{}", .key.to_uppercase()))]
    Missing { key: &'static str },
    #[error("{key}: {problem}")]
    Invalid { key: &'static str, problem: String },
}

/// Each option may come from the file, the environment (`GOAT_MANAGER_` and the key in capitals) or a flag.
#[derive(Debug, Clone, Default, Args, Deserialize, Merge)]
#[merge(strategy = conflate::option::overwrite_none)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Address to listen on, for clients, workers and managers [default: 127.0.0.1:7700]
    #[arg(long, env = "GOAT_MANAGER_LISTEN", value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// Address of the pages /healthz, /readyz and /metrics, over plain HTTP: they contain no secrets [default: none]
    #[arg(long, env = "GOAT_MANAGER_HTTP_LISTEN", value_name = "IP:PORT")]
    pub http_listen: Option<SocketAddr>,
    /// Address of the Docker Engine API, for clients with a certificate of the cluster; Docker's port is 2376 [default: none]
    #[arg(long, env = "GOAT_MANAGER_DOCKER_LISTEN", value_name = "IP:PORT")]
    pub docker_listen: Option<SocketAddr>,
    /// Further host names or IP addresses under which clients reach the Docker Engine API, separated by commas
    #[arg(long, env = "GOAT_MANAGER_DOCKER_NAMES", value_name = "HOST", value_delimiter = ',')]
    pub docker_names: Option<Vec<String>>,
    /// Unix socket of the Docker Engine API, for root and the manager's own user [default: none]
    #[arg(long, env = "GOAT_MANAGER_DOCKER_SOCKET", value_name = "PATH")]
    pub docker_socket: Option<PathBuf>,
    /// Directory for the log and the state; only this manager may use it
    #[arg(long, env = "GOAT_MANAGER_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The cluster was created without encryption and certificates; only on this machine's loopback
    #[arg(long, env = "GOAT_MANAGER_PLAINTEXT")]
    #[merge(strategy = conflate::bool::overwrite_false)]
    pub plaintext: bool,
    /// Local address of outgoing connections to other managers
    #[arg(long, env = "GOAT_MANAGER_BIND_SOURCE", value_name = "IP")]
    pub bind_source: Option<IpAddr>,
    /// Interval of the leader's heartbeats to the followers [default: 100]
    #[arg(long, env = "GOAT_MANAGER_HEARTBEAT_INTERVAL_MS", value_name = "MS")]
    pub heartbeat_interval_ms: Option<u64>,
    /// Shortest silence after which a follower counts the leader as lost; on a steady link, the longest is the sum of
    /// minimum and maximum [default: 250]
    #[arg(long, env = "GOAT_MANAGER_ELECTION_TIMEOUT_MIN_MS", value_name = "MS")]
    pub election_timeout_min_ms: Option<u64>,
    /// See --election-timeout-min-ms [default: 450]
    #[arg(long, env = "GOAT_MANAGER_ELECTION_TIMEOUT_MAX_MS", value_name = "MS")]
    pub election_timeout_max_ms: Option<u64>,
    /// Interval of the workers' heartbeats; it grows above 200 workers [default: 500]
    #[arg(long, env = "GOAT_MANAGER_WORKER_HEARTBEAT_MS", value_name = "MS")]
    pub worker_heartbeat_ms: Option<u64>,
    /// Duration of a worker's lease on its tasks without a renewal; it grows with the interval [default: 2500]
    #[arg(long, env = "GOAT_MANAGER_LEASE_TTL_MS", value_name = "MS")]
    pub lease_ttl_ms: Option<u64>,
    /// Number of log entries after which a snapshot is taken, once they are also larger than the last one [default: 20000]
    #[arg(long, env = "GOAT_MANAGER_SNAPSHOT_ENTRIES", value_name = "COUNT")]
    pub snapshot_entries: Option<u64>,
    /// Largest size of the log; a snapshot replaces the older half of it [default: 256]
    #[arg(long, env = "GOAT_MANAGER_SNAPSHOT_MIB", value_name = "MIB")]
    pub snapshot_mib: Option<u64>,
    /// Directory for periodic backups of the state; it must exist
    #[arg(long, env = "GOAT_MANAGER_BACKUP_DIR", value_name = "DIR")]
    pub backup_dir: Option<PathBuf>,
    /// Interval of the backups, such as 30m or 1h [default: 1h]
    #[arg(long, env = "GOAT_MANAGER_BACKUP_EVERY", value_name = "TIME")]
    pub backup_every: Option<String>,
    /// Number of backups to keep [default: 24]
    #[arg(long, env = "GOAT_MANAGER_BACKUP_KEEP", value_name = "COUNT")]
    pub backup_keep: Option<usize>,
    /// Log level: error, warn, info, debug, trace, or directives such as goat_manager=debug [default: info]
    #[arg(long, env = "GOAT_MANAGER_LOG_LEVEL", value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Format of the log lines [default: text]
    #[arg(long, env = "GOAT_MANAGER_LOG_FORMAT", value_enum)]
    pub log_format: Option<LogFormat>,
    /// OTLP collector for the traces of traced requests, such as http://127.0.0.1:4317 [default: none]
    #[arg(long, env = "GOAT_MANAGER_OTLP_ENDPOINT", value_name = "URL")]
    pub otlp_endpoint: Option<String>,
}

/// Complete and consistent options.
#[derive(Debug, Clone)]
pub struct Config {
    pub listen: SocketAddr,
    pub http_listen: Option<SocketAddr>,
    pub docker_listen: Option<SocketAddr>,
    pub docker_names: Vec<String>,
    pub docker_socket: Option<PathBuf>,
    pub data_dir: PathBuf,
    pub plaintext: bool,
    pub bind_source: Option<IpAddr>,
    pub heartbeat_interval_ms: u64,
    pub election_timeout_min_ms: u64,
    pub election_timeout_max_ms: u64,
    pub worker_heartbeat_ms: u64,
    pub lease_ttl_ms: u64,
    pub snapshot_entries: u64,
    pub snapshot_mib: u64,
    pub backup: Option<Schedule>,
    pub log_level: String,
    pub log_format: LogFormat,
    pub otlp_endpoint: Option<String>,
}

impl Options {
    /// Fills in defaults and validates everything that does not depend on the machine.
    pub fn into_config(self) -> Result<Config, Error> {
        let backup = backup(self.backup_dir, self.backup_every.as_deref(), self.backup_keep)?;
        let config = Config {
            listen: self.listen.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 7700))),
            http_listen: self.http_listen,
            docker_listen: self.docker_listen,
            docker_names: self.docker_names.unwrap_or_default(),
            docker_socket: self.docker_socket,
            data_dir: self.data_dir.ok_or(Error::Missing { key: "data_dir" })?,
            plaintext: self.plaintext,
            bind_source: self.bind_source,
            heartbeat_interval_ms: self.heartbeat_interval_ms.unwrap_or(100),
            election_timeout_min_ms: self.election_timeout_min_ms.unwrap_or(250),
            election_timeout_max_ms: self.election_timeout_max_ms.unwrap_or(450),
            worker_heartbeat_ms: self.worker_heartbeat_ms.unwrap_or(500),
            lease_ttl_ms: self.lease_ttl_ms.unwrap_or(2_500),
            snapshot_entries: self.snapshot_entries.unwrap_or(20_000),
            snapshot_mib: self.snapshot_mib.unwrap_or(256),
            backup,
            log_level: self.log_level.unwrap_or_else(|| "info".into()),
            log_format: self.log_format.unwrap_or_default(),
            otlp_endpoint: self.otlp_endpoint,
        };
        config.check_plaintext()?;
        config.check_docker()?;
        config.check_times()?;
        Ok(config)
    }
}

fn backup(dir: Option<PathBuf>, every: Option<&str>, keep: Option<usize>) -> Result<Option<Schedule>, Error> {
    let invalid = |key, problem: String| Error::Invalid { key, problem };
    let every = humantime::parse_duration(every.unwrap_or("1h"))
        .map_err(|error| invalid("backup_every", format!("{error}; expected a time such as 30m or 1h")))?;
    if every < Duration::from_secs(1) {
        return Err(invalid("backup_every", "use at least 1s".into()));
    }
    let keep = keep.unwrap_or(24);
    if keep == 0 {
        return Err(invalid("backup_keep", "use at least 1, or leave out backup_dir".into()));
    }
    Ok(dir.map(|dir| Schedule { dir, every, keep }))
}

impl Config {
    /// The timeouts of workers that follow from these options.
    pub fn lease_policy(&self) -> LeasePolicy {
        LeasePolicy {
            heartbeat_ms: self.worker_heartbeat_ms,
            lease_ttl_ms: self.lease_ttl_ms,
            disconnected_after_ms: self.worker_heartbeat_ms * 3,
            down_after_ms: self.lease_ttl_ms,
            ..LeasePolicy::default()
        }
    }

    fn check_plaintext(&self) -> Result<(), Error> {
        if !self.plaintext || self.listen.ip().is_loopback() {
            return Ok(());
        }
        let problem =
            format!("{} can be reached from other machines; without encryption only loopback is allowed", self.listen);
        Err(Error::Invalid { key: "plaintext", problem })
    }

    fn check_docker(&self) -> Result<(), Error> {
        if self.plaintext && self.docker_listen.is_some() {
            let problem = "a cluster without certificates cannot identify clients; use docker_socket".into();
            return Err(Error::Invalid { key: "docker_listen", problem });
        }
        let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "-.*".contains(c));
        let is_host = |name: &str| name.parse::<IpAddr>().is_ok() || ((1..=253).contains(&name.len()) && is_name(name));
        self.docker_names.iter().find(|name| !is_host(name)).map_or(Ok(()), |name| {
            let problem = format!("{name:?} is neither a host name nor an IP address; leave out a scheme and a port");
            Err(Error::Invalid { key: "docker_names", problem })
        })
    }

    fn check_times(&self) -> Result<(), Error> {
        let invalid = |key, problem: String| Err(Error::Invalid { key, problem });
        if self.heartbeat_interval_ms == 0 || self.heartbeat_interval_ms * 2 > self.election_timeout_min_ms {
            return invalid(
                "heartbeat_interval_ms",
                format!(
                    "{} ms must be above 0 and at most half of election_timeout_min_ms ({} ms), else one late heartbeat \
                     starts an election",
                    self.heartbeat_interval_ms, self.election_timeout_min_ms
                ),
            );
        }
        if self.election_timeout_min_ms >= self.election_timeout_max_ms {
            return invalid(
                "election_timeout_max_ms",
                format!(
                    "{} ms must be above election_timeout_min_ms ({} ms)",
                    self.election_timeout_max_ms, self.election_timeout_min_ms
                ),
            );
        }
        if self.worker_heartbeat_ms == 0 || self.worker_heartbeat_ms * 3 > self.lease_ttl_ms {
            return invalid(
                "lease_ttl_ms",
                format!(
                    "{} ms must be at least three times worker_heartbeat_ms ({} ms), so that one lost heartbeat costs \
                     no lease",
                    self.lease_ttl_ms, self.worker_heartbeat_ms
                ),
            );
        }
        self.lease_policy().validate().or_else(|error| invalid("lease_ttl_ms", error.to_string()))?;
        if self.snapshot_entries < 100 {
            return invalid("snapshot_entries", format!("{} is too often; use at least 100", self.snapshot_entries));
        }
        if !(1..=MAX_SNAPSHOT_MIB).contains(&self.snapshot_mib) {
            return invalid("snapshot_mib", format!("{} is not between 1 and {MAX_SNAPSHOT_MIB}", self.snapshot_mib));
        }
        Ok(())
    }
}

/// The configuration of the periodic backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    pub dir: PathBuf,
    pub every: Duration,
    /// Number of this manager's files to keep.
    pub keep: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(every: Option<&str>, keep: Option<usize>) -> Result<Option<Schedule>, String> {
        let options = Options {
            data_dir: Some("d".into()),
            backup_dir: Some("b".into()),
            backup_every: every.map(str::to_owned),
            backup_keep: keep,
            ..Options::default()
        };
        options.into_config().map(|config| config.backup).map_err(|error| error.to_string())
    }

    #[test]
    fn the_backup_schedule_has_defaults_and_limits() {
        let hourly = Schedule { dir: "b".into(), every: Duration::from_secs(3_600), keep: 24 };
        assert_eq!(with(None, None), Ok(Some(hourly.clone())));
        let often = Schedule { every: Duration::from_secs(90), keep: 1, ..hourly };
        assert_eq!(with(Some("1m 30s"), Some(1)), Ok(Some(often)));
        assert!(with(Some("soon"), None).is_err_and(|error| error.contains("backup_every")));
        assert!(with(Some("20ms"), None).is_err_and(|error| error.contains("at least 1s")));
        assert!(with(None, Some(0)).is_err_and(|error| error.contains("backup_keep")));
    }
}
