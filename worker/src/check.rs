//! Examines whether this machine has what the agent rests on. It changes nothing.

mod docker;
mod machine;
mod network;

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use goat_core::model::Driver;
use tracing::warn;

use crate::config::Config;
use crate::runtime::docker::describe_daemon;

/// Time for which the check may delay the start of the agent, whose leases are running out meanwhile.
const START_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    Ok,
    /// A feature or a promise is affected.
    Warning {
        remedy: String,
    },
    /// No task can run.
    Failure {
        remedy: String,
    },
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// One word.
    subject: &'static str,
    text: String,
    verdict: Verdict,
}

impl Finding {
    fn ok(subject: &'static str, text: impl Into<String>) -> Self {
        Self { subject, text: text.into(), verdict: Verdict::Ok }
    }

    fn warning(subject: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { subject, text: text.into(), verdict: Verdict::Warning { remedy: remedy.into() } }
    }

    fn failure(subject: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { subject, text: text.into(), verdict: Verdict::Failure { remedy: remedy.into() } }
    }

    pub const fn is_failure(&self) -> bool {
        matches!(self.verdict, Verdict::Failure { .. })
    }

    fn remedy(&self) -> Option<&str> {
        match &self.verdict {
            Verdict::Ok => None,
            Verdict::Warning { remedy } | Verdict::Failure { remedy } => Some(remedy),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Ok => "ok",
            Verdict::Warning { .. } => "warning",
            Verdict::Failure { .. } => "FAILED",
        };
        write!(f, "{verdict:8} {:11} {}", self.subject, self.text)?;
        self.remedy().map_or(Ok(()), |remedy| write!(f, "\n{:20} remedy: {remedy}", ""))
    }
}

/// Makes all checks that apply to the configured runtimes.
pub async fn examine(config: &Config) -> Vec<Finding> {
    let containers = async {
        if !config.runtimes.contains(&Driver::Docker) {
            return vec![machine::disk(&config.data_dir, config.disk_pressure_below)];
        }
        let (info, directories) = match describe_daemon(&config.docker_host, config.containerd_root.as_deref()).await {
            Ok(described) => described,
            Err(error) => {
                let remedy = "start Docker 20.10 or newer, or set `docker_host` to its socket";
                return vec![Finding::failure("docker", format!("{}: {error}", config.docker_host), remedy)];
            }
        };
        let mut findings = vec![docker::version(&info), docker::cgroups(&info), machine::memory_files()];
        findings.push(restic().await);
        let visible = directories.iter().filter(|directory| directory.exists());
        findings.extend(visible.map(|directory| machine::disk(directory, config.disk_pressure_below)));
        findings
    };
    let (containers, network, clock) = tokio::join!(containers, network::examine(config), machine::clock());
    [containers, network, vec![clock]].concat()
}

/// A node needs restic only for backups, so its absence is no problem yet. An old one may fail first in a restore.
async fn restic() -> Finding {
    let Ok(output) = tokio::process::Command::new("restic").arg("version").kill_on_drop(true).output().await else {
        return Finding::ok("restic", "not installed; backups and restores need it");
    };
    let version = String::from_utf8_lossy(&output.stdout);
    match crate::transfers::check_restic_version(&version) {
        Ok(()) => Finding::ok("restic", version.split(" compiled").next().unwrap_or_default().trim()),
        Err(problem) => Finding::warning("restic", problem, "install a newer one, as with `restic self-update`"),
    }
}

/// Logs the problems. Returns their subjects as the value of a label; `None` if none is known.
pub(crate) async fn at_start(config: &Config) -> Option<String> {
    let Ok(findings) = tokio::time::timeout(START_TIMEOUT, examine(config)).await else {
        warn!("this machine could not be examined in time; run `goat-worker check`");
        return None;
    };
    let mut subjects = Vec::new();
    for finding in &findings {
        let Some(remedy) = finding.remedy() else { continue };
        warn!(subject = finding.subject, error = finding.text, remedy, "this machine has a problem");
        // Failures are conditions of the node, which end with their cause.
        subjects.extend((!finding.is_failure()).then_some(finding.subject));
    }
    subjects.dedup();
    (!subjects.is_empty()).then(|| subjects.join(","))
}

/// Whether the agent and its Docker daemon run as root. The socket of a rootless daemon belongs to its user.
pub(crate) fn can_configure_kernel(config: &Config) -> bool {
    let is_rootless = std::fs::metadata(&config.docker_host).is_ok_and(|socket| socket.uid() != 0);
    config.runtimes.contains(&Driver::Docker) && nix::unistd::geteuid().is_root() && !is_rootless
}
