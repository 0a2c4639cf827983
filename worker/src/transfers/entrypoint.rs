//! Waits for the entrypoint of the official images of PostgreSQL, MySQL, MariaDB and MongoDB. It runs init scripts in a temporary
//! server, which may pass the health check. The scripts would overwrite a load, and a dump would have only a part of their work.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use goat_proto::v1::TransferOrder;
use tokio::time::{Instant, sleep};

use super::job::{Error, Job, blocking};
use super::task_processes;
use crate::runtime::VolumeUser;
use crate::runtime::init_scripts::is_initializing;
use crate::task::TaskMeta;

const MAX_INIT_TIME: Duration = Duration::from_secs(600);
/// A server may have no TCP port at all.
const MAX_LISTEN_TIME: Duration = Duration::from_secs(30);
/// PostgreSQL rejects clients for a moment after it has opened its port.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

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
