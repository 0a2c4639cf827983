//! Refuses new files of a volume that have their PostgreSQL in another directory than its server. That would start empty.
//! With files of another major version, it would not start. A running server shows what it reads; without one, the specs do.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirEntry;
use std::io;
use std::path::{Path, PathBuf};

use goat_core::model::postgres;

use super::file_search;
use super::job::{Error, Job, blocking};
use super::next_servers::{Mismatch, NextServer};

/// Limits the search for a running server. The official images have their data in the volume itself, in `data`, or in `VERSION/docker`.
/// A subpath may come before that.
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

/// The files that a server expects in its directory.
#[derive(Debug)]
struct Expectation {
    major_version: Option<String>,
    starts: bool,
}

/// By the parts of the volume in which servers have their data.
type Expectations = BTreeMap<PathBuf, Expectation>;

/// Blocks.
fn of_running(root: &Path) -> Expectations {
    let used = data_dirs(root).into_iter().filter(|part| root.join(part).join("postmaster.pid").exists());
    used.map(|part| (part.clone(), Expectation { major_version: version_in(&root.join(part)), starts: true })).collect()
}

fn of_next(servers: &[NextServer]) -> Expectations {
    let expect = |server: &NextServer| {
        let major_version = server.spec.env.get(postgres::VERSION_VARIABLE).cloned();
        Some((server.part_of(postgres::dir(&server.spec)?)?, Expectation { major_version, starts: server.starts() }))
    };
    servers.iter().filter_map(expect).collect()
}

fn subdirectories(root: &Path, part: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = root.join(part).read_dir().into_iter().flatten().flatten();
    entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).map(move |it| part.join(it.file_name()))
}

fn version_in(dir: &Path) -> Option<String> {
    let file = dir.join("PG_VERSION");
    file.symlink_metadata().ok().filter(|it| it.is_file() && it.len() <= MAX_VERSION_BYTES)?;
    let text = std::fs::read_to_string(file).ok()?.trim().to_owned();
    text.parse::<f32>().is_ok().then_some(text)
}

/// Blocks.
fn find_other_version(name: &str, expected: &Expectations, staged: &Path) -> Option<Mismatch> {
    expected.iter().find_map(|(part, server)| {
        let (own, new) = server.major_version.as_ref().zip(version_in(&staged.join(part)))?;
        (*own != new).then(|| Mismatch {
            problem: format!(
                "PostgreSQL {own} runs in {name}, and could not open the new files, which are of version {new}"
            ),
            change: "give the service the image of that version",
            starts: server.starts,
        })
    })
}

/// Returns a server whose database `staged` lacks. Blocks.
fn without_database<'a>(expected: &'a Expectations, staged: &Path) -> Option<(PathBuf, &'a Expectation)> {
    let (part, server) = expected.iter().find(|(part, _)| !staged.join(part).join("PG_VERSION").exists())?;
    Some((Path::new("/").join(part), server))
}

/// Finds a directory of a server that `staged` lacks, if that has a database which no server opens. Blocks.
fn find_other_place(name: &str, expected: &Expectations, staged: &Path) -> io::Result<Option<Mismatch>> {
    let Some((own, server)) = without_database(expected, staged) else { return Ok(None) };
    let opened = Vec::from_iter(expected.keys().map(|it| staged.join(it)).filter(|it| it.join("PG_VERSION").exists()));
    // The directory of each database has such a file, too.
    let is_opened =
        |file: &Path| opened.iter().any(|it| file.parent() == Some(it) || file.starts_with(it.join("base")));
    let is_other = |entry: &DirEntry| Ok(entry.file_name() == "PG_VERSION" && !is_opened(&entry.path()));
    let Some(file) = file_search::find(staged, is_other)? else { return Ok(None) };
    let mut new = Path::new("/").join(file);
    new.pop();
    Ok(Some(Mismatch {
        problem: format!(
            "PostgreSQL runs in {own:?} of {name}, and the new files have their database in {new:?}, so it would start empty"
        ),
        change: "give the service the PGDATA and the image of those files with --force",
        starts: server.starts,
    }))
}

/// Fails if a server would not find the database that the files in `staged` have, or could not open it. Warns if they have none.
pub(super) async fn check_are_read(job: &Job<'_>, next: &[NextServer], name: &str, staged: &Path) -> Result<(), Error> {
    // A server that was killed has left its `postmaster.pid`.
    let is_written = job.machine.volumes().users_of(name).await?.iter().any(|user| user.can_write);
    let present = job.machine.volumes().find_volume(name).await?.and_then(|it| it.dir).filter(|_| is_written);
    let (name, staged, declared) = (name.to_owned(), staged.to_owned(), of_next(next));
    let find = move || {
        // A script may have given the running server another directory than its spec does.
        let expected = present.map(|root| of_running(&root)).filter(|it| !it.is_empty()).unwrap_or(declared);
        let mismatch = match find_other_version(&name, &expected, &staged) {
            None => find_other_place(&name, &expected, &staged)?,
            other_version => other_version,
        };
        let warning = without_database(&expected, &staged).map(|(own, _)| {
            format!("PostgreSQL runs in {own:?} of {name}, where the new files have no database, so it starts empty or not at all")
        });
        Ok((mismatch, warning))
    };
    match blocking(find).await? {
        (Some(mismatch), _) => return mismatch.report(job),
        (None, Some(warning)) => job.warn(&warning),
        (None, None) => {}
    }
    Ok(())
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
            (&["lib/postgresql/data/pgdata/PG_VERSION"], Some("lib/postgresql/data/pgdata")),
            (&["PG_VERSION", "pgdata/PG_VERSION"], None),
            (&["notes.txt"], None),
            (&[], None),
        ] {
            let expected = other.map(|other| {
                format!(
                    "PostgreSQL runs in \"/pgdata\" of db, and the new files have their database in \"/{other}\", so it would start \
                     empty"
                )
            });
            let found = find_other_place("db", &of_running(present.path()), volume(files).path());
            assert_eq!(found.expect("searched").map(|it| it.problem), expected, "{files:?}");
        }
    }

    #[test]
    fn a_spec_and_its_image_show_the_directory_of_a_server() {
        use goat_core::model::{Mount, ServiceSpec};

        let image = crate::runtime::ImageDefaults {
            entrypoint: vec!["docker-entrypoint.sh".into()],
            command: vec!["postgres".into()],
            env: [("PGDATA".into(), "/pg/18/docker".into())].into(),
            workdir: String::new(),
        };
        let mount = Mount { source: "db".into(), target: "/pg".into(), subpath: "main".into(), ..Mount::default() };
        for (args, directory, expected) in [
            (&[][..], None, Some("main/18/docker")),
            (&["-c", "fsync=on"], Some("/pg/"), Some("main")),
            (&["postgres", "-D", "/pg/own"], None, Some("main/own")),
            (&[], Some("/elsewhere"), None),
            (&["sleep", "1d"], None, None),
        ] {
            let spec = ServiceSpec {
                args: args.iter().map(ToString::to_string).collect(),
                env: directory.into_iter().map(|it| ("PGDATA".to_owned(), it.to_owned())).collect(),
                mounts: vec![mount.clone()],
                ..ServiceSpec::default()
            };
            let parts = Vec::from_iter(of_next(&[NextServer { spec: image.clone().complete(spec) }]).into_keys());
            assert_eq!(parts, Vec::from_iter(expected.map(PathBuf::from)), "{args:?} {directory:?}");
        }
    }
}
