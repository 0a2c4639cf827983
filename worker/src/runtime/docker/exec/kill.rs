//! Kills a command in a container by its process id, without harm to the task's own program.
//!
//! If a shell is killed together with its child, the container's first process inherits that child. PostgreSQL takes each killed
//! child for a crashed backend: it ends all sessions, and empties its unlogged tables (docker-library/postgres#1349). Next to that
//! server, each process is therefore made to exit. If the agent cannot trace them, they are interrupted as by Ctrl-C, and each is
//! left to its own parent. Either way a client cancels its query, which frees its locks. Elsewhere the group is killed at once.

#[cfg(target_arch = "x86_64")]
mod exits;
#[cfg(not(target_arch = "x86_64"))]
mod exits {
    pub(super) fn force(_: std::collections::BTreeSet<i32>, _: impl Fn() -> bool, _: impl FnOnce()) -> bool {
        false
    }
}
mod filters;
mod limits;
mod scripts;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid};
use procfs::process::{Process, Stat, all_processes};

use self::filters::Filters;
use self::scripts::HeldScript;
use crate::runtime::TRANSFER_VARIABLE;
use crate::runtime::docker::daemon::proc_scan::container_processes;
use crate::runtime::docker::pauses;

const POSTGRES_NAMES: [&str; 2] = ["postgres", "postmaster"];
const SHELLS: [&str; 4] = ["ash", "bash", "dash", "sh"];
/// These give their command another session, and answer an interrupt by killing it.
const USER_SWITCHES: [&str; 2] = ["su", "runuser"];
/// These reap their commands. An interrupt would end them first.
const RUNNERS: [&str; 3] = ["find", "flock", "xargs"];
/// The time after which the processes without children are killed.
const INTERRUPT_GRACE: Duration = Duration::from_secs(1);
/// The time after which all processes are killed.
const UNWIND_LIMIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);

/// Kills a process and its [groups](groups_of) if it belongs to the container. Returns whether it did. Blocks.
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
    let is_of_transfer = has_mark(&environment_of(pid.as_raw()), TRANSFER_VARIABLE);
    let groups = groups_of(pid, &processes().unwrap_or_default(), is_of_transfer);
    if has_postgres(container) && (force_exits(container, pid, &groups) || unwind(pid, &groups)) {
        return true;
    }
    kill_groups(&groups)
}

/// Returns whether one of the groups had a process.
fn kill_groups(groups: &BTreeSet<i32>) -> bool {
    groups.iter().filter(|group| killpg(Pid::from_raw(**group), Signal::SIGKILL).is_ok()).count() > 0
}

/// Implements `Access::kill_marked`. Blocks.
pub(super) fn kill_marked(mark: &str) -> bool {
    let mut containers: BTreeMap<i32, BTreeSet<String>> = BTreeMap::new();
    // The command has to end also if some processes cannot be read.
    let _ = container_processes(Path::new("/proc"), |pid, container| {
        containers.entry(pid).or_default().insert(container.to_owned());
    });
    let commands = marked_commands(&processes().unwrap_or_default(), &containers, mark, environment_of);
    commands.into_iter().filter(|(pid, container)| kill_in_container(container, *pid)).count() > 0
}

fn environment_of(pid: i32) -> Vec<u8> {
    std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default()
}

fn has_mark(environment: &[u8], mark: &str) -> bool {
    environment.split(|byte| *byte == 0).any(|pair| pair.starts_with(mark.as_bytes()))
}

/// Returns the first process of each marked command, and its container.
/// A daemon that one has left has the mark too, but a parent in its container.
fn marked_commands(
    all: &[Stat],
    containers: &BTreeMap<i32, BTreeSet<String>>,
    mark: &str,
    environment_of: impl Fn(i32) -> Vec<u8>,
) -> Vec<(i32, String)> {
    let none = BTreeSet::new();
    let mut commands = Vec::new();
    for process in all {
        let [own, of_parent] = [process.pid, process.ppid].map(|pid| containers.get(&pid).unwrap_or(&none));
        // Docker itself may run in a container.
        if let Some(container) = own.difference(of_parent).next()
            && has_mark(&environment_of(process.pid), mark)
        {
            commands.push((process.pid, container.clone()));
        }
    }
    commands
}

/// Includes the children that their parents have yet to reap. With cgroup v1, they are not among those of the container.
fn processes() -> Option<Vec<Stat>> {
    Some(all_processes().ok()?.filter_map(|it| it.ok()?.stat().ok()).collect())
}

/// Returns the process groups of a command. Programs such as `timeout` and `su` make their own.
/// A daemon and the jobs of a shell with a terminal are meant to outlive it, unless it is a dump or a load.
fn groups_of(leader: Pid, all: &[Stat], with_sessions: bool) -> BTreeSet<i32> {
    let mut groups = BTreeSet::from([leader.as_raw()]);
    let mut unvisited: Vec<&Stat> = all.iter().filter(|it| it.pid == leader.as_raw() && it.tty_nr == 0).collect();
    while let Some(parent) = unvisited.pop() {
        for child in all.iter().filter(|it| it.ppid == parent.pid) {
            if with_sessions || child.session == parent.session || USER_SWITCHES.contains(&parent.comm.as_str()) {
                groups.insert(child.pgrp);
                unvisited.push(child);
            }
        }
    }
    groups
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

/// Returns whether the command has ended, or ends with the pause of its container.
fn force_exits(container: &str, leader: Pid, groups: &BTreeSet<i32>) -> bool {
    let container = container.to_owned();
    let is_frozen = move || pauses::is_frozen(&container, leader.as_raw());
    // A shell with a terminal has jobs in other groups, which `unwind` lets it hang up.
    let has_no_terminal = Process::new(leader.as_raw()).and_then(|it| it.stat()).is_ok_and(|it| it.tty_nr == 0);
    let remaining = groups.clone();
    let end_otherwise = move || _ = unwind(leader, &remaining) || kill_groups(&remaining);
    has_no_terminal && exits::force(groups.clone(), is_frozen, end_otherwise)
}

/// Ends the processes of a command, children before their parents. Returns whether all but its [`Filters`] have ended.
fn unwind(leader: Pid, groups: &BTreeSet<i32>) -> bool {
    let in_groups = || Some(Vec::from_iter(processes()?.into_iter().filter(|it| groups.contains(&it.pgrp))));
    let Some(members) = in_groups() else { return false };
    let filters = Filters::among(&members);
    let unspared = || members.iter().filter(|it| !filters.contains(it));
    let mut scripts = Vec::from_iter(unspared().filter_map(|it| HeldScript::hold(it, &members)));
    // Not each can be held until it dies, and its next command may be `dropdb`.
    let is_runner = |it: &Stat| RUNNERS.contains(&it.comm.as_str());
    for starter in unspared().filter(|it| it.tty_nr == 0 && (is_runner(it) || SHELLS.contains(&it.comm.as_str()))) {
        limits::deny_new_files(starter.pid);
    }
    // A script may have started another program meanwhile.
    let Some(members) = in_groups() else { return false };
    let must_wait = |it: &Stat| is_runner(it) || USER_SWITCHES.contains(&it.comm.as_str());
    for member in members.iter().filter(|it| !filters.contains(it) && !must_wait(it)) {
        let _ = kill(Pid::from_raw(member.pid), Signal::SIGINT);
    }
    // A shell with a terminal gives its foreground job another group.
    let is_member = |it: &Stat| groups.contains(&it.pgrp) || (it.session == leader.as_raw() && it.pgrp == it.tpgid);
    let started = Instant::now();
    while started.elapsed() < UNWIND_LIMIT {
        std::thread::sleep(POLL);
        let Some(all) = processes() else { return false };
        let members: Vec<Stat> = all.into_iter().filter(|it| is_member(it) && !filters.contains(it)).collect();
        if members.is_empty() {
            filters.let_finish();
            return true;
        }
        scripts.retain(|script| !script.end_if_idle(&members));
        if started.elapsed() >= INTERRUPT_GRACE {
            for leaf in members.iter().filter(|it| members.iter().all(|other| other.ppid != it.pid)) {
                let _ = kill(Pid::from_raw(leaf.pid), Signal::SIGKILL);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn process(name: &str, pid: i32, parent: i32, session: i32) -> Stat {
        let mut stat = Process::myself().and_then(|own| own.stat()).expect("it runs");
        stat.comm = name.into();
        stat.pid = pid;
        stat.pgrp = pid;
        stat.ppid = parent;
        stat.session = session;
        stat.tty_nr = 0;
        stat
    }

    #[test]
    fn a_mark_selects_its_command_but_no_daemon_and_nothing_outside_of_containers() {
        let all = [
            process("postgres", 10, 1, 10),
            process("sh", 11, 1, 11),
            process("psql", 12, 11, 11),
            process("daemon", 13, 10, 13),
            process("other", 14, 1, 14),
            process("outside", 15, 1, 15),
        ];
        let containers: BTreeMap<i32, BTreeSet<String>> =
            (10..15).map(|pid| (pid, BTreeSet::from(["db".to_owned()]))).collect();
        let environment_of = |pid: i32| match pid {
            10 => b"A=1".to_vec(),
            14 => b"MARK=b-1".to_vec(),
            _ => b"A=1\0MARK=a-1".to_vec(),
        };
        assert_eq!(marked_commands(&all, &containers, "MARK=a-", environment_of), [(11, "db".to_owned())]);
    }

    #[test]
    fn a_command_includes_what_timeout_and_su_run_but_no_daemon_and_no_job_of_a_terminal() {
        let mut all = [
            process("sh", 10, 1, 10),
            process("timeout", 11, 10, 10),
            process("su", 12, 11, 10),
            process("psql", 13, 12, 13),
            process("daemon", 14, 10, 14),
            process("postgres", 15, 1, 15),
        ];
        assert_eq!(groups_of(Pid::from_raw(10), &all, false), BTreeSet::from([10, 11, 12, 13]));
        assert_eq!(groups_of(Pid::from_raw(10), &all, true), BTreeSet::from([10, 11, 12, 13, 14]));
        all[0].tty_nr = 1;
        assert_eq!(groups_of(Pid::from_raw(10), &all, false), BTreeSet::from([10]));
    }
}
