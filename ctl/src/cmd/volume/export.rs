//! `volume export`. The destination gets its name only when it is complete, and nothing that exists is replaced.

use std::fs::File;
use std::io::{self, IsTerminal, Seek, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use goat_core::model::volume::{anonymous_data, may_be_named};
use goat_proto::v1::{ArchivePart, ExportVolumeRequest, Volume};
use rustix::fs::{AtFlags, Timespec, Timestamps};

use super::{backup, named, nested, unrecorded};
use crate::client::{Client, NodeOperationsClient};
use crate::cmd::changed_mounts::is_writing;
use crate::cmd::copy::{PARTIAL, SAME_NAME, publish, publish_file};
use crate::cmd::file::report;
use crate::cmd::image_data::lost_paths;
use crate::cmd::volume_sizes;
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};
use crate::output::format_bytes;
use crate::rows::{name_of, spec_of};

pub async fn export(
    context: &CommandContext,
    name: &str,
    destination: &Path,
    node: Option<String>,
) -> Result<(), Failure> {
    let client = &context.client;
    let volume = find(client, name, node).await?;
    check_has_node(&volume)?;
    let is_stdout = destination == Path::new("-");
    if is_stdout && io::stdout().is_terminal() {
        return Err(Failure::usage("an archive is not written to a terminal")
            .with_hint("name a directory or a file, or add a pipe"));
    }
    let is_archive = destination.extension().is_some_and(|extension| extension == "tar");
    if destination
        .extension()
        .is_some_and(|it| ["gz", "tgz", "xz", "zst", "bz2", "zip"].iter().any(|known| it == *known))
    {
        return Err(Failure::usage(format!("{}: an export is not compressed", destination.display())).with_hint(
            format!("name a file that ends with .tar, or run `goatctl volume export {name} - | gzip >FILE`"),
        ));
    }
    let is_empty_dir = destination.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    if !is_stdout && destination.symlink_metadata().is_ok() && (is_archive || !is_empty_dir) {
        return Err(Failure::failed(format!("{} exists already", destination.display()))
            .with_hint("name a new directory or file"));
    }
    check_is_elsewhere(destination)?;
    let sizes = volume_sizes::measure_for_decision(client, std::slice::from_ref(&volume)).await;
    check_is_original(&volume, &sizes)?;
    warn_about_data(client, &volume, &sizes).await;
    warn_about_services(client, &volume).await?;
    if is_stdout {
        // Unlike a list, an archive is of no use if its reader has ended early.
        let write = |data: &[u8]| context.out.bytes(data).map_err(|failure| Failure::failed(failure.message));
        return download(client, &volume, write).await;
    }
    let failed = |error: io::Error| Failure::failed(format!("{}: {error}", destination.display()));
    let to = std::path::absolute(destination).map_err(failed)?;
    let parent = to.parent().unwrap_or(&to);
    let mut archive = tempfile::NamedTempFile::with_prefix_in(PARTIAL, parent).map_err(failed)?;
    download(client, &volume, |data| archive.write_all(data).map_err(failed)).await?;
    let bytes = archive.stream_position().map_err(failed)?;
    if is_archive {
        let (file, path) = archive.into_parts();
        publish_file(&file, &to, || Ok(path.persist_noclobber(&to)?)).map_err(failed)?;
    } else {
        let staging = tempfile::TempDir::with_prefix_in(PARTIAL, parent).map_err(failed)?;
        let files = staging.path().join("files");
        unpack(archive.reopen().map_err(failed)?, &files)
            .and_then(|()| publish(archive.as_file(), || move_directory(&files, &to)))
            .map_err(failed)?;
    }
    report(
        context,
        name,
        &format!("exported from {} to {} ({})", volume.node, destination.display(), format_bytes(bytes)),
    )
}

/// A directory gets another parent only if it is writable.
fn move_directory(from: &Path, to: &Path) -> io::Result<()> {
    let permissions = from.metadata()?.permissions();
    std::fs::set_permissions(from, PermissionsExt::from_mode(permissions.mode() | 0o200))?;
    std::fs::rename(from, to)?;
    std::fs::set_permissions(to, permissions)
}

/// A complete export takes the place of an empty directory. A shell in that directory would stay in the deleted one.
fn check_is_elsewhere(destination: &Path) -> Result<(), Failure> {
    if destination.canonicalize().is_ok_and(|path| std::env::current_dir().is_ok_and(|current| current == path)) {
        return Err(Failure::usage("an export cannot take the place of the current directory")
            .with_hint("name a new directory, such as ./files"));
    }
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    if destination.is_dir() && device(destination) != device(&destination.join("..")) {
        return Err(Failure::usage(format!(
            "an export cannot take the place of the mount point {}",
            destination.display()
        ))
        .with_hint(format!("name a new directory, such as {}", destination.join("files").display())));
    }
    Ok(())
}

/// Returns the copy on a node, or else the one that tasks use.
async fn find(client: &Client, name: &str, node: Option<String>) -> Result<Volume, Failure> {
    let has_node = node.is_some();
    let mut copies = match (named(client.list_volumes().await?, name, node.clone()), node) {
        (Err(unknown), Some(node)) => vec![unrecorded::find(client, name, &node).await?.ok_or(unknown)?],
        (copies, _) => copies?,
    };
    copies.retain(|copy| has_node || !copy.is_spare);
    match &copies[..] {
        [copy] => Ok(copy.clone()),
        several => {
            Err(Failure::usage(format!("{} nodes have a volume {name}", several.len()))
                .with_hint("choose one with --node"))
        }
    }
}

fn check_has_node(copy: &Volume) -> Result<(), Failure> {
    let Volume { name, node, .. } = copy;
    if !copy.node_state.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!("this copy of {name} is on {node}, which was removed from the cluster"))
        .with_hint("join that machine again and repeat this command, or copy the files from its disk"))
}

/// Refuses an empty volume that a person has created in place of the copy, and names one with files.
fn check_is_original(copy: &Volume, sizes: &volume_sizes::Sizes) -> Result<(), Failure> {
    let Volume { name, node, .. } = copy;
    // For a node that is not ready, the download fails with the reason.
    if copy.node_state == "ready" && sizes.lacks_answer(copy) {
        return Err(Failure::new(Exit::Unreachable, format!("{node} has not said what its copy of {name} contains"))
            .with_hint("repeat the command"));
    }
    if !sizes.is_missing(copy) {
        return Ok(());
    }
    if sizes.bytes_of(copy) == Some(0) {
        return Err(Failure::failed(format!("the volume {name} was replaced by an empty one on {node}")));
    }
    print_stderr(&format!("warning: {name} was deleted on {node}, so what has its name now may lack the earlier data"));
    Ok(())
}

/// Warns if the export may not have the data that its user wants to keep.
async fn warn_about_data(client: &Client, copy: &Volume, sizes: &volume_sizes::Sizes) {
    let Volume { name, node, .. } = copy;
    if sizes.bytes_of(copy) == Some(0) {
        print_stderr(&format!("warning: {name} is empty on {node}, so the export has no data"));
    }
    // A role may allow the export, and not the list of backups.
    let backups = backup::stored(client, name).await.ok().flatten();
    if !copy.is_spare && backups.is_some_and(|row| row.awaits_restore) {
        print_stderr(&format!(
            "warning: {name} does not have the data of its backups, as after an empty start or a failed load, so check the export \
             before you rely on it"
        ));
    }
}

async fn warn_about_services(client: &Client, volume: &Volume) -> Result<(), Failure> {
    let mut services = client.list_services(None).await?.services;
    services.retain(|service| volume.services.iter().any(|name| name == name_of(service)));
    if services.is_empty() {
        return Ok(());
    }
    let nodes = client.list_nodes(None).await?.nodes;
    let specs: Vec<_> = services.iter().filter_map(|service| spec_of(service.spec.as_ref()).ok()).collect();
    nested::warn(specs.iter(), &volume.name, "the export lacks those files");
    for service in &services {
        let name = name_of(service);
        let mut passing: Vec<String> = Vec::new();
        if let Ok(spec) = spec_of(service.spec.as_ref()) {
            passing.extend(lost_paths(&nodes, &spec).cloned());
            passing.extend(anonymous_data(&spec).map(|mount| mount.target.clone()));
            let mounts = || spec.mounts.iter().filter(|mount| may_be_named(mount, &spec, &volume.name));
            let may_write = service.replicas_running == 0 && !volume.is_spare && mounts().any(|mount| !mount.read_only);
            if may_write && is_writing(client, &spec).await? {
                print_stderr(&format!(
                    "warning: a task of {name} can write this volume during the export, so its files may be of different moments"
                ));
            }
            for path in passing.iter().filter(|path| mounts().any(|mount| Path::new(path).starts_with(&mount.target))) {
                print_stderr(&format!(
                    "warning: the export lacks the files of {name} in {path:?}, which are in a volume without a name"
                ));
            }
        }
        if service.replicas_running > 0 && !volume.is_spare {
            print_stderr(&format!(
                "warning: {name} runs with this volume, so its files may be of different moments, and one that changes ends the export; {}",
                advice_on_stopping(name, &passing)
            ));
        }
    }
    Ok(())
}

/// `passing` has the paths whose files end with the tasks of the service.
fn advice_on_stopping(service: &str, passing: &[String]) -> String {
    if passing.is_empty() {
        return format!("to avoid that, first run `goatctl service scale {service} 0`");
    }
    format!("scaling it to 0 deletes its files in {passing:?}, so first save those with a dump or with `goatctl cp`")
}

async fn download(
    client: &Client,
    volume: &Volume,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let request = ExportVolumeRequest { node: volume.node_id.clone(), volume: volume.name.clone() };
    let mut has_begun = false;
    let receive = |part: ArchivePart| {
        has_begun = true;
        write(&part.data)
    };
    let result = client.download(request, NodeOperationsClient::export_volume, receive).await;
    result.map_err(|failure| {
        if volume.node_state != "ready" {
            return failure.with_hint(format!("repeat this command when {} is ready", volume.node));
        }
        if !has_begun {
            return failure;
        }
        failure.with_hint(
            "the export is incomplete; if a task has changed a file, see the warning about its service, and repeat this command",
        )
    })
}

/// Refuses a name or a link's target that was cut to fit into its header. The crate cannot read a longer one with a line break.
fn check_name(entry: &mut tar::Entry<'_, File>) -> io::Result<()> {
    let header = entry.header().as_old();
    let fills_header = entry.path_bytes().len() == header.name.len()
        || entry.link_name_bytes().is_some_and(|target| target.len() == header.linkname.len());
    if fills_header && entry.pax_extensions()?.into_iter().flatten().any(|record| record.is_err()) {
        return Err(io::Error::other(format!(
            "the whole name or target of {:?} cannot be read; export to a file that ends with .tar",
            entry.path()?
        )));
    }
    Ok(())
}

/// Refuses a name that an earlier entry has taken. The crate would replace a file, and merge two directories.
fn check_is_free(dir: &Path, name: &Path) -> io::Result<()> {
    let inner: PathBuf = name.components().filter(|part| matches!(part, Component::Normal(_))).collect();
    if inner.file_name().is_some() && dir.join(&inner).symlink_metadata().is_ok() {
        return Err(io::Error::other(format!("{inner:?}: {SAME_NAME}; export to a file that ends with .tar")));
    }
    Ok(())
}

/// Returns the path of one end of a hard link, and creates its parents, none of which may be a link. The crate would follow
/// the last part too, and fail on a symbolic link that leads nowhere or outside.
fn prepare_path(dir: &Path, name: &Path) -> io::Result<PathBuf> {
    let mut path = dir.to_path_buf();
    for part in name.components().filter(|part| *part != Component::CurDir) {
        if !matches!(part, Component::Normal(_)) || path.is_symlink() {
            return Err(io::Error::other(format!("the hard link {name:?} leads out of the directory")));
        }
        std::fs::create_dir_all(&path)?;
        path.push(part);
    }
    Ok(path)
}

/// Keeps modes, and owners if this user may set them. No file keeps its set-user-ID bit, since a task has chosen it.
fn unpack(archive: File, dir: &Path) -> io::Result<()> {
    let is_root = rustix::process::geteuid().is_root();
    let mut archive = tar::Archive::new(archive);
    archive.set_preserve_ownerships(is_root);
    std::fs::create_dir(dir)?;
    // Directories get their modes last, since one may forbid writing.
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        check_name(&mut entry)?;
        check_is_free(dir, &entry.path()?)?;
        let kind = entry.header().entry_type();
        if kind.is_dir() {
            directories.push(entry);
        } else if kind.is_hard_link() {
            let original = entry.link_name()?.unwrap_or_default();
            std::fs::hard_link(prepare_path(dir, &original)?, prepare_path(dir, &entry.path()?)?)?;
        } else if kind.is_file() || kind.is_symlink() {
            entry.unpack_in(dir)?;
        } else {
            print_stderr(&format!(
                "warning: {} is a pipe or a device, which only an archive keeps",
                entry.path()?.display()
            ));
        }
    }
    for mut entry in directories.into_iter().rev() {
        entry.set_preserve_permissions(true);
        let name = entry.path()?.into_owned();
        let is_unpacked = match name.components().all(|part| part == Component::CurDir) {
            true => entry.unpack(dir).map(|_| true)?,
            false => entry.unpack_in(dir)?,
        };
        // The crate sets the times of files only. It has checked that the parents of this directory are inside.
        if is_unpacked {
            let time = Timespec { tv_sec: entry.header().mtime()?.try_into().unwrap_or(0), tv_nsec: 0 };
            let times = Timestamps { last_access: time, last_modification: time };
            let path = dir.join(name.strip_prefix("/").unwrap_or(&name).components().as_path());
            rustix::fs::utimensat(rustix::fs::CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_directory_is_not_replaced() {
        assert!(check_is_elsewhere(Path::new(".")).is_err());
        assert_eq!(check_is_elsewhere(Path::new("./files")), Ok(()));
    }

    #[test]
    fn a_mount_point_is_refused_before_the_download() {
        assert!(check_is_elsewhere(Path::new("/proc")).is_err_and(|failure| failure.message.contains("mount point")));
    }

    #[test]
    fn an_entry_does_not_replace_an_earlier_one() {
        let mut builder = tar::Builder::new(tempfile::tempfile().expect("created"));
        for content in [b"1", b"2"] {
            let mut header = tar::Header::new_gnu();
            header.set_size(1);
            header.set_uid(0);
            header.set_gid(0);
            builder.append_data(&mut header, "img", &content[..]).expect("added");
        }
        let mut archive = builder.into_inner().expect("finished");
        archive.rewind().expect("rewound");
        let dir = tempfile::tempdir().expect("created");
        let error = unpack(archive, &dir.path().join("files")).expect_err("the name is taken");
        assert!(error.to_string().contains(SAME_NAME), "{error}");
    }

    #[test]
    fn no_stop_is_advised_that_deletes_files() {
        assert!(advice_on_stopping("db", &[]).contains("scale db 0"));
        let advice = advice_on_stopping("db", &["/pg/data".to_owned()]);
        assert!(advice.contains("/pg/data") && !advice.contains("scale db 0"), "{advice}");
    }

    #[test]
    fn the_copy_of_a_removed_node_is_refused_with_that_reason() {
        assert!(check_has_node(&Volume::default()).is_err_and(|failure| failure.message.contains("was removed")));
        assert_eq!(check_has_node(&Volume { node_state: "down".into(), ..Volume::default() }), Ok(()));
    }

    #[test]
    fn a_marked_copy_is_not_exported_without_the_answer_of_its_node() {
        for (is_marked, expected) in [(true, Err(Exit::Unreachable)), (false, Ok(()))] {
            let copy = Volume { node_state: "ready".into(), is_marked, ..Volume::default() };
            assert_eq!(
                check_is_original(&copy, &volume_sizes::Sizes::default()).map_err(|failure| failure.exit),
                expected
            );
        }
    }

    #[test]
    fn links_are_unpacked_whole_and_inside_or_not_at_all() {
        let second_name = |target: &str, original: &str| -> io::Result<PathBuf> {
            let mut builder = tar::Builder::new(tempfile::tempfile()?);
            builder.append_pax_extensions([("linkpath", target.as_bytes())])?;
            for (kind, name, to) in [(tar::EntryType::Symlink, "s", target), (tar::EntryType::Link, "d/h", original)] {
                let mut header = tar::Header::new_ustar();
                header.set_entry_type(kind);
                header.set_size(0);
                header.set_uid(0);
                header.set_gid(0);
                builder.append_link(&mut header, name, to.get(..100).unwrap_or(to))?;
            }
            let mut archive = builder.into_inner()?;
            archive.rewind()?;
            let dir = tempfile::tempdir()?;
            std::fs::write(dir.path().join("outside"), "")?;
            unpack(archive, &dir.path().join("files"))?;
            dir.path().join("files/d/h").read_link()
        };
        for target in ["nowhere", "../outside", "t".repeat(120).as_str()] {
            assert_eq!(second_name(target, "./s").expect("it is unpacked"), Path::new(target));
        }
        let broken = "t".repeat(120) + "\nq";
        for (target, original, reason) in [
            (broken.as_str(), "s", "cannot be read"),
            ("..", "s/outside", "leads out"),
            ("x", "../outside", "leads out"),
        ] {
            assert!(second_name(target, original).is_err_and(|error| error.to_string().contains(reason)));
        }
    }
}
