//! Counts the test clusters of all processes against the machine's cores. Clusters that lack processor time hold elections.
//!
//! Each half of a core is a locked file. `tests/tools/gate/cores.py` uses the same files, and describes them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Instant;

use nix::fcntl::{Flock, FlockArg};

use crate::wait::pause_after;

/// Set for a job for which the gate has reserved cores.
const RESERVED_BY_GATE: &str = "GOAT_TEST_CORES_RESERVED";
const HALVES_PER_CORE: usize = 2;

/// Half of a core, which is free again when this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    _lock: Option<Flock<File>>,
}

fn open(dir: &Path, name: &str) -> File {
    File::create(dir.join(name)).unwrap_or_else(|error| panic!("{}/{name}: {error}", dir.display()))
}

fn try_reserve(dir: &Path, halves: usize) -> Option<Flock<File>> {
    (0..halves).find_map(|half| Flock::lock(open(dir, &half.to_string()), FlockArg::LockExclusiveNonblock).ok())
}

/// Waits for half of a core. There is no time limit: the holders are tests, which have their own.
pub fn reserve() -> Reservation {
    if std::env::var_os(RESERVED_BY_GATE).is_some() {
        return Reservation { _lock: None };
    }
    let dir = PathBuf::from(format!("/tmp/goat-test-cores-{}", nix::unistd::geteuid()));
    std::fs::create_dir_all(&dir).expect("/tmp is writable");
    let halves = HALVES_PER_CORE * std::thread::available_parallelism().map_or(1, usize::from);
    let _queue = Flock::lock(open(&dir, "queue"), FlockArg::LockExclusive).expect("the file can be locked");
    let began = Instant::now();
    loop {
        if let Some(lock) = try_reserve(&dir, halves) {
            return Reservation { _lock: Some(lock) };
        }
        std::thread::sleep(pause_after(began.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_halves_are_reserved_than_the_machine_has() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = try_reserve(dir.path(), 2).expect("both are free");
        let _second = try_reserve(dir.path(), 2).expect("one is free");
        assert!(try_reserve(dir.path(), 2).is_none());
        drop(first);
        // A child that another test has forked shares the lock until it executes its program.
        crate::wait::wait_for("the first is free again", || try_reserve(dir.path(), 2));
    }
}
