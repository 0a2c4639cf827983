//! `relayed-to`: the leader that the last session has reached only through a relay. The next agent has only the rest of the lease,
//! and would spend much of it on that leader. The file is a hint, and is not synced: no lease outlasts the machine's boot.

use std::io::ErrorKind;
use std::path::Path;

use tracing::debug;

const FILE: &str = "relayed-to";

pub(super) fn read(root: &Path) -> Option<String> {
    std::fs::read_to_string(root.join(FILE)).ok().filter(|leader| !leader.is_empty())
}

/// `leader` is `None` for a direct session.
pub(super) fn write(root: &Path, leader: Option<&str>) {
    let path = root.join(FILE);
    let written = leader.map_or_else(|| std::fs::remove_file(&path), |leader| std::fs::write(&path, leader));
    if let Some(error) = written.err().filter(|error| error.kind() != ErrorKind::NotFound) {
        debug!(%error, "the route to the leader could not be saved");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_is_remembered_until_a_direct_session() {
        let dir = tempfile::tempdir().expect("a directory");
        for leader in [None, Some("10.0.0.1:7700"), None] {
            write(dir.path(), leader);
            assert_eq!(read(dir.path()).as_deref(), leader);
        }
    }
}
