//! Executes merges in a directory of a volume, so that one that is interrupted can be undone.
//!
//! ```text
//! .goat-undo, .goat-kept ─► list with an open merge ─► deletions, files ─► final list ─► .goat-undo is deleted
//!                                                                       └► list with borrowers ─► commit or undo
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use goat_core::model::file::{KEPT_FILES_DIR, MAX_UNPACKED_BYTES, SENT_FILES_LIST, UNDO_FILE};
use goat_core::model::{FailureReason, TaskId};
use tar::EntryType;
use tracing::{info, warn};

use super::list::{Access, Intent, List, Node, Nodes, OpenMerge, Outcome, Prepared, Seed, nodes_of};
use super::merge::{Found, Merge, Plan};
use super::{inodes, journals, space};
use crate::runtime::Error;
use crate::runtime::docker::container::volume_access::{self, HEADER_BYTES, VolumeAccess};
use crate::task::archive::{self, Entry};

/// The beginning of a volume that is searched for a file, to find out whether the volume is new.
const SAMPLE_BYTES: usize = 64 << 10;
/// Maximum size of all that one merge reads. What does not fit is not replaced.
const MAX_READ_BYTES: usize = 8 * MAX_UNPACKED_BYTES;
/// With more paths, one request for a small directory is faster than one for each path.
const MAX_SINGLE_READS: usize = 16;

/// The circumstances of a merge.
#[derive(Debug, Clone, Copy)]
pub(super) struct Occasion {
    pub task: TaskId,
    /// Whether the merge stays open while the task runs.
    pub is_loan: bool,
    /// See [`OpenMerge::is_last`].
    pub is_last: bool,
    /// Whether other tasks are writing the volume.
    pub has_writers: bool,
    /// Whether a file that a program has changed stays, as if it were open for writing.
    pub spares_changes: bool,
}

pub(super) struct Directory<'a> {
    access: &'a VolumeAccess<'a>,
    list: Option<List>,
}

fn kept_dir(task: TaskId) -> PathBuf {
    Path::new(KEPT_FILES_DIR).join(task.to_string())
}

impl<'a> Directory<'a> {
    pub(super) async fn read(access: &'a VolumeAccess<'a>) -> Result<Self, Error> {
        let list = read_file(access, Path::new(SENT_FILES_LIST)).await?.and_then(|file| List::parse(&file.data));
        Ok(Self { access, list })
    }

    pub(super) fn has_list(&self) -> bool {
        self.list.is_some()
    }

    fn open_merge(&self) -> Option<&OpenMerge> {
        self.list.as_ref()?.open.as_ref()
    }

    /// Returns the tasks that need an open merge; `None` if no merge is open.
    pub(super) fn borrowers(&self) -> Option<&[TaskId]> {
        self.open_merge().map(|open| &open.borrowers[..])
    }

    /// Returns the paths that an open merge has written, except the directories that were there before.
    pub(super) fn created_paths(&self) -> Vec<&PathBuf> {
        let Some(open) = self.open_merge() else { return Vec::new() };
        let before = |path: &Path| open.previous.as_ref().and_then(|list| list.sent.get(path));
        let is_created = |path: &PathBuf, node: &Node| {
            node.hash.is_some() || open.added.contains(path) || before(path).is_some_and(|it| it.hash.is_some())
        };
        open.written.iter().filter(|(path, node)| is_created(path, node)).map(|(path, _)| path).collect()
    }

    pub(super) fn is_last_merge(&self) -> bool {
        self.open_merge().is_some_and(|open| open.is_last)
    }

    pub(super) fn is_merged_by(&self, service: &str) -> bool {
        self.list.as_ref().is_none_or(|list| list.is_merged_by(service))
    }

    pub(super) fn has_files_of(&self, service: &str) -> bool {
        self.list.as_ref().is_some_and(|list| list.has_files_of(service))
    }

    /// Fails if a merge would not fit. Returns the paths that the seed and the program have both changed.
    pub(super) async fn preview(&self, seed: &Seed) -> Result<Vec<PathBuf>, Error> {
        let Some(list) = &self.list else { return Ok(Vec::new()) };
        // A rollback must not be refused. A loan may have left a conflict as it was.
        if self.borrowers().is_some_and(<[_]>::is_empty) || list.is_restart(seed) || list.taken_back(seed).is_some() {
            return Ok(Vec::new());
        }
        let seed = seed.meant_for(Some(list));
        let merge = Merge::of_seed(Some(list), &seed, true, PathBuf::new());
        let plan = merge.plan(&self.find(merge.paths_to_read()).await?);
        self.check_space(list, &plan, FailureReason::CreateFailed).await?;
        Ok(plan.conflicts)
    }

    /// Returns the paths that an update would set aside in a directory without a list, unless `is_as_sent` accepts them.
    pub(super) async fn preview_unlisted(
        &self,
        seed: &Seed,
        is_as_sent: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<PathBuf>, Error> {
        let merge = Merge::of_seed(None, seed, true, PathBuf::new());
        let found = self.find(merge.paths_to_read()).await?;
        let mut conflicts = merge.plan(&found).conflicts;
        conflicts.retain(|path| found.incomplete.contains(path) || !found.entries.get(path).is_some_and(&is_as_sent));
        Ok(conflicts)
    }

    async fn check_space(&self, list: &List, plan: &Plan, reason: FailureReason) -> Result<(), Error> {
        let bytes = space::needed_bytes(plan, self.list_entry(list)?.data.len());
        if let Some(dir) = self.access.local_volume().await?.and_then(|found| found.mount_point)
            && tokio::task::spawn_blocking(move || space::is_lacking(&dir, bytes)).await.unwrap_or(false)
        {
            return Err(Error::failed(
                reason,
                format!(
                    "the volume {}: its disk has no space for {} KiB of the project's files; make room, and repeat the update",
                    self.access.volume(),
                    bytes >> 10
                ),
            ));
        }
        Ok(())
    }

    /// Brings the files of a seed into the directory, unless its slot has had them before.
    pub(super) async fn merge(&self, seed: &Seed, occasion: Occasion) -> Result<(), Error> {
        if self.list.as_ref().is_some_and(|list| list.is_restart(seed)) {
            return Ok(());
        }
        if self.list.is_none() && self.is_empty().await? {
            return self.fill_empty(seed).await;
        }

        let part = seed.meant_for(self.list.as_ref());
        let seed: &Seed = &part;
        let merge = Merge::of_seed(self.list.as_ref(), seed, occasion.has_writers, kept_dir(occasion.task));
        let mut found = self.find_with_writers(&merge).await?;
        if !occasion.is_loan {
            merge.release_outdated(&mut found);
        }
        let mut plan = merge.plan(&found);
        if occasion.spares_changes && !plan.conflicts.is_empty() {
            found.being_written.extend(plan.conflicts);
            plan = merge.plan(&found);
        }
        self.bring_back_kept(seed, &mut plan).await?;
        let mut next = self.list.clone().unwrap_or_default().after(seed, &plan.outcome);
        next.prepare(&mut plan.written);

        // The data of a database gets no list for an owner that is set only while it is Docker's default.
        if self.list.is_none() && seed.entries.len() == 1 && seed.intent != Intent::Owners {
            return if plan.written.is_empty() { Ok(()) } else { self.access.write(plan.written).await };
        }

        // Another service has merged the same files. Its loan is shared with a borrower, and is final with any other task.
        if plan.written.is_empty() && plan.outcome.deleted.is_empty() {
            next.open = self.open_merge().filter(|_| occasion.is_loan).cloned();
            next.open.iter_mut().for_each(|open| open.borrowers.push(occasion.task));
            return self.write_list(&next).await;
        }

        // Half a file would reach the tasks that run. A rollback must not be refused.
        if let Some(list) = self.list.as_ref().filter(|list| list.taken_back(seed).is_none()) {
            // A report of a full disk closes the node, to which the old service of a failed rename must return.
            let may_be_renamed = !occasion.has_writers && !self.is_merged_by(&seed.service);
            let reason = if may_be_renamed { FailureReason::CreateFailed } else { FailureReason::DiskFull };
            self.check_space(list, &plan, reason).await?;
        }

        // Record all that is needed to undo the merge, before any file changes.
        let previous = self.list.is_some().then(|| Box::new(self.list_with(None)));
        let mut open = OpenMerge {
            borrowers: Vec::new(),
            written: nodes_of(&plan.written),
            added: plan.outcome.added.clone(),
            previous,
            is_last: occasion.is_last,
            spares_changes: occasion.spares_changes,
        };
        let begun = self.list_with(Some(open.clone()));
        let below_root =
            plan.replaced.iter().map(|entry| Entry { path: Path::new(UNDO_FILE).join(&entry.path), ..entry.clone() });
        let undo = archive::write(below_root).map_err(|error| self.access.failed(error))?;
        let undo = Access { mode: 0o600, ..Access::DEFAULT }.entry(UNDO_FILE, EntryType::Regular, undo);
        self.access.write(vec![undo, self.list_entry(&begun)?]).await?;

        info!(task_id = %occasion.task, volume = self.access.volume(), files = plan.written.len(), "merging sent files");
        self.execute(plan, &found, occasion.task).await?;
        open.borrowers.push(occasion.task);
        next.open = occasion.is_loan.then_some(open);
        self.write_list(&next).await
    }

    /// Writes all files into a directory that has none.
    async fn fill_empty(&self, seed: &Seed) -> Result<(), Error> {
        let mut entries = seed.entries[usize::from(!seed.sets_first_owner)..].to_vec();
        // Databases refuse a directory that is not empty.
        if seed.entries.len() > 1 {
            // Without a list, the next start would take half a file for data of the program.
            entries.insert(0, self.list_entry(&List::begun(seed))?);
            entries.push(self.list_entry(&List::default().after(seed, &Outcome::default()))?);
        } else if let Some(root) = self.access.entry_of(Path::new("")).await?
            && !seed.replaces_access(Access::of(&root))
        {
            // Without a list, each start comes here until the program writes a file.
            return Ok(());
        }
        if entries.is_empty() { Ok(()) } else { self.access.write(entries).await }
    }

    /// Gives a rollback the program's versions that the merges which it takes back have set aside.
    async fn bring_back_kept(&self, seed: &Seed, plan: &mut Plan) -> Result<(), Error> {
        let merges = self.list.as_ref().and_then(|list| list.taken_back(seed)).unwrap_or_default();
        // Only the first of them has found the files of the revision that returns.
        let Some(first) = merges.first() else { return Ok(()) };
        for entry in plan.written.iter_mut().filter(|entry| entry.header.entry_type().is_file()) {
            let Some(place) = first.kept.get(&entry.path).filter(|place| volume_access::is_inside(place)) else {
                continue;
            };
            if let Some(kept) = read_file(self.access, place).await? {
                *entry = Entry { path: entry.path.clone(), ..kept };
            }
        }
        Ok(())
    }

    async fn execute(&self, plan: Plan, found: &Found, task: TaskId) -> Result<(), Error> {
        let volume = self.access.volume();
        for path in &plan.conflicts {
            match plan.outcome.kept.get(path) {
                Some(kept) => {
                    warn!(task_id = %task, volume, path = %path.display(), kept = %kept.display(), "a sent file replaces the program's version, which is kept")
                }
                None => {
                    warn!(task_id = %task, volume, path = %path.display(), "a sent file is not written, since the program's version cannot be kept")
                }
            }
        }
        if let Some(first) = plan.set_aside.first() {
            // The directories in which the files were may have been private.
            let parent =
                Access { mode: 0o700, ..Access::of(first) }.entry(KEPT_FILES_DIR, EntryType::Directory, Vec::new());
            self.access.write([vec![parent], plan.set_aside].concat()).await?;
        }
        self.access.delete(plan.outcome.deleted).await?;
        let mut written = Vec::new();
        let mut mount_points = Vec::new();
        for entry in plan.written {
            if self.change_in_place(&entry, found).await? {
                continue;
            }
            if found.being_written.contains(&entry.path) {
                warn!(task_id = %task, volume, path = %entry.path.display(), "a file that is open for writing stays as it is");
            } else if found.mounted.all.contains(&entry.path) && entry.header.entry_type().is_file() {
                mount_points.push(entry);
            } else {
                written.push(entry);
            }
        }
        if !written.is_empty() {
            self.access.write(written).await?;
        }
        for entry in mount_points {
            self.write_mount_point(entry, found, task).await?;
        }
        Ok(())
    }

    /// Writes into a file on which a task has a mount. Docker would replace the file, and so remove that mount.
    async fn write_mount_point(&self, entry: Entry, found: &Found, task: TaskId) -> Result<(), Error> {
        let from = found.entries.get(&entry.path).map_or(Access::DEFAULT, Access::of);
        let copy = entry.clone();
        let write = move |dir: &Path, subpath: &Path| {
            inodes::overwrite(dir, &subpath.join(&copy.path), from, Access::of(&copy), &copy.data)
        };
        match self.access.on_node(write).await? {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) if error.kind() == std::io::ErrorKind::StorageFull => Err(self.access.failed(error)),
            Some(Err(_)) | None
                if found.mounted.running.contains(&entry.path) && found.entries.contains_key(&entry.path) =>
            {
                warn!(task_id = %task, volume = self.access.volume(), path = %entry.path.display(), "a file below the mount of a task stays as it is");
                Ok(())
            }
            Some(Err(_)) | None => self.access.write(vec![entry]).await,
        }
    }

    /// Gives a file that has the entry's content its owner and mode. Returns `false` if the entry must be written.
    async fn change_in_place(&self, entry: &Entry, found: &Found) -> Result<bool, Error> {
        let Some(present) = found.entries.get(&entry.path) else { return Ok(false) };
        if !entry.header.entry_type().is_file() || present.data != entry.data {
            return Ok(false);
        }
        let (path, from, to) = (entry.path.clone(), Access::of(present), Access::of(entry));
        let change = move |dir: &Path, subpath: &Path| inodes::set_access(dir, &subpath.join(path), from, to).is_ok();
        Ok(self.access.on_node(change).await? == Some(true))
    }

    /// Reads what a merge must know if it is executed now.
    async fn find_with_writers(&self, merge: &Merge<'_>) -> Result<Found, Error> {
        let mut found = self.find(merge.paths_to_read()).await?;
        if !found.entries.is_empty() {
            found.mounted = self.access.mounted().await?;
            let is_writable = |dir: &Path, _: &Path| rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok();
            found.is_writable_on_node = self.access.on_node(is_writable).await? == Some(true);
        }
        if merge.has_writers && !found.entries.is_empty() {
            let paths: Vec<PathBuf> = found.entries.keys().cloned().collect();
            let search = move |dir: &Path, subpath: &Path| inodes::being_written(dir, subpath, &paths);
            found.being_written = self.access.on_node(search).await?.unwrap_or_default();
        }
        Ok(found)
    }

    /// Puts back what an open merge has replaced, and deletes what it has added. Changes since then are set aside, or spared.
    pub(super) async fn undo(&self, task: TaskId) -> Result<(), Error> {
        let Some(open) = self.open_merge() else { return Ok(()) };
        let Some(archive) = read_file(self.access, Path::new(UNDO_FILE)).await? else {
            warn!(task_id = %task, volume = self.access.volume(), "a merge cannot be undone, since its record was deleted");
            return self.commit().await;
        };
        let mut wanted = volume_access::parse(&archive.data, Path::new(""), true).entries;
        wanted.sort_by(|a, b| a.path.cmp(&b.path));
        let mut written = open.written.clone();
        // A file that only gets another mode may be written again, so an interruption may have cut it short.
        if open.borrowers.is_empty() {
            let saved = nodes_of(&wanted);
            written
                .retain(|path, node| node.hash.is_none() || !saved.get(path).is_some_and(|it| it.has_content_of(node)));
        }
        let merge = Merge {
            sent: Some(&written),
            wanted: &wanted,
            intent: Intent::Owners,
            is_rollback: true,
            task_user: None,
            unwanted: open.added.iter().filter(|path| volume_access::is_inside(path)).cloned().collect(),
            matched: Nodes::new(),
            has_writers: true,
            kept_dir: kept_dir(task),
            former_owner: None,
        };
        info!(task_id = %task, volume = self.access.volume(), "undoing a merge of sent files");
        let mut found = self.find_with_writers(&merge).await?;
        let mut plan = merge.plan(&found);
        let mut list = open.previous.as_deref().cloned().unwrap_or_default();
        // An interrupted merge has no borrower, and what differs then may be half a file.
        if open.spares_changes && !open.borrowers.is_empty() {
            // The program has changed the borrower's version, so a later merge of that one has no conflict.
            let changed = written.iter().filter(|(path, _)| plan.conflicts.contains(path) && !list.sent.is_empty());
            list.sent.extend(Vec::from_iter(changed.map(|(path, node)| (path.clone(), node.clone()))));
            found.being_written.extend(plan.conflicts);
            plan = merge.plan(&found);
        }
        // Otherwise the next merge would take such a file for the program's work. An empty list means that of all files.
        if !list.sent.is_empty() {
            list.sent.extend(merge.left_as_sent(&plan, &found));
        }
        list.record_kept(&plan.outcome);
        self.execute(plan, &found, task).await?;
        self.write_list(&list).await
    }

    /// Ends a loan whose borrower has completed, so that the service's own merge has the borrower's work.
    pub(super) async fn hand_back(&self, task: TaskId) -> Result<(), Error> {
        let (Some(list), Some(open)) = (&self.list, self.open_merge()) else { return Ok(()) };
        let paths = open.written.keys().filter(|path| volume_access::is_inside(path)).flat_map(|path| path.ancestors());
        let found = self.find(paths.map(|path| (path.to_owned(), false)).collect()).await?;
        let mut previous = open.previous.clone().unwrap_or_default();
        for (path, written) in &open.written {
            let present = match found.entries.get(path) {
                Some(present) if Node::of(present).has_content_of(written) => present,
                Some(_) if open.spares_changes => continue,
                // No later merge could repeat a change of content, so the new files stay.
                Some(_) | None => return self.commit().await,
            };
            let access = Access::of(present);
            // Nor could it set a bit such as setgid.
            if present.header.mode().is_ok_and(|mode| mode & 0o6000 != 0) {
                return self.commit().await;
            }
            if written.access != Some(access)
                && let Some(sent) = list.sent.get(path)
            {
                previous.prepared.insert(path.clone(), Prepared { sent: sent.clone(), access });
            }
        }

        // The record comes first, since another task completes an undoing that was interrupted.
        let recorded = self.list_with(Some(OpenMerge { previous: Some(previous), ..open.clone() }));
        if recorded != *list {
            self.write_list(&recorded).await?;
        }
        let directory = Self { access: self.access, list: Some(recorded) };
        directory.undo(task).await
    }

    /// Ends an open merge whose task is gone, or passes it to this task. One that has brought all files of the seed is not undone,
    /// so that what was written into them stays.
    pub(super) async fn take_over(&self, seed: &Seed, task: TaskId, runs_once: bool) -> Result<(), Error> {
        let has_files = self.list.as_ref().is_some_and(|list| list.revision == seed.revision);
        match self.open_merge().filter(|open| has_files && !open.borrowers.is_empty()) {
            None => self.undo(task).await,
            Some(open) if runs_once => {
                self.write_list(&self.list_with(Some(OpenMerge { borrowers: vec![task], ..open.clone() }))).await
            }
            Some(_) => self.commit().await,
        }
    }

    /// Makes an open merge final.
    pub(super) async fn commit(&self) -> Result<(), Error> {
        self.write_list(&self.list_with(None)).await
    }

    /// Leaves an open merge to its other borrowers.
    pub(super) async fn leave_loan(&self, task: TaskId) -> Result<(), Error> {
        let mut list = self.list.clone().unwrap_or_default();
        list.open.iter_mut().for_each(|open| open.borrowers.retain(|other| *other != task));
        self.write_list(&list).await
    }

    fn list_with(&self, open: Option<OpenMerge>) -> List {
        let mut list = self.list.clone().unwrap_or_default();
        list.open = open;
        list
    }

    fn list_entry(&self, list: &List) -> Result<Entry, Error> {
        let data = list.to_bytes().map_err(|error| self.access.failed(error))?;
        let root = list.sent.get(Path::new("")).and_then(|root| root.access).unwrap_or(Access::DEFAULT);
        Ok(Access { mode: 0o644, ..root }.entry(SENT_FILES_LIST, EntryType::Regular, data))
    }

    async fn write_list(&self, list: &List) -> Result<(), Error> {
        self.access.write(vec![self.list_entry(list)?]).await?;
        if list.open.is_none() { self.access.delete(vec![UNDO_FILE.into()]).await } else { Ok(()) }
    }

    /// Whether the directory has nothing but directories.
    async fn is_empty(&self) -> Result<bool, Error> {
        let tree = self.access.read(Path::new(""), SAMPLE_BYTES).await?;
        Ok(tree
            .is_none_or(|tree| tree.is_complete && tree.entries.iter().all(|entry| entry.header.entry_type().is_dir())))
    }

    /// Like [`Self::read_paths`]. A database whose journal has data counts as incomplete, so that it stays where it is.
    async fn find(&self, paths: BTreeMap<PathBuf, bool>) -> Result<Found, Error> {
        let mut found = self.read_paths(paths.clone()).await?;
        for file in paths.keys().filter_map(|path| found.entries.get(path)) {
            for journal in journals::paths_of(file) {
                let tree = self.access.read(&journal, HEADER_BYTES).await?;
                if tree.is_some_and(|tree| !tree.is_complete || tree.entries.iter().any(|it| !it.data.is_empty())) {
                    found.incomplete.insert(file.path.clone());
                }
            }
        }
        Ok(found)
    }

    /// Reads paths, whose parents must be among them. Of a directory, the contents are read only if its value is `true`.
    async fn read_paths(&self, paths: BTreeMap<PathBuf, bool>) -> Result<Found, Error> {
        let mut found = Found::default();
        let by_path = |entry: Entry| (entry.path.clone(), entry);
        if paths.len() > MAX_SINGLE_READS
            && let Some(tree) = self.access.read(Path::new(""), 2 * MAX_UNPACKED_BYTES).await?
            && tree.is_complete
        {
            found.entries.extend(tree.entries.into_iter().map(by_path));
            return Ok(found);
        }
        let mut left_bytes = MAX_READ_BYTES;
        for (path, needs_contents) in paths {
            // Docker would follow a link in the middle of a path.
            let is_dir = |entry: &Entry| entry.header.entry_type().is_dir();
            if path.parent().is_some_and(|parent| !found.entries.get(parent).is_some_and(is_dir)) {
                continue;
            }
            let Some(mut tree) = self.access.read(&path, HEADER_BYTES).await? else { continue };
            if !needs_contents && tree.entries.first().is_some_and(is_dir) {
                tree.entries.truncate(1);
                tree.is_complete = false;
            } else if !tree.is_complete {
                let Some(whole) = self.access.read(&path, left_bytes.max(HEADER_BYTES)).await? else { continue };
                tree = whole;
            }
            if !tree.is_complete {
                tree.entries.truncate(1);
                found.incomplete.insert(path.clone());
            }
            // Docker leaves out a socket.
            if tree.entries.is_empty() {
                continue;
            }
            left_bytes = left_bytes.saturating_sub(tree.entries.iter().map(|entry| entry.data.len()).sum());
            found.entries.extend(tree.entries.into_iter().map(by_path));
        }
        Ok(found)
    }
}

/// Returns a regular file; `None` if the path has anything else.
async fn read_file(access: &VolumeAccess<'_>, path: &Path) -> Result<Option<Entry>, Error> {
    let tree = access.read(path, 2 * MAX_READ_BYTES).await?.filter(|tree| tree.is_complete);
    Ok(tree.and_then(|tree| tree.entries.into_iter().next()).filter(|entry| entry.header.entry_type().is_file()))
}
