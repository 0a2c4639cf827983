//! Waits for the entrypoint of the official images of PostgreSQL, MySQL, MariaDB and MongoDB. It runs init scripts in a temporary
//! server, which may pass the health check. The scripts would overwrite a load, and a dump would have only a part of their work.
//! After a stop, the next task would skip the rest of them.
//!
//! The shell ends by becoming the real server. Its script is recognized by content, since others of that name never end.

use std::fs;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use goat_proto::v1::TransferOrder;
use tokio::time::{Instant, sleep};

use super::job::{Error, Job, blocking};
use super::task_processes;
use crate::runtime::VolumeUser;
use crate::task::TaskMeta;

const MAX_INIT_TIME: Duration = Duration::from_secs(600);
/// A server may have no TCP port at all.
const MAX_LISTEN_TIME: Duration = Duration::from_secs(30);
/// PostgreSQL rejects clients for a moment after it has opened its port.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_SCRIPT_BYTES: u64 = 128 << 10;
const TEMPORARY_SERVERS: [&str; 2] = ["docker_temp_server_start", "docker-entrypoint-temp-mongod"];
/// `PF_FORKNOEXEC` in the flags of a process.
const FORK_FLAG: u32 = 0x40;

/// Returns the task for the order's command, once its entrypoint has ended. An agent that cannot see its processes does not wait.
pub(super) async fn initialized_task(job: &Job<'_>, order: &TransferOrder) -> Result<TaskMeta, Error> {
    let task = job.machine.command_task(order).await?;
    let shell = find_shell(job, &task).await.unwrap_or_else(|error| {
        job.warn(&format!("the task could not be checked for running init scripts: {}", error.text));
        None
    });
    let Some(process) = shell else { return Ok(task) };
    let earlier_note = job.progress().note;
    job.note("waiting for docker-entrypoint.sh to initialize the database");
    if wait_while(is_initializing, &process, MAX_INIT_TIME).await? {
        wait_while(lacks_port, &process, MAX_LISTEN_TIME).await?;
        sleep(SETTLE_TIME).await;
    } else {
        job.warn(&format!(
            "docker-entrypoint.sh still initialized the database after {} s, and the command ran next to its scripts; repeat it when they have ended",
            MAX_INIT_TIME.as_secs()
        ));
    }
    job.note(earlier_note);
    // A failed script ends the task.
    job.machine.command_task(order).await
}

/// Fails as long as one of these containers runs its init scripts.
pub(super) async fn check_is_initialized(users: &[VolumeUser]) -> Result<(), Error> {
    for user in users.iter().filter(|user| user.can_write) {
        if task_processes::find(user.container_id.clone(), is_initializing).await?.is_some() {
            return Err(Error::passing(format!(
                "docker-entrypoint.sh still initializes the database in {}, and a stop would cut its scripts off for good; wait for \
                 their end",
                user.name
            )));
        }
    }
    Ok(())
}

/// Returns the shell's directory in `/proc`.
async fn find_shell(job: &Job<'_>, task: &TaskMeta) -> Result<Option<PathBuf>, Error> {
    let Some(container) = task_processes::container_of(job, task).await? else { return Ok(None) };
    task_processes::find(container, is_initializing).await
}

/// Returns `false` if the time has run out.
async fn wait_while(condition: fn(&Path) -> bool, process: &Path, limit: Duration) -> Result<bool, Error> {
    let deadline = Instant::now() + limit;
    // The script executes itself again as another user, and is not recognized for that moment.
    let mut has_held = true;
    while Instant::now() < deadline {
        let process = process.to_owned();
        let holds = blocking(move || Ok(condition(&process))).await?;
        if !holds && !has_held {
            return Ok(true);
        }
        has_held = holds;
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

fn is_initializing(process: &Path) -> bool {
    let Some(script) = script_of(process) else { return false };
    // A subshell that an init script has left in the background never becomes the server.
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
    let flags = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(6)?.parse::<u32>().ok());
    flags.is_some_and(|flags| flags & FORK_FLAG == 0)
        && TEMPORARY_SERVERS.iter().any(|name| script.contains(name))
        && script.lines().any(|line| line.trim() == r#"exec "$@""#)
}

/// Returns the script that bash runs, which it keeps open as descriptor 255.
fn script_of(process: &Path) -> Option<String> {
    let path = process.join("fd/255");
    // The task may swap the descriptor, so this reads only the file that it has checked.
    let handle = fs::File::options().read(true).custom_flags(nix::libc::O_PATH).open(path).ok()?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
    if !path.read_link().ok()?.to_str()?.ends_with("entrypoint.sh") || !path.is_file() {
        return None;
    }
    std::io::read_to_string(fs::File::open(path).ok()?.take(MAX_SCRIPT_BYTES)).ok()
}

/// Whether the process runs, and listens on no TCP port.
fn lacks_port(process: &Path) -> bool {
    let Ok(descriptors) = fs::read_dir(process.join("fd")) else { return false };
    let open: Vec<PathBuf> = descriptors.flatten().filter_map(|it| it.path().read_link().ok()).collect();
    let tables = ["net/tcp", "net/tcp6"].map(|name| fs::read_to_string(process.join(name)).unwrap_or_default());
    !tables.concat().lines().any(|line| {
        let field = |at: usize| line.split_whitespace().nth(at).unwrap_or_default();
        // The state is LISTEN, and the inode is that of an open socket.
        field(3) == "0A" && open.contains(&PathBuf::from(format!("socket:[{}]", field(9))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shell_that_will_replace_a_temporary_server_delays_a_command() {
        let dir = tempfile::tempdir().expect("a directory");
        let process = dir.path();
        assert!(!is_initializing(process));
        fs::create_dir(process.join("fd")).expect("created");
        std::os::unix::fs::symlink("../docker-entrypoint.sh", process.join("fd/255")).expect("linked");
        for (script, flags, delays) in [
            ("docker_temp_server_start\n\texec \"$@\"", 0, true),
            ("docker_temp_server_start\n\texec \"$@\"", FORK_FLAG, false),
            ("docker_temp_server_start\n\"$@\" & wait", 0, false),
            ("server\nexec \"$@\"", 0, false),
        ] {
            fs::write(process.join("docker-entrypoint.sh"), script).expect("written");
            fs::write(process.join("stat"), format!("7 (bash) S 1 7 7 0 -1 {flags} 0")).expect("written");
            assert_eq!(is_initializing(process), delays, "{script}");
        }
    }
}
