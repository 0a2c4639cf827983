//! Keeps a proxy of this agent's program running while there are routes, and reads its status. An agent that only restarts finds
//! its own program, and leaves the proxy alone.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use goat_proxy::control::ControlClient;
use goat_proxy::status::Status;
use goat_proxy::table::TABLE_FILE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::network::{AUDIT_INTERVAL, Networks, wait_for};
use crate::runtime::agent_command;
use crate::runtime::host::Host;
use crate::task::files::check_private;

const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// A proxy that does not answer for this long is killed.
const PROXY_TIMEOUT: Duration = Duration::from_secs(20);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// `dir` has the proxy's files, and it ends when the file `owner` is deleted or gets another content.
pub(super) async fn run(networks: Networks, program: PathBuf, dir: PathBuf, owner: PathBuf) {
    let routes = &networks.routes;
    loop {
        if !routes.has_sites() {
            routes.status.send_replace(Status::default());
            wait_for(&routes.sites, |sites| !sites.table.sites.is_empty()).await;
        }
        let own_node = networks.own_node.borrow().clone();
        let is_prepared = dir.join(TABLE_FILE).exists() && dir.parent().is_some_and(|root| check_private(root).is_ok());
        let mut pause = STATUS_INTERVAL;
        if let Some(own) = own_node.filter(|_| is_prepared) {
            let status = examine(&own.host, &program, &dir, &owner).await.unwrap_or_else(|error| {
                pause = AUDIT_INTERVAL;
                Status { problems: vec![format!("has failed: {error}; see the agent's log")], ..Status::default() }
            });
            let before = routes.status.borrow().problems.clone();
            for error in status.problems.iter().filter(|problem| !before.contains(problem)) {
                warn!(error, "the HTTP proxy has a problem");
            }
            routes.status.send_replace(status);
        }
        sleep(pause).await;
    }
}

/// Starts or replaces the proxy if necessary, and returns its status.
async fn examine(host: &Host, program: &Path, dir: &Path, owner: &Path) -> io::Result<Status> {
    if let Ok(proxy) = ControlClient::connect(dir).await {
        let pid = proxy.pid();
        match timeout(PROXY_TIMEOUT, proxy.status()).await {
            Ok(Ok(status)) if pid.is_none_or(|pid| runs_program(pid, program)) => return Ok(status),
            Ok(_) => {}
            Err(_) => {
                warn!(pid, "the HTTP proxy does not answer: killing it");
                pid.map(|pid| kill(Pid::from_raw(pid), Signal::SIGKILL)).transpose()?;
            }
        }
    }
    timeout(PROXY_TIMEOUT, start(host, program, dir, owner)).await?
}

/// In doubt it does, so that the proxy is not replaced again and again.
fn runs_program(pid: i32, program: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    identity(Path::new(&format!("/proc/{pid}/exe"))).zip(identity(program)).is_none_or(|(other, own)| other == own)
}

async fn start(host: &Host, program: &Path, dir: &Path, owner: &Path) -> io::Result<Status> {
    let mut command = agent_command(program);
    command.arg("proxy").arg(dir).arg(owner).current_dir("/").process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = host.enter(|| command.spawn())?;
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    while child.try_wait()?.is_none() {
        if let Some(proxy) = ControlClient::connect(dir).await.ok().filter(|proxy| proxy.pid() == pid) {
            info!(pid, "started the HTTP proxy");
            return proxy.status().await;
        }
        sleep(START_CHECK_INTERVAL).await;
    }
    let output = child.wait_with_output().await?;
    Err(io::Error::other(format!("{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status)))
}
