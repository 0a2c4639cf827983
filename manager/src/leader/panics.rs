//! Panics end the process, and panics of the planner delay the next planner of this manager.
//!
//! If the state makes the planner panic, each new leader ends as soon as it plans. So that workers get leases and the
//! API works in between, a manager whose planner has panicked recently leads for a while before it plans: for 1 s after
//! the first panic, doubled with each further one, up to 60 s. Users can then change or remove the service that causes
//! the panics.
//!
//! The panics are counted in a file of the data directory, which is written only by the panic hook. It is not synced:
//! after a power failure, planning may start without a delay.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use goat_system::task_set;

use crate::duty::Duty;

const FILE: &str = "planner-panics";
const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// Age after which panics do not count any more.
const RECENT: Duration = Duration::from_secs(3_600);

/// The recent panics of this manager's planner.
#[derive(Debug, Clone)]
pub struct PlannerPanics {
    file: PathBuf,
}

impl PlannerPanics {
    pub fn new(data_dir: &Path) -> Self {
        Self { file: data_dir.join(FILE) }
    }

    /// Adds a panic. The file has one byte for each.
    fn record(&self) {
        let file = OpenOptions::new().create(true).append(true).open(&self.file);
        if let Err(error) = file.and_then(|mut file| file.write_all(b"\n")) {
            eprintln!("error: cannot record the panic in {}: {error}", self.file.display());
        }
    }

    /// Number of panics, unless the last one is older than an hour.
    pub fn count(&self) -> u64 {
        let Ok(metadata) = fs::metadata(&self.file) else { return 0 };
        let is_old = metadata.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age > RECENT));
        if is_old { 0 } else { metadata.len() }
    }

    /// Forgets all panics.
    pub fn clear(&self) {
        // A file that cannot be removed becomes too old.
        let _ = fs::remove_file(&self.file);
    }
}

/// Time that a new leader waits before it plans, after this number of panics.
pub fn planning_delay(panics: u64) -> Duration {
    match panics {
        0 => Duration::ZERO,
        1..=6 => MIN_DELAY * (1 << (panics - 1)),
        _ => MAX_DELAY,
    }
}

/// Aborts the process if any task panics: a manager with a missing part is worse than none, since it may lead. Without
/// it, another manager leads within a second.
pub fn abort_on_panic(planner_panics: PlannerPanics) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        if let Some(task) = task_set::current() {
            eprintln!("error: the task {task:?} of this manager panicked: aborting the process");
            if task == Duty::Planner.as_str() {
                planner_panics.record();
            }
        }
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn planning_is_delayed_longer_after_each_panic_for_an_hour() {
        let dir = tempfile::tempdir().expect("the directory is writable");
        let panics = PlannerPanics::new(dir.path());
        let delays_s = std::array::from_fn(|_| {
            let delay = planning_delay(panics.count());
            panics.record();
            delay.as_secs()
        });
        assert_eq!(delays_s, [0, 1, 2, 4, 8, 16, 32, 60, 60]);
        let file = OpenOptions::new().append(true).open(&panics.file).expect("the file exists");
        file.set_modified(SystemTime::now() - 2 * RECENT).expect("the test owns the file");
        assert_eq!(panics.count(), 0);
        panics.record();
        assert_eq!(panics.count(), 10);
        panics.clear();
        assert_eq!(panics.count(), 0);
    }
}
