//! Makes each process of a command exit with the code 1, which PostgreSQL ignores in a child that it inherits. No signal can do
//! that, so the agent traces them, and replaces their next system call. No script reaches its next line that way, either.
//!
//! ```text
//! Arriving ─► Cancelling ─► Held ─► Exiting
//!     └──────────────────────┘
//! ```
//!
//! None exits before all are held: the end of a pipe would let `psql -1` commit a part of a dump.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc::{self, c_long, user_regs_struct};
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use procfs::process::Process;

use super::{INTERRUPT_GRACE, UNWIND_LIMIT, processes};

/// The calls in which a client waits for its server. After a pause, `poll` goes on as `restart_syscall`.
const WAITS: [c_long; 6] = [
    libc::SYS_restart_syscall,
    libc::SYS_poll,
    libc::SYS_ppoll,
    libc::SYS_select,
    libc::SYS_pselect6,
    libc::SYS_recvfrom,
];
/// The calls with which the handler of an interrupt ends, or does more than cancel a query.
const HANDLER_ENDS: [c_long; 9] = [
    libc::SYS_rt_sigreturn,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_tgkill,
    libc::SYS_execve,
    libc::SYS_fork,
    libc::SYS_vfork,
    libc::SYS_clone,
    libc::SYS_clone3,
];
/// The code segment of 64-bit programs. Others have other numbers for their calls.
const NATIVE_SEGMENT: u64 = 0x33;
const SYSCALL_INSTRUCTION: c_long = 0x050f;
const POLL: Duration = Duration::from_micros(200);
const THAW_POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It has been asked to stop.
    Arriving,
    /// It has got an interrupt, with which a client cancels its query and so frees its locks.
    Cancelling {
        is_in_handler: bool,
    },
    Held,
    Exiting,
}

#[derive(Default)]
struct Threads(BTreeMap<Pid, Stage>);

/// Returns whether all processes of the groups have ended. They go on if the agent may not trace them. Blocks.
///
/// Frozen ones count as ended: they exit when they are thawed, before they do anything else. If that fails, `end_otherwise` is called.
pub(super) fn force(
    groups: BTreeSet<i32>,
    is_frozen: impl Fn() -> bool + Send + 'static,
    end_otherwise: impl FnOnce() + Send + 'static,
) -> bool {
    let (verdict, receiver) = std::sync::mpsc::sync_channel(2);
    // The end of its thread releases what is still traced.
    let tracer = std::thread::spawn(move || {
        let mut threads = Threads::default();
        let mut end = || {
            threads.seize(&groups)?;
            if is_frozen() {
                let _ = verdict.send(true);
            }
            while is_frozen() && !threads.0.is_empty() {
                threads.advance()?;
                std::thread::sleep(THAW_POLL);
            }
            threads.end(&groups)
        };
        let _ = verdict.send(end() == Ok(true));
    });
    if receiver.recv() != Ok(true) {
        let _ = tracer.join();
        return false;
    }
    std::thread::spawn(move || {
        let _ = tracer.join();
        if receiver.recv() == Ok(false) {
            end_otherwise();
        }
    });
    true
}

impl Threads {
    fn end(&mut self, groups: &BTreeSet<i32>) -> nix::Result<bool> {
        // A process may start another one until it has stopped.
        let started = Instant::now();
        self.advance_while(INTERRUPT_GRACE, |stage| stage == Stage::Arriving)?;
        while self.seize(groups)? && started.elapsed() < UNWIND_LIMIT {
            self.advance_while(INTERRUPT_GRACE, |stage| stage == Stage::Arriving)?;
        }
        self.advance_while(INTERRUPT_GRACE, |stage| stage != Stage::Held)?;

        for (id, stage) in &mut self.0 {
            // One that has not stopped is in a slow handler, or waits for the child of its `vfork`.
            let sent = if *stage == Stage::Held { exit_at_next_call(*id) } else { ptrace::interrupt(*id) };
            unless_gone(sent)?;
            *stage = Stage::Exiting;
        }
        self.advance_while(UNWIND_LIMIT, |_| true)?;
        Ok(self.0.is_empty())
    }

    /// Asks all threads to stop. Returns whether one was new.
    fn seize(&mut self, groups: &BTreeSet<i32>) -> nix::Result<bool> {
        let known = self.0.len();
        // Children come first. One that ended below a stopped parent would keep its exit code for PostgreSQL.
        for member in processes().ok_or(Errno::EIO)?.iter().rev().filter(|it| groups.contains(&it.pgrp)) {
            for thread in Process::new(member.pid).and_then(|it| it.tasks()).into_iter().flatten().flatten() {
                let id = Pid::from_raw(thread.tid);
                if self.0.contains_key(&id) {
                    continue;
                }
                match ptrace::seize(id, Options::PTRACE_O_TRACESYSGOOD) {
                    Ok(()) => unless_gone(ptrace::interrupt(id))?,
                    Err(error) if thread.stat().is_ok_and(|it| !matches!(it.state, 'Z' | 'X')) => return Err(error),
                    Err(_) => continue,
                }
                self.0.insert(id, Stage::Arriving);
            }
        }
        Ok(self.0.len() > known)
    }

    /// Answers the stops of all threads, as long as one is in an open stage.
    fn advance_while(&mut self, limit: Duration, is_open: impl Fn(Stage) -> bool) -> nix::Result<()> {
        let started = Instant::now();
        while self.0.values().any(|stage| is_open(*stage)) && started.elapsed() < limit {
            self.advance()?;
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    fn advance(&mut self) -> nix::Result<()> {
        for (id, stage) in self.0.clone() {
            match waitpid(id, Some(WaitPidFlag::WNOHANG | WaitPidFlag::__WALL)) {
                Ok(WaitStatus::StillAlive) => {}
                Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) | Err(Errno::ECHILD) => _ = self.0.remove(&id),
                // The error is a signal that nix has no name for.
                stop => unless_gone(answer(id, stage, stop.ok()).map(|next| _ = self.0.insert(id, next)))?,
            }
        }
        Ok(())
    }
}

/// Returns the next stage of a thread that has stopped. It gets no signal but the one interrupt.
fn answer(id: Pid, stage: Stage, stop: Option<WaitStatus>) -> nix::Result<Stage> {
    let registers = ptrace::getregs(id)?;
    if registers.cs != NATIVE_SEGMENT {
        return Err(Errno::ENOEXEC);
    }
    let call = registers.orig_rax.cast_signed();
    match stage {
        Stage::Arriving if WAITS.contains(&call) && handles_interrupts(id) => {
            kill(id, Signal::SIGINT)?;
            ptrace::syscall(id, None).map(|()| Stage::Cancelling { is_in_handler: false })
        }
        Stage::Cancelling { is_in_handler: false } if stop == Some(WaitStatus::Stopped(id, Signal::SIGINT)) => {
            ptrace::syscall(id, Signal::SIGINT).map(|()| Stage::Cancelling { is_in_handler: true })
        }
        Stage::Cancelling { is_in_handler }
            if begins_call(&registers) && (!is_in_handler || HANDLER_ENDS.contains(&call)) =>
        {
            Ok(Stage::Held)
        }
        Stage::Cancelling { .. } => ptrace::syscall(id, None).map(|()| stage),
        Stage::Arriving | Stage::Held => Ok(Stage::Held),
        Stage::Exiting => exit_at_next_call(id).map(|()| stage),
    }
}

/// Replaces the system call that a stopped thread begins, or lets it run up to its next one.
fn exit_at_next_call(id: Pid) -> nix::Result<()> {
    let registers = ptrace::getregs(id)?;
    if begins_call(&registers) {
        ptrace::setregs(id, user_regs_struct { orig_rax: libc::SYS_exit_group.cast_unsigned(), rdi: 1, ..registers })?;
    } else if ptrace::write(id, std::ptr::without_provenance_mut(registers.rip as usize), SYSCALL_INSTRUCTION).is_ok() {
        // It might compute for long. Only the process's own copy of that code has changed, and no interrupted call is repeated.
        ptrace::setregs(id, user_regs_struct { orig_rax: u64::MAX, ..registers })?;
    }
    ptrace::syscall(id, None)
}

/// Linux presets the result of a call in this way, see ptrace(2).
fn begins_call(registers: &user_regs_struct) -> bool {
    registers.rax.cast_signed() == -i64::from(libc::ENOSYS)
}

/// Only the first thread of a process counts.
fn handles_interrupts(id: Pid) -> bool {
    let status = Process::new(id.as_raw()).and_then(|it| it.status());
    status.is_ok_and(|it| it.tgid == id.as_raw() && it.sigcgt & (1 << (libc::SIGINT - 1)) != 0)
}

/// The exit of one thread ends the others of its process at any moment.
fn unless_gone(result: nix::Result<()>) -> nix::Result<()> {
    if result == Err(Errno::ESRCH) { Ok(()) } else { result }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_script_and_its_programs_end_before_the_next_line() {
        let directory = tempfile::tempdir().expect("a directory");
        let script = "trap '' INT TERM; (while :; do :; done) | sleep 600 | (echo begun; until sleep 600; do :; done); touch next";
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&directory).stdout(Stdio::piped()).process_group(0);
        // The tracer reaps it.
        #[expect(clippy::zombie_processes)]
        let mut child = command.spawn().expect("it starts");
        let mut output = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        assert_eq!(output.next().expect("a line").expect("text"), "begun");

        assert!(force(BTreeSet::from([child.id().cast_signed()]), || false, || ()));
        assert!(output.next().is_none());
        assert!(!directory.path().join("next").exists());
    }

    #[test]
    fn a_command_that_cannot_be_traced_after_its_thaw_is_ended_in_another_way() {
        let sleeper = |group| Command::new("sleep").arg("600").process_group(group).spawn().expect("it starts");
        let mut first = sleeper(0);
        let group = first.id().cast_signed();
        let second = std::sync::OnceLock::new();
        // A process that is traced already cannot be seized again.
        let is_frozen = move || {
            let is_first_look = second.get().is_none();
            let id = second.get_or_init(|| sleeper(group)).id().cast_signed();
            is_first_look && ptrace::seize(Pid::from_raw(id), Options::empty()).is_ok()
        };
        let (fallback, called) = std::sync::mpsc::sync_channel(1);

        assert!(force(BTreeSet::from([group]), is_frozen, move || _ = fallback.send(())));
        let outcome = called.recv_timeout(Duration::from_secs(30));
        nix::sys::signal::killpg(Pid::from_raw(group), Signal::SIGKILL).expect("they still exist");
        assert_eq!(outcome, Ok(()));
        assert_eq!(first.wait().expect("it has ended").signal(), Some(libc::SIGKILL));
    }
}
