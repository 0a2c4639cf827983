//! The pushed images on this node's disk. All calls block.
//!
//! ```text
//! images/incoming/BOOT/HASH   chunks of incomplete images; not synced, so they count only until the machine restarts
//! images/chunks/HASH          chunks of complete images, compressed
//! images/manifests/DIGEST     written last: with it, the node has the image
//! ```
//! Everything is verified when it arrives and when it is read. An image with a damaged chunk is dropped, so that it is copied again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use goat_core::model::pushed_image::MAX_HELD_IMAGES;
use goat_proto::images::{Hash, unpack};
use goat_proto::v1::ImageManifest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::warn;

/// Space that images leave to the tasks of the node.
const RESERVED_BYTES: u64 = 256 << 20;
/// Time for which an interrupted push can be resumed.
const RESUMABLE_FOR: Duration = Duration::from_secs(24 * 3_600);

#[derive(Debug)]
pub struct Store {
    incoming: PathBuf,
    chunks: PathBuf,
    manifests: PathBuf,
    /// The complete images.
    pub held: watch::Sender<BTreeSet<Hash>>,
    /// Keeps a collection away from the chunks of an image that is being completed.
    changing: Mutex<()>,
}

/// Returns the entries of a directory; none if it does not exist.
fn entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn hash_in(entry: &fs::DirEntry) -> Option<Hash> {
    Hash::parse(entry.file_name().to_str()?)
}

fn damaged(what: &str, hash: Hash) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the {what} {hash:.12} is damaged"))
}

impl Store {
    /// Creates nothing until an image arrives. `root` is the data directory.
    pub fn open(root: &Path) -> Self {
        let (dir, boot) = (root.join("images"), goat_system::clock::boot_id());
        let (incoming, manifests) = (dir.join("incoming").join(format!("boot-{boot}")), dir.join("manifests"));
        let held = watch::Sender::new(entries(&manifests).filter_map(|entry| hash_in(&entry)).collect());
        Self { incoming, chunks: dir.join("chunks"), manifests, held, changing: Mutex::new(()) }
    }

    /// Stores a compressed chunk, and returns its hash.
    pub fn put(&self, packed: &[u8]) -> io::Result<Hash> {
        let hash = Hash::of(&unpack(packed)?);
        fs::create_dir_all(&self.incoming)?;
        let disk = rustix::fs::statvfs(&self.incoming)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < RESERVED_BYTES {
            let problem = format!("less than {} MiB are free in the agent's data directory", RESERVED_BYTES >> 20);
            return Err(io::Error::new(ErrorKind::StorageFull, problem));
        }
        let unfinished = self.unfinished_path();
        fs::write(&unfinished, packed)?;
        fs::rename(unfinished, self.incoming.join(hash.to_string()))?;
        Ok(hash)
    }

    fn unfinished_path(&self) -> PathBuf {
        self.incoming.join(format!("{:x}.part", rand::random::<u64>()))
    }

    /// Returns the chunks of a manifest that are missing. If there are none, the node has the image from now on.
    pub fn offer(&self, manifest: &[u8]) -> io::Result<Vec<Hash>> {
        let (digest, mut outside) = (Hash::of(manifest), ImageManifest::parse(manifest)?.chunks());
        let _changing = self.changing.lock();
        outside.retain(|hash| !self.chunks.join(hash.to_string()).exists());
        let (arrived, missing): (Vec<Hash>, _) =
            outside.into_iter().partition(|hash| self.incoming.join(hash.to_string()).exists());
        if !missing.is_empty() || (arrived.is_empty() && self.held.borrow().contains(&digest)) {
            return Ok(missing);
        }
        if self.held.borrow().len() >= MAX_HELD_IMAGES {
            return Err(io::Error::other(format!("the node has {MAX_HELD_IMAGES} images, which is the limit")));
        }
        [&self.incoming, &self.chunks, &self.manifests].into_iter().try_for_each(fs::create_dir_all)?;
        let (unfinished, disk) = (self.unfinished_path(), File::open(&self.chunks)?);
        fs::write(&unfinished, manifest)?;
        rustix::fs::syncfs(&disk)?;
        for name in arrived.iter().map(Hash::to_string) {
            fs::rename(self.incoming.join(&name), self.chunks.join(name))?;
        }
        disk.sync_all()?;
        fs::rename(unfinished, self.manifests.join(digest.to_string()))?;
        File::open(&self.manifests)?.sync_all()?;
        self.held.send_modify(|held| _ = held.insert(digest));
        Ok(missing)
    }

    /// Returns the encoded manifest of an image.
    pub fn manifest(&self, digest: Hash) -> io::Result<Vec<u8>> {
        match fs::read(self.manifests.join(digest.to_string())) {
            Ok(manifest) if Hash::of(&manifest) == digest => Ok(manifest),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => {
                self.remove(digest)?;
                Err(io::Error::new(ErrorKind::NotFound, format!("the node does not have the image {digest:.12}")))
            }
        }
    }

    /// Returns a chunk of a complete image: compressed, and its content.
    pub fn chunk(&self, hash: Hash) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let path = self.chunks.join(hash.to_string());
        match fs::read(&path).map(|packed| (unpack(&packed), packed)) {
            Ok((Ok(content), packed)) if Hash::of(&content) == hash => return Ok((packed, content)),
            Ok(_) => fs::remove_file(path)?,
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Err(_) => {}
        }
        let held = self.held.borrow().clone();
        for digest in held {
            if ImageManifest::parse(&self.manifest(digest)?)?.chunks().contains(&hash) {
                warn!(%digest, chunk = %hash, "a pushed image is damaged on this node, and is dropped");
                self.remove(digest)?;
            }
        }
        Err(damaged("chunk", hash))
    }

    /// Gives up an image. Its chunks stay until [`Self::collect`].
    pub fn remove(&self, digest: Hash) -> io::Result<()> {
        match fs::remove_file(self.manifests.join(digest.to_string())) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => self.held.send_if_modified(|held| held.remove(&digest)),
        };
        Ok(())
    }

    /// Deletes the chunks that no image has.
    pub fn collect(&self) -> io::Result<()> {
        let _changing = self.changing.lock();
        let mut unused: BTreeSet<Hash> = entries(&self.chunks).filter_map(|entry| hash_in(&entry)).collect();
        let held = self.held.borrow().clone();
        for digest in held {
            unused = &unused - &ImageManifest::parse(&self.manifest(digest)?)?.chunks();
        }
        unused.iter().try_for_each(|hash| fs::remove_file(self.chunks.join(hash.to_string())))
    }

    /// Deletes the chunks of pushes that were given up.
    pub fn remove_abandoned(&self) -> io::Result<()> {
        for boot in self.incoming.parent().into_iter().flat_map(entries).filter(|boot| boot.path() != self.incoming) {
            fs::remove_dir_all(boot.path())?;
        }
        let age = |entry: &fs::DirEntry| entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        let mut old = entries(&self.incoming).filter(|entry| age(entry).is_some_and(|age| age > RESUMABLE_FOR));
        old.try_for_each(|entry| fs::remove_file(entry.path()))
    }
}

#[cfg(test)]
mod tests {
    use goat_proto::images::pack;
    use goat_proto::v1::ImageFile;
    use prost::Message;

    use super::*;

    fn manifest(chunks: &[&[u8]]) -> Vec<u8> {
        let chunks = Hash::concat(chunks.iter().map(|chunk| Hash::of(chunk)));
        ImageManifest { files: vec![ImageFile { path: "layer".into(), chunks: chunks.into(), ..Default::default() }] }
            .encode_to_vec()
    }

    #[test]
    fn a_push_resumes_shares_chunks_and_is_dropped_if_one_is_damaged() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (old, new) = (manifest(&[b"base", b"old"]), manifest(&[b"base", b"new"]));
        Store::open(dir.path()).put(&pack(b"base")?)?;
        let store = Store::open(dir.path());
        assert_eq!(store.offer(&old)?, [Hash::of(b"old")]);
        assert!(store.held.borrow().is_empty());
        store.put(&pack(b"old")?)?;
        assert_eq!(store.offer(&old)?, []);
        assert_eq!(store.offer(&new)?, [Hash::of(b"new")]);
        store.put(&pack(b"new")?)?;
        assert_eq!(store.offer(&new)?, []);

        store.remove(Hash::of(&old))?;
        store.collect()?;
        assert_eq!(*Store::open(dir.path()).held.borrow(), [Hash::of(&new)].into());
        assert_eq!(store.chunk(Hash::of(b"base"))?.1, b"base");
        assert_eq!(store.offer(&old)?, [Hash::of(b"old")]);

        fs::write(store.chunks.join(Hash::of(b"base").to_string()), pack(b"other")?)?;
        assert!(store.chunk(Hash::of(b"base")).is_err() && store.held.borrow().is_empty());
        assert_eq!(store.offer(&new)?, [Hash::of(b"base")]);
        Ok(())
    }
}
