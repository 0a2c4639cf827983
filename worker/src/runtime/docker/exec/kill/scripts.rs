//! Keeps an interrupted script from going on to its next line, which may be `dropdb`.
//!
//! bash goes on if its program answers an interrupt with an exit code, as pg_dump and psql do. So does any shell with a trap.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::{Process, Stat};

use super::SHELLS;

/// The results of `wait` for the exit codes 0 and 1. PostgreSQL ignores an inherited child that has ended so.
const HARMLESS_ENDS: [i32; 2] = [0, 1 << 8];

/// A shell that stands still while its programs end.
pub(super) struct HeldScript(Pid);

impl HeldScript {
    /// Stops one of a command's `members` if it is a script.
    pub(super) fn hold(process: &Stat, members: &[Stat]) -> Option<Self> {
        let pid = Pid::from_raw(process.pid);
        // Without the right to read the environment, each exit code reads as 0.
        let is_readable = || Process::new(process.pid).and_then(|it| it.environ()).is_ok();
        (may_stop(process, members) && is_readable() && kill(pid, Signal::SIGSTOP).is_ok()).then_some(Self(pid))
    }

    /// Kills the shell once its children have ended, or lets it reap one that PostgreSQL would take for a crash. Returns whether it did.
    pub(super) fn end_if_idle(&self, members: &[Stat]) -> bool {
        if members.iter().all(|it| it.pid != self.0.as_raw()) {
            return true;
        }
        let children = || members.iter().filter(|it| it.ppid == self.0.as_raw());
        if children().any(|it| it.state != 'Z') {
            return false;
        }
        let may_die = children().all(|it| it.exit_code.is_some_and(|end| HARMLESS_ENDS.contains(&end)));
        let _ = kill(self.0, if may_die { Signal::SIGKILL } else { Signal::SIGCONT });
        true
    }
}

/// su and sudo stop when their child does, and would not reap it.
fn may_stop(process: &Stat, members: &[Stat]) -> bool {
    let is_shell = |it: &Stat| SHELLS.contains(&it.comm.as_str());
    is_shell(process) && process.tty_nr == 0 && members.iter().filter(|it| it.pid == process.ppid).all(is_shell)
}

#[cfg(test)]
mod tests {
    use super::super::tests::process;
    use super::*;

    #[test]
    fn no_shell_below_another_program_is_stopped() {
        let members = [("sh", 2), ("bash", 3), ("su", 4), ("sh", 5)].map(|(name, pid)| process(name, pid, pid - 1, 2));
        assert_eq!(members.each_ref().map(|it| may_stop(it, &members)), [true, true, false, false]);
    }
}
