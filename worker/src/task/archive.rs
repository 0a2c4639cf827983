//! The content of a secret or config that is a directory, or a large file: then the only entry is the file `.`.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use flate2::read::GzDecoder;
use goat_core::model::file::MAX_UNPACKED_BYTES;
use tar::{EntryType, Header};

/// A file, a directory or a symbolic link.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Relative, and inside the directory.
    pub path: PathBuf,
    /// With the type, the owner and the mode.
    pub header: Header,
    /// The content of a file, or the target of a link.
    pub data: Vec<u8>,
}

/// Returns the entries of a tar archive with gzip. They have the present time, so that caches see changed files.
pub fn read(archive: &[u8]) -> io::Result<Vec<Entry>> {
    let mut plain = Vec::new();
    GzDecoder::new(archive).take(MAX_UNPACKED_BYTES as u64 + 1).read_to_end(&mut plain)?;
    if plain.len() > MAX_UNPACKED_BYTES {
        return Err(io::Error::other(format!("it is over the limit of {MAX_UNPACKED_BYTES} bytes")));
    }
    let mut entries = Vec::new();
    for entry in tar::Archive::new(&plain[..]).entries()? {
        let mut entry = entry?;
        let (path, from) = (entry.path()?.into_owned(), entry.header());
        let is_plain = matches!(from.entry_type(), EntryType::Regular | EntryType::Directory | EntryType::Symlink);
        let is_root_file = from.entry_type().is_file() && path == Path::new(".");
        if !is_root_file && (!is_plain || !path.components().all(|part| matches!(part, Component::Normal(_)))) {
            return Err(io::Error::other(format!("{path:?} is not a file, directory or link inside the directory")));
        }
        let header = header(from.entry_type(), (from.uid()?, from.gid()?), from.mode()?);
        let mut data = entry.link_name_bytes().unwrap_or_default().into_owned();
        entry.read_to_end(&mut data)?;
        entries.push(Entry { path, header, data });
    }
    Ok(entries)
}

/// Returns the content of a plain tar archive whose root is a file.
pub fn root_file(archive: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let (mut archive, mut data) = (tar::Archive::new(archive), Vec::new());
    match archive.entries()?.next().transpose()?.filter(|entry| *entry.path_bytes() == *b".") {
        Some(mut entry) => entry.read_to_end(&mut data).map(|_| Some(data)),
        None => Ok(None),
    }
}

/// Returns a header with the present time. Nothing can become a setuid program.
pub fn header(kind: EntryType, (user, group): (u64, u64), mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_uid(user);
    header.set_gid(group);
    header.set_mode(mode & 0o1777);
    header.set_size(0);
    header.set_mtime(goat_system::clock::now_ms() / 1_000);
    header
}

/// Returns a tar archive of entries.
pub fn write(entries: impl IntoIterator<Item = Entry>) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for Entry { path, mut header, data } in entries {
        if header.entry_type() == EntryType::Symlink {
            append_symlink(&mut archive, &mut header, &path, &data)?;
        } else {
            header.set_size(data.len() as u64);
            archive.append_data(&mut header, path, &data[..])?;
        }
    }
    archive.into_inner()
}

/// Keeps each byte of the target. `Builder::append_link` drops repeated slashes and `/.`.
fn append_symlink(
    archive: &mut tar::Builder<Vec<u8>>,
    header: &mut Header,
    name: &Path,
    target: &[u8],
) -> io::Result<()> {
    let room = header.as_old().linkname.len();
    if target.len() > room {
        let mut long = Header::new_gnu();
        long.set_entry_type(EntryType::GNULongLink);
        long.set_size(target.len() as u64 + 1);
        archive.append_data(&mut long, "@LongLink", target.chain(io::repeat(0).take(1)))?;
    }
    header.set_link_name_literal(&target[..target.len().min(room)])?;
    archive.append_data(header, name, io::empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_of_a_link_is_written_byte_for_byte() {
        for target in [b"a//b/.".to_vec(), b"a///".repeat(26), vec![0xff]] {
            let header = header(EntryType::Symlink, (0, 0), 0o777);
            let written = write([Entry { path: "link".into(), header, data: target.clone() }]).expect("written");
            let mut archive = tar::Archive::new(&written[..]);
            let link = archive.entries().expect("opened").next().expect("listed").expect("read");
            assert_eq!(link.link_name_bytes().as_deref(), Some(&target[..]));
        }
    }
}
