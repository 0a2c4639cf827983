//! Refuses new files of a volume that have their PostgreSQL in another directory than the running server. That would start empty.
//! With files of another major version, it would not start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::job::{Error, Machine, blocking};

/// The official images have their data in the volume itself, in `data`, or in `VERSION/docker`. A subpath may come before that.
const MAX_DEPTH: usize = 3;
/// Limits the search in a volume with many directories of another kind.
const MAX_DIRS: usize = 10_000;
const MAX_VERSION_BYTES: u64 = 16;

/// Returns the data directories, as parts of `root`. Links are not followed. Blocks.
fn data_dirs(root: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut level = vec![PathBuf::new()];
    for _ in 0..=MAX_DEPTH {
        let (of_data, others): (Vec<_>, Vec<_>) =
            level.into_iter().partition(|part| root.join(part).join("PG_VERSION").is_file());
        found.extend(of_data.iter().cloned());
        // The directory of each database has such a file, too.
        let is_inner = |part: &PathBuf| part.ends_with("base") && part.parent().is_some_and(|it| found.contains(it));
        let below = of_data.iter().chain(&others).flat_map(|part| subdirectories(root, part));
        level = below.filter(|part| !is_inner(part)).take(MAX_DIRS).collect();
    }
    found
}

/// Like [`data_dirs`], with only those in which a server runs.
fn used_dirs(root: &Path) -> BTreeSet<PathBuf> {
    data_dirs(root).into_iter().filter(|part| root.join(part).join("postmaster.pid").exists()).collect()
}

fn subdirectories(root: &Path, part: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = root.join(part).read_dir().into_iter().flatten().flatten();
    entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).map(move |it| part.join(it.file_name()))
}

/// Returns a directory of a running server that `staged` lacks, and one that `staged` has in its place. Blocks.
fn find_mismatch(used: &BTreeSet<PathBuf>, staged: &Path) -> Option<(PathBuf, PathBuf)> {
    let new = data_dirs(staged);
    if new.is_empty() {
        return None;
    }
    Some((used.difference(&new).next()?.clone(), new.difference(used).next()?.clone()))
}

/// Returns the major version of a running server, and another one that `staged` has in its directory. Blocks.
fn find_other_version(present: &Path, used: &BTreeSet<PathBuf>, staged: &Path) -> Option<(String, String)> {
    let version_in = |dir: PathBuf| {
        let file = dir.join("PG_VERSION");
        file.symlink_metadata().ok().filter(|it| it.is_file() && it.len() <= MAX_VERSION_BYTES)?;
        let text = std::fs::read_to_string(file).ok()?.trim().to_owned();
        text.parse::<f32>().is_ok().then_some(text)
    };
    let mut versions = used.iter().filter_map(|part| version_in(present.join(part)).zip(version_in(staged.join(part))));
    versions.find(|(running, new)| running != new)
}

/// Fails if a running server would not find the database that the files in `staged` have, or could not open it.
pub(super) async fn check_are_read(machine: &Machine, name: &str, staged: &Path) -> Result<(), Error> {
    let Some(present) = machine.files_of(name).await? else { return Ok(()) };
    // A server that was killed has left its `postmaster.pid`.
    if !machine.volumes().users_of(name).await?.iter().any(|user| user.can_write) {
        return Ok(());
    }
    let staged = staged.to_owned();
    let find = move || {
        let used = used_dirs(&present);
        Ok((find_other_version(&present, &used, &staged), find_mismatch(&used, &staged)))
    };
    let (versions, places) = blocking(find).await?;
    if let Some((running, new)) = versions {
        return Err(Error::permanent(format!(
            "PostgreSQL {running} runs in {name}, and could not open the new files, which are of version {new}; scale its service to \
             0, repeat this command, and give the service the image of that version"
        )));
    }
    let Some((used, new)) = places else { return Ok(()) };
    let [used, new] = [used, new].map(|part| Path::new("/").join(part));
    Err(Error::permanent(format!(
        "PostgreSQL runs in {used:?} of {name}, and the new files have their database in {new:?}, so it would start empty; scale its \
         service to 0, repeat this command, and give the service the PGDATA and the image of those files with --force"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(files: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        for file in files.iter().map(|file| root.path().join(file)) {
            std::fs::create_dir_all(file.parent().expect("it is below the root")).expect("created");
            std::fs::write(file, "").expect("written");
        }
        root
    }

    #[test]
    fn only_a_database_in_another_place_than_the_running_one_is_a_mismatch() {
        // The server has left the top of the volume for `pgdata`.
        let present = volume(&["PG_VERSION", "base/1/PG_VERSION", "pgdata/PG_VERSION", "pgdata/postmaster.pid"]);
        for (files, other) in [
            (&["PG_VERSION", "base/1/PG_VERSION"][..], Some("")),
            (&["17/docker/PG_VERSION"], Some("17/docker")),
            (&["PG_VERSION", "pgdata/PG_VERSION"], None),
            (&["notes.txt"], None),
            (&[], None),
        ] {
            let expected = other.map(|other| ("pgdata".into(), other.into()));
            assert_eq!(find_mismatch(&used_dirs(present.path()), volume(files).path()), expected, "{files:?}");
        }
    }
}
