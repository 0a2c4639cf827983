//! The encoding of pushed images. The files of an image are cut into chunks, which are named by their SHA-256, and are compressed
//! on the wire and on disk.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read, Write};
use std::path::{Component, Path};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use prost::Message;

use crate::v1::{ImageFile, ImageManifest};

/// Maximum size of a chunk.
pub const MAX_CHUNK_BYTES: usize = 512 << 10;
/// Maximum size of a compressed chunk. Random bytes grow a little.
pub const MAX_PACKED_BYTES: usize = MAX_CHUNK_BYTES + (4 << 10);
/// Maximum size of a manifest, which is enough for an image of about 35 GB.
pub const MAX_MANIFEST_BYTES: usize = 8 << 20;
/// Maximum number of files in a manifest. Each layer has up to four.
pub const MAX_IMAGE_FILES: usize = 4_096;
/// Maximum number of chunks that one agent requests from another at a time.
pub const MAX_REQUESTED_CHUNKS: usize = 100;
pub const HASH_BYTES: usize = 32;

const SAMPLE_BYTES: usize = 8 << 10;

/// A SHA-256. It is displayed in hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hash(pub [u8; HASH_BYTES]);

impl Hash {
    pub fn of(data: &[u8]) -> Self {
        let mut hash = [0; HASH_BYTES];
        hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, data).as_ref());
        Self(hash)
    }

    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        data_encoding::HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok().map(Self)
    }

    /// Splits concatenated hashes.
    pub fn split(bytes: &[u8]) -> impl Iterator<Item = Self> + '_ {
        bytes.as_chunks().0.iter().copied().map(Self)
    }

    pub fn concat(hashes: impl IntoIterator<Item = Self>) -> Vec<u8> {
        hashes.into_iter().flat_map(|hash| hash.0).collect()
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

fn deflate(data: &[u8], level: Compression) -> io::Result<Vec<u8>> {
    let mut encoder = DeflateEncoder::new(Vec::new(), level);
    encoder.write_all(data)?;
    encoder.finish()
}

/// Compresses a chunk. One whose beginning does not shrink is probably compressed already, and is only framed.
pub fn pack(chunk: &[u8]) -> io::Result<Vec<u8>> {
    let sample = &chunk[..chunk.len().min(SAMPLE_BYTES)];
    if deflate(sample, Compression::fast())?.len() < sample.len() / 10 * 9 {
        let packed = deflate(chunk, Compression::fast())?;
        if packed.len() < chunk.len() {
            return Ok(packed);
        }
    }
    deflate(chunk, Compression::none())
}

/// Decompresses a chunk.
pub fn unpack(packed: &[u8]) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::new();
    DeflateDecoder::new(packed).take(MAX_CHUNK_BYTES as u64 + 1).read_to_end(&mut chunk)?;
    if chunk.len() > MAX_CHUNK_BYTES || packed.len() > MAX_PACKED_BYTES {
        return Err(invalid(format!("a chunk is over the limit of {MAX_CHUNK_BYTES} bytes")));
    }
    Ok(chunk)
}

impl ImageManifest {
    /// Decodes a manifest from a client or another node.
    pub fn parse(bytes: &[u8]) -> io::Result<Self> {
        if bytes.len() > MAX_MANIFEST_BYTES {
            return Err(invalid(format!(
                "the manifest is over the limit of {MAX_MANIFEST_BYTES} bytes; use a smaller image"
            )));
        }
        let (mut manifest, mut rest) = (Self::default(), bytes);
        // One at a time, since an empty file takes far more memory than bytes.
        while let [0x0a, file @ ..] = rest
            && manifest.files.len() < MAX_IMAGE_FILES
        {
            rest = file;
            manifest
                .files
                .push(ImageFile::decode_length_delimited(&mut rest).map_err(|error| invalid(error.to_string()))?);
        }
        if !rest.is_empty() || manifest.files.is_empty() {
            return Err(invalid(format!("a manifest must consist of 1 to {MAX_IMAGE_FILES} files")));
        }
        match manifest.files.iter().find(|file| !file.is_valid()) {
            Some(file) => Err(invalid(format!("the file {:.80?} of the manifest is invalid", file.path))),
            None => Ok(manifest),
        }
    }

    /// Returns the chunks of all files, each one once.
    pub fn chunks(&self) -> BTreeSet<Hash> {
        self.files.iter().flat_map(|file| Hash::split(&file.chunks)).collect()
    }
}

impl ImageFile {
    fn is_valid(&self) -> bool {
        let is_inside = Path::new(&self.path).components().all(|part| matches!(part, Component::Normal(_)));
        let has_whole_hashes = self.chunks.len().is_multiple_of(HASH_BYTES);
        !self.path.is_empty() && is_inside && has_whole_hashes && (self.link.is_empty() || self.size_bytes == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_restored_and_stay_within_their_limit() {
        let random = Hash::concat((0..MAX_CHUNK_BYTES / HASH_BYTES).map(|number| Hash::of(&number.to_be_bytes())));
        let mixed = [&[0; SAMPLE_BYTES], &random[SAMPLE_BYTES..]].concat();
        for chunk in [Vec::new(), vec![7; MAX_CHUNK_BYTES], mixed, random] {
            assert_eq!(pack(&chunk).and_then(|packed| unpack(&packed)).ok(), Some(chunk));
        }
        assert!(pack(&vec![0; MAX_CHUNK_BYTES + 1]).and_then(|packed| unpack(&packed)).is_err());
    }

    #[test]
    fn a_manifest_has_a_limited_number_of_files_inside_the_archive() {
        let parses = |path: &str, count| {
            let manifest = ImageManifest { files: vec![ImageFile { path: path.into(), ..Default::default() }; count] };
            ImageManifest::parse(&manifest.encode_to_vec()).is_ok_and(|parsed| parsed == manifest)
        };
        assert!(parses("blobs/sha256/00", MAX_IMAGE_FILES));
        for (path, count) in [("a", MAX_IMAGE_FILES + 1), ("a", 0), ("../a", 1), ("/a", 1), ("", 1)] {
            assert!(!parses(path, count), "{count} times {path}");
        }
    }
}
