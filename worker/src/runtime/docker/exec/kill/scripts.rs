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
    /// Stops a process if it is a shell without a terminal.
    pub(super) fn hold(process: &Stat) -> Option<Self> {
        let pid = Pid::from_raw(process.pid);
        let is_script = SHELLS.contains(&process.comm.as_str()) && process.tty_nr == 0;
        // Without the right to read the environment, each exit code reads as 0.
        let is_readable = || Process::new(process.pid).and_then(|it| it.environ()).is_ok();
        (is_script && is_readable() && kill(pid, Signal::SIGSTOP).is_ok()).then_some(Self(pid))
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
