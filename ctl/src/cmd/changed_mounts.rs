//! Finds the mounts to which a change of a spec gives other data, or none, and asks for the user's word. `apply`, updates,
//! rollbacks and restores share these rules.
//!
//! | the mount had | and gets | result |
//! | --- | --- | --- |
//! | a writable volume or path that the cluster has recorded, or a volume on a server | anything else | needs `--force` |
//! | such data, with the files of PostgreSQL | another `PGDATA` | needs `--force` |
//! | such data, with the dump of Redis | `--appendonly yes`; another `--dir` or `--dbfilename` | needs `--force` |
//! | such data, read-only | a volume that does not exist; sent files in place of a volume | needs `--force` |
//! | such data, read-only | another subpath | a warning |
//! | such data | a new volume, a writable path or a server below it, which hides a part | needs `--force` |
//! | such data | any other mount or a sent directory below it | a warning |
//! | a volume with a driver or options | its name with others, which Docker ignores where it exists | needs `--force` |
//! | a volume that only the image declares | a mount that was not filled since the task began | needs `--force` |
//! | the path of its image's volume | an image with its volume around that path | needs `--force` |
//! | a volume in memory | its name as a volume that should keep data | needs `--force` |
//! | any other volume with a driver or options | its name without them; with others, if it keeps no data | a warning |
//! | a writable path or a node's own volume, without a record | anything else | a warning |
//! | a volume that no task has created, or one that may start empty | anything | nothing |

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use goat_core::model::template;
use goat_core::model::text::list;
use goat_core::model::volume::{self, bound_directory, may_be_named, split_path_record};
use goat_core::model::{Mode, Mount, RestartCondition, ServiceSpec, VolumeOptions};
use goat_proto::v1::{ListTasksRequest, Volume};

use super::data_directory::{self, Setting};
use crate::client::Client;
use crate::exit::{Failure, print_stderr};
use crate::rows::spec_of;

/// The names of the volumes and the records of the paths that the cluster has.
#[derive(Debug, Default)]
pub struct KnownData(pub BTreeSet<String>);

impl KnownData {
    pub async fn read(client: &Client) -> Result<Self, Failure> {
        Ok(Self::of(&Self::list(client).await?))
    }

    pub fn of(copies: &[Volume]) -> Self {
        Self(copies.iter().map(|copy| copy.name.clone()).collect())
    }

    pub async fn list(client: &Client) -> Result<Vec<Volume>, Failure> {
        match client.list_volumes_and_paths().await {
            // An older manager records no volumes.
            Err(failure) if failure.is_unsupported() => Ok(Vec::new()),
            listed => listed,
        }
    }

    /// Whether the cluster has recorded the data of a mount.
    pub fn has(&self, mount: &Mount, spec: &ServiceSpec) -> bool {
        self.0
            .iter()
            .any(|name| may_be_named(mount, spec, split_path_record(name).map_or(name.as_str(), |(path, _)| path)))
    }

    /// Whether the mount is a volume of a node that the next task would create.
    pub fn lacks(&self, mount: &Mount, spec: &ServiceSpec) -> bool {
        is_local_volume(mount, spec) && !self.has(mount, spec)
    }
}

/// Returns the directory of the node to which the volume of a mount is bound.
pub fn device_of(mount: &Mount) -> Option<&String> {
    mount.volume.as_ref().and_then(|volume| bound_directory(|key| volume.options.get(key)))
}

/// A target in a container that loses its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountChange {
    pub service: String,
    /// The earlier mount, with the name of its service in place of that placeholder.
    pub old: Mount,
    /// A description of what the target gets.
    pub new: String,
    pub needs_consent: bool,
    /// The setting that leads the program elsewhere, if the mount stays.
    pub setting: Option<Setting>,
}

impl fmt::Display for MountChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, old, new, .. } = self;
        let (target, data) = (&old.target, format!("{}{}", part(old), describe(&old.source)));
        match self.setting {
            Some(_) => write!(f, "{service} keeps {data} at {target}, but gets {new}"),
            None => write!(f, "{target} of {service} changes from {data} to {new}"),
        }
    }
}

/// Compares the mounts of a service with those that it, or the service that takes its place, will have.
pub fn compare(before: &ServiceSpec, after: &ServiceSpec, known: &KnownData) -> Vec<MountChange> {
    let before = &with_every_tmpfs(before);
    let after = &with_every_tmpfs(after);
    let mut changes = Vec::new();
    for old in before.mounts.iter().filter(|old| is_lasting(old, before)) {
        let source = source_of(old, before);
        let new = mount_at(after, &old.target);
        let data = Path::new(&source).join(&old.subpath);
        let is_same = new.is_some_and(|new| Path::new(&source_of(new, after)).join(&new.subpath) == data);
        let gets_other_id = is_same && has_service_id(old) && before.name != after.name;
        if is_same && !gets_other_id {
            changes.extend(hidden_parts(old, before, after, known));
            changes.extend(other_directory(old, before, after, known));
            continue;
        }
        // A volume that ties its task is recorded with the first task, so without a record it has no data.
        let is_recorded = known.has(old, before);
        if !is_recorded && volume::binding_mounts(before).any(|binding| binding == old) {
            continue;
        }
        // A reader leaves nothing behind. It is only harmed by an empty volume, and by files that lack what others wrote.
        let gets_files = new.is_none() && is_in_files(after, &old.target);
        let is_harmless = old.read_only
            && !(gets_files && is_local_volume(old, before))
            && !new.is_some_and(|new| known.lacks(new, after));
        // Only the node knows whether a subpath exists.
        if is_harmless && new.is_none_or(|new| new.subpath.is_empty()) {
            continue;
        }
        changes.push(MountChange {
            service: after.name.clone(),
            old: Mount { source, ..old.clone() },
            new: match gets_other_id {
                true => "an empty one, since the service gets another id".into(),
                false => describe_target(after, &old.target, known),
            },
            needs_consent: !is_harmless
                && (is_recorded || is_on_server(old, before))
                && !after.placement.allow_empty_volumes,
            setting: None,
        });
    }
    changes.extend(before.mounts.iter().filter_map(|old| other_options(old, before, after)));
    changes
}

/// A tmpfs with options is no mount of a spec, and covers the one at its target.
pub(super) fn with_every_tmpfs(spec: &ServiceSpec) -> ServiceSpec {
    let mut whole = spec.clone();
    for target in spec.container.tmpfs_options.keys() {
        whole.mounts.retain(|mount| Path::new(&mount.target) != Path::new(target));
        whole.mounts.push(Mount { target: target.clone(), tmpfs: Some(Default::default()), ..Mount::default() });
    }
    whole
}

fn other_directory(old: &Mount, before: &ServiceSpec, after: &ServiceSpec, known: &KnownData) -> Option<MountChange> {
    let has_data = known.has(old, before) || is_on_server(old, before);
    let (setting, new) = data_directory::change(old, before, after).filter(|_| has_data)?;
    Some(MountChange {
        new,
        service: after.name.clone(),
        old: Mount { source: source_of(old, before), ..old.clone() },
        needs_consent: !after.placement.allow_empty_volumes,
        setting: Some(setting),
    })
}

/// Returns the change of a mount that keeps the name of its volume, at any target, and changes or drops its driver or options.
fn other_options(old: &Mount, before: &ServiceSpec, after: &ServiceSpec) -> Option<MountChange> {
    let device = |mount: &Mount| {
        let VolumeOptions { driver, options, .. } = mount.volume.clone().unwrap_or_default();
        (if driver == "local" { String::new() } else { driver }, options)
    };
    let source = source_of(old, before);
    if source.is_empty() || volume::is_of_one_task(old) {
        return None;
    }
    let is_of_volume = |mount: &&Mount| source_of(mount, after) == source;
    let mut candidates = mount_at(after, &old.target).into_iter().chain(&after.mounts);
    let new = candidates.find(is_of_volume)?;
    let (had, wanted) = (device(old), device(new));
    let is_plain = wanted.0.is_empty() && wanted.1.is_empty();
    // One mount with the options is enough for the others of its volume.
    let is_still_declared = after.mounts.iter().filter(is_of_volume).any(|mount| device(mount) == had);
    let was_declared = before.mounts.iter().any(|mount| source_of(mount, before) == source && device(mount) == wanted);
    let is_unchanged = if is_plain { is_still_declared } else { was_declared };
    if is_unchanged {
        return None;
    }
    let stays_in_memory = had.1.get("type").is_some_and(|kind| kind == "tmpfs") && is_lasting(new, after);
    let text = if stays_in_memory {
        "a volume that should keep data, but stays a tmpfs on each node that has it"
    } else if is_plain {
        "no driver options, but each node that has the volume keeps the earlier ones; to drop them, give it a new name"
    } else {
        "other driver options, which Docker ignores on each node that has the volume; they need a volume with a new name"
    };
    Some(MountChange {
        service: after.name.clone(),
        old: Mount { source, ..old.clone() },
        new: text.into(),
        // A plain mount may be meant to use the volume as it is, as an external one does.
        needs_consent: stays_in_memory || (!is_plain && is_lasting(old, before)),
        setting: None,
    })
}

/// Returns the directories of a mount with data that new mounts will cover.
fn hidden_parts(old: &Mount, before: &ServiceSpec, after: &ServiceSpec, known: &KnownData) -> Vec<MountChange> {
    if old.read_only || !(known.has(old, before) || is_on_server(old, before)) {
        return Vec::new();
    }
    let source = source_of(old, before);
    // A volume that the cluster knows may have been filled for this. Of a path or a server, it knows nothing.
    let is_elsewhere = |inner: &Mount| !inner.read_only && !is_local_volume(inner, after) && is_lasting(inner, after);
    let hidden = |target: &str| {
        let rest = Path::new(target).strip_prefix(&old.target).ok()?;
        let is_nearer =
            |other: &str| Path::new(target).starts_with(other) && !Path::new(&old.target).starts_with(other);
        if rest.as_os_str().is_empty() || before.mounts.iter().any(|other| is_nearer(&other.target)) {
            return None;
        }
        let subpath = Path::new(&old.subpath).join(rest).display().to_string();
        let inner = mount_at(after, target);
        let data = Path::new(&source).join(&subpath);
        let is_same_data = inner.is_some_and(|it| Path::new(&source_of(it, after)).join(&it.subpath) == data);
        let may_be_empty = inner.is_some_and(|it| it.tmpfs.is_none() && (known.lacks(it, after) || is_elsewhere(it)));
        let was_hidden = before.files.iter().any(|file| is_nearer(&file.target));
        if !may_be_empty && (is_same_data || was_hidden) {
            return None;
        }
        Some(MountChange {
            service: after.name.clone(),
            old: Mount { source: source.clone(), target: target.into(), subpath, ..old.clone() },
            new: describe_target(after, target, known),
            needs_consent: may_be_empty && !after.placement.allow_empty_volumes,
            setting: None,
        })
    };
    let sent = after.files.iter().filter(|file| file.is_archive && mount_at(after, &file.target).is_none());
    let targets = after.mounts.iter().map(|mount| mount.target.as_str());
    targets.chain(sent.map(|file| file.target.as_str())).filter_map(hidden).collect()
}

/// Fails with the risks unless the user has accepted them, in which case they become warnings.
pub fn accept(risks: &[String], force: bool, hint: &str) -> Result<(), Failure> {
    if risks.is_empty() || force {
        risks.iter().for_each(|risk| print_stderr(&format!("warning: {risk}")));
        return Ok(());
    }
    let message = format!("nothing was changed, since data is at stake:\n  {}", risks.join("\n  "));
    Err(Failure::failed(message).with_hint(hint))
}

/// Returns a warning if only left-over copies of a volume exist.
pub fn earlier_copy_warning(name: &str, recorded: &[Volume]) -> Option<String> {
    let nodes = list(recorded.iter().filter(|it| it.name == name && it.is_left_over).map(|it| &it.node));
    (!nodes.is_empty())
        .then(|| format!("{name} has only earlier copies, on {nodes}; tasks start with the one that was used last"))
}

/// Names the copies among which chance would choose for a new service, as after a global one or in its place.
pub async fn several_copies_warning(
    client: &Client,
    spec: &ServiceSpec,
    name: &str,
    recorded: &[Volume],
) -> Option<String> {
    let is_choice = |it: &&Volume| it.name == name && !it.is_spare && !it.is_left_over;
    let nodes: Vec<&String> = recorded.iter().filter(is_choice).map(|it| &it.node).collect();
    if nodes.len() < 2 || !spec.placement.constraints.is_empty() {
        return None;
    }
    // A service that has a copy already keeps it, and one that is tied to a copy draws others there.
    let decides = |other: &ServiceSpec| {
        let is_named = |mount| may_be_named(mount, other, name);
        volume::binding_mounts(other).any(is_named) || (other.name == spec.name && other.mounts.iter().any(is_named))
    };
    let services = client.list_services(None).await.unwrap_or_default().services;
    let mut present = services.iter().filter(|it| !it.removed).filter_map(|it| spec_of(it.spec.as_ref()).ok());
    (!present.any(|other| decides(&other))).then(|| {
        format!(
            "a volume {name} exists on {}, and {} gets any of them, which may be empty; choose one with the constraint \
             `node.hostname == NODE`",
            list(nodes),
            spec.name
        )
    })
}

/// Warns about the volumes that a service does not mount `before`. Must precede the change, whose first task takes the copy.
pub async fn warn_about_earlier_copies(client: &Client, before: &[Mount], spec: &ServiceSpec) {
    let is_added = |mount: &&Mount| before.iter().all(|old| old.source != mount.source);
    let names: BTreeSet<String> = volume::binding_mounts(spec).filter(is_added).map(|it| source_of(it, spec)).collect();
    if names.is_empty() {
        return;
    }
    // An older manager records no volumes, and the change itself reports other failures.
    let recorded = client.list_volumes().await.unwrap_or_default();
    for name in &names {
        let several = several_copies_warning(client, spec, name, &recorded).await;
        if let Some(warning) = earlier_copy_warning(name, &recorded).or(several) {
            print_stderr(&format!("warning: {warning}"));
        }
    }
}

/// Whether a mount gets another volume when its service is created again.
pub fn has_service_id(mount: &Mount) -> bool {
    template::placeholders(&mount.source).any(|found| found == template::Placeholder::ServiceId)
}

pub fn mount_at<'a>(spec: &'a ServiceSpec, target: &str) -> Option<&'a Mount> {
    spec.mounts.iter().find(|mount| Path::new(&mount.target) == Path::new(target))
}

/// Returns a source in a form that can be compared with those of other services.
pub fn source_of(mount: &Mount, spec: &ServiceSpec) -> String {
    template::for_service(&mount.source, &spec.name)
}

/// Returns the mount through which a service writes a source that it does not declare as shared.
pub fn writer_of<'a>(spec: &'a ServiceSpec, source: &str) -> Option<&'a Mount> {
    volume::exclusive_mounts(spec).find(|mount| Path::new(&source_of(mount, spec)) == Path::new(source))
}

/// Whether `apply` has built the image, which then has the name of its service.
pub fn is_built(spec: &ServiceSpec) -> bool {
    spec.image == spec.name
}

pub fn has_tasks(spec: &ServiceSpec) -> bool {
    spec.mode != Mode::Replicated { replicas: 0 }
}

/// Whether a service has a task that has not ended, or will start one by itself.
pub async fn is_writing(client: &Client, spec: &ServiceSpec) -> Result<bool, Failure> {
    let starts_again = match &spec.job {
        Some(job) => job.schedule.is_some(),
        None => matches!(spec.restart.condition, RestartCondition::Always | RestartCondition::UnlessStopped),
    };
    if starts_again && has_tasks(spec) {
        return Ok(true);
    }
    let request = ListTasksRequest { service: spec.name.clone(), ..ListTasksRequest::default() };
    let tasks = client.find_tasks(request).await?.map(|reply| reply.tasks).unwrap_or_default();
    Ok(tasks.iter().any(|task| task.state().is_none_or(|state| !state.is_terminal())))
}

pub fn describe(source: &str) -> String {
    format!("the {} {source}", if source.starts_with('/') { "path" } else { "volume" })
}

/// Returns the words that precede the name of a volume of which only a directory is mounted.
fn part(mount: &Mount) -> String {
    if mount.subpath.is_empty() { String::new() } else { format!("{} in ", mount.subpath) }
}

fn describe_target(spec: &ServiceSpec, target: &str, known: &KnownData) -> String {
    match mount_at(spec, target) {
        Some(mount) if mount.tmpfs.is_some() => "a tmpfs".into(),
        Some(mount) if mount.source.is_empty() => "an anonymous volume".into(),
        Some(mount) if known.lacks(mount, spec) => format!("the new volume {}", source_of(mount, spec)),
        Some(mount) => part(mount) + &describe(&source_of(mount, spec)),
        None if has_files_at(spec, target) => "read-only files".into(),
        None => "no mount".into(),
    }
}

fn has_files_at(spec: &ServiceSpec, target: &str) -> bool {
    spec.files.iter().any(|file| Path::new(&file.target) == Path::new(target))
}

/// Whether the nearest thing that is mounted at a target or above it is sent files.
fn is_in_files(spec: &ServiceSpec, target: &str) -> bool {
    let paths = Path::new(target).ancestors().filter_map(Path::to_str);
    paths.take_while(|path| mount_at(spec, path).is_none()).any(|path| has_files_at(spec, path))
}

pub(super) fn is_local_volume(mount: &Mount, spec: &ServiceSpec) -> bool {
    volume::local_mounts(spec).any(|local| local == mount)
}

/// Whether a lasting mount is a volume of a server or a driver, which the cluster never records.
pub fn is_on_server(mount: &Mount, spec: &ServiceSpec) -> bool {
    !mount.source.starts_with('/') && !is_local_volume(mount, spec)
}

/// Whether the mount can have data that later tasks expect: it is no cache, memory, socket or path of the system.
pub fn is_lasting(mount: &Mount, spec: &ServiceSpec) -> bool {
    if is_local_volume(mount, spec) {
        return volume::lasting_mounts(spec).any(|lasting| lasting == mount);
    }
    let written = Mount { read_only: false, is_shared: false, ..mount.clone() };
    let holds_data = volume::has_exclusive_data(&ServiceSpec { mounts: vec![written], ..ServiceSpec::default() });
    holds_data && !spec.placement.allow_empty_volumes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `~` is a blank in a source, and a subpath follows `+`.
    fn spec(mounts: &str) -> ServiceSpec {
        let mount = |text: &str| {
            let parts: Vec<&str> = text.split(':').collect();
            let nfs = VolumeOptions { options: [("type".into(), "nfs".into())].into(), ..VolumeOptions::default() };
            let (source, subpath) = parts[0].split_once('+').unwrap_or((parts[0], ""));
            Mount {
                source: source.replace('~', " "),
                subpath: subpath.into(),
                target: parts[1].into(),
                read_only: parts.get(2) == Some(&"ro"),
                volume: (parts[0] == "nfs").then_some(nfs),
                ..Mount::default()
            }
        };
        ServiceSpec { name: "db".into(), mounts: mounts.split_whitespace().map(mount).collect(), ..Default::default() }
    }

    /// Returns what the targets get, with `!` if that needs consent.
    fn changes(before: &str, after: &str) -> String {
        let known = KnownData(["data", "other", "db.1", "/srv/db:db"].map(String::from).into());
        let text = |it: MountChange| format!("{}{}", it.new, if it.needs_consent { "!" } else { "" });
        Vec::from_iter(compare(&spec(before), &spec(after), &known).into_iter().map(text)).join(", ")
    }

    #[test]
    fn a_target_that_gets_other_data_or_none_needs_consent() {
        assert_eq!(changes("data:/d", "dtaa:/d"), "the new volume dtaa!");
        assert_eq!(changes("data:/d", "/srv/new:/d"), "the path /srv/new!");
        assert_eq!(changes("data:/d", ":/d"), "an anonymous volume!");
        assert_eq!(changes("data:/d", "data:/e"), "no mount!");
        assert_eq!(changes("data:/d other:/e", "other:/d data:/e"), "the volume other!, the volume data!");
        assert_eq!(changes("{{.Task.Name}}:/d", "data:/d"), "the volume data!");
        assert_eq!(changes("/srv/db:/d", ""), "no mount!");
        assert_eq!(changes("nfs:/d", ""), "no mount!");
        assert_eq!(changes("data+old:/d", "data+new:/d"), "new in the volume data!");
        assert_eq!(changes("data+old:/d", "data:/d"), "the volume data!");
        assert_eq!(changes("data:/d:ro", "dtaa:/d:ro"), "the new volume dtaa!");
        assert_eq!(changes("data:/d", "data:/d up:/d/uploads"), "the new volume up!");
        assert_eq!(changes("data:/d", "data:/d /disk:/d/up nfs:/d/nas"), "the path /disk!, the volume nfs!");
        assert_eq!(changes("/srv/unseen:/d", ""), "no mount");
        assert_eq!(changes("nfs:/d", "nfs:/d up:/d/up"), "the new volume up!");
    }

    #[test]
    fn another_server_under_the_same_name_needs_consent() {
        let mut moved = spec("nfs:/d");
        moved.mounts[0].volume.as_mut().expect("it has options").options.insert("o".into(), "addr=new".into());
        let found = compare(&spec("nfs:/d"), &moved, &KnownData::default());
        assert!(
            matches!(&found[..], [change] if change.needs_consent && change.new.contains("Docker ignores")),
            "{found:?}"
        );
    }

    #[test]
    fn a_change_that_leaves_no_data_behind_is_not_reported() {
        assert_eq!(changes("data:/d", "data:/d/:ro new:/e"), "");
        assert_eq!(changes("/srv/db:/d", "/srv/db/:/d"), "");
        assert_eq!(changes("data:/d up:/d/up", "data:/d up:/d/up data+a:/d/a:ro"), "");
        assert_eq!(changes("{{.Task.Name}}:/d", "db.{{~.Task.Slot~}}:/d"), "");
        assert_eq!(changes("unused:/d data:/e:ro /run/a.sock:/a c-{{.Node.ID}}:/c", ""), "");
    }

    #[test]
    fn dropped_options_are_reported_and_need_consent_if_data_would_stay_in_memory() {
        let typed = |kind: &str| {
            let mut typed = spec("data:/d");
            typed.mounts[0].volume.get_or_insert_default().options.insert("type".into(), kind.into());
            typed
        };
        let consents = |kind: &str, after: ServiceSpec| {
            Vec::from_iter(compare(&typed(kind), &after, &KnownData::default()).iter().map(|it| it.needs_consent))
        };
        assert_eq!(consents("tmpfs", spec("data:/d")), [true]);
        assert_eq!(consents("tmpfs", spec("data:/e")), [true]);
        assert_eq!(consents("tmpfs", typed("nfs")), [true]);
        assert_eq!(consents("nfs", spec("data:/d")), [false]);
        assert!(consents("tmpfs", typed("tmpfs")).is_empty());
        assert!(consents("tmpfs", spec("new:/d")).is_empty());
    }

    #[test]
    fn a_mount_that_may_be_meant_to_hide_a_directory_causes_a_warning() {
        assert_eq!(changes("data:/d", "data:/d data+new:/d/up"), "new in the volume data");
        assert_eq!(changes("data:/d", "data:/d other:/d/up"), "the volume other");
        assert_eq!(changes("data:/d", "data:/d /etc/a:/d/a:ro"), "the path /etc/a");
    }
}
