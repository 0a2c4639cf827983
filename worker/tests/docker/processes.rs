//! Finds the processes and mounts of a test by the path of its directory, and ends them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the condition is true.
pub fn wait_for(what: &str, mut is_true: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_true() {
        assert!(Instant::now() < deadline, "not within {} s: {what}", TIMEOUT.as_secs());
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn numbers() -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").expect("there is a /proc").flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Processes with the directory in their command line: the daemon, its containerd, and the containers' shims.
pub fn of_dir(dir: &Path) -> Vec<i32> {
    let dir = dir.to_str().expect("text");
    let names = |pid: &i32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        *pid != std::process::id() as i32 && String::from_utf8_lossy(&line).contains(dir)
    };
    numbers().into_iter().filter(names).collect()
}

/// The children of these processes. The containers' processes are children of their shims.
pub fn below(parents: &[i32]) -> Vec<i32> {
    let parent = |pid: &i32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(1)?.parse::<i32>().ok())
    };
    numbers().into_iter().filter(|pid| parent(pid).is_some_and(|parent| parents.contains(&parent))).collect()
}

pub fn is_running(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

/// Whether a signal has stopped all threads of the process.
pub fn is_stopped(pid: i32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists").flatten();
    // A thread may have ended in the meantime.
    let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.all(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')))
}

pub fn send(pid: i32, signal: Signal) {
    // The process may have ended in the meantime.
    let _ = kill(Pid::from_raw(pid), signal);
}

/// The mount points in the directory, the innermost first.
fn mounts(dir: &Path) -> Vec<PathBuf> {
    let table = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let points = table.lines().filter_map(|line| line.split(' ').nth(1)).map(PathBuf::from);
    let mut below: Vec<_> = points.filter(|point| point.starts_with(dir)).collect();
    below.reverse();
    below
}

/// Ends all processes and mounts that use the directory, including containers and their control groups.
pub fn kill_all(dir: &Path, cgroup: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let own = of_dir(dir);
        let all: Vec<i32> = below(&own).into_iter().chain(own).filter(|pid| is_running(*pid)).collect();
        if all.is_empty() || Instant::now() > deadline {
            break;
        }
        all.into_iter().for_each(|pid| send(pid, Signal::SIGKILL));
        std::thread::sleep(POLL_INTERVAL);
    }
    for point in mounts(dir) {
        let _ = Command::new("umount").arg("-l").arg(point).output();
    }
    let root = Path::new("/sys/fs/cgroup");
    let hierarchies = std::fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    for group in hierarchies.chain([root.to_owned()]).map(|hierarchy| hierarchy.join(cgroup)) {
        // A killed process leaves its control group shortly after it has ended.
        while group.exists() && Instant::now() < deadline {
            remove_groups(&group);
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Removes control groups, which are empty directories, from the innermost one.
fn remove_groups(group: &Path) {
    for entry in std::fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_groups(&entry.path());
        }
    }
    let _ = std::fs::remove_dir(group);
}
