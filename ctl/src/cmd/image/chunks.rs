//! Cuts an image into chunks at places that depend on the content, so that a change leaves the other chunks as they are.
//! The image is read twice, and never stored: once for its manifest, and once for the chunks that a node lacks.

use std::collections::BTreeSet;
use std::io::{self, Read};

use bytes::Bytes;
use fastcdc::v2020::StreamCDC;
use goat_proto::images::{Hash, MAX_CHUNK_BYTES, pack};
use goat_proto::v1::{ImageFile, ImageManifest};
use indicatif::ProgressBar;
use tokio::sync::mpsc;

use super::docker;

const MIN_CHUNK_BYTES: usize = 64 << 10;
const AVERAGE_CHUNK_BYTES: usize = 128 << 10;

/// Returns the manifest of an image, and calls `visit` with each chunk. Blocks.
pub fn scan(
    id: &str,
    bar: &ProgressBar,
    visit: impl FnMut(Hash, &[u8]) -> io::Result<()>,
) -> io::Result<ImageManifest> {
    let mut child = docker::save(id)?;
    // Docker ends when its output is closed.
    let manifest =
        child.stdout.take().map_or(Ok(ImageManifest::default()), |archive| cut(bar.wrap_read(archive), visit));
    match (child.wait()?.success(), manifest?) {
        (true, manifest) => Ok(manifest),
        (false, _) => Err(io::Error::other("`docker image save` has failed")),
    }
}

fn cut(archive: impl Read, mut visit: impl FnMut(Hash, &[u8]) -> io::Result<()>) -> io::Result<ImageManifest> {
    let (mut archive, mut files) = (tar::Archive::new(archive), Vec::new());
    for entry in archive.entries()? {
        let entry = entry?;
        if entry.header().entry_type().is_dir() {
            continue;
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (path, link) = (text(&entry.path_bytes()), text(&entry.link_name_bytes().unwrap_or_default()));
        let (size_bytes, mut hashes) = (entry.size(), Vec::new());
        for chunk in StreamCDC::new(entry, MIN_CHUNK_BYTES, AVERAGE_CHUNK_BYTES, MAX_CHUNK_BYTES) {
            let data = chunk?.data;
            let hash = Hash::of(&data);
            visit(hash, &data)?;
            hashes.push(hash);
        }
        files.push(ImageFile { path, link, size_bytes, chunks: Hash::concat(hashes).into() });
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(ImageManifest { files })
}

/// Compresses and sends the missing chunks, and adds their bytes to `sent`. Blocks.
pub fn send(
    id: &str,
    mut missing: BTreeSet<Hash>,
    bar: &ProgressBar,
    to: mpsc::Sender<Bytes>,
    sent: &mut u64,
) -> io::Result<()> {
    let write = |hash, chunk: &[u8]| -> io::Result<()> {
        if missing.remove(&hash) {
            let packed = pack(chunk)?;
            let length = packed.len() as u64;
            to.blocking_send(packed.into()).map_err(|_| io::ErrorKind::BrokenPipe)?;
            *sent += length;
        }
        Ok(())
    };
    scan(id, bar, write).map(drop)
}
