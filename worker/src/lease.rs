//! This worker's lease: how long its leased tasks may run without contact with a leader.
//!
//! The lease is counted from the moment at which a heartbeat was *sent*, on CLOCK_BOOTTIME (`goat_core::lease` explains
//! why). It is also stored in a file: for the watchdog, and for an agent that is restarted before the lease expires.
//! The file is overwritten in place, so that a full disk does not end the lease, and is never synced, since it is
//! meaningless after a reboot. The reconciler stops the tasks when the lease expires. Other workers can extend the time
//! of some tasks beyond it (`peers`).

mod file;
pub mod peers;

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use goat_core::agent::plan::LeaseStatus;
use goat_core::lease::WorkerLease;
use goat_core::lease::scale::MAX_FACTOR;
use goat_core::model::OnDisconnect;
use goat_system::clock;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tracing::warn;

use crate::persistence::durable::Error;

pub use file::LeaseFile;

/// Maximum interval of clock checks; short compared to the time that is reserved for killing tasks.
const MAX_CHECK_INTERVAL_MS: u64 = 100;

/// The longest interval of heartbeats that the limits in [`goat_core::isolation`] allow for.
const ALLOWED_HEARTBEAT_MS: u64 = 750;

#[derive(Debug, Default)]
struct Current {
    lease: Option<WorkerLease>,
    extended_until_ms: u64,
}

impl Current {
    fn status(&self, now_ms: u64) -> LeaseStatus {
        let is_leased = self.lease.is_some_and(|lease| !lease.is_expired(now_ms));
        LeaseStatus { is_leased, is_leased_or_extended: is_leased || now_ms < self.extended_until_ms }
    }

    /// When the status may next change without a new grant.
    fn next_change_ms(&self, now_ms: u64) -> Option<u64> {
        let ends = [self.lease.map_or(0, |lease| lease.deadline_ms()), self.extended_until_ms];
        ends.into_iter().filter(|end_ms| *end_ms > now_ms).min()
    }
}

/// The lease. It is valid from a grant to its deadline, which [`Lease::watch_expiry`] observes.
#[derive(Debug)]
pub struct Lease {
    file: File,
    boot_id: String,
    current: Mutex<Current>,
    changed: Notify,
    status: watch::Sender<LeaseStatus>,
    scale: AtomicU32,
    /// The part of the unscaled heartbeat interval that is over [`ALLOWED_HEARTBEAT_MS`].
    excess_interval_ms: AtomicU64,
}

impl Lease {
    /// Restores the lease of the previous agent, if that ran in this boot of the machine. `root` is the data directory.
    pub fn open(root: &Path) -> Result<Self, Error> {
        let path = file::path(root);
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(|source| Error::Io { path, source })?;
        let stored = LeaseFile::read(root)?;
        let scale = stored.as_ref().map_or(1, |stored| stored.scale.clamp(1, MAX_FACTOR));
        let current = stored.map_or_else(Current::default, |stored| Current {
            lease: Some(stored.lease()),
            extended_until_ms: stored.extended_until_ms,
        });
        let status = current.status(clock::boot_ms());
        Ok(Self {
            file,
            boot_id: clock::boot_id(),
            current: Mutex::new(current),
            changed: Notify::new(),
            status: watch::Sender::new(status),
            scale: AtomicU32::new(scale),
            excess_interval_ms: AtomicU64::new(0),
        })
    }

    /// The current status. It is updated while [`Lease::watch_expiry`] runs.
    pub fn status(&self) -> watch::Receiver<LeaseStatus> {
        self.status.subscribe()
    }

    /// Whether a task may run at this moment.
    pub fn allows(&self, on_disconnect: OnDisconnect) -> bool {
        let status = self.current.lock().status(clock::boot_ms());
        match on_disconnect {
            OnDisconnect::Keep => true,
            OnDisconnect::Stop => status.is_leased,
            OnDisconnect::StopIfIsolated => status.is_leased_or_extended,
        }
    }

    /// Records that the heartbeat sent at `sent_ms` (CLOCK_BOOTTIME) was granted for `ttl_ms`. Late or repeated grants
    /// change nothing. Returns whether the lease now counts from this heartbeat, also for the watchdog.
    pub fn record_grant(&self, sent_ms: u64, ttl_ms: u64) -> bool {
        let (mut current, grant) = (self.current.lock(), WorkerLease { sent_ms, ttl_ms });
        match &mut current.lease {
            Some(lease) => {
                if !lease.renew(grant) {
                    return false;
                }
            }
            None => current.lease = Some(grant),
        }
        self.write(&current)
    }

    /// Extends the time of `stop-if-isolated` tasks to `until_ms`, since other workers have confirmed that the managers
    /// are gone.
    pub fn extend_by_peers(&self, until_ms: u64) {
        let mut current = self.current.lock();
        if current.extended_until_ms != until_ms {
            current.extended_until_ms = until_ms;
            self.write(&current);
        }
    }

    /// The factor for intervals and timeouts that a leader sent last ([`goat_core::lease::scale`]).
    pub fn scale(&self) -> u32 {
        self.scale.load(Ordering::Relaxed)
    }

    pub fn set_scale(&self, factor: u32) {
        self.scale.store(factor.clamp(1, MAX_FACTOR), Ordering::Relaxed);
    }

    /// Sets the interval of heartbeats without the scale.
    pub fn set_heartbeat_interval(&self, interval_ms: u64) {
        self.excess_interval_ms.store(interval_ms.saturating_sub(ALLOWED_HEARTBEAT_MS), Ordering::Relaxed);
    }

    /// Time since the last granted heartbeat was sent (ms); `None` if none was granted. It is divided by the scale, so that
    /// workers can judge each other's grants whichever scale they know. The excess of a long interval does not count.
    pub fn grant_age_ms(&self) -> Option<u64> {
        let lease = self.current.lock().lease?;
        let age_ms = clock::boot_ms().saturating_sub(lease.sent_ms) / u64::from(self.scale());
        Some(age_ms.saturating_sub(self.excess_interval_ms.load(Ordering::Relaxed)))
    }

    /// Remaining time of the lease (ms); 0 if it has expired.
    pub fn remaining_ms(&self) -> u64 {
        let lease = self.current.lock().lease;
        lease.map_or(0, |lease| lease.deadline_ms().saturating_sub(clock::boot_ms()))
    }

    /// Writes the file before anything acts on the change, since the watchdog must know it. The caller's lock keeps the
    /// writes in order. Returns whether the write succeeded.
    fn write(&self, current: &Current) -> bool {
        let lease = current.lease.unwrap_or(WorkerLease { sent_ms: 0, ttl_ms: 0 });
        let file = LeaseFile {
            scale: self.scale(),
            boot_id: self.boot_id.clone(),
            sent_ms: lease.sent_ms,
            ttl_ms: lease.ttl_ms,
            extended_until_ms: current.extended_until_ms,
        };
        let written = file.write(&self.file);
        if let Err(error) = &written {
            warn!(%error, "the lease could not be saved for the watchdog, which may kill leased tasks too early");
        }
        self.changed.notify_one();
        written.is_ok()
    }

    /// Updates [`Lease::status`] when the lease or an extension expires; never returns. Timers do not count suspend as
    /// the lease does, so the clock is checked regularly: a machine that resumes late notices immediately.
    pub async fn watch_expiry(&self) {
        loop {
            let now_ms = clock::boot_ms();
            let (status, next_ms) = {
                let current = self.current.lock();
                (current.status(now_ms), current.next_change_ms(now_ms))
            };
            self.status.send_if_modified(|current| std::mem::replace(current, status) != status);
            match next_ms {
                Some(next_ms) => {
                    let wait_ms = (next_ms - now_ms).min(MAX_CHECK_INTERVAL_MS);
                    let wait = Duration::from_millis(wait_ms);
                    // A change ends the wait early.
                    let _ = tokio::time::timeout(wait, self.changed.notified()).await;
                }
                None => self.changed.notified().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    async fn until(status: &mut watch::Receiver<LeaseStatus>, wanted: bool) {
        let waited = tokio::time::timeout(Duration::from_secs(5), status.wait_for(|valid| valid.is_leased == wanted));
        waited.await.expect("the status changes in time").expect("the lease lives");
    }

    #[tokio::test]
    async fn a_lease_is_valid_from_each_grant_to_its_deadline() {
        let dir = tempfile::tempdir().expect("a directory");
        let lease = Arc::new(Lease::open(dir.path()).expect("opened"));
        let mut status = lease.status();
        assert_eq!(*status.borrow(), LeaseStatus::default());
        let keeper = tokio::spawn({
            let lease = lease.clone();
            async move { lease.watch_expiry().await }
        });
        for _ in 0..2 {
            let sent_ms = clock::boot_ms();
            assert!(lease.record_grant(sent_ms, 150));
            until(&mut status, true).await;
            until(&mut status, false).await;
            assert!(clock::boot_ms() >= sent_ms + 150);
        }
        keeper.abort();
    }

    #[test]
    fn a_late_grant_changes_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let lease = Lease::open(dir.path()).expect("opened");
        let now_ms = clock::boot_ms();
        assert!(lease.record_grant(now_ms, 60_000));
        assert!(!lease.record_grant(now_ms - 10, 1), "late");
        assert!(lease.grant_age_ms().is_some_and(|age_ms| age_ms < 10_000));
        let file = LeaseFile::read(dir.path()).expect("read").expect("written");
        assert_eq!(file.end_ms(false), now_ms + 60_000);
    }

    #[test]
    fn a_restarted_agent_keeps_its_lease_until_the_deadline() {
        let dir = tempfile::tempdir().expect("a directory");
        let sent_ms = clock::boot_ms() - 10;
        Lease::open(dir.path()).expect("opened").record_grant(sent_ms, 60_000);
        let again = Lease::open(dir.path()).expect("opened again");
        assert!(again.status().borrow().is_leased);
        again.record_grant(sent_ms + 1, 0);
        assert!(!Lease::open(dir.path()).expect("opened late").status().borrow().is_leased);
    }

    #[test]
    fn an_extension_lasts_until_its_deadline_also_after_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let lease = Lease::open(dir.path()).expect("opened");
        let now_ms = clock::boot_ms();
        lease.extend_by_peers(now_ms + 60_000);
        let file = LeaseFile::read(dir.path()).expect("read").expect("written");
        assert_eq!((file.end_ms(true), file.end_ms(false)), (now_ms + 60_000, 0));
        let status = lease.current.lock().status(now_ms);
        assert_eq!(status, LeaseStatus { is_leased: false, is_leased_or_extended: true });
        assert_eq!(lease.current.lock().status(now_ms + 60_000), LeaseStatus::default());
        assert_eq!(*Lease::open(dir.path()).expect("opened again").status().borrow(), status);
    }

    #[test]
    fn the_age_of_a_grant_is_divided_by_the_scale() {
        let dir = tempfile::tempdir().expect("a directory");
        let lease = Lease::open(dir.path()).expect("it can be written");
        lease.set_scale(25);
        lease.record_grant(0, 1);
        let lease = Lease::open(dir.path()).expect("the next agent opens it");
        let (before_ms, age_ms, after_ms) =
            (clock::boot_ms(), lease.grant_age_ms().expect("granted"), clock::boot_ms());
        assert!((before_ms / 25..=after_ms / 25).contains(&age_ms));
    }

    #[test]
    fn a_grant_is_not_late_before_the_next_heartbeat_of_a_long_interval() {
        let dir = tempfile::tempdir().expect("a directory");
        let lease = Lease::open(dir.path()).expect("opened");
        lease.set_heartbeat_interval(3_600_000);
        lease.record_grant(clock::boot_ms().saturating_sub(5_000), 10_800_000);
        assert_eq!(lease.grant_age_ms(), Some(0));
    }
}
