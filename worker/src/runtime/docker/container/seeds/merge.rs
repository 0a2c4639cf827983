//! Decides what a merge does with each path. Pure.
//!
//! | in the project | in the volume | effect |
//! | --- | --- | --- |
//! | as it was sent | any | none: the program's changes stay |
//! | another owner or mode | present | it gets them, unless they may only be those of a fresh checkout |
//! | new, or other content or type | missing, or as it was sent | it is written |
//! | new, or other content or type | changed by the program | a conflict: the program's version is set aside, then it is written |
//! | new, or other content or type | open for writing, and changed or only borrowed | none: the next merge tries again |
//! | other content, or taken back | a database whose [journal](super::journals) has data | none |
//! | another type, or taken back | a running task has a mount there | none |
//! | other content, or taken back | as it was sent, but there before that | it is set aside without a conflict, then written or deleted |
//! | as it was sent | its directory is created again | it is written |
//! | removed | any | none |
//! | added by a revision that is taken back | present | it is deleted; a version of the program is set aside first |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use goat_core::model::file::is_narrowed_by_checkout;

use super::list::{Access, Intent, List, Node, Nodes, Outcome, Seed};
use crate::runtime::docker::container::volume_access::{Mounted, is_inside};
use crate::task::archive::Entry;

static NOTHING_SENT: Nodes = Nodes::new();

/// The part of a volume that was read.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub entries: BTreeMap<PathBuf, Entry>,
    /// The paths whose content is not all in `entries`, so that it cannot be set aside.
    pub incomplete: BTreeSet<PathBuf>,
    /// The files that a program has open for writing. They are neither replaced nor deleted.
    pub being_written: BTreeSet<PathBuf>,
    pub mounted: Mounted,
    /// Whether the agent can write into files, which Docker can only replace.
    pub is_writable_on_node: bool,
}

impl Found {
    /// Whether the deletion of a path would take a mount from a running task.
    fn bears_mount(&self, path: &Path) -> bool {
        self.mounted.running.iter().any(|mounted| mounted.starts_with(path))
    }

    /// Returns the entry at a path, and those below it.
    fn tree<'a>(&'a self, root: &'a Path) -> impl Iterator<Item = &'a Entry> {
        let later = self.entries.range::<Path, _>((Bound::Included(root), Bound::Unbounded));
        later.map(|(_, entry)| entry).take_while(move |entry| entry.path.starts_with(root))
    }
}

/// The input of a merge.
#[derive(Debug)]
pub(super) struct Merge<'a> {
    /// `None` if the volume has no list, and no update brings the files. Then it has the program's data, and no file is replaced.
    pub sent: Option<&'a Nodes>,
    /// Parents come before their children.
    pub wanted: &'a [Entry],
    pub intent: Intent,
    pub is_rollback: bool,
    pub task_user: Option<u64>,
    /// The paths to delete, unless they are wanted.
    pub unwanted: BTreeSet<PathBuf>,
    /// The sent files whose content may be the program's.
    pub matched: Nodes,
    /// Whether a program may have files open. A file that only gets another mode may be written again, which would lose its writes.
    pub has_writers: bool,
    /// The directory for the program's versions.
    pub kept_dir: PathBuf,
    /// The directory's earlier owner, if an archive without files changes it. The files that were sent before follow.
    pub former_owner: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub written: Vec<Entry>,
    /// All that is written over or deleted, as it is now.
    pub replaced: Vec<Entry>,
    /// The paths that the program has changed, too.
    pub conflicts: Vec<PathBuf>,
    /// The program's versions at their new places.
    pub set_aside: Vec<Entry>,
    pub outcome: Outcome,
}

fn is_dir(entry: &Entry) -> bool {
    entry.header.entry_type().is_dir()
}

fn with_access(entry: &Entry, access: Access) -> Entry {
    access.entry(&entry.path, entry.header.entry_type(), entry.data.clone())
}

impl<'a> Merge<'a> {
    pub(super) fn of_seed(list: Option<&'a List>, seed: &'a Seed, has_writers: bool, kept_dir: PathBuf) -> Self {
        let taken_back = list.and_then(|list| list.taken_back(seed));
        let is_correction = seed.entries.len() == 1 && (seed.intent == Intent::Owners || taken_back.is_some());
        let listed_owner = list.and_then(|list| list.sent.get(Path::new(""))?.access).map(|root| root.owner);
        Self {
            // The program may have deleted the list. An update then keeps each differing file as the program's version.
            sent: list
                .map(|list| &list.sent)
                .filter(|sent| !sent.is_empty())
                .or(seed.is_update.then_some(&NOTHING_SENT)),
            wanted: &seed.entries,
            // The modes that a later revision has set go back, too.
            intent: if taken_back.is_some() && seed.intent == Intent::Contents { Intent::Modes } else { seed.intent },
            is_rollback: taken_back.is_some(),
            task_user: seed.task_user,
            matched: list.map(|list| list.matched.clone()).unwrap_or_default(),
            unwanted: taken_back
                .into_iter()
                .flatten()
                .flat_map(|merge| merge.added.clone())
                .filter(|path| is_inside(path))
                .collect(),
            has_writers,
            kept_dir,
            former_owner: listed_owner.filter(|owner| is_correction && *owner != Access::of(&seed.entries[0]).owner),
        }
    }

    fn sent(&self, path: &Path) -> Option<&Node> {
        self.sent?.get(path)
    }

    /// Whether the volume must get the entry unless it has it already.
    fn is_new(&self, entry: &Entry) -> bool {
        self.sent(&entry.path).is_none_or(|sent| !sent.has_content_of(&Node::of(entry)))
    }

    /// Returns the paths that may get the new owner of the directory.
    fn followers(&self) -> Vec<&PathBuf> {
        let (Some(sent), Some(_)) = (self.sent, self.former_owner) else { return Vec::new() };
        sent.keys()
            .filter(|path| path.parent().is_some() && is_inside(path) && !self.unwanted.contains(*path))
            .collect()
    }

    fn unwanted(&self) -> impl Iterator<Item = &PathBuf> {
        self.unwanted.iter().filter(|path| self.wanted.iter().all(|entry| entry.path != **path))
    }

    /// Returns the paths that [`Self::plan`] must know, each with whether its whole content is needed.
    pub(super) fn paths_to_read(&self) -> BTreeMap<PathBuf, bool> {
        let changed = self.wanted.iter().filter(|entry| self.sent(&entry.path) != Some(&Node::of(entry)));
        let mut paths: BTreeMap<PathBuf, bool> = changed.map(|entry| (entry.path.clone(), !is_dir(entry))).collect();
        let is_file = |path: &Path| self.sent(path).is_some_and(|sent| sent.hash.is_some());
        paths.extend(self.unwanted().chain(self.followers()).map(|path| (path.clone(), is_file(path))));
        let parents: Vec<PathBuf> = paths.keys().flat_map(|path| path.ancestors()).map(Path::to_owned).collect();
        for parent in parents {
            paths.entry(parent).or_insert(false);
        }
        paths
    }

    pub(super) fn plan(&self, found: &Found) -> Plan {
        let (mut plan, read) = (Plan::default(), self.paths_to_read());
        let needed: BTreeSet<&Path> =
            self.wanted.iter().filter(|entry| self.is_new(entry)).flat_map(|entry| entry.path.ancestors()).collect();
        let mut directories: BTreeSet<PathBuf> =
            found.entries.values().filter(|entry| is_dir(entry)).map(|entry| entry.path.clone()).collect();
        // A directory that comes back gets all of its files, not only the changed ones.
        let mut created: BTreeSet<&Path> = BTreeSet::new();
        for wanted in self.wanted {
            let is_in_created = wanted.path.parent().is_some_and(|parent| created.contains(parent));
            if !is_in_created && !read.contains_key(&wanted.path) {
                continue;
            }
            // Nothing is written through a link, or below a file.
            if wanted.path.parent().is_some_and(|parent| !directories.contains(parent)) {
                plan.outcome.skipped.insert(wanted.path.clone());
                continue;
            }
            let is_needed = is_in_created || needed.contains(&*wanted.path);
            if let Some(entry) = self.decide(wanted, is_needed, found, &mut plan) {
                if is_dir(&entry) && directories.insert(entry.path.clone()) {
                    created.insert(&wanted.path);
                }
                plan.written.push(entry);
            }
        }
        for path in self.unwanted() {
            self.delete(path, found, &mut plan);
        }
        for path in self.followers() {
            self.pass_owner(path, found, &mut plan);
        }
        plan
    }

    /// Gives a path the directory's new owner, if it has the former one. Its content stays.
    fn pass_owner(&self, path: &Path, found: &Found, plan: &mut Plan) {
        let (Some(present), Some(root)) = (found.entries.get(path), self.wanted.first()) else { return };
        let now = Access::of(present);
        // The file may be written again, and a running program would go on writing the earlier one.
        let is_safe = is_dir(present) || !(self.has_writers || found.incomplete.contains(path));
        if is_safe && self.former_owner == Some(now.owner) {
            plan.replaced.push(present.clone());
            plan.written.push(with_access(present, Access { owner: Access::of(root).owner, ..now }));
        }
    }

    /// Returns the entry to write. `is_needed`: the project has changed the content at the path or below it.
    fn decide(&self, wanted: &Entry, is_needed: bool, found: &Found, plan: &mut Plan) -> Option<Entry> {
        let (path, sent) = (&wanted.path, self.sent(&wanted.path));

        // A path that the program has deleted returns only with a change.
        let Some(present) = found.entries.get(path) else {
            if !is_needed && !sent.is_some_and(|sent| sent.is_retired) {
                return None;
            }
            plan.outcome.added.push(path.clone());
            return Some(wanted.clone());
        };

        // The content stays if it is right, or if only the program has changed it.
        let is_complete = is_dir(present) && is_dir(wanted) || !found.incomplete.contains(path);
        let is_right = is_complete && Node::of(present).has_content_of(&Node::of(wanted));
        if is_right && is_needed && sent.is_some() && !is_dir(wanted) {
            plan.outcome.matched.insert(path.clone(), Node::of(wanted));
        }
        if is_right || !is_needed || self.sent.is_none() {
            if self.sent.is_none() && !is_right {
                plan.outcome.left.push(path.clone());
            }
            let access = self.access(wanted, present, is_right);
            if access == Access::of(present) || present.header.entry_type() != wanted.header.entry_type() {
                return None;
            }
            if !is_right && (!is_complete || self.has_writers) {
                plan.outcome.skipped.insert(path.clone());
                return None;
            }
            plan.replaced.push(present.clone());
            return Some(with_access(present, access));
        }

        // The project's content replaces the present one, of which nothing may be lost.
        let is_in_place =
            present.header.entry_type().is_file() && wanted.header.entry_type().is_file() && found.is_writable_on_node;
        if (found.bears_mount(path) && !is_in_place) || !self.set_aside(path, found, plan) {
            plan.outcome.skipped.insert(path.clone());
            return None;
        }
        plan.replaced.extend(found.tree(path).cloned());
        let keeps_access = present.header.entry_type() == wanted.header.entry_type();
        match sent.and_then(|sent| sent.access).filter(|_| keeps_access) {
            Some(sent) => Some(with_access(wanted, self.changed_access(sent, wanted, present))),
            None => Some(wanted.clone()),
        }
    }

    /// Returns the owner and the mode for an entry whose content stays.
    fn access(&self, wanted: &Entry, present: &Entry, is_right: bool) -> Access {
        let (new, now) = (Access::of(wanted), Access::of(present));
        let sent = self.sent(&wanted.path).and_then(|sent| sent.access);
        let is_root = wanted.path.as_os_str().is_empty();
        match (self.intent, sent) {
            (Intent::Contents, _) => now,
            (Intent::Modes | Intent::Checkout | Intent::Owners, Some(sent)) => {
                self.changed_access(sent, wanted, present)
            }
            // Without a record, a difference may be the program's work. Only what is likely the project's is applied.
            (Intent::Owners, None) if is_right => new,
            (Intent::Modes | Intent::Checkout, None) if is_dir(present) && now == Access::DEFAULT => new,
            (Intent::Modes | Intent::Checkout, None) if is_right && !is_root && now.owner == new.owner => new,
            (Intent::Modes | Intent::Checkout | Intent::Owners, None) => now,
        }
    }

    /// Returns the project's owner and mode where they have changed since they were sent, and otherwise the present ones.
    fn changed_access(&self, sent: Access, wanted: &Entry, present: &Entry) -> Access {
        let (new, now) = (Access::of(wanted), Access::of(present));
        // A checkout gives each path its own owner, and each directory one mode. Those of a rollback were meant.
        let may_be_of_checkout = matches!(self.intent, Intent::Checkout | Intent::Modes) && !self.is_rollback;
        let checkout_owner = match self.intent {
            Intent::Checkout => self.wanted.first().map(Access::of),
            Intent::Contents | Intent::Modes | Intent::Owners => self.sent(Path::new("")).and_then(|root| root.access),
        };
        let is_owner_of_checkout = may_be_of_checkout
            && checkout_owner.is_some_and(|root| root.owner == new.owner)
            && self.task_user != Some(new.owner.0);
        // No task needs root as the owner, so that one is replaced.
        let keeps_owner = new.owner == sent.owner || (is_owner_of_checkout && now.owner != Access::DEFAULT.owner);
        let keeps_mode = new.mode == sent.mode
            || (may_be_of_checkout && is_dir(present) && is_narrowed_by_checkout(now.mode, new.mode));
        Access {
            owner: if keeps_owner { now.owner } else { new.owner },
            mode: if keeps_mode { now.mode } else { new.mode },
        }
    }

    fn delete(&self, path: &Path, found: &Found, plan: &mut Plan) {
        let Some(present) = found.entries.get(path) else { return };
        // A directory is deleted only if it has become empty. One that a file replaces was examined with that file.
        let is_gone = plan.written.iter().any(|entry| !is_dir(entry) && path.starts_with(&entry.path));
        if !is_gone && !found.bears_mount(path) && (is_dir(present) || self.set_aside(path, found, plan)) {
            plan.replaced.push(present.clone());
            plan.outcome.deleted.push(path.to_owned());
        }
    }

    /// Lets new contents replace the open files that no program has changed. SQLite opens a file for writing even if it only
    /// reads, so replicas would never get a new one.
    pub(super) fn release_outdated(&self, found: &mut Found) {
        found.being_written.retain(|path| {
            let is_unchanged = found.entries.get(path).is_some_and(|present| self.is_as_sent(present));
            !(is_unchanged && self.wanted.iter().any(|wanted| wanted.path == *path && !self.is_as_sent(wanted)))
        });
    }

    /// Returns the sent files that the plan neither replaces nor deletes only because they are open.
    pub(super) fn left_as_sent(&self, plan: &Plan, found: &Found) -> Nodes {
        let spared = plan.conflicts.iter().filter(|path| found.being_written.contains(*path));
        let unchanged = spared.filter_map(|path| found.entries.get(path)).filter(|entry| self.is_as_sent(entry));
        unchanged.filter_map(|entry| Some((entry.path.clone(), self.sent(&entry.path)?.clone()))).collect()
    }

    fn is_as_sent(&self, entry: &Entry) -> bool {
        self.sent(&entry.path).is_some_and(|sent| sent.has_content_of(&Node::of(entry)))
    }

    /// Whether an entry is like the empty file that Docker creates for the mount of a file.
    fn is_placeholder(&self, entry: &Entry) -> bool {
        let is_empty_file = entry.header.entry_type().is_file() && entry.data.is_empty();
        is_empty_file && Access::of(entry).owner == Access::DEFAULT.owner && self.sent(&entry.path).is_none()
    }

    /// Keeps the program's version of a path, if it has one. Returns `false` if that is not possible.
    fn set_aside(&self, path: &Path, found: &Found, plan: &mut Plan) -> bool {
        // A copy of an open file would lack the writes that follow.
        let is_complete =
            !found.incomplete.contains(path) && !found.being_written.iter().any(|it| it.starts_with(path));
        if !is_complete || !found.tree(path).all(|entry| self.is_as_sent(entry) || self.is_placeholder(entry)) {
            plan.conflicts.push(path.to_owned());
        } else if !found.tree(path).any(|entry| self.matched.contains_key(&entry.path)) {
            return true;
        }
        if is_complete {
            let moved = |entry: &Entry| Entry { path: self.kept_dir.join(&entry.path), ..entry.clone() };
            plan.set_aside.extend(found.tree(path).map(moved));
            plan.outcome.kept.insert(path.to_owned(), self.kept_dir.join(path));
        }
        is_complete
    }
}
