//! The files that a revision sends, and the list of those that a volume has received.
//!
//! The list is the file `.goat-files`, a JSON object:
//!
//! | key | value |
//! | --- | --- |
//! | each file and link of the last merge | the hash of its content |
//! | `.goat-files` | a [`List`], as a JSON text |
//!
//! Agents of format 13 know only the hashes. They drop the other key when they merge, so the two never disagree.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use goat_core::model::file::{
    ARCHIVE_OF_CHECKOUT, ARCHIVE_OF_FIRST_FILL, ARCHIVE_WITH_MODES, ARCHIVE_WITH_OWNERS, KEPT_FILES_DIR, RETURN_LABEL,
    SENT_FILES_LIST, UNDO_FILE,
};
use goat_core::model::{ClusterId, ServiceFile, TaskId};
use goat_proto::images::Hash;
use serde::{Deserialize, Serialize};
use tar::EntryType;

use crate::task::StartRequest;
use crate::task::archive::{self, Entry};

/// Merges that can be taken back by a rollback.
const MAX_HISTORY: usize = 32;

pub(super) type Nodes = BTreeMap<PathBuf, Node>;
type Hashes = BTreeMap<PathBuf, String>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    /// The user and the group.
    pub owner: (u64, u64),
    pub mode: u32,
}

/// A file, a link or a directory, as it was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Node {
    /// Of a file's content or a link's target; `None` for a directory.
    pub hash: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_link: bool,
    /// `None` if an agent of format 13 has written it. Then `is_link` is not known either.
    pub access: Option<Access>,
    /// Whether a later revision lacked it. It was not deleted for that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retired: bool,
}

impl Access {
    /// That of a volume or a directory that Docker has created.
    pub(super) const DEFAULT: Self = Self { owner: (0, 0), mode: 0o755 };

    pub(super) fn of(entry: &Entry) -> Self {
        let header = &entry.header;
        let owner = (header.uid().unwrap_or_default(), header.gid().unwrap_or_default());
        // The mode of a link has no meaning, and differs between systems.
        Self {
            owner,
            mode: if header.entry_type().is_symlink() { 0o777 } else { header.mode().unwrap_or_default() & 0o1777 },
        }
    }

    pub(super) fn entry(self, path: impl Into<PathBuf>, kind: EntryType, data: Vec<u8>) -> Entry {
        Entry { path: path.into(), header: archive::header(kind, self.owner, self.mode), data }
    }
}

impl Node {
    pub(super) fn of(entry: &Entry) -> Self {
        let kind = entry.header.entry_type();
        Self {
            hash: (!kind.is_dir()).then(|| Hash::of(&entry.data).to_string()),
            is_link: kind.is_symlink(),
            access: Some(Access::of(entry)),
            is_retired: false,
        }
    }

    /// Whether both have the same type and content.
    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        let is_type_known = self.access.is_some() && other.access.is_some();
        self.hash == other.hash && (!is_type_known || self.is_link == other.is_link)
    }
}

pub(super) fn nodes_of(entries: &[Entry]) -> Nodes {
    entries.iter().map(|entry| (entry.path.clone(), Node::of(entry))).collect()
}

fn hashes_of(nodes: &Nodes) -> Hashes {
    let present = nodes.iter().filter(|(_, node)| !node.is_retired);
    present.filter_map(|(path, node)| Some((path.clone(), node.hash.clone()?))).collect()
}

/// The properties that the sender of an archive wants to be applied to files that exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    /// A goatctl of format 13 sends the owners and modes of whichever machine it runs on.
    Contents,
    Modes,
    /// Like `Modes`, from a sender who does not know the owner of the volume.
    Checkout,
    /// The user has changed the owner or the mode of the directory.
    Owners,
}

/// Identifies the files of a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Revision {
    /// The secret's name, and the directory's owner and mode. `None` if an agent of format 13 has merged the files.
    pub name: Option<String>,
    /// Of the paths and contents.
    pub digest: String,
}

impl Revision {
    fn new(name: Option<String>, hashes: &Hashes) -> Self {
        let text = hashes.iter().map(|(path, hash)| format!("{}\0{hash}\0", path.display())).collect::<String>();
        Self { name, digest: Hash::of(text.as_bytes()).to_string() }
    }
}

/// The spec that brings files. Its version orders it among those of all services of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub cluster: Option<ClusterId>,
    /// A restore or an import can bring the list of another volume, whose specs are of another project.
    #[serde(default)]
    pub volume: String,
    pub spec_version: u64,
}

impl Origin {
    fn is_before(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.volume == other.volume && self.spec_version < other.spec_version
    }
}

/// The files that a task brings.
#[derive(Debug, Clone)]
pub(super) struct Seed {
    /// The directory itself, with an empty path, and its contents. Parents come before their children.
    pub entries: Vec<Entry>,
    pub intent: Intent,
    /// Whether the files are only meant for a new volume.
    pub is_first_fill: bool,
    /// Whether the archive has more than the directory itself, even if none of that is meant for this volume.
    pub has_files: bool,
    /// Whether an update brings them in place of other files. They may equal earlier ones, and still take nothing back.
    pub is_update: bool,
    /// Whether they are only the paths that a volume with later files has never received.
    pub is_supplement: bool,
    pub revision: Revision,
    pub origin: Origin,
    pub service: String,
    /// The service's name and the task's slot.
    pub slot: String,
    /// Tells a service from an earlier one with its name.
    pub service_id: String,
    /// The services of a failed rename, whose merges this one takes back.
    pub heirs: Vec<String>,
    /// Whether a new volume gets the directory's owner. Agents of format 13 could not set it for a read-only container.
    pub sets_first_owner: bool,
    /// The user of the task, if it is given as a number.
    pub task_user: Option<u64>,
}

impl Seed {
    pub(super) fn read(bytes: &[u8], file: &ServiceFile, request: &StartRequest) -> io::Result<Self> {
        let root = Access { owner: (file.user_id.into(), file.group_id.into()), mode: file.mode & 0o1777 };
        let mut entries = archive::read(bytes)?;
        // Users copy volumes back into their projects.
        entries.retain(|entry| {
            ![SENT_FILES_LIST, KEPT_FILES_DIR, UNDO_FILE, "."].iter().any(|own| entry.path.starts_with(own))
        });
        // Archives of other programs may leave out directories.
        let paths: BTreeSet<&Path> = entries.iter().map(|entry| &*entry.path).collect();
        let parents: BTreeSet<&Path> = paths.iter().flat_map(|path| path.ancestors()).chain([Path::new("")]).collect();
        let directory = |path: &&Path| root.entry(*path, EntryType::Directory, Vec::new());
        let missing: Vec<Entry> = parents.difference(&paths).map(directory).collect();
        entries.extend(missing);
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        let decoder = GzDecoder::new(bytes);
        let comment = decoder.header().and_then(|header| header.comment());
        let is_first_fill = comment == Some(ARCHIVE_OF_FIRST_FILL.as_bytes());
        let intent = match comment {
            Some(comment) if comment == ARCHIVE_WITH_OWNERS.as_bytes() => Intent::Owners,
            Some(comment) if is_first_fill || comment == ARCHIVE_WITH_MODES.as_bytes() => Intent::Modes,
            Some(comment) if comment == ARCHIVE_OF_CHECKOUT.as_bytes() => Intent::Checkout,
            _ => Intent::Contents,
        };
        let name = format!(
            "{} {}:{} {:o} {:.16}",
            file.name,
            file.user_id,
            file.group_id,
            file.mode,
            Hash::of(bytes).to_string()
        );
        let mount = request.spec.mounts.iter().find(|mount| mount.target == file.target);
        let volume = mount.map(|mount| request.source_of(mount)).unwrap_or_default();
        Ok(Self {
            revision: Revision::new(Some(name), &hashes_of(&nodes_of(&entries))),
            has_files: entries.len() > 1,
            entries,
            intent,
            is_first_fill,
            is_update: request.updated_archives.contains(&file.target),
            is_supplement: false,
            origin: Origin { cluster: request.cluster, volume, spec_version: request.meta.spec_version },
            service: request.meta.service.clone(),
            slot: format!("{}.{}", request.meta.service, request.meta.slot),
            service_id: request.meta.service_id.to_string(),
            heirs: request
                .spec
                .labels
                .get(RETURN_LABEL)
                .into_iter()
                .flat_map(|names| names.split(','))
                .map(String::from)
                .collect(),
            task_user: request.spec.container.user.split(':').next().and_then(|user| user.parse().ok()),
            sets_first_owner: intent != Intent::Contents || !request.spec.container.read_only,
        })
    }

    /// Returns the part that is meant for a volume. A first fill adds nothing to one that has got other data since.
    pub(super) fn meant_for(&self, list: Option<&List>) -> Cow<'_, Self> {
        if let Some(list) = list.filter(|list| list.supersedes(self)) {
            let mut part = Self { is_supplement: true, intent: Intent::Contents, ..self.clone() };
            part.entries.retain(|entry| entry.path.as_os_str().is_empty() || !list.sent.contains_key(&entry.path));
            return Cow::Owned(part);
        }
        let Some(list) = list.filter(|_| self.is_first_fill) else { return Cow::Borrowed(self) };
        let differs = |entry: &Entry| list.sent.get(&entry.path).is_some_and(|it| !it.has_content_of(&Node::of(entry)));
        // Another task has begun this fill, or has brought another part of it.
        if list.is_first_fill && !self.entries.iter().any(differs) {
            return Cow::Borrowed(self);
        }
        // Only a rollback replaces files: those that a later revision has sent.
        let is_rollback = list.taken_back(self).is_some();
        let is_listed = |path: &Path| list.sent.get(path).is_some_and(|node| !node.is_retired);
        let mut part = Self { is_first_fill: false, ..self.clone() };
        part.entries.retain(|entry| {
            entry.path.as_os_str().is_empty() || (is_listed(&entry.path) && (is_rollback || !differs(entry)))
        });
        Cow::Owned(part)
    }

    /// Whether a seed without files sets the owner and the mode of an empty directory. Those that a task has set stay.
    pub(super) fn replaces_access(&self, present: Access) -> bool {
        // A task that runs as the seed's owner needs the directory back, as in the rollback of a correction.
        let user = Access::of(&self.entries[0]).owner.0;
        let is_needed = user != 0 && self.task_user == Some(user) && present.owner.0 != user;
        present == Access::DEFAULT || is_needed || self.intent == Intent::Owners
    }

    /// Whether a revision in a list is this one.
    fn is(&self, listed: &Revision) -> bool {
        match listed.name {
            Some(_) => *listed == self.revision,
            None => listed.digest == self.revision.digest,
        }
    }
}

/// The effects of a merge that the list records.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The written paths that did not exist.
    pub added: Vec<PathBuf>,
    /// Parents come before their children.
    pub deleted: Vec<PathBuf>,
    /// The paths whose earlier versions were set aside, each with its new place.
    pub kept: BTreeMap<PathBuf, PathBuf>,
    /// The paths that did not get the project's change.
    pub skipped: BTreeSet<PathBuf>,
    /// The paths that keep another content than the project's, since a volume without a list has only data.
    pub left: Vec<PathBuf>,
    /// The changed files that had their new content already, as after `goatctl cp` into the project.
    pub matched: Nodes,
}

/// A merge that a rollback can take back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PastMerge {
    pub service: String,
    pub from: Revision,
    pub to: Revision,
    /// The paths that did not exist before.
    pub added: Vec<PathBuf>,
    /// The paths whose earlier versions were set aside, each with its new place.
    pub kept: BTreeMap<PathBuf, PathBuf>,
}

/// A merge that may still be undone. The file [`UNDO_FILE`] has what it has replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenMerge {
    /// The tasks that need the files. Empty until all files are written.
    pub borrowers: Vec<TaskId>,
    pub written: Nodes,
    pub added: Vec<PathBuf>,
    /// `None` if the volume had no list.
    pub previous: Option<Box<List>>,
    /// Whether no running service merges for itself, so that only a failure takes the files back.
    #[serde(default)]
    pub is_last: bool,
    /// Whether the files that a program changes meanwhile stay when the others go back.
    #[serde(default)]
    pub spares_changes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Slot {
    service_id: String,
    revision: Revision,
    /// The volume in which it has started; empty if that is not known.
    #[serde(default)]
    volume: String,
}

/// The owner and the mode that a borrower has given to a sent path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Prepared {
    pub sent: Node,
    pub access: Access,
}

/// All that a volume has received.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct List {
    pub sent: Nodes,
    pub revision: Revision,
    /// The spec that has brought the contents of `revision`.
    #[serde(default)]
    origin: Origin,
    /// The files with which each slot has last started.
    slots: BTreeMap<String, Slot>,
    /// The oldest first.
    history: Vec<PastMerge>,
    pub open: Option<OpenMerge>,
    /// The paths that the merges of this revision have set aside, each with its new place. goatctl reports them.
    #[serde(default)]
    kept: BTreeMap<PathBuf, PathBuf>,
    /// Those of `kept` that an undoing has set aside. The next revision reports them, too, since it may follow at once.
    #[serde(default)]
    kept_by_undoing: BTreeMap<PathBuf, PathBuf>,
    /// [`Outcome::left`] of this revision. goatctl reports them.
    #[serde(default)]
    left: Vec<PathBuf>,
    /// The paths that their last merge could not write. goatctl does not restart their services for them again and again.
    #[serde(default)]
    skipped: BTreeSet<PathBuf>,
    /// [`Outcome::matched`] of all merges, as long as the files have that content.
    #[serde(default)]
    pub matched: Nodes,
    /// Outlives the undoing of a loan, since a step that has completed does not run again for the same files.
    #[serde(default)]
    pub prepared: BTreeMap<PathBuf, Prepared>,
    /// Whether the volume has received nothing but a first fill, which another task may have to complete.
    /// An import or a restore removes this key.
    #[serde(default)]
    is_first_fill: bool,
    /// Whether a task has come with files. Only then does an import without files leave a list.
    #[serde(default)]
    was_offered_files: bool,
}

impl List {
    /// Returns `None` if the program has damaged the file.
    pub(super) fn parse(data: &[u8]) -> Option<Self> {
        let mut hashes: Hashes = serde_json::from_slice(data).ok()?;
        if let Some(list) = hashes.remove(Path::new(SENT_FILES_LIST)).and_then(|text| serde_json::from_str(&text).ok())
        {
            return Some(list);
        }
        let node = |hash| Node { hash, is_link: false, access: None, is_retired: false };
        let parents = hashes.keys().flat_map(|path| path.ancestors().skip(1));
        let mut sent: Nodes = parents.map(|path| (path.to_owned(), node(None))).collect();
        sent.extend(hashes.iter().map(|(path, hash)| (path.clone(), node(Some(hash.clone())))));
        Some(Self { sent, revision: Revision::new(None, &hashes), ..Self::default() })
    }

    /// Returns the list of a new volume while its first files are written.
    pub(super) fn begun(seed: &Seed) -> Self {
        Self { sent: nodes_of(&seed.entries[..1]), is_first_fill: seed.is_first_fill, ..Self::default() }
    }

    pub(super) fn to_bytes(&self) -> serde_json::Result<Vec<u8>> {
        let mut hashes = hashes_of(&self.sent);
        hashes.insert(SENT_FILES_LIST.into(), serde_json::to_string(self)?);
        serde_json::to_vec(&hashes)
    }

    fn last_of_slot(&self, seed: &Seed) -> Option<&Revision> {
        self.slots.get(&seed.slot).filter(|slot| self.is_of_service(slot, seed)).map(|slot| &slot.revision)
    }

    /// Whether a record tells what the seed's service has had. It does not once another volume has merged its own files, as in a
    /// copy to another stack that has come back.
    fn is_of_service(&self, slot: &Slot, seed: &Seed) -> bool {
        let has_travelled =
            !slot.volume.is_empty() && ![&slot.volume, &seed.origin.volume].contains(&&self.origin.volume);
        slot.service_id == seed.service_id && !has_travelled
    }

    /// Whether the seed's slot has started with these files before, and with no others since.
    pub(super) fn is_restart(&self, seed: &Seed) -> bool {
        if let Some(last) = self.last_of_slot(seed) {
            // A loan that was undone has left no trace in its slot, so the managers know better.
            return *last == seed.revision && (!seed.is_update || self.revision == seed.revision);
        }
        // A further replica of a service that has stayed at earlier files brings nothing new.
        let is_sibling = |slot: &Slot| self.is_of_service(slot, seed) && slot.revision == seed.revision;
        if !seed.is_update && self.revision != seed.revision && self.slots_of(&seed.service).any(is_sibling) {
            return true;
        }
        // An agent of format 13 has recorded no slots.
        let mut revisions = self.history.iter().map(|merge| &merge.from).chain([&self.revision]);
        seed.intent == Intent::Contents && revisions.any(|revision| revision.name.is_none() && seed.is(revision))
    }

    /// Whether another service has brought later versions of the seed's files. After a restore, the slots do not show that.
    pub(super) fn supersedes(&self, seed: &Seed) -> bool {
        if !seed.origin.is_before(&self.origin) || seed.is_update || seed.is_first_fill || self.open.is_some() {
            return false;
        }
        // A rollback has an earlier spec, too, and a restored history may lack its files.
        let has_had_later = self.slots_of(&seed.service).any(|slot| slot.revision.digest == self.revision.digest);
        if has_had_later || self.return_point(seed).is_some() {
            return false;
        }
        // The services of one `apply` may bring different parts, in any order, but those agree.
        let listed = |entry: &Entry| self.sent.get(&entry.path).filter(|node| !node.is_retired);
        seed.entries.iter().any(|entry| listed(entry).is_some_and(|node| !node.has_content_of(&Node::of(entry))))
    }

    /// Records that the seed's slot starts with its files.
    pub(super) fn with_slot(mut self, seed: &Seed) -> Self {
        let slot = Slot {
            service_id: seed.service_id.clone(),
            revision: seed.revision.clone(),
            volume: seed.origin.volume.clone(),
        };
        self.slots.insert(seed.slot.clone(), slot);
        self
    }

    fn slots_of(&self, service: &str) -> impl Iterator<Item = &Slot> {
        let is_own = move |name: &str| name.rsplit_once('.').is_some_and(|(name, _)| name == service);
        self.slots.iter().filter(move |(name, _)| is_own(name)).map(|(_, slot)| slot)
    }

    /// Whether a service brings files into this directory. In doubt it does: an agent of format 13 has recorded no slots.
    pub(super) fn is_merged_by(&self, service: &str) -> bool {
        self.slots.is_empty() || self.slots_of(service).next().is_some()
    }

    /// Whether all slots of a service have last started with the files of the last merge.
    pub(super) fn has_files_of(&self, service: &str) -> bool {
        let mut own = self.slots_of(service).peekable();
        own.peek().is_some() && own.all(|slot| slot.revision == self.revision)
    }

    /// Returns the place in the history to which the seed's slot goes back, if it does.
    fn return_point(&self, seed: &Seed) -> Option<usize> {
        if self.revision == seed.revision || seed.is_update {
            return None;
        }
        let at = self.history.iter().rposition(|merge| seed.is(&merge.from))?;
        let follows_heir = self.history[at..].iter().any(|merge| self.is_of_heir(merge, seed));
        // A later spec may have earlier files. It meets them without an update after a restore, or at 0 replicas.
        // The origin is that of the contents, and says nothing about a change of modes.
        let is_later = self.revision.digest != seed.revision.digest && self.origin.is_before(&seed.origin);
        let goes_back = self.last_of_slot(seed).is_some() && !is_later;
        (goes_back || follows_heir).then_some(at)
    }

    /// Whether the seed's slot returns after a failed rename, whose files this merge has brought.
    fn is_of_heir(&self, merge: &PastMerge, seed: &Seed) -> bool {
        let mut slots = seed.heirs.iter().flat_map(|heir| self.slots_of(heir));
        self.last_of_slot(seed).is_none() && slots.any(|slot| slot.revision == merge.to)
    }

    /// Returns the merges that the seed takes back; `None` if it is no rollback.
    pub(super) fn taken_back(&self, seed: &Seed) -> Option<Vec<&PastMerge>> {
        // Another service may get other parts of the directory.
        let is_own = |merge: &&PastMerge| {
            merge.service == seed.service || Some(&merge.to) == self.last_of_slot(seed) || self.is_of_heir(merge, seed)
        };
        Some(self.history[self.return_point(seed)?..].iter().filter(is_own).collect())
    }

    /// Gives the entries that a merge writes the owners and modes that borrowers have given to them before.
    pub(super) fn prepare(&self, written: &mut [Entry]) {
        for entry in written {
            if let Some(prepared) = self.prepared.get(&entry.path) {
                let data = std::mem::take(&mut entry.data);
                *entry = prepared.access.entry(entry.path.clone(), entry.header.entry_type(), data);
            }
        }
    }

    /// Lets goatctl name what the undoing of a merge has set aside.
    pub(super) fn record_kept(&mut self, outcome: &Outcome) {
        self.kept.extend(outcome.kept.clone());
        self.kept_by_undoing.extend(outcome.kept.clone());
    }

    /// Returns the list after a merge of the seed.
    pub(super) fn after(&self, seed: &Seed, outcome: &Outcome) -> Self {
        if seed.is_supplement {
            let mut next = self.clone().with_slot(seed);
            next.kept.extend(outcome.kept.clone());
            for (path, node) in nodes_of(&seed.entries).into_iter().filter(|(path, _)| !outcome.skipped.contains(path))
            {
                next.sent.entry(path).or_insert(Node { is_retired: true, ..node });
            }
            return next;
        }
        let mut next =
            Self { revision: seed.revision.clone(), open: None, is_first_fill: seed.is_first_fill, ..self.clone() };
        next.was_offered_files |= seed.has_files;
        if self.revision != seed.revision {
            next.kept = std::mem::take(&mut next.kept_by_undoing);
            next.left.clear();
        }
        next.left.extend(outcome.left.clone());
        next.kept.extend(outcome.kept.clone());
        next.sent.values_mut().for_each(|node| node.is_retired = true);
        next.sent.retain(|path, _| !outcome.deleted.contains(path));
        for (path, node) in nodes_of(&seed.entries) {
            if self.prepared.get(&path).is_some_and(|prepared| prepared.sent != node) {
                next.prepared.remove(&path);
            }
            next.skipped.remove(&path);
            // The next merge tries again.
            let node = if outcome.skipped.contains(&path) { self.sent.get(&path).cloned() } else { Some(node) };
            next.sent.extend(node.map(|node| (path, node)));
        }
        next.skipped.extend(outcome.skipped.clone());
        next.matched.extend(outcome.matched.clone());
        next.matched.retain(|path, node| next.sent.get(path).is_some_and(|sent| sent.has_content_of(node)));
        if let Some(at) = self.return_point(seed) {
            next.history.truncate(at);
        } else if self.revision != seed.revision && !self.sent.is_empty() {
            next.history.push(PastMerge {
                service: seed.service.clone(),
                from: self.revision.clone(),
                to: seed.revision.clone(),
                added: outcome.added.clone(),
                kept: outcome.kept.clone(),
            });
            next.history.drain(..next.history.len().saturating_sub(MAX_HISTORY));
        }
        if self.revision.digest != seed.revision.digest || self.origin.volume != seed.origin.volume {
            next.origin = seed.origin.clone();
        }
        next.with_slot(seed)
    }
}
