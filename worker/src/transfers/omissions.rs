//! Data that a program sees in its volume, and that a copy of the volume's files lacks: volumes that are mounted below it, and the
//! targets of links. A target is a path of a container, so it is judged by its text, and never opened on the node.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use goat_core::model::text::truncated;
use goat_core::model::volume::is_scratch_path;
use goat_proto::v1::TransferOrder;

use super::file_search;
use super::job::{Error, Machine, blocking};
use crate::runtime::{MountedVolume, VolumeUser};

/// These limits leave room for the other warnings of the transfer.
const MAX_NAMED: usize = 3;
const MAX_ENTRY_BYTES: usize = 180;
/// Directories whose files come from the image or the kernel, unless a volume is mounted there.
const SYSTEM_PATHS: [&str; 10] =
    ["/dev", "/etc", "/lib", "/lib64", "/proc", "/sys", "/usr/lib", "/usr/lib64", "/usr/local/lib", "/usr/share"];

/// Directories whose loss is no reason to refuse a transfer.
const EXPENDABLE_PATHS: [&str; 2] = ["/var/cache", "/var/log"];
const CACHE_NAMES: [&str; 2] = ["__pycache__", ".cache"];

/// The volumes of a container, by their targets.
type Mounts = BTreeMap<String, MountedVolume>;

/// Returns the warning about all that a backup of the volume leaves out. Needs the containers, so it runs before they stop.
pub(super) async fn warning(machine: &Machine, order: &TransferOrder, name: &str) -> Result<Option<String>, Error> {
    let users = machine.volumes().users_of(name).await?;
    let containers = Vec::from_iter(users.into_iter().filter(|user| !user.is_by_path).map(|user| user.volumes));
    let mut omitted = Vec::new();
    for (target, MountedVolume { name: volume, is_anonymous, .. }) in nested_volumes(&containers, name) {
        // `image_volumes` has found no data in this one.
        let is_unused = *is_anonymous && order.image_volumes.contains(target);
        if !is_unused && may_have_files(machine, volume).await? {
            omitted.push(format!("the volume {volume} at {target:?}"));
        }
    }
    let (_, dir) = machine.volume(name).await?;
    let own = name.to_owned();
    omitted.extend(blocking(move || Ok(outward_links(&dir, &containers, &own)?)).await?);
    Ok(describe(name, &omitted))
}

/// Fails if a link leads to a directory that a task has filled in its own container, since a stop would lose that.
pub(super) async fn check_links(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    let (_, dir) = machine.volume(name).await?;
    // Replicas usually have the same mounts, and a search reads the whole tree.
    let mut searched: BTreeMap<Mounts, BTreeMap<PathBuf, PathBuf>> = BTreeMap::new();
    for user in users.iter().filter(|user| user.task.is_some() && !user.is_paused && !user.is_by_path) {
        let links = match searched.entry(user.volumes.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let (dir, mounts, own) = (dir.clone(), new.key().clone(), name.to_owned());
                new.insert(blocking(move || Ok(links_by_target(&dir, &mounts, &own)?)).await?)
            }
        };
        if links.is_empty() {
            continue;
        }
        let added = machine.volumes().added_paths(&user.container_id).await?;
        if let Some((target, link)) = filled_target(links, &added) {
            return Err(Error::permanent(format!(
                "{} keeps files in {target:?}, to which the link {link:?} of {name} leads, and the next task starts without \
                 them; save them with `goatctl cp`, and mount a named volume there, or a tmpfs if they do not matter",
                user.name
            )));
        }
    }
    Ok(())
}

/// Returns the links that may lead to data outside of the volume, by their targets in a container.
fn links_by_target(dir: &Path, mounts: &Mounts, name: &str) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    let mut links = BTreeMap::new();
    find_outward_link(dir, std::slice::from_ref(mounts), name, |link, target| {
        for (own, inside) in places_of(link, mounts, name) {
            links.insert(normalized(&own.join(inside).with_file_name("").join(target)), link.to_owned());
        }
        false
    })?;
    // A link to a directory above the volume, such as `/`, says nothing about the files there.
    links.retain(|target, _| !targets_of(mounts, name).any(|own| own.starts_with(target)));
    Ok(links)
}

fn filled_target<'a>(links: &'a BTreeMap<PathBuf, PathBuf>, added: &[PathBuf]) -> Option<(&'a PathBuf, &'a PathBuf)> {
    let is_expendable = |path: &Path| {
        EXPENDABLE_PATHS.iter().any(|dir| path.starts_with(dir))
            || path.iter().any(|name| CACHE_NAMES.iter().any(|cache| name == *cache))
    };
    let data = added.iter().filter(|path| !is_system_file(path) && !is_expendable(path));
    data.flat_map(|path| path.ancestors().skip(1)).find_map(|dir| links.get_key_value(dir))
}

fn describe(name: &str, omitted: &[String]) -> Option<String> {
    if omitted.is_empty() {
        return None;
    }
    let named = omitted.iter().take(MAX_NAMED).map(|entry| truncated(entry.clone(), MAX_ENTRY_BYTES));
    let list = Vec::from_iter(named).join(", ");
    let more = if omitted.len() > MAX_NAMED { " and more" } else { "" };
    Some(format!("the backup of {name} leaves out {list}{more}; if data is there, back it up too, or use --dump"))
}

fn targets_of<'a>(mounts: &'a Mounts, name: &'a str) -> impl Iterator<Item = &'a Path> {
    mounts.iter().filter(move |(_, volume)| volume.name == name).map(|(target, _)| Path::new(target))
}

/// Returns the targets of the mounts that show a path of the volume, each with that path below it.
fn places_of<'a>(path: &'a Path, mounts: &'a Mounts, name: &'a str) -> impl Iterator<Item = (&'a Path, &'a Path)> {
    let own = mounts.iter().filter(move |(_, volume)| volume.name == name);
    own.filter_map(move |(target, volume)| Some((Path::new(target), path.strip_prefix(&volume.subpath).ok()?)))
}

/// Returns the other volumes that are mounted below this one, with their targets.
fn nested_volumes<'a>(containers: &'a [Mounts], name: &str) -> BTreeSet<(&'a String, &'a MountedVolume)> {
    let mut nested = BTreeSet::new();
    for mounts in containers {
        for (target, volume) in mounts {
            if volume.name != name && targets_of(mounts, name).any(|own| Path::new(target).starts_with(own)) {
                nested.insert((target, volume));
            }
        }
    }
    nested
}

async fn may_have_files(machine: &Machine, volume: &str) -> Result<bool, Error> {
    // A volume that is mounted from a device has no directory to search.
    let Some(dir) = machine.volumes().find_volume(volume).await?.and_then(|found| found.dir) else { return Ok(true) };
    blocking(move || Ok(file_search::find(&dir, |entry| Ok(entry.file_type()?.is_file()))?.is_some())).await
}

/// Describes the links that may lead to data outside of the volume: at most one more than a warning names.
fn outward_links(dir: &Path, containers: &[Mounts], name: &str) -> io::Result<BTreeSet<String>> {
    let mut links = BTreeSet::new();
    find_outward_link(dir, containers, name, |link, target| {
        links.insert(format!("the target of the link {link:?} -> {target:?}"));
        links.len() > MAX_NAMED
    })?;
    Ok(links)
}

/// `is_wanted` gets each link that may lead to other data, and its target.
fn find_outward_link(
    dir: &Path,
    containers: &[Mounts],
    name: &str,
    mut is_wanted: impl FnMut(&Path, &Path) -> bool,
) -> io::Result<Option<PathBuf>> {
    file_search::find(dir, |entry| {
        if !entry.file_type()?.is_symlink() {
            return Ok(false);
        }
        let path = entry.path();
        let target = path.read_link()?;
        let link = path.strip_prefix(dir).unwrap_or(&path);
        Ok(may_lead_to_other_data(link, &target, containers, name) && is_wanted(link, &target))
    })
}

/// `link` is relative to the volume.
fn may_lead_to_other_data(link: &Path, target: &Path, containers: &[Mounts], name: &str) -> bool {
    if target.extension().is_some_and(|ending| ending == "sock" || ending == "socket") {
        return false;
    }
    let followed = |link: &Path| normalized(&link.with_file_name("").join(target));
    let stays_inside = |link: &Path| followed(link).is_relative() && !followed(link).starts_with("..");
    let is_mounted = containers.iter().any(|mounts| places_of(link, mounts, name).next().is_some());
    // Containers may mount the volume at different paths, and a link need only work in one of them.
    let mut is_harmless = is_system_file(&followed(link)) || (!is_mounted && stays_inside(link));
    for mounts in containers {
        for (own, inside) in places_of(link, mounts, name) {
            let path = normalized(&own.join(followed(inside)));
            // The deepest mount above a path is the last one in their order.
            match mounts.iter().rfind(|(mounted_at, _)| path.starts_with(mounted_at)) {
                _ if stays_inside(inside) => is_harmless = true,
                Some((_, volume)) if volume.name == name => is_harmless = true,
                Some((_, volume)) if !volume.is_anonymous => return true,
                Some(_) | None => is_harmless |= is_system_file(&path),
            }
        }
    }
    !is_harmless
}

/// Whether a path of a container is that of a program, a part of the system or a temporary file.
fn is_system_file(path: &Path) -> bool {
    let is_program = path.parent().is_some_and(|dir| dir.ends_with("bin") || dir.ends_with("sbin"));
    is_program || SYSTEM_PATHS.iter().any(|dir| path.starts_with(dir)) || is_scratch_path(&path.to_string_lossy())
}

/// Removes `.` and `..`, except for each `..` at the beginning of a relative path.
fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir && (result.has_root() || result.file_name().is_some()) {
            result.pop();
        } else if part != Component::CurDir {
            result.push(part);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mounts(pairs: &[(&str, &str)]) -> Mounts {
        let volume = |source: &str| {
            let (name, subpath) = source.split_once('/').unwrap_or((source, ""));
            MountedVolume {
                name: name.into(),
                subpath: subpath.into(),
                is_anonymous: goat_core::model::volume::is_anonymous_name(name),
            }
        };
        pairs.iter().map(|&(target, source)| (target.to_owned(), volume(source))).collect()
    }

    #[test]
    fn a_link_can_leave_a_subpath_without_leaving_its_volume() {
        let containers = [mounts(&[("/app/public", "files/site")])];
        for (link, target, is_reported) in [
            ("site/storage", "../storage", true),
            ("site/a/current", "../releases/2", false),
            ("site/current", "/app/public/releases/2", false),
            ("other/storage", "../storage", false),
        ] {
            let found = may_lead_to_other_data(Path::new(link), Path::new(target), &containers, "files");
            assert_eq!(found, is_reported, "{link} -> {target}");
        }
    }

    #[test]
    fn links_to_data_are_told_from_ordinary_ones() {
        let containers = [mounts(&[("/srv/db", "db"), ("/usr/share/index", "index")]), mounts(&[("/source", "db")])];
        for (link, target, is_reported) in [
            ("pg_wal", "/wal", true),
            ("pg_wal", "./../wal", true),
            ("pg_wal", "/srv/db/../wal", true),
            ("pg_tblspc/16384", "/srv/db2", true),
            ("index", "/usr/share/index/0", true),
            ("live/cert.pem", "../archive/cert1.pem", false),
            ("current", "/srv/db/releases/2", false),
            ("current", "../db/releases/2", false),
            ("venv/bin/python", "/opt/conda/bin/python3", false),
            ("mysql.sock", "/var/run/mysqld/mysqld.sock", false),
            ("access.log", "/dev/stdout", false),
            ("localtime", "../../../etc/localtime", false),
            ("cache", "/tmp/cache", false),
        ] {
            let found = may_lead_to_other_data(Path::new(link), Path::new(target), &containers, "db");
            assert_eq!(found, is_reported, "{link} -> {target}");
        }
    }

    #[test]
    fn links_are_named_while_no_container_runs() {
        let dir = tempfile::tempdir().expect("a directory");
        for (link, target) in [("pg_wal", "/wal"), ("python", "/usr/bin/python3"), ("lib64", "lib")] {
            std::os::unix::fs::symlink(target, dir.path().join(link)).expect("created");
        }
        let links = Vec::from_iter(outward_links(dir.path(), &[], "db").expect("searched"));
        assert_eq!(links, [r#"the target of the link "pg_wal" -> "/wal""#]);
    }

    #[test]
    fn only_added_data_below_the_target_of_a_link_counts() {
        let dir = tempfile::tempdir().expect("a directory");
        for (link, target) in [("space", "../space"), ("logs", "/var/log/db"), ("root", "/")] {
            std::os::unix::fs::symlink(target, dir.path().join(link)).expect("created");
        }
        let links = links_by_target(dir.path(), &mounts(&[("/srv/db", "db")]), "db").expect("searched");
        for (added, counts) in [
            ("/srv/space/1/2", true),
            ("/srv/space", false),
            ("/srv/space/__pycache__/a", false),
            ("/var/log/db/1", false),
            ("/a/b", false),
        ] {
            assert_eq!(filled_target(&links, &[PathBuf::from(added)]).is_some(), counts, "{added}");
        }
    }

    #[test]
    fn only_another_volume_below_this_one_is_nested() {
        let own = mounts(&[
            ("/a", "above"),
            ("/a/db", "db"),
            ("/a/db/again", "db"),
            ("/a/db/wal", "wal"),
            ("/a/db2", "next"),
        ]);
        let containers = [own.clone(), own];
        let names = Vec::from_iter(nested_volumes(&containers, "db").into_iter().map(|(_, it)| it.name.as_str()));
        assert_eq!(names, ["wal"]);
    }
}
