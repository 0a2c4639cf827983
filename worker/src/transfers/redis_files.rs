//! Refuses new files of a volume with which Redis would start empty, or soon take no writes.

use std::ffi::OsString;
use std::fs::DirEntry;
use std::io;
use std::path::{Path, PathBuf};

use goat_core::model::redis;
use goat_tree_copy::Tree;

use super::file_search;
use super::job::{Error, Job, blocking, mebibytes};
use super::next_servers::{Mismatch, NextServer};
use super::redis_server::Server;
use crate::redis_directory::{LogPaths, dump_bytes, dump_names, has_newer_log, has_only_dump};

const ADD_LOG: &str = "add `--appendonly yes` with --force";

/// The files that a server looks for. A running one shows the settings of its config file, and a spec those of the next task.
#[derive(Debug)]
struct Expectation {
    /// Its directory, as a part of the volume.
    part: PathBuf,
    reads_log: bool,
    /// One of these is the name of its dump. A running server that has never saved does not show that.
    dump_names: Vec<OsString>,
    log_paths: LogPaths,
    starts: bool,
}

impl Expectation {
    fn of_running(server: &Server<'_>, name: &str) -> Option<Self> {
        let part = server.part_of(name)?;
        Some(Self {
            part,
            reads_log: server.has_log,
            dump_names: dump_names(&server.dir()),
            log_paths: server.log_paths(),
            starts: true,
        })
    }

    fn of_next(server: &NextServer) -> Option<Self> {
        Some(Self {
            reads_log: redis::reads_log(&server.spec)?,
            part: server.part_of(redis::dir(&server.spec))?,
            dump_names: Vec::from_iter(redis::dump_name(&server.spec).map(OsString::from)),
            log_paths: LogPaths::of_spec(&server.spec),
            starts: server.starts(),
        })
    }

    /// Returns the file, as a part of the volume, that the server would look for in vain. `None` also if that is not known.
    fn missing_file(&self, staged: &Path) -> Option<PathBuf> {
        let dir = staged.join(&self.part);
        if self.reads_log {
            return self.log_paths.first().filter(|_| !self.log_paths.are_in(&dir)).map(|file| self.part.join(file));
        }
        let is_found = self.dump_names.iter().any(|file| dir.join(file).exists());
        self.dump_names.first().filter(|_| !is_found).map(|file| self.part.join(file))
    }

    /// Finds the keys in `staged` that the server would start without.
    fn find_unread(&self, name: &str, staged: &Path) -> io::Result<Option<Mismatch>> {
        let dir = staged.join(&self.part);
        if !self.reads_log && dump_bytes(&dir).is_none() && has_newer_log(&dir) {
            let problem = format!(
                "the new files of {name} have an append-only file of Redis and no dump, so its server would start empty"
            );
            return Ok(Some(Mismatch { problem, change: ADD_LOG, starts: self.starts }));
        }
        let Some(place) = self.missing_file(staged) else { return Ok(None) };
        let has_keys = |entry: &DirEntry| Ok(entry.path().extension().is_some_and(|it| it == "rdb" || it == "aof"));
        Ok(file_search::find(staged, has_keys)?.map(|other| Mismatch {
            problem: format!(
                "Redis reads {place:?} in {name}, and the new files have only {other:?}, so it would start empty"
            ),
            change: "change its settings, unless you can give its files that path",
            starts: self.starts,
        }))
    }

    /// Returns a warning if the server would get older keys than `staged` has, or none.
    fn warning(&self, name: &str, staged: &Path) -> Option<String> {
        if !self.reads_log && has_newer_log(&staged.join(&self.part)) {
            return Some(format!(
                "Redis reads only the dump in the new files of {name}, and their append-only file is newer; to get its writes, scale \
                 its service to 0, repeat this command, and {ADD_LOG}"
            ));
        }
        let place = self.missing_file(staged)?;
        Some(format!("Redis reads {place:?} in {name}, which the new files lack, so it starts without keys"))
    }
}

/// Fails if a server would start without the keys of the files in `staged`. Warns if it would get older ones, or if they have none.
pub(super) async fn check_are_read(job: &Job<'_>, next: &[NextServer], name: &str, staged: &Path) -> Result<(), Error> {
    let users = job.machine.volumes().users_of(name).await?;
    let declared = Vec::from_iter(next.iter().filter_map(Expectation::of_next));
    let (volume, staged) = (name.to_owned(), staged.to_owned());
    let (mismatch, warning) = blocking(move || {
        let running = Server::all_in(&users)?.into_iter().filter_map(|it| Expectation::of_running(&it, &volume));
        let servers = Vec::from_iter(running.chain(declared));
        if servers.iter().any(|it| it.reads_log && has_only_dump(&staged.join(&it.part), &it.log_paths)) {
            return Err(Error::permanent(format!(
                "the new files of {volume} have a dump of Redis and no append-only file that its server reads, so that would start \
                 empty; turn `appendonly` off first, and then see \"Turn on the append-only file\" in docs/backups.md"
            )));
        }
        let mismatch = servers.iter().find_map(|it| it.find_unread(&volume, &staged).transpose()).transpose()?;
        Ok((mismatch, servers.iter().find_map(|it| it.warning(&volume, &staged))))
    })
    .await?;
    if let Some(mismatch) = mismatch {
        return mismatch.report(job);
    }
    if let Some(warning) = warning {
        job.warn(&warning);
    }
    Ok(())
}

/// Fails if the disk of `staged` cannot take a second dump. Redis writes that before it deletes the first.
pub(super) fn check_room_for_dump(name: &str, staged: &Path) -> Result<(), Error> {
    let free_bytes = Tree::open(staged)?.free_bytes()?;
    let Some(bytes) = dump_bytes(staged).filter(|bytes| *bytes > free_bytes) else { return Ok(()) };
    Err(Error::permanent(format!(
        "the target has no space for the next dump of Redis in {name}, so that would take no writes: {} are needed, and {} MiB would \
         be free; make room, or choose another node",
        mebibytes(bytes),
        free_bytes >> 20
    )))
}
