//! `up -d`: starts the supervisor as a background process and returns when the cluster is ready.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use super::control::ControlClient;
use super::view::{self, print_line};
use crate::Error;
use crate::cli::UpArgs;
use crate::patience::Patience;
use nix::fcntl::OFlag;
use tokio::process::Command;

const READY_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the supervisor and writes its output to a file next to the directory.
pub async fn up(dir: &Path, args: &UpArgs) -> Result<(), Error> {
    if ControlClient::open(dir).await.is_ok() {
        let dir = dir.display();
        return Err(Error::failed(format!(
            "a cluster is already running in {dir}; stop it with `testcluster --dir {dir} down`, or use another --dir"
        )));
    }
    let log = log_path(dir);
    if let Some(parent) = log.parent() {
        std::fs::create_dir_all(parent).map_err(Error::io("make", parent))?;
    }
    let out = create_own(&log)?;
    let err = out.try_clone().map_err(Error::io("write", &log))?;
    let own = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
    let mut command = Command::new(own);
    command.arg("--dir").arg(dir).args(["up", "--is-detached", "--runtime", args.runtime.as_str()]);
    // The directory already contains the tag, and the two options exclude each other.
    command.env_remove("GOAT_TESTCLUSTER_TAG");
    add_options(&mut command, args);
    command.stdin(Stdio::null()).stdout(out).stderr(err).current_dir("/");
    let mut child = command.spawn().map_err(Error::io("start", Path::new("testcluster")))?;
    let patience = Patience::new(READY_TIMEOUT, POLL_INTERVAL);
    loop {
        if child.try_wait().map_err(Error::io("wait for", Path::new("testcluster")))?.is_some() {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            let _ = std::fs::remove_file(&log);
            return Err(Error::failed(format!("the cluster did not start:\n{}", text.trim_end())));
        }
        if let Ok(control) = ControlClient::open(dir).await
            && control.status().await.is_ok_and(|status| status.is_ready)
        {
            let (dir, log) = (dir.display(), log.display());
            print_line(&format!("the cluster is running in {dir}; its supervisor logs to {log}"));
            let binaries = std::env::current_exe().map_err(Error::io("find", Path::new("this program")))?;
            print_line(&view::hints(control.layout(), binaries.parent().unwrap_or(Path::new("/"))));
            return Ok(());
        }
        let (seconds, log) = (READY_TIMEOUT.as_secs(), log.display());
        patience.pause(format!("the cluster is not ready after {seconds} s; see {log}")).await?;
    }
}

/// Creates or truncates a file owned by this user. In a shared directory such as /tmp, other users may have created a
/// file or link with this name.
fn create_own(path: &Path) -> Result<File, Error> {
    let open =
        OpenOptions::new().write(true).create(true).truncate(false).custom_flags(OFlag::O_NOFOLLOW.bits()).open(path);
    let file = open.map_err(Error::io("write", path))?;
    let owner = file.metadata().map_err(Error::io("look at", path))?.uid();
    if owner != nix::unistd::geteuid().as_raw() {
        return Err(Error::failed(format!(
            "{} belongs to user {owner}: delete it, or use another --dir",
            path.display()
        )));
    }
    file.set_len(0).map_err(Error::io("empty", path))?;
    Ok(file)
}

/// Deletes the log that [`up`] wrote next to the directory.
pub fn forget(dir: &Path) {
    // The file does not exist if the supervisor ran in the foreground.
    let _ = std::fs::remove_file(log_path(dir));
}

/// The log is next to the directory, not inside, because the supervisor clears the directory.
fn log_path(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".log");
    dir.with_file_name(name)
}

fn add_options(command: &mut Command, args: &UpArgs) {
    let numbers = [
        ("--managers", args.managers.into()),
        ("--spare-managers", args.spare_managers.into()),
        ("--workers", args.workers.into()),
        ("--port", args.port),
    ];
    for (flag, number) in numbers {
        command.arg(flag).arg(number.to_string());
    }
    let switches = [
        ("--daemons", args.daemons),
        ("--live-restore", args.live_restore),
        ("--slow-disks", args.slow_disks),
        ("--no-echo", args.no_echo),
        ("--keep", args.keep),
    ];
    command.args(switches.iter().filter(|(_, is_on)| *is_on).map(|(flag, _)| flag));
    command.args(args.otlp_endpoint.iter().flat_map(|url| ["--otlp-endpoint", url]));
}
