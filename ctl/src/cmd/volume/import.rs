//! `volume import`: starts the transfer, and sends a tar archive to its node while a thread reads the files.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use goat_proto::operations::END_OF_IMPORT;
use goat_proto::v1::{CancelTransferRequest, ImportVolumeRequest, Transfer, UploadVolumeRequest};
use tar::{Archive, Entry};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{backup, gzip, restore, set_aside, steps, transfer};
use crate::cli::VolumeImportArgs;
use crate::client::{NodeOperationsClient, TransfersClient, UPLOAD_PART_BYTES, new_request_id};
use crate::cmd::copy::sync_file_system;
use crate::cmd::packer::{Packer, named};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};

/// Parts that are read ahead.
const QUEUED_PARTS: usize = 16;
/// The place of the word `ustar` in the first block of an archive.
const MAGIC_AT: usize = 257;
const BLOCK_BYTES: u64 = 512;
/// The place of an entry's type in its header.
const TYPE_AT: usize = 156;
/// An archive ends with two blocks of zeros.
const END_OF_ARCHIVE_BYTES: u64 = 1_024;
/// tar fills its last record with zeros: 10 KiB, unless a user has chosen larger ones.
const USUAL_PADDING_BYTES: usize = 10 << 10;
const MAX_PADDING_BYTES: usize = 1 << 20;
/// The clock that dates files advances once in each tick of the kernel, which lasts up to 10 ms.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(20);

enum Source {
    Directory { root: PathBuf, owner: Option<(u32, u32)> },
    Archive(Box<dyn Read + Send>),
}

pub async fn import(context: &CommandContext, mut args: VolumeImportArgs) -> Result<(), Failure> {
    let client = &context.client;
    let source = Source::open(&args.source, args.owner, args.force)?;
    let request = ImportVolumeRequest {
        request_id: new_request_id(),
        volume: args.name.clone(),
        node: args.to.clone().unwrap_or_default(),
        force: args.force,
    };
    if request.force {
        let volumes = client.list_volumes().await?;
        set_aside::confirm_replacement(&volumes, std::slice::from_ref(&request.volume), &request.node)?;
        restore::confirm_releases(context, &request.volume, &volumes, false).await?;
    }
    let started = client.unary(request, TransfersClient::import_volume).await?;
    let (sender, parts) = mpsc::channel(QUEUED_PARTS);
    let reader = tokio::task::spawn_blocking(move || {
        source.write_to(BufWriter::with_capacity(UPLOAD_PART_BYTES, PartSender(sender)))
    });
    let first =
        UploadVolumeRequest { node: started.node.clone(), transfer_id: started.id.clone(), ..Default::default() };
    let uploaded = client.upload(first, ReceiverStream::new(parts), NodeOperationsClient::upload_volume).await;
    let read = reader.await.unwrap_or_else(|panic| Err(io::Error::other(panic.to_string())));
    let may_have_arrived = read.is_ok();
    // The reader's pipe breaks when the node gives up, which has a better reason.
    let read = read.or_else(|error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) });
    let Err(failure) = read.map_err(|error| Failure::failed(error.to_string())).and(uploaded) else {
        return finish(context, started, &args).await;
    };
    // A cancellation is refused if the node has ended the import, or replaces the files. Only its row has the result then.
    let cancel = CancelTransferRequest { request_id: new_request_id(), id: started.id.clone() };
    if client.unary(cancel, TransfersClient::cancel_transfer).await.is_err()
        && (may_have_arrived || failure.message.contains("has ended"))
    {
        args.wait.wait.detach = false;
        return transfer::finish(context, started, &args.wait).await;
    }
    Err(failure.with_hint("the import has not replaced any file"))
}

/// Waits for an import whose files have arrived, and says what follows from it.
async fn finish(context: &CommandContext, started: Transfer, args: &VolumeImportArgs) -> Result<(), Failure> {
    let VolumeImportArgs { name, wait: flags, .. } = args;
    let volumes = context.client.list_volumes().await?;
    let services = steps::services_of(&volumes, name);
    if let Some(other) = volumes.iter().find(|it| services.is_empty() && it.name.ends_with(&format!("_{name}"))) {
        print_stderr(&format!(
            "warning: {name} is not {}: the volume of a stack has the stack in its name",
            other.name
        ));
    }
    restore::warn_about_users(context, name, &volumes).await?;
    if backup::stored(&context.client, name).await?.is_some_and(|row| !row.life.is_empty()) {
        print_stderr(&format!(
            "warning: the backups of {name} pause after an import; if this data is to stay, run `goatctl volume backup {name} --confirm`; \
             if you have emptied the volume for a restore, go on with that instead"
        ));
    }
    transfer::finish(context, started, flags).await
}

fn read_block(input: impl Read) -> io::Result<Vec<u8>> {
    let mut block = Vec::new();
    input.take(BLOCK_BYTES).read_to_end(&mut block)?;
    Ok(block)
}

impl Source {
    fn open(path: &Path, owner: Option<(u32, u32)>, replaces: bool) -> Result<Self, Failure> {
        // An empty directory only empties a volume. Its owner and its mode would keep the tasks from writing.
        if replaces && owner.is_none() && path.read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
            return Ok(Self::Archive(Box::new(io::repeat(0).take(END_OF_ARCHIVE_BYTES))));
        }
        if path.is_dir() {
            return Ok(Self::Directory { root: path.to_owned(), owner });
        }
        let failed = |error| Failure::failed(named(path)(error).to_string());
        let mut input: Box<dyn Read + Send> =
            if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path).map_err(failed)?) };
        if owner.is_some() {
            return Err(Failure::usage("--owner is only for a directory; an archive has its own owners"));
        }
        let mut head = read_block(&mut input).map_err(failed)?;
        // Behind a pipe, the error about a wrong checksum would not stop the import.
        if head.starts_with(gzip::MAGIC) {
            input = Box::new(gzip::Members::new(io::Cursor::new(head).chain(input)));
            head = read_block(&mut input).map_err(failed)?;
        }
        // The label of `tar -V` is no file, and its header has neither the word nor a size.
        if head.get(TYPE_AT) == Some(&b'V') {
            head = read_block(&mut input).map_err(failed)?;
        }
        if head.get(MAGIC_AT..MAGIC_AT + 5) != Some(b"ustar") {
            return Err(Failure::usage(format!(
                "{} is neither a directory nor a tar archive, plain or with gzip",
                path.display()
            ))
            .with_hint("for another compression, check it first, as in `xz -t data.tar.xz && xzcat data.tar.xz | goatctl volume import NAME -`"));
        }
        Ok(Self::Archive(Box::new(io::Cursor::new(head).chain(input))))
    }

    /// Writes the end only after all files were read.
    fn write_to(self, mut output: impl Write) -> io::Result<()> {
        match self {
            Self::Archive(input) => copy_archive(input, &mut output)?,
            Self::Directory { root, owner } => {
                // A write to a mapped page changes the time of its file only if the page was clean. Some file systems refuse this.
                let began = SystemTime::now();
                std::thread::sleep(FILE_CLOCK_LAG);
                let _ = File::open(&root).and_then(|dir| sync_file_system(&dir));
                let mut packer = Packer::new(&mut output, root.canonicalize().map_err(named(&root))?, owner);
                packer.add(&root, Path::new("."), &root.metadata().map_err(named(&root))?)?;
                packer.check_is_unchanged(began)?;
                packer.finish()?;
            }
        }
        output.write_all(END_OF_IMPORT)?;
        output.flush()
    }
}

/// The type of a directory in an archive of `tar -g`. Its content lists its names.
const LISTED_DIRECTORY: u8 = b'D';
const MAX_LISTING_BYTES: u64 = 256 << 20;

/// Refuses a later part of `tar -M`. In the format of POSIX, the last one looks like a whole archive.
fn check_is_no_continuation(entry: &mut Entry<'_, impl Read>) -> io::Result<()> {
    let is_continued = |record: tar::PaxExtension<'_>| record.key_bytes() == b"GNU.volume.filename";
    let is_global = entry.header().entry_type().is_pax_global_extensions() && entry.size() <= MAX_LISTING_BYTES;
    if is_global && entry.pax_extensions()?.into_iter().flatten().flatten().any(is_continued) {
        return Err(io::Error::other(
            "the archive is only a part; unpack all parts with `tar -M`, and import the result",
        ));
    }
    Ok(())
}

/// Refuses an incremental archive that lacks a file. GNU tar lists such a name after an `N` ("Dumpdir" in its manual).
fn check_has_listed_files(entry: &mut Entry<'_, impl Read>) -> io::Result<()> {
    let kind = entry.header().entry_type();
    let mut list = Vec::new();
    if kind.as_byte() == LISTED_DIRECTORY {
        if entry.size() > MAX_LISTING_BYTES {
            return Err(io::Error::other(format!(
                "the archive lists {} bytes of names for one directory, and the limit is {MAX_LISTING_BYTES}; make it without `tar -g`",
                entry.size()
            )));
        }
        entry.read_to_end(&mut list)?;
    } else if kind.is_dir() {
        let records = entry.pax_extensions()?.into_iter().flatten().flatten();
        for record in records.filter(|record| record.key_bytes() == b"GNU.dumpdir") {
            list.extend_from_slice(record.value_bytes());
        }
    }
    let Some(name) = list.split(|byte| *byte == 0).find_map(|line| line.strip_prefix(b"N")) else { return Ok(()) };
    Err(io::Error::other(format!(
        "the archive is incremental, and lacks {:?}; unpack all levels in order with `sudo tar --numeric-owner \
         -G -xf FILE`, and import the output of `sudo tar -C DIR -c .`",
        String::from_utf8_lossy(name)
    )))
}

/// The place of the entries of an archive that were read so far.
enum Layout {
    Empty,
    /// All are in this directory, as after `tar -c /data`. A task would not find them, and start without data.
    Wrapped(PathBuf),
    /// The archive has the entry `./`, a file in its root, or several directories there.
    Rooted,
}

impl Layout {
    fn with_entry(self, entry: &Entry<'_, impl Read>) -> io::Result<Self> {
        let path = entry.path()?;
        let kind = entry.header().entry_type();
        let path: PathBuf = path.components().filter(|part| matches!(part, Component::Normal(_))).collect();
        let Some(first) = path.iter().next().map(Path::new) else { return Ok(Self::Rooted) };
        // git and macOS add entries that only describe others.
        if kind.is_pax_global_extensions() || first.to_string_lossy().starts_with("._") {
            return Ok(self);
        }
        let mut own = path.clone();
        if !kind.is_dir() && kind.as_byte() != LISTED_DIRECTORY {
            own.pop();
        }
        // GNU tar names a file with holes as if it were in a directory.
        let is_directory = own.starts_with(first) && !first.to_string_lossy().starts_with("GNUSparseFile.");
        Ok(match self {
            Self::Empty if is_directory => Self::Wrapped(own),
            Self::Wrapped(dir) if dir.starts_with(first) => {
                let shared = dir.ancestors().find(|it| own.starts_with(it) && it.starts_with(first));
                Self::Wrapped(shared.unwrap_or(first).to_owned())
            }
            Self::Empty | Self::Wrapped(_) | Self::Rooted => Self::Rooted,
        })
    }
}

/// Fails unless the archive has the root of a volume, and its end. tar accepts one that is cut between two files.
fn copy_archive(input: impl Read, output: impl Write) -> io::Result<()> {
    let mut copy = Tee { input, output, has_ended: false };
    let read = Archive::new(&mut copy).entries()?.try_fold(Layout::Empty, |layout, entry| {
        let mut entry = entry?;
        check_has_listed_files(&mut entry)?;
        check_is_no_continuation(&mut entry)?;
        layout.with_entry(&entry)
    });
    if copy.has_ended {
        return Err(io::Error::other("the archive is incomplete: it ends before its last block"));
    }
    if let Layout::Wrapped(dir) = read? {
        return Err(io::Error::other(format!(
            "all files of the archive are in its directory {dir:?}, where a task may not look for them; unpack it with `sudo tar \
             --numeric-owner -xf FILE`, and import the output of `sudo tar -C DIR -c .`; DIR becomes the root of the volume"
        )));
    }
    // tar would ignore the rest without a word.
    for (count, byte) in io::BufReader::new(copy).bytes().enumerate() {
        if count > MAX_PADDING_BYTES {
            return Err(io::Error::other(
                "the archive ends with more than 1 MiB of zeros, as after a download that broke off",
            ));
        }
        if count == USUAL_PADDING_BYTES {
            print_stderr(
                "warning: the archive ends with more zeros than tar usually writes; if its download broke off, files are missing",
            );
        }
        if byte? != 0 {
            return Err(io::Error::other(
                "there is data after the end of the archive; join archives with `tar --concatenate`",
            ));
        }
    }
    Ok(())
}

/// Writes all that is read.
struct Tee<R, W> {
    input: R,
    output: W,
    has_ended: bool,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.has_ended |= length == 0 && !buffer.is_empty();
        self.output.write_all(&buffer[..length]).map(|()| length)
    }
}

/// Passes what is written to the upload.
struct PartSender(mpsc::Sender<Bytes>);

impl Write for PartSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(UPLOAD_PART_BYTES);
        self.0.blocking_send(Bytes::copy_from_slice(&bytes[..length])).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tar::{Builder, EntryType, Header};

    use super::*;

    #[test]
    fn an_incremental_archive_needs_the_root_and_all_files() {
        let copy = |name: &str, list: &str| {
            let mut header = Header::new_gnu();
            header.set_entry_type(EntryType::new(LISTED_DIRECTORY));
            header.set_size(list.len() as u64);
            let mut builder = Builder::new(Vec::new());
            builder.append_data(&mut header, name, list.as_bytes()).expect("added");
            copy_archive(&builder.into_inner().expect("finished")[..], io::sink())
        };
        copy(".", "YNew\0Dlogs\0\0").expect("it leaves nothing out");
        for (name, list, reason) in [("data", "Ydb\0\0", "in its directory"), (".", "Ynew\0Nold\0\0", "lacks \"old\"")]
        {
            assert!(copy(name, list).is_err_and(|error| error.to_string().contains(reason)), "{name}");
        }
    }

    #[test]
    fn an_endless_listing_is_refused_before_it_is_read() {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::new(LISTED_DIRECTORY));
        header.set_size(MAX_LISTING_BYTES + 1);
        header.set_cksum();
        let error = copy_archive(&header.as_bytes()[..], io::sink()).expect_err("it is too large");
        assert!(error.to_string().contains("without `tar -g`"), "{error}");
    }

    #[test]
    fn the_target_of_a_link_is_imported_byte_for_byte() {
        for target in ["http://h//p".to_owned(), "a/./b/.".to_owned(), "a///".repeat(25), "a///".repeat(26)] {
            let dir = tempfile::tempdir().expect("created");
            std::os::unix::fs::symlink(&target, dir.path().join("l".repeat(120))).expect("linked");
            let mut packed = Vec::new();
            Source::Directory { root: dir.path().to_owned(), owner: None }.write_to(&mut packed).expect("packed");
            let mut archive = Archive::new(&packed[..]);
            let link = archive.entries().expect("opened").nth(1).expect("it follows the root").expect("read");
            assert_eq!(link.link_name_bytes().as_deref(), Some(target.as_bytes()));
        }
    }

    #[test]
    fn an_archive_whose_files_would_land_too_deep_is_refused() {
        let copy = |names: &str| {
            let mut builder = Builder::new(Vec::new());
            for name in names.split_whitespace() {
                let mut header = Header::new_gnu();
                header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
                header.set_entry_type(if name.ends_with('/') { EntryType::Directory } else { EntryType::Regular });
                header.set_size(0);
                header.set_cksum();
                builder.append(&header, io::empty()).expect("added");
            }
            copy_archive(&builder.into_inner().expect("finished")[..], io::sink())
        };
        for names in ["var/lib/data/ var/lib/data/app/ var/lib/data/app/db", "var/lib/data/a/db var/lib/data/b/db"] {
            let error = copy(names).expect_err(names);
            assert!(error.to_string().contains("in its directory \"var/lib/data\""), "{names}: {error}");
        }
        for names in ["data/ data/db", "/data/ /data/app/db", "./data/db", "data/", "._data data/ data/db"] {
            let error = copy(names).expect_err(names);
            assert!(error.to_string().contains("in its directory \"data\""), "{names}: {error}");
        }
        for names in ["", "db", "./ ./data/ ./data/db", "data/db log", "data/db logs/1", "./GNUSparseFile.7/db"] {
            copy(names).expect(names);
        }
    }

    #[test]
    fn an_archive_is_copied_whole_and_refused_wherever_it_is_cut() {
        let mut builder = Builder::new(Vec::new());
        for name in ["a", "b"] {
            let mut header = Header::new_gnu();
            header.set_size(1_024);
            builder.append_data(&mut header, name, &[0; 1_024][..]).expect("added");
        }
        let whole = builder.into_inner().expect("finished");
        let mut copy = Vec::new();
        copy_archive(&whole[..], &mut copy).expect("it is complete");
        assert_eq!(copy, whole);
        let error = copy_archive(&whole.repeat(2)[..], io::sink()).expect_err("there are two");
        assert!(error.to_string().contains("after the end"), "{error}");
        let unfinished = [&whole[..1_000], &vec![0; 2 * MAX_PADDING_BYTES][..]].concat();
        let error = copy_archive(&unfinished[..], io::sink()).expect_err("zeros have taken the place of files");
        assert!(error.to_string().contains("of zeros"), "{error}");
        for length in (256..=3_072).step_by(256) {
            let error = copy_archive(&whole[..length], io::sink()).expect_err("it is cut");
            assert!(error.to_string().contains("incomplete"), "{length}: {error}");
        }
    }

    #[test]
    fn the_label_of_an_archive_is_left_out() {
        let mut label = Header::new_old();
        label.set_path("monday").expect("it fits");
        label.set_entry_type(EntryType::new(b'V'));
        label.set_cksum();
        let mut header = Header::new_gnu();
        header.set_size(0);
        let mut builder = Builder::new(Vec::new());
        builder.append_data(&mut header, "db", io::empty()).expect("added");
        let plain = builder.into_inner().expect("finished");
        let file = tempfile::NamedTempFile::new().expect("created");
        let open = |rest: &[u8]| {
            std::fs::write(file.path(), [&label.as_bytes()[..], rest].concat()).expect("written");
            Source::open(file.path(), None, false)
        };
        let mut sent = Vec::new();
        open(&plain).expect("opened").write_to(&mut sent).expect("copied");
        assert!(sent.starts_with(&plain) && sent.ends_with(END_OF_IMPORT));
        assert!(open(&[0; 1_024]).is_err());
    }
}
