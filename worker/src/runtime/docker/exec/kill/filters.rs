//! Lets the filters of an interrupted command end by themselves, if their parents would not reap them.
//!
//! `tar -z` does not wait for its gzip after an interrupt, and no program waits for the child of `>(...)` or `<(...)`. PostgreSQL
//! inherits them, and accepts only the exit codes 0 and 1. So they get no signal, and no broken pipe either.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::time::Duration;

use nix::fcntl::OFlag;
use procfs::process::{Process, Stat, StatFlags};

use super::{RUNNERS, SHELLS};

/// Programs that end with their input, and change no database.
const FILTERS: [&str; 17] = [
    "age", "base64", "bzip2", "cat", "gpg", "grep", "gunzip", "gzip", "lz4", "openssl", "pigz", "pv", "sed", "tee",
    "xz", "zcat", "zstd",
];
/// The most that is read from a pipe between two checks of its writers.
const READ_BYTES: u64 = 1 << 20;
const DRAIN_POLL: Duration = Duration::from_millis(5);

pub(super) struct Filters {
    processes: Vec<Process>,
    /// The reading ends of their outputs.
    pipes: Vec<File>,
}

impl Filters {
    /// Must precede the interrupt of the other `members`, which closes their ends of the pipes.
    pub(super) fn among(members: &[Stat]) -> Self {
        let pids = unreaped_filters(members, runs_one_command);
        Self {
            processes: pids.iter().filter_map(|pid| Process::new(*pid).ok()).collect(),
            pipes: pids.iter().flat_map(|pid| [1, 2].map(|fd| open_pipe(*pid, fd))).flatten().collect(),
        }
    }

    pub(super) fn contains(&self, process: &Stat) -> bool {
        self.processes.iter().any(|own| own.pid == process.pid)
    }

    /// Discards their output until they have ended. The other members must be gone, or they would read an input with holes.
    pub(super) fn let_finish(self) {
        if self.processes.is_empty() {
            return;
        }
        std::thread::spawn(move || {
            while self.processes.iter().any(Process::is_alive) {
                // An empty pipe fails the copy, and a closed one has no bytes.
                let is_busy = |pipe: &File| io::copy(&mut pipe.take(READ_BYTES), &mut io::sink()).is_ok_and(|n| n > 0);
                if self.pipes.iter().filter(|pipe| is_busy(pipe)).count() == 0 {
                    std::thread::sleep(DRAIN_POLL);
                }
            }
        });
    }
}

fn open_pipe(pid: i32, fd: u8) -> Option<File> {
    let path = format!("/proc/{pid}/fd/{fd}");
    let is_pipe = |found: io::Result<std::fs::Metadata>| found.is_ok_and(|it| it.file_type().is_fifo());
    let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let open = || OpenOptions::new().read(true).custom_flags(flags.bits()).open(&path).ok();
    is_pipe(std::fs::metadata(&path)).then(open)?.filter(|file| is_pipe(file.metadata()))
}

/// Whether a process is like the `sh -c gzip` of GNU tar. Any other script would go on to its next command.
fn runs_one_command(pid: i32) -> bool {
    let words = Process::new(pid).and_then(|it| it.cmdline()).unwrap_or_default();
    matches!(&words[..], [_, flag, script] if flag == "-c" && !script.contains([';', '&', '|', '\n', '(', '`']))
}

/// Returns the filters whose parent does not reap them, with the shells that run only filters.
fn unreaped_filters(members: &[Stat], is_one_command: fn(i32) -> bool) -> Vec<i32> {
    let reaps = |it: &Stat| SHELLS.contains(&it.comm.as_str()) || RUNNERS.contains(&it.comm.as_str());
    let parents = members.iter().filter(|it| !reaps(it));
    let unreaped = parents.flat_map(|parent| children(parent, members));
    unreaped.filter_map(|it| only_filters(it, members, is_one_command)).flatten().collect()
}

/// Returns a process and its descendants, unless one of them does more than filter.
fn only_filters(process: &Stat, members: &[Stat], is_one_command: fn(i32) -> bool) -> Option<Vec<i32>> {
    let below = children(process, members).map(|it| only_filters(it, members, is_one_command));
    let below: Vec<Vec<i32>> = below.collect::<Option<_>>()?;
    let is_subshell = process.flags & StatFlags::PF_FORKNOEXEC.bits() != 0;
    let is_wrapper = SHELLS.contains(&process.comm.as_str()) && (is_subshell || is_one_command(process.pid));
    let is_filter = FILTERS.contains(&process.comm.as_str()) || (is_wrapper && !below.is_empty());
    is_filter.then(|| [vec![process.pid], below.concat()].concat())
}

fn children<'a>(parent: &'a Stat, members: &'a [Stat]) -> impl Iterator<Item = &'a Stat> {
    members.iter().filter(|it| it.ppid == parent.pid)
}

#[cfg(test)]
mod tests {
    use super::super::tests::process;
    use super::*;

    /// `chain` is a process, its child, and so on. A `+` marks a subshell. Only the third one runs a single command.
    fn spared(chain: &str) -> Vec<i32> {
        let member = |(name, pid): (&str, i32)| {
            let mut stat = process(name.trim_end_matches('+'), pid, pid - 1, 1);
            stat.flags = if name.ends_with('+') { StatFlags::PF_FORKNOEXEC.bits() } else { 0 };
            stat
        };
        unreaped_filters(&Vec::from_iter(chain.split(' ').zip(1..).map(member)), |pid| pid == 3)
    }

    #[test]
    fn only_a_filter_that_no_shell_waits_for_is_spared() {
        assert_eq!(spared("sh tar gzip"), [3]);
        assert_eq!(spared("sh tar sh gzip"), [3, 4]);
        assert_eq!(spared("pg_dump bash+ tee"), [2, 3]);
        for chain in ["gzip", "sh gzip", "python3 psql", "flock sh cat", "tar bash+ psql"] {
            assert_eq!(spared(chain), [0; 0], "{chain}");
        }
    }
}
