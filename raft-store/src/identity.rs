//! `IDENTITY`: the manager and the cluster that own the data directory. The file is written when the directory is
//! initialized and when the cluster id becomes known, always atomically and synced. Any other content is refused.
//!
//! ```text
//! goat raft store, format 1
//! node-id: 3
//! cluster-id: 5kq0...          (or "-" if not known yet)
//! crc32: 1c291ca3              of the lines above, including line ends
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use goat_system::atomic_file::{self, Durability};
use parking_lot::Mutex;

use crate::IDENTITY_FILE;
use crate::error::Error;

/// The file's names while it is being written, by this build and by earlier ones.
pub(crate) const TEMP_FILE_NAMES: [&str; 2] = ["IDENTITY.new", "IDENTITY.tmp"];
/// The newest format of the data directory that this build reads and writes.
const FORMAT: u32 = 1;
const TITLE: &str = "goat raft store, format ";
const UNKNOWN_CLUSTER: &str = "-";
/// Larger than any valid file, so that a wrong file is not read into memory.
const MAX_BYTES: u64 = 4_096;

/// The owner of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id, once known. If it is given when the store is opened, the id on disk must match.
    pub cluster_id: Option<String>,
    /// This manager's id in the group. The id on disk must match.
    pub node_id: u64,
}

/// The identity file, and a copy of its content in memory.
#[derive(Debug)]
pub(crate) struct IdentityFile {
    path: PathBuf,
    current: Mutex<Identity>,
}

impl IdentityFile {
    /// Reads the file and compares it with `wanted`, or writes it if it does not exist. The caller holds the
    /// directory's lock and has checked that a directory without the file is empty.
    pub(crate) fn open(dir: &Path, wanted: &Identity) -> Result<Self, Error> {
        if let Some(id) = &wanted.cluster_id {
            check_cluster_id(id)?;
        }
        let path = dir.join(IDENTITY_FILE);
        let current = match read(&path)? {
            Some(found) if found.node_id != wanted.node_id => {
                return Err(Error::WrongNode { path, found: found.node_id, wanted: wanted.node_id });
            }
            Some(found) => found,
            None => {
                write(&path, wanted)?;
                wanted.clone()
            }
        };
        let file = Self { path, current: Mutex::new(current) };
        if let Some(id) = &wanted.cluster_id {
            file.set_cluster_id(id)?;
        }
        Ok(file)
    }

    pub(crate) fn get(&self) -> Identity {
        self.current.lock().clone()
    }

    /// Stores the cluster id. Does nothing if the same id is stored already; a different id is refused.
    pub(crate) fn set_cluster_id(&self, id: &str) -> Result<(), Error> {
        check_cluster_id(id)?;
        let mut current = self.current.lock();
        match &current.cluster_id {
            Some(found) if found == id => Ok(()),
            Some(found) => {
                Err(Error::WrongCluster { path: self.path.clone(), found: found.clone(), wanted: id.into() })
            }
            None => {
                let named = Identity { cluster_id: Some(id.to_owned()), node_id: current.node_id };
                write(&self.path, &named)?;
                *current = named;
                Ok(())
            }
        }
    }

    /// Refuses a file of another cluster. Accepts it if either cluster id is unknown.
    pub(crate) fn check_cluster(&self, path: &Path, found: Option<&str>) -> Result<(), Error> {
        match (found, &self.current.lock().cluster_id) {
            (Some(found), Some(own)) if found != own => {
                Err(Error::WrongCluster { path: path.to_path_buf(), found: found.into(), wanted: own.clone() })
            }
            _ => Ok(()),
        }
    }
}

fn check_cluster_id(id: &str) -> Result<(), Error> {
    let is_fine = (1..=128).contains(&id.len()) && id != UNKNOWN_CLUSTER && id.bytes().all(|b| b.is_ascii_graphic());
    if is_fine { Ok(()) } else { Err(Error::InvalidClusterId { id: id.to_owned() }) }
}

pub(crate) fn read(path: &Path) -> Result<Option<Identity>, Error> {
    let damaged = |reason: String| Error::IdentityDamaged { path: path.to_path_buf(), reason };
    let size_bytes = match fs::metadata(path) {
        Ok(metadata) => metadata.len(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::io("read", path)(error)),
    };
    if size_bytes > MAX_BYTES {
        return Err(damaged(format!("it has {size_bytes} bytes, more than {MAX_BYTES}")));
    }
    let bytes = fs::read(path).map_err(Error::io("read", path))?;
    let text = String::from_utf8(bytes).map_err(|_| damaged("it is not UTF-8".into()))?;
    parse(path, &text).map(Some)
}

/// `path` is for the error message.
fn parse(path: &Path, text: &str) -> Result<Identity, Error> {
    let damaged = |reason: &str| Error::IdentityDamaged { path: path.to_path_buf(), reason: reason.to_owned() };
    let mut lines = text.lines();
    let format = lines
        .next()
        .and_then(|line| line.strip_prefix(TITLE))
        .and_then(|format| format.parse::<u32>().ok())
        .ok_or_else(|| damaged("its first line is wrong"))?;
    // Checked before the checksum, since a newer format may use a different checksum.
    if format > FORMAT {
        return Err(Error::NewerFormat { path: path.to_path_buf(), found: format, supported: FORMAT });
    }
    let mut field = |name: &str| -> Result<String, Error> {
        let value = lines.next().and_then(|line| line.strip_prefix(name)).and_then(|rest| rest.strip_prefix(": "));
        value.map(str::to_owned).ok_or_else(|| damaged(&format!("its line \"{name}\" is missing")))
    };
    let node_id = field("node-id")?;
    let cluster_id = field("cluster-id")?;
    let crc32 = field("crc32")?;
    let body_len = text.rfind("crc32: ").unwrap_or(0);
    if format!("{:08x}", crc32fast::hash(&text.as_bytes()[..body_len])) != crc32 {
        return Err(damaged("its checksum does not match"));
    }
    Ok(Identity {
        cluster_id: (cluster_id != UNKNOWN_CLUSTER).then_some(cluster_id),
        node_id: node_id.parse().map_err(|_| damaged("its node id is not a number"))?,
    })
}

fn render(identity: &Identity) -> String {
    let cluster_id = identity.cluster_id.as_deref().unwrap_or(UNKNOWN_CLUSTER);
    let body = format!("{TITLE}{FORMAT}\nnode-id: {}\ncluster-id: {cluster_id}\n", identity.node_id);
    format!("{body}crc32: {:08x}\n", crc32fast::hash(body.as_bytes()))
}

fn write(path: &Path, identity: &Identity) -> Result<(), Error> {
    atomic_file::replace(path, render(identity).as_bytes(), Durability::Machine).map_err(Error::io("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_identity_is_read_back() {
        for cluster_id in [None, Some("c-1".to_owned())] {
            let identity = Identity { cluster_id, node_id: u64::MAX };
            assert!(matches!(parse(Path::new(IDENTITY_FILE), &render(&identity)), Ok(read) if read == identity));
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let text = render(&Identity { cluster_id: Some("c-1".into()), node_id: 7 }).into_bytes();
        // The final line end is not covered by the checksum.
        for at in 0..text.len() - 1 {
            for bit in 0..7 {
                let mut flipped = text.clone();
                flipped[at] ^= 1 << bit;
                let text = String::from_utf8(flipped).expect("seven-bit bytes are valid UTF-8");
                assert!(parse(Path::new(IDENTITY_FILE), &text).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn a_cluster_id_that_would_corrupt_the_file_is_refused() {
        for id in ["", "-", "a b", "a\nnode-id: 9", "ü", &"x".repeat(129)] {
            assert!(matches!(check_cluster_id(id), Err(Error::InvalidClusterId { .. })), "{id:?}");
        }
    }
}
