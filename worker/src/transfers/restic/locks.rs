//! Removes the locks that ended processes have left in a store.
//!
//! restic finds out whether the process of a lock lives by sending it SIGHUP. After a reboot, a task can have that process id.

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use tracing::warn;

use super::{ID_DIGITS, OPEN_TIMEOUT, Restic};
use crate::transfers::job::Error;

/// restic removes a lock of this age without a signal.
const EXPIRY: SignedDuration = SignedDuration::from_mins(30);

#[derive(Debug, Deserialize)]
struct Lock {
    time: String,
    hostname: String,
    pid: u32,
}

impl Lock {
    /// Whether restic would send its signal to another program.
    fn endangers_process(&self) -> bool {
        let is_expired = self.time.parse().is_ok_and(|time| Timestamp::now().duration_since(time) > EXPIRY);
        let is_local = nix::unistd::gethostname().is_ok_and(|own| own == *self.hostname);
        let program = || std::fs::read_to_string(format!("/proc/{}/comm", self.pid));
        !is_expired && is_local && program().is_ok_and(|name| !name.starts_with("restic"))
    }
}

impl Restic<'_> {
    /// Removes only the locks of processes that have ended on this machine, and those that are half an hour old.
    /// Removes none while another program has the process id of one.
    pub async fn unlock(&self) -> Result<(), Error> {
        let ids = self.run(&["--no-lock", "list", "locks"], OPEN_TIMEOUT).await?;
        if ids.is_empty() {
            return Ok(());
        }
        for id in ids.as_bytes().chunks(ID_DIGITS).map(String::from_utf8_lossy) {
            // Its process may have removed it since. restic sends no signal for a lock that it cannot read.
            let text = self.run(&["--no-lock", "cat", "lock", &id], OPEN_TIMEOUT).await.unwrap_or_default();
            if let Some(lock) = serde_json::from_str(&text).ok().filter(Lock::endangers_process) {
                warn!(pid = lock.pid, "a lock stays until it expires, since another program has the id of its process");
                return Ok(());
            }
        }
        self.run(&["unlock"], OPEN_TIMEOUT).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_young_lock_of_this_machine_endangers_a_living_process() {
        let own = nix::unistd::gethostname().expect("it has a name").into_string().expect("it is UTF-8");
        for (age_minutes, hostname, pid, expected) in [
            (1, own.as_str(), std::process::id(), true),
            (31, &own, std::process::id(), false),
            (1, "another machine", std::process::id(), false),
            (1, &own, u32::MAX, false),
        ] {
            let time = (Timestamp::now() - SignedDuration::from_mins(age_minutes)).to_string();
            let lock = Lock { time, hostname: hostname.into(), pid };
            assert_eq!(lock.endangers_process(), expected, "{lock:?}");
        }
    }
}
