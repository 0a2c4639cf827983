//! The dashboard of a test cluster: `goatctl ui`, with the buttons that break the cluster.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use crate::Error;
use crate::cluster::layout::Layout;
use crate::patience::Patience;

/// The name of the log of the dashboard that `up` starts.
pub const OF_CLUSTER: &str = "dashboard";
const START_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the dashboard. It ends with its standard input, and so with this process.
pub async fn start(layout: &Layout, binaries: &Path, log_name: &str) -> Result<Child, Error> {
    let log = layout.log_path(log_name);
    let program = binaries.join("goatctl");
    let out = OpenOptions::new().create(true).append(true).mode(0o600).open(&log).map_err(Error::io("open", &log))?;
    let mut command = Command::new(&program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("GOAT_")) {
        command.env_remove(name);
    }
    command.env("GOAT_ADDR", layout.addresses().join(",")).env("GOAT_CREDENTIALS", layout.credentials());
    command.args(["ui", "--no-open", "--testcluster"]).arg(binaries.join("testcluster")).arg(&layout.dir);
    command.stdin(Stdio::piped()).stderr(out.try_clone().map_err(Error::io("open", &log))?).stdout(out);
    let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(Error::io("start", &program))?;
    let patience = Patience::new(START_TIMEOUT, POLL_INTERVAL);
    while link(layout, log_name).is_err() {
        if child.try_wait().is_ok_and(|ended| ended.is_some()) {
            return Err(Error::failed(format!("goatctl ui has ended; see {}", log.display())));
        }
        patience.pause(format!("goatctl ui has printed no link; see {}", log.display())).await?;
    }
    Ok(child)
}

/// Returns the link that has not been used yet.
pub fn link(layout: &Layout, log_name: &str) -> Result<String, Error> {
    let text = std::fs::read_to_string(layout.log_path(log_name)).unwrap_or_default();
    let found = text.lines().rfind(|line| line.starts_with("http://")).map(str::to_owned);
    found.ok_or_else(|| Error::failed("this cluster has no dashboard; `goatctl ui` starts one"))
}
