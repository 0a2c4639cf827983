//! Seeds: the archives with which a writable directory of the project reaches its volume. Nodes merge one once for each change.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use goat_core::model::file::{
    ARCHIVE_OF_CHECKOUT, ARCHIVE_OF_FIRST_FILL, ARCHIVE_WITH_MODES, ARCHIVE_WITH_OWNERS, is_narrowed_by_checkout,
};
use goat_core::model::{ServiceFile, ServiceSpec};
use goat_proto::v1;

use super::archive::{self, Access, Covered, Packed, PackedFile, Selection};
use super::files::Files;
use super::ignored::{self, Ignored};
use super::volumes::ProjectPath;
use super::{Context, Target};

/// The owner and the mode of a volume that Docker has created.
pub const DOCKER_DEFAULT: Access = Access(0, 0, 0o755);
/// Ignored paths that a warning names.
const MAX_NAMED: usize = 5;

/// A directory whose files enter a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentDirectory {
    /// Relative to the project.
    pub path: String,
    pub volume: String,
    /// A service that writes the volume, and the directory's path in its containers.
    pub service: String,
    pub target: String,
    /// The name of the archive's first version.
    pub archive: String,
    /// The archive that the service has now.
    pub current: Option<ServiceFile>,
    /// Other archives of the same project. If the service has one of them, nothing has changed.
    pub equivalents: Vec<Vec<u8>>,
    pub files: BTreeMap<PathBuf, PackedFile>,
    /// Why `files` may contain some that git ignores, with a remedy.
    pub doubt: Option<String>,
}

/// The place of a directory in the cluster.
#[derive(Debug)]
pub struct Destination<'a> {
    pub volume: &'a str,
    pub subpath: &'a str,
    /// Whether the project's files are sent. Otherwise the directory gets only its owner and its mode.
    pub takes_files: bool,
    pub covered: &'a Covered,
    /// The subdirectories with data of other services.
    pub hollow: BTreeSet<PathBuf>,
}

/// The containers of all services that write each path of the project.
pub type Writers = BTreeMap<PathBuf, Vec<v1::ContainerOptions>>;

/// Makes the seeds of a stack.
#[derive(Debug)]
pub struct Seeds<'a> {
    target: &'a Target,
    files: &'a Files<'a>,
    project_dir: &'a Path,
    ignored: &'a Ignored<'a>,
    writers: Writers,
    sent: RefCell<Vec<SentDirectory>>,
}

impl<'a> Seeds<'a> {
    pub fn new(context: &'a Context<'_>, ignored: &'a Ignored<'a>, writers: Writers) -> Self {
        Self {
            target: context.target,
            files: &context.files,
            project_dir: &context.project.dir,
            ignored,
            writers,
            sent: RefCell::default(),
        }
    }

    pub fn into_sent(self) -> Vec<SentDirectory> {
        self.sent.into_inner()
    }

    /// Returns the seeds that the running services have for a place, by the names of the services.
    fn current(&self, to: &Destination<'_>) -> Vec<(&'a str, &'a ServiceFile)> {
        let mut seeds = Vec::new();
        for spec in &self.target.current {
            for mount in spec.mounts.iter().filter(|mount| mount.source == to.volume && mount.subpath == to.subpath) {
                seeds.extend(archive_at(spec, &mount.target).map(|file| (spec.name.as_str(), file)));
            }
        }
        seeds
    }

    /// Returns the seed that a new mount takes over, as after a rename. Only that gives a volume its owner on another node.
    fn inherited(&self, to: &Destination<'_>, service: &str, target: &str) -> Option<ServiceFile> {
        let before = self.target.current.iter().find(|now| now.name == service);
        let mut seeds = self.current(to).into_iter().map(|(_, file)| file);
        if to.takes_files {
            return seeds.find(|file| before.is_none() && file.target == target).cloned();
        }
        let is_new = before.is_none_or(|before| before.mounts.iter().all(|mount| mount.target != target));
        seeds.next().filter(|_| is_new).map(|file| ServiceFile { target: target.into(), ..file.clone() })
    }

    /// Whether a directory's files are sent. Those of one that git ignores are sent until a node has created its volume.
    fn takes_files(&self, path: &Path, to: &Destination<'_>) -> bool {
        let awaits_first_fill = || {
            self.target.uncreated.contains(to.volume) && !self.current(to).is_empty() && archive::has_files(path, None)
        };
        to.takes_files
            && (!self.target.data.contains(to.volume) || !self.ignored.has_directory(path) || awaits_first_fill())
    }

    /// Returns the seed for a writable mount of a service, if it needs one.
    pub fn of(
        &self,
        one: &ProjectPath<'_>,
        to: &Destination<'_>,
        spec: &v1::ServiceSpec,
    ) -> io::Result<Option<v1::ServiceFile>> {
        let ProjectPath { path, relative, mount, .. } = one;
        let exists = self.target.data.contains(to.volume);
        let seeds = self.current(to);
        let own = seeds
            .iter()
            .find(|(service, file)| *service == spec.name && file.target == mount.target)
            .map(|(_, file)| *file);
        let kept = own.cloned().or_else(|| self.inherited(to, &spec.name, &mount.target)).map(v1::ServiceFile::from);
        if !path.exists() {
            return Ok(kept.filter(|_| !to.takes_files));
        }

        // Decide whether the user has corrected the directory's owner or mode.
        let takes_files = self.takes_files(path, to);
        let local = Access::of(&path.metadata()?, true);
        let present =
            own.or(seeds.first().map(|(_, file)| *file)).map(|file| Access(file.user_id, file.group_id, file.mode));
        let present = present.or((exists && !takes_files).then_some(DOCKER_DEFAULT));
        let access = match present {
            None => local,
            Some(present) if takes_files => self.meant_access(one, local, present, spec),
            Some(present) => self.safe_access(one, self.meant_access(one, local, present, spec), present, spec),
        };
        let is_corrected = present.is_some_and(|present| present != access);
        let comment = if is_corrected {
            ARCHIVE_WITH_OWNERS
        } else if exists && present.is_none() && self.is_of_checkout(local) && task_user(spec) != Some(local.0) {
            // No service has the volume, as after `stack rm`, so only its node knows the owner.
            ARCHIVE_OF_CHECKOUT
        } else {
            ARCHIVE_WITH_MODES
        };
        let file = |data| {
            let Access(user_id, group_id, mode) = access;
            let named = self.files.add_path(relative, data);
            v1::ServiceFile { target: mount.target.clone(), user_id, group_id, mode, is_archive: true, ..named }
        };

        // Data gets no files. The archive that gave it its owner stays, so that the service does not change.
        if !takes_files {
            self.warn_about_unsent_files(one, to);
            // One from before git has ignored the directory would still replace files.
            let is_outdated =
                to.takes_files && kept.as_ref().is_some_and(|it| self.target.merged_archives.contains(&it.name));
            return if exists && !is_corrected && !is_outdated {
                Ok(kept)
            } else {
                Packed::default().compress(comment).map(file).map(Some)
            };
        }

        // A directory that git ignores as a whole was named on purpose, and fills a new volume.
        let ignored = Some(self.ignored).filter(|ignored| !ignored.has_directory(path));
        let owners = Some(((local.0, local.1), (access.0, access.1)));
        let selection = Selection { covered: to.covered, hollow: &to.hollow, is_writable: true, ignored, owners };
        let packed = archive::pack(path, &selection)?;
        warn_about_ignored(one, &packed.ignored);
        packed.link_warning(relative).iter().for_each(|text| one.field.warn(text));
        self.warn_about_repositories(one, to.volume, &packed.repositories);
        let seed = file(packed.compress(if ignored.is_some() { comment } else { ARCHIVE_OF_FIRST_FILL })?);

        let equivalents =
            if own.is_some() && !is_corrected { equivalents(path, selection, &packed) } else { Vec::new() };
        self.sent.borrow_mut().push(SentDirectory {
            path: relative.clone(),
            volume: to.volume.to_owned(),
            service: spec.name.clone(),
            target: mount.target.clone(),
            archive: seed.name.clone(),
            current: own.cloned(),
            equivalents,
            files: packed.files,
            doubt: self
                .ignored
                .failure_for(path)
                .map(|failure| format!("{failure}; correct that, or {}", remedy(relative))),
        });
        Ok(Some(seed))
    }

    fn warn_about_unsent_files(&self, one: &ProjectPath<'_>, to: &Destination<'_>) {
        let ProjectPath { field, path, relative, .. } = one;
        if to.takes_files {
            self.warn_about_ignored_directory(one, to.volume);
        } else if self.target.data.contains(to.volume) && archive::has_files(path, Some(self.ignored)) {
            let reason = if self.target.uncreated.contains(to.volume) {
                "it had none when the stack was first applied"
            } else {
                "the cluster has its own data there"
            };
            field.warn(format!("the files in {relative} are not sent, since {reason}; use `goatctl cp`"));
        }
    }

    /// Programs such as wikis keep their history in a repository. That of the project itself is no data.
    fn warn_about_repositories(&self, one: &ProjectPath<'_>, volume: &str, repositories: &[PathBuf]) {
        let ProjectPath { field, path, relative, .. } = one;
        if let Some(first) = repositories.first()
            && !self.target.data.contains(volume)
            && !self.project_dir.starts_with(path)
        {
            field.warn(format!(
                "{relative}/{} is not sent, like every .git; if the program needs it, use {}",
                first.display(),
                import_hint(volume, relative)
            ));
        }
    }

    fn warn_about_ignored_directory(&self, one: &ProjectPath<'_>, volume: &str) {
        let ProjectPath { field, path, relative, .. } = one;
        field.warn(format!("git ignores {relative}, so its changes are not sent; {}", remedy(relative)));
        // An interrupted first `apply` looks like the removal of a writer, whose data must not get local files.
        let mounts = || self.target.current.iter().flat_map(|spec| &spec.mounts).filter(|it| it.source == volume);
        let has_writer = mounts().any(|it| it.subpath.is_empty() && !it.read_only);
        // A volume that no service mounts has the data of a removed stack or of a restore, unless it is empty.
        let may_be_unfilled = self.target.empty.contains(volume) || (mounts().next().is_some() && !has_writer);
        if may_be_unfilled && archive::has_files(path, None) {
            field.warn(format!(
                "the volume {volume} exists, so it gets none of the files in {relative}; if `goatctl volume ls` shows it \
                 empty, as after a first `apply` that failed, use {}",
                import_hint(volume, relative)
            ));
        }
    }

    fn is_of_checkout(&self, Access(user, group, _): Access) -> bool {
        self.project_dir.metadata().is_ok_and(|dir| (dir.uid(), dir.gid()) == (user, group))
    }

    /// Returns the owner and the mode that a directory in use is meant to have. Those that only come from the user's checkout differ
    /// between machines, and say nothing about the cluster.
    fn meant_access(&self, one: &ProjectPath<'_>, local: Access, present: Access, spec: &v1::ServiceSpec) -> Access {
        let (Access(user, group, mode), Access(present_user, present_group, present_mode)) = (local, present);
        if !self.is_of_checkout(local) {
            // A local `docker compose up` creates a missing directory like that.
            return if local == DOCKER_DEFAULT { present } else { local };
        }

        // The umask decides whether the group may write. A checkout never lets everybody write, since git keeps no such modes.
        let is_same_owner = (user, group) == (present_user, present_group);
        let is_narrowed = is_narrowed_by_checkout(present_mode, mode);
        let is_mode_meant =
            if is_same_owner { mode ^ present_mode != 0o020 && !is_narrowed } else { mode & 0o002 != 0 };
        let mode = if is_mode_meant { mode } else { present_mode };

        let task_user = task_user(spec);
        if user != present_user && task_user == Some(user) {
            return Access(user, group, mode);
        }
        if user != present_user && task_user.is_none() {
            one.field.warn(format!(
                "{} keeps its owner {present_user} in the cluster, since {user} owns the whole project here; if the task runs as \
                 {user}, set `user: \"{user}\"`",
                one.relative
            ));
        }
        Access(present_user, present_group, mode)
    }

    /// Keeps the owner and the mode of live data if those of this checkout would lock a task out, as after a local run with rootless Docker.
    fn safe_access(&self, one: &ProjectPath<'_>, meant: Access, present: Access, spec: &v1::ServiceSpec) -> Access {
        if meant == present {
            return meant;
        }
        let [from, to] = [present, meant].map(|Access(user, group, mode)| format!("{user}:{group} with mode {mode:o}"));
        let relative = &one.relative;
        let is_locked_out =
            |writer| can_write(writer, present) == Some(true) && can_write(writer, meant) == Some(false);
        if self.writers.get(&one.path).into_iter().flatten().any(is_locked_out) {
            one.field.warn(format!(
                "{relative} stays {from} in the cluster, since the user of a task could not write it as {to}"
            ));
            return present;
        }
        // A task of root may change its user.
        if task_user(spec) == Some(0) || spec.container.as_ref().and_then(|own| can_write(own, meant)) != Some(true) {
            one.field.warn(format!("{relative} becomes {to} in the cluster, as it is here"));
        }
        meant
    }
}

/// Whether the user of a container can write a directory; `None` unless it is given as a number.
fn can_write(container: &v1::ContainerOptions, Access(owner, group, mode): Access) -> Option<bool> {
    let user = user_of(container)?;
    let is_group = |own: &str| own.parse() == Ok(group);
    let is_first_group = match container.user.split_once(':') {
        Some((_, own)) => is_group(own),
        // A user has the group 0, or mostly that of its own number if the image knows it.
        None => group == 0 || group == user,
    };
    let is_member = is_first_group || container.groups.iter().any(|own| is_group(own));
    Some(user == 0 || user == owner || (is_member && mode & 0o020 != 0) || mode & 0o002 != 0)
}

/// Returns the user of a service's tasks, if it is given as a number.
fn task_user(spec: &v1::ServiceSpec) -> Option<u32> {
    user_of(spec.container.as_ref()?)
}

fn user_of(container: &v1::ContainerOptions) -> Option<u32> {
    container.user.split(':').next()?.parse().ok()
}

/// Returns the other archives that an `apply` may have made of the same files.
fn equivalents(dir: &Path, selection: Selection<'_>, packed: &Packed) -> Vec<Vec<u8>> {
    // Earlier versions sent ignored files, and wrote no comment.
    let released = archive::pack(dir, &Selection { ignored: None, ..selection }).and_then(|all| all.compress(""));
    [released, packed.compress(ARCHIVE_WITH_OWNERS), packed.compress(ARCHIVE_OF_CHECKOUT)]
        .into_iter()
        .flatten()
        .collect()
}

/// Whether stored data is a seed with files, and is not only meant for a new volume.
pub fn is_merged_archive(data: &[u8]) -> bool {
    let decoder = GzDecoder::new(data);
    let comment = decoder.header().and_then(|header| header.comment());
    let is_seed =
        [ARCHIVE_WITH_MODES, ARCHIVE_WITH_OWNERS, ARCHIVE_OF_CHECKOUT].iter().any(|it| comment == Some(it.as_bytes()));
    let is_file = |entry: tar::Entry<'_, _>| !entry.header().entry_type().is_dir();
    is_seed && tar::Archive::new(decoder).entries().is_ok_and(|entries| entries.flatten().any(is_file))
}

/// Returns the archive that a service gets at a target. A valid spec has at most one.
pub fn archive_at<'a>(spec: &'a ServiceSpec, target: &str) -> Option<&'a ServiceFile> {
    spec.files.iter().find(|file| file.is_archive && file.target == target)
}

/// The command lacks `--force`, so that pasting it destroys nothing.
pub fn import_hint(volume: &str, source: &str) -> String {
    format!("`goatctl volume import {volume} {source}`, which needs --force, since it replaces all files of the volume")
}

fn remedy(relative: &str) -> String {
    let path = if relative.starts_with(['.', '~']) { relative.to_owned() } else { format!("./{relative}") };
    format!("to send it, add `x-goat: {{{}: [{path:?}]}}` at the top level", ignored::KEY)
}

fn warn_about_ignored(one: &ProjectPath<'_>, ignored: &[PathBuf]) {
    let named = |path: &PathBuf| format!("{}/{}", one.relative, path.display());
    let names: Vec<String> = ignored.iter().take(MAX_NAMED).map(named).collect();
    let Some(first) = names.first() else { return };
    let more =
        if ignored.len() > MAX_NAMED { format!(" and {} more", ignored.len() - MAX_NAMED) } else { String::new() };
    one.field.warn(format!("what git ignores is not sent: {}{more}; {}", names.join(", "), remedy(first)));
}
