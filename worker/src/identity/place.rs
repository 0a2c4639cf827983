//! The place of the data directory. An agent at another place may be a copy, whose original still runs.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use goat_system::clock;
use serde::{Deserialize, Serialize};

use super::Error;
use crate::durable;

/// The place of a data directory, which a copy does not share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    /// Differs between machines, and changes with each reboot.
    boot_id: String,
    device: u64,
    inode: u64,
}

impl Place {
    pub fn of(root: &Path) -> Result<Self, Error> {
        let io_error = |source| durable::Error::Io { path: root.to_owned(), source };
        let found = std::fs::metadata(root).map_err(io_error)?;
        Ok(Self { boot_id: clock::boot_id(), device: found.dev(), inode: found.ino() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Identity;

    #[test]
    fn a_copied_directory_is_noticed_until_managers_accept_its_worker() {
        let parent = tempfile::tempdir().expect("a directory");
        let (original, copy) = (parent.path().join("original"), parent.path().join("copy"));
        let first = Identity::open(&original).expect("opened");
        assert!(first.may_be_copy(), "no manager has accepted the worker yet");
        first.confirm_place().expect("written");
        drop(first);
        assert!(!Identity::open(&original).expect("opened again").may_be_copy());

        std::fs::create_dir(&copy).expect("created");
        for file in ["node.json", "place.json"] {
            std::fs::copy(original.join(file), copy.join(file)).expect("copied");
        }
        let second = Identity::open(&copy).expect("opened");
        assert!(second.may_be_copy());
        second.confirm_place().expect("written");
        assert!(!second.may_be_copy());
        drop(second);
        assert!(!Identity::open(&copy).expect("opened again").may_be_copy());
    }
}
