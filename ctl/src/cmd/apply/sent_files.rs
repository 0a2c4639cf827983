//! The files that `apply` writes into volumes. A stored archive cannot be read, so they are compared with the list that a running
//! task has in its volume. Without that list, or without the right to read it, all files count as changed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};

use goat_core::model::file::{MAX_UNPACKED_BYTES, SENT_FILES_LIST, is_narrowed_by_checkout};
use goat_core::model::text::fetch_command;
use goat_core::model::{FileKind, Mode, ServiceFile, ServiceSpec};
use goat_core::service_restore::CurrentService;
use goat_proto::v1::{ArchivePart, CopyFromRequest, GetServiceRequest, GetTaskRequest, Task};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{Client, Control, TaskOperationsClient};
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::exec::find_task;
use crate::cmd::file;
use crate::command_context::CommandContext;
use crate::compose::plan::{PlannedService, current_spec};
use crate::compose::{PackedFile, SentDirectory, Stack, StackFile, StackService, archive_at};
use crate::exit::{Failure, print_stderr};
use crate::rows::spec_of;

/// Files of a directory that a real run names. A dry run names all.
pub(super) const MAX_SHOWN: usize = 20;
/// The ending of the file in which Redis and Valkey list the parts of their append-only log.
const REDIS_MANIFEST: &str = ".aof.manifest";

/// The parts of a volume's list that matter here. The worker owns its format.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct List {
    #[serde(skip)]
    hashes: BTreeMap<PathBuf, String>,
    sent: BTreeMap<PathBuf, Listed>,
    /// The paths that the last merges have set aside, each with its new place.
    kept: BTreeMap<PathBuf, PathBuf>,
    /// The paths that had other content before the first merge, and have kept it.
    left: Vec<PathBuf>,
    /// The paths that their last merge could not write.
    skipped: BTreeSet<PathBuf>,
    /// A merge that may still be undone.
    open: Option<serde::de::IgnoredAny>,
}

#[derive(Debug, Deserialize)]
struct Listed {
    hash: Option<String>,
    access: Option<ListedAccess>,
}

#[derive(Debug, Deserialize)]
struct ListedAccess {
    owner: (u32, u32),
    mode: u32,
}

/// A service that merges an archive into a volume.
struct Writer {
    service: String,
    archive: ServiceFile,
}

fn writers_of<'a>(specs: impl Iterator<Item = &'a ServiceSpec>, volume: &str) -> Vec<Writer> {
    let mut writers = Vec::new();
    for spec in specs {
        for mount in spec.mounts.iter().filter(|mount| mount.source == volume && mount.subpath.is_empty()) {
            let archive = archive_at(spec, &mount.target);
            writers.extend(archive.map(|file| Writer { service: spec.name.clone(), archive: file.clone() }));
        }
    }
    writers
}

async fn first_replica(client: &Client, service: &str) -> Option<Task> {
    let request = GetTaskRequest { reference: format!("{service}.1"), ..GetTaskRequest::default() };
    client.unary(request, Control::get_task).await.ok()?.task
}

/// Returns a small file or directory of a service's first replica, as a tar archive.
pub(super) async fn fetch_archive(client: &Client, service: &str, path: &str) -> Option<Vec<u8>> {
    let task = format!("{service}.1");
    find_task(client, &task).await.ok()?;
    let request = CopyFromRequest { task, path: path.into() };
    let mut archive = Vec::new();
    let store = |part: ArchivePart| {
        archive.extend_from_slice(&part.data);
        if archive.len() > MAX_UNPACKED_BYTES { Err(Failure::failed("it is too large")) } else { Ok(()) }
    };
    let download = client.download(request, TaskOperationsClient::copy_from, store);
    tokio::time::timeout(client.timeout(), download).await.ok()?.ok()?;
    Some(archive)
}

impl List {
    async fn fetch(client: &Client, service: &str, target: &str) -> Option<Self> {
        let archive = fetch_archive(client, service, &format!("{target}/{SENT_FILES_LIST}")).await?;
        let mut text = String::new();
        tar::Archive::new(&archive[..]).entries().ok()?.next()?.ok()?.read_to_string(&mut text).ok()?;
        let mut hashes: BTreeMap<PathBuf, String> = serde_json::from_str(&text).ok()?;
        let details = hashes.remove(Path::new(SENT_FILES_LIST)).and_then(|text| serde_json::from_str(&text).ok());
        Some(Self { hashes, ..details.unwrap_or_default() })
    }

    /// Returns the list with the first writer that has a task. A job or a migration usually has none.
    async fn fetch_any<'a>(client: &Client, writers: &'a [Writer]) -> Option<(Self, &'a Writer)> {
        for writer in writers {
            if let Some(list) = Self::fetch(client, &writer.service, &writer.archive.target).await {
                return Some((list, writer));
            }
        }
        None
    }

    /// Warns of the versions that the user has not deleted yet. The `apply` that has set them aside may have ended before its merge.
    async fn remind_of_kept(&self, client: &Client, service: &str, target: &str) {
        for (path, place) in self.kept.iter().take(MAX_SHOWN) {
            if fetch_archive(client, service, &format!("{target}/{}", place.display())).await.is_some() {
                warn_about_kept(service, target, path, place);
            }
        }
    }

    fn warn_about_left(&self, service: &str, target: &str) {
        if self.left.is_empty() {
            return;
        }
        let names = Vec::from_iter(self.left.iter().map(|path| path.display().to_string()));
        print_stderr(&format!(
            "warning: {service} has not received the project's version of files that {target} had already: {}; unless you have done so, \
             copy those that it needs with `goatctl cp`, and restart it",
            shown(&names, MAX_SHOWN)
        ));
    }

    fn warn_about_kept_since(&self, before: Option<&Self>, service: &str, target: &str) {
        for (path, place) in &self.kept {
            if before.is_none_or(|before| before.kept.get(path) != Some(place)) {
                warn_about_kept(service, target, path, place);
            }
        }
    }

    /// Returns the hash with which a file was last received, also if a later archive has lacked it.
    fn hash_of(&self, path: &Path) -> Option<&String> {
        self.hashes.get(path).or_else(|| self.sent.get(path)?.hash.as_ref())
    }

    fn has_content(&self, path: &Path, file: &PackedFile) -> bool {
        match &file.hash {
            Some(hash) => self.hashes.get(path) == Some(hash),
            None => {
                let has_children = self.hashes.keys().any(|other| other.starts_with(path));
                !self.hashes.contains_key(path) && (has_children || self.sent.contains_key(path))
            }
        }
    }

    /// Describes how a file differs from the listed one; `None` if it does not.
    fn change(&self, path: &Path, file: &PackedFile) -> Option<String> {
        let name = format!("{}{}", path.display(), if file.hash.is_none() { "/" } else { "" });
        if !self.has_content(path, file) {
            return Some(name);
        }
        let listed = self.sent.get(path)?.access.as_ref()?;
        let (user, group, mode) = (file.access.0, file.access.1, file.access.2);
        // The node does not apply what may only come from a fresh checkout.
        let root_owner = self.sent.get(Path::new("")).and_then(|root| root.access.as_ref()).map(|root| root.owner);
        if listed.owner != (user, group) && (root_owner != Some((user, group)) || listed.owner == (0, 0)) {
            return Some(format!("{name} (owner {user}:{group})"));
        }
        let is_kept = file.is_link || (file.hash.is_none() && is_narrowed_by_checkout(listed.mode, mode));
        (listed.mode != mode && !is_kept).then(|| format!("{name} (mode {mode:o})"))
    }
}

pub(super) fn shown(names: &[String], most: usize) -> String {
    let (first, rest) = names.split_at(names.len().min(most));
    let more = if rest.is_empty() { String::new() } else { format!(", and {} more", rest.len()) };
    // A task can write any name into its list.
    format!("{}{more}", first.join(", ").replace(char::is_control, "?"))
}

fn warn_about_skipped(service: &str, target: &str, path: &Path) {
    print_stderr(&format!(
        "warning: {service} has not received {target}/{}, since its own version there is open for writing or cannot be set aside; move it away, and apply with --force",
        path.display()
    ));
}

fn warn_about_kept(service: &str, target: &str, path: &Path, place: &Path) {
    let (path, place) = (path.display(), place.display());
    let fetch = fetch_command(&format!("{service}.1"), &format!("{target}/{place}"));
    let text = format!(
        "warning: {service} had changed {target}/{path}, too; the project's version has replaced it. To get the \
         task's: {fetch}"
    );
    print_stderr(&text.replace(char::is_control, "?"));
}

/// Warns about the files that the start of a service's first replica has set aside. Returns whether its list could be read.
async fn report_kept_at_start(client: &Client, service: &str, target: &str) -> bool {
    let Some(task) = first_replica(client, service).await else { return false };
    let Some(list) = List::fetch(client, service, target).await else { return false };
    list.warn_about_left(service, target);
    // Earlier tasks have set the others aside.
    for (path, place) in list.kept.iter().filter(|(_, place)| place.iter().any(|part| *part == *task.id)) {
        warn_about_kept(service, target, path, place);
    }
    true
}

/// Does that for each directory into which the spec merges files.
pub async fn report_start(client: &Client, spec: &ServiceSpec) {
    for mount in spec.mounts.iter().filter(|mount| !mount.read_only && archive_at(spec, &mount.target).is_some()) {
        report_kept_at_start(client, &spec.name, &mount.target).await;
    }
}

/// Warns about the files of a restore or an import that those of the running revision have replaced.
pub async fn report_displaced(client: &Client, volume: &str) {
    let services = client.list_services(None).await.map(|reply| reply.services).unwrap_or_default();
    let mut unread = None;
    let mut is_reported = false;
    for spec in services.iter().filter_map(|service| spec_of(service.spec.as_ref()).ok()) {
        let has_seed = |target: &str| archive_at(&spec, target).is_some();
        for mount in spec.mounts.iter().filter(|mount| mount.source == volume && has_seed(&mount.target)) {
            // A task that has ended before the restore may still be found, but has merged nothing.
            let is_stopped = spec.mode == Mode::Replicated { replicas: 0 };
            if !is_stopped && report_kept_at_start(client, &spec.name, &mount.target).await {
                is_reported = true;
            } else {
                unread = Some(mount.target.clone());
            }
        }
    }
    if let Some(target) = unread.filter(|_| !is_reported) {
        print_stderr(&format!(
            "warning: a task that starts with {volume} writes the project's files into it; look in {target}/.goat-kept \
             for the files that this sets aside"
        ));
    }
}

/// Returns the archives whose volumes have since received other versions of their files, as from a service of a failed release.
/// A task merges each archive once, so they must be sent again. A file that a merge has skipped counts only if `is_forced`.
pub async fn overtaken_archives(client: &Client, stack: &Stack, is_forced: bool) -> BTreeSet<String> {
    let mut overtaken = BTreeSet::new();
    let mut compared = BTreeSet::new();
    for directory in &stack.sent_directories {
        let Some(current) = directory.current.as_ref().filter(|it| !compared.contains(&it.name)) else { continue };
        if runs_present_spec(client, &directory.service).await != Some(true) {
            continue;
        }
        let Some(list) = List::fetch(client, &directory.service, &directory.target).await else { continue };
        compared.insert(&current.name);
        if list.open.is_some() {
            continue;
        }
        let mut skipped = Vec::new();
        let mut has_other_version = false;
        for (path, file) in directory.files.iter().filter(|(path, file)| file.hash.as_ref() != list.hash_of(path)) {
            if list.skipped.contains(path) {
                skipped.push(path);
            } else if file.hash.is_some() && list.hash_of(path).is_some() {
                has_other_version = true;
            }
        }
        if has_other_version || (is_forced && !skipped.is_empty()) {
            overtaken.insert(current.name.clone());
        } else {
            skipped.iter().for_each(|path| warn_about_skipped(&directory.service, &directory.target, path));
            list.remind_of_kept(client, &directory.service, &directory.target).await;
        }
    }
    overtaken
}

/// Whether a service's first replica has had its merge. `None` if that is not known.
async fn runs_present_spec(client: &Client, service: &str) -> Option<bool> {
    let task = first_replica(client, service).await?;
    let request = GetServiceRequest { reference: service.into(), ..GetServiceRequest::default() };
    let present = client.unary(request, Control::get_service).await.ok()?;
    Some(task.spec_version == present.spec_version && task.started_at_ms.is_some())
}

/// Replaces each archive with the one that its service has, if both stand for the same project.
pub async fn keep_unchanged(
    context: &CommandContext,
    stack: &mut Stack,
    overtaken: &BTreeSet<String>,
) -> Result<(), Failure> {
    let mut compared = BTreeSet::new();
    for directory in &stack.sent_directories {
        if directory.current.as_ref().is_some_and(|it| overtaken.contains(&it.name)) {
            continue;
        }
        let Some(current) = directory.current.as_ref().filter(|_| compared.insert(&directory.archive)) else {
            continue;
        };
        for data in &directory.equivalents {
            if file::has_content(context, FileKind::Secret, &current.name, data).await? {
                let is_archive = |file: &&mut StackFile| file.path.is_some() && file.name == directory.archive;
                stack.files.iter_mut().filter(is_archive).for_each(|file| file.data.clone_from(data));
                break;
            }
        }
    }
    Ok(())
}

/// Only the start of a writer merges files, so the services that read them may have to wait for it.
fn idle_writers_warning(stack: &Stack, current: &[CurrentService], path: &str, volume: &str) -> Option<String> {
    let specs: Vec<ServiceSpec> = stack.services.iter().map(|service| with_kept_replicas(service, current)).collect();
    let reader = specs.iter().find(|spec| spec.mounts.iter().any(|it| it.source == volume && it.read_only))?;
    // The merge of a step is undone when it ends.
    let is_step = |spec: &ServiceSpec| specs.iter().any(|it| spec.name.starts_with(&format!("{}-pre-start-", it.name)));
    let merges =
        |spec: &ServiceSpec| spec.mounts.iter().any(|it| it.source == volume && it.subpath.is_empty() && !it.read_only);
    let writers = || specs.iter().filter(|spec| merges(spec) && !is_step(spec));
    // A run hands its files back to a service that still writes them, even if the same `apply` ends that.
    let is_server = |spec: &&ServiceSpec| has_tasks(spec) && merges(spec) && !spec.runs_once();
    let mut present = current.iter().filter(|now| !now.removed).map(|now| &now.spec);
    let stays_in_stack = |now: &ServiceSpec| specs.iter().any(|new| new.name == now.name);
    let loses_server = !writers().any(|it| is_server(&it)) && present.any(|now| is_server(&now) && stays_in_stack(now));
    if !loses_server
        && writers().any(|spec| has_tasks(spec) && spec.job.as_ref().is_none_or(|job| job.schedule.is_none()))
    {
        return None;
    }
    let writer = writers().max_by_key(|spec| has_tasks(spec))?;
    let service = &writer.name;
    let command = match (has_tasks(writer), &writer.job) {
        (true, Some(_)) => format!("job run {service}"),
        (true, None) => format!("service restart {service}"),
        (false, _) => format!("service scale {service} 1"),
    };
    Some(format!(
        "{} gets the files of {path} only when {service}, which writes that directory, runs; after this command, \
         run `goatctl {command}`",
        reader.name
    ))
}

/// Warns of a merge that no later step of `apply` can look at, since it leaves no task running.
fn warn_about_unseen_merge(stack: &Stack, current: &[CurrentService], directory: &SentDirectory) {
    let SentDirectory { path, volume, .. } = directory;
    let specs: Vec<ServiceSpec> = stack.services.iter().map(|service| with_kept_replicas(service, current)).collect();
    let servers = specs.iter().filter(|spec| has_tasks(spec) && spec.job.is_none() && !spec.runs_once());
    if writers_of(servers, volume).is_empty() {
        print_stderr(&format!(
            "warning: no running task shows whether earlier ones have changed the files of {path}, too; the next start moves \
             such a version to .goat-kept, which `goatctl volume export {volume} DIR` fetches"
        ));
    }
}

/// Refuses another manifest of Redis for a volume with data. It names other parts than those with the server's keys, and conflicts
/// with none of them. Without the volume's list, it may be the same one.
fn check_redis_log(directory: &SentDirectory, before: Option<&List>) -> Result<(), Failure> {
    let mut changed =
        directory.files.iter().filter(|(path, file)| !before.is_some_and(|it| it.has_content(path, file)));
    let Some((path, _)) = changed.find(|(path, _)| path.to_string_lossy().ends_with(REDIS_MANIFEST)) else {
        return Ok(());
    };
    let SentDirectory { path: source, volume, .. } = directory;
    let manifest = format!("{source}/{} belongs to the log of a local Redis", path.display());
    if before.is_none() {
        print_stderr(&format!(
            "warning: {manifest}; if it has changed, the server starts without the keys in {volume}"
        ));
        return Ok(());
    }
    Err(Failure::failed(format!("{manifest}, and would hide the keys in the volume {volume}"))
        .with_hint(format!("let git ignore {source}, or move the local files out of it")))
}

/// Does [`report_start`] for the services that an `apply` has scaled up from 0. An earlier one may have sent their files.
pub(super) async fn report_first_starts(client: &Client, planned: &[PlannedService], before: &[CurrentService]) {
    for spec in planned.iter().filter_map(PlannedService::new_spec).filter(|spec| has_tasks(spec)) {
        if current_spec(before, &spec.name).is_some_and(|old| !has_tasks(old) && old.files == spec.files) {
            report_start(client, spec).await;
        }
    }
}

/// Returns the spec of a service with its present number of replicas, unless the file has one.
fn with_kept_replicas(service: &StackService, current: &[CurrentService]) -> ServiceSpec {
    let is_kept = !service.has_replicas && service.spec.mode != Mode::Global;
    let now = current_spec(current, &service.spec.name).filter(|_| is_kept);
    ServiceSpec { mode: now.unwrap_or(&service.spec).mode, ..service.spec.clone() }
}

/// The changes of one volume.
struct Change {
    directory: SentDirectory,
    /// The services that get this archive.
    writers: Vec<Writer>,
    before: Option<List>,
    /// Whether a server merges the files into a volume with data.
    may_conflict: bool,
    written: Vec<String>,
    /// The files that the project no longer has.
    removed: Vec<String>,
}

/// The files that an `apply` writes into volumes.
pub struct SentFiles {
    changes: Vec<Change>,
    max_shown: usize,
}

impl SentFiles {
    /// The stack must have the names of its versions. Fails if an existing volume would get new or changed files that git may ignore.
    pub async fn plan(
        client: &Client,
        stack: &Stack,
        current: &[CurrentService],
        is_dry_run: bool,
    ) -> Result<Self, Failure> {
        let mut changes: Vec<Change> = Vec::new();
        for directory in &stack.sent_directories {
            let specs =
                stack.services.iter().map(|service| &service.spec).filter(|spec| spec.name == directory.service);
            let next = specs.flat_map(|spec| &spec.files).find(|file| file.target == directory.target);
            if next == directory.current.as_ref() || changes.iter().any(|it| it.directory.archive == directory.archive)
            {
                continue;
            }
            if let Some(warning) = idle_writers_warning(stack, current, &directory.path, &directory.volume) {
                print_stderr(&format!("warning: {warning}"));
            }
            // The volume of a new or renamed service may be in use, too.
            let present = writers_of(current.iter().filter(|now| !now.removed).map(|now| &now.spec), &directory.volume);
            let before = List::fetch_any(client, &present).await.map(|(list, _)| list);
            let has_archive = |writer: &Writer| next.is_some_and(|next| next.name == writer.archive.name);
            // A volume also has data while no service mounts it, as after `stack rm`.
            let is_new = present.is_empty() && stack.directories.contains_key(&directory.volume);
            let changes_live_files = !is_new && !present.iter().any(has_archive);
            let none = List::default();
            let list = before.as_ref().unwrap_or(&none);
            if let Some(doubt) = directory.doubt.as_ref().filter(|_| changes_live_files)
                && let Some((path, _)) =
                    directory.files.iter().find(|(path, it)| it.hash.is_some() && !list.has_content(path, it))
            {
                let message = format!(
                    "{}/{} may be a file of a local run, and would enter the volume {}",
                    directory.path,
                    path.display(),
                    directory.volume
                );
                return Err(Failure::failed(message).with_hint(doubt.clone()));
            }
            if changes_live_files {
                check_redis_log(directory, before.as_ref())?;
            }
            if changes_live_files && before.is_none() {
                warn_about_unseen_merge(stack, current, directory);
            }
            let written = directory.files.iter().filter_map(|(path, file)| list.change(path, file)).collect();
            let removed = list.hashes.keys().filter(|path| !directory.files.contains_key(*path));
            let removed = removed.map(|path| path.display().to_string()).collect();
            let mut writers = writers_of(stack.services.iter().map(|service| &service.spec), &directory.volume);
            writers.retain(has_archive);
            let is_server = |name: &String| {
                stack.services.iter().any(|it| it.spec.name == *name && has_tasks(&it.spec) && !it.spec.runs_once())
            };
            let may_conflict = changes_live_files && writers.iter().any(|writer| is_server(&writer.service));
            changes.push(Change { directory: directory.clone(), writers, before, may_conflict, written, removed });
        }
        Ok(Self { changes, max_shown: if is_dry_run { usize::MAX } else { MAX_SHOWN } })
    }

    pub fn lines(&self) -> Vec<String> {
        let shown = |names: &[String]| shown(names, self.max_shown);
        let mut lines = Vec::new();
        for Change { directory: SentDirectory { path, volume, current, .. }, before, written, removed, .. } in
            &self.changes
        {
            let condition = if current.is_some() && before.is_none() { ", where they have changed" } else { "" };
            if !written.is_empty() {
                lines.push(format!("  ~ volume {volume}: gets from {path}{condition}: {}", shown(written)));
            }
            if !removed.is_empty() {
                lines.push(format!(
                    "    volume {volume}: no longer gets, and deletes only in a rollback: {}",
                    shown(removed)
                ));
            }
        }
        lines
    }

    pub fn to_json(&self) -> Value {
        let describe = |Change { directory, written, removed, .. }: &Change| json!({ "volume": directory.volume, "path": directory.path, "written": written, "no_longer_sent": removed });
        self.changes.iter().map(describe).collect()
    }

    /// Warns about the files that a failed rollout has set aside. One of the `earlier` services may be all that runs.
    pub async fn report_after_failure(&self, client: &Client, earlier: &[CurrentService]) {
        for Change { directory, writers, before, .. } in &self.changes {
            let mut places: Vec<_> = writers.iter().map(|it| (&it.service, &it.archive.target)).collect();
            for CurrentService { spec, .. } in earlier {
                let mounts = spec.mounts.iter().filter(|mount| mount.source == directory.volume);
                places.extend(mounts.map(|mount| (&spec.name, &mount.target)));
            }
            for (service, target) in places {
                if let Some(after) = List::fetch(client, service, target).await {
                    after.warn_about_kept_since(before.as_ref(), service, target);
                    break;
                }
            }
        }
    }

    /// Warns about the conflicts that nodes have found only after the old tasks had stopped.
    pub async fn report_conflicts(&self, client: &Client) {
        for Change { directory, writers, before, may_conflict, .. } in &self.changes {
            let Some((after, Writer { service, archive })) = List::fetch_any(client, writers).await else {
                if *may_conflict && directory.files.values().any(|file| file.hash.is_some()) {
                    print_stderr(&format!(
                        "warning: if a task had changed files of {}, too, its versions are now in .goat-kept of the volume {}, \
                         and imported ones have stayed in place; seeing that needs a running task, and the right `exec`",
                        directory.path, directory.volume
                    ));
                }
                continue;
            };
            let target = &archive.target;
            after.warn_about_left(service, target);
            after.warn_about_kept_since(before.as_ref(), service, target);
            for (path, _) in directory
                .files
                .iter()
                .filter(|(path, file)| file.hash.is_some() && after.hash_of(path) != file.hash.as_ref())
            {
                warn_about_skipped(service, target, path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::Mount;

    use super::*;

    #[test]
    fn a_reader_is_named_if_all_writers_have_no_replicas() {
        let service = |name: &str, replicas| {
            let mounts = vec![Mount { source: "v".into(), read_only: name == "proxy", ..Mount::default() }];
            let spec =
                ServiceSpec { name: name.into(), mode: Mode::Replicated { replicas }, mounts, ..Default::default() };
            StackService { spec, has_replicas: true, dependencies: BTreeMap::new(), build: None }
        };
        let warning = |other: &str| {
            let services = vec![service("proxy", 1), service("web", 0), service(other, 1)];
            idle_writers_warning(&Stack { services, ..Stack::default() }, &[], "src", "v")
        };
        assert_eq!(warning("queue"), None);
        assert!(warning("web-pre-start-1").is_some_and(|text| text.contains("`goatctl service scale web 1`")));
    }
}
