//! Kills a command in a container by its process id, without harm to the task's own program.
//!
//! If a shell is killed together with its child, the container's first process inherits that child. PostgreSQL takes each killed
//! child for a crashed backend: it ends all sessions, and empties its unlogged tables (docker-library/postgres#1349). Next to that
//! server, a command is therefore interrupted as by Ctrl-C, and each process is left to its own parent. A client then also cancels
//! its query, which frees its locks. Elsewhere the group is killed at once, since a script may go on after an interrupt.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid};
use procfs::process::{Process, Stat, all_processes};

use crate::runtime::docker::daemon::proc_scan::container_processes;

const POSTGRES_NAMES: [&str; 2] = ["postgres", "postmaster"];
/// The time after which the processes without children are killed.
const INTERRUPT_GRACE: Duration = Duration::from_secs(1);
/// The time after which all processes are killed.
const UNWIND_LIMIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);

/// Kills a process and its group if it belongs to the container. Returns whether it did. Blocks.
pub(super) fn kill_in_container(container: &str, pid: i32) -> bool {
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    if container.is_empty() || !cgroups.contains(container) {
        return false;
    }
    let pid = Pid::from_raw(pid);
    // A command is the leader of its session; otherwise its group may be the task's.
    if getpgid(Some(pid)) != Ok(pid) {
        return kill(pid, Signal::SIGKILL).is_ok();
    }
    (has_postgres(container) && unwind(pid)) || killpg(pid, Signal::SIGKILL).is_ok()
}

fn has_postgres(container: &str) -> bool {
    let is_postgres =
        |pid| Process::new(pid).and_then(|it| it.stat()).is_ok_and(|it| POSTGRES_NAMES.contains(&it.comm.as_str()));
    let mut is_found = false;
    // The command has to end also if some processes cannot be read.
    let _ = container_processes(Path::new("/proc"), |pid, own| {
        is_found = is_found || (own == container && is_postgres(pid))
    });
    is_found
}

/// Ends the processes of a command, children before their parents. Returns whether all have ended.
fn unwind(leader: Pid) -> bool {
    if killpg(leader, Signal::SIGINT).is_err() {
        return false;
    }
    // A shell with a terminal gives its foreground job another group.
    let is_member = |it: &Stat| it.session == leader.as_raw() && (it.pgrp == it.session || it.pgrp == it.tpgid);
    let started = Instant::now();
    while started.elapsed() < UNWIND_LIMIT {
        std::thread::sleep(POLL);
        // A child that its parent has yet to reap counts, too. With cgroup v1, it is no longer among those of the container.
        let Ok(all) = all_processes() else { return false };
        let members: Vec<Stat> = all.filter_map(|it| it.ok()?.stat().ok()).filter(is_member).collect();
        if members.is_empty() {
            return true;
        }
        if started.elapsed() >= INTERRUPT_GRACE {
            for leaf in members.iter().filter(|it| members.iter().all(|other| other.ppid != it.pid)) {
                let _ = kill(Pid::from_raw(leaf.pid), Signal::SIGKILL);
            }
        }
    }
    false
}
