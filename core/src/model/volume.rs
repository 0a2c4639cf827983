//! Local volumes: named volumes whose data is on one node. A task that mounts one runs on that node.
//!
//! | mount | ties its task to a node |
//! | --- | --- |
//! | named volume of the driver `local` | yes |
//! | the same with the node or the task's id in its name, or in a global service | no: no other node could have it |
//! | volume of another driver, or on a network file system or in memory | no |
//! | writable path | no, since it may be on a server; but the task prefers its node, and refuses an empty path on another |
//! | tmpfs, anonymous volume | no |

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::id::{LifeId, NodeId, ServiceId, TaskId, TransferId, Version};
use super::node::Node;
use super::spec::{Mode, Mount, ServiceSpec};
use super::task::Task;
use super::template::{self, Placeholder};
use super::{Comparison, Constraint};
use crate::codec::is_default;

pub const MAX_NAME_BYTES: usize = 255;
/// Maximum number of local volumes that one service mounts. Each one is a row when a task is assigned.
pub const MAX_PER_SERVICE: usize = 32;
/// Maximum number of volumes, and of paths, that one node reports or has recorded by its reports.
pub const MAX_REPORTED: usize = 2_048;
/// Maximum length of a [`path_record`] in a report.
pub const MAX_PATH_RECORD_BYTES: usize = 512;
/// The values of [`Mount::propagation`].
pub const PROPAGATIONS: [&str; 6] = ["rprivate", "private", "rshared", "shared", "rslave", "slave"];
/// Values of the local driver's option `type` that keep no data on the node.
pub const SHARED_FILE_SYSTEMS: [&str; 7] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "tmpfs"];

/// The value of a mount's `consistency` that sets [`Mount::is_shared`]. Docker's clients and Compose pass any value on.
pub const SHARED_CONSISTENCY: &str = "shared";
/// Paths of a node that contain devices, sockets and the kernel's interfaces instead of data.
const SYSTEM_PATHS: [&str; 9] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/var/lock", "/tmp/.X11-unix", "/etc/localtime", "/etc/timezone"];
/// Directories of a container whose files no program needs after a restart. Many images declare a volume for one of them.
const SCRATCH_PATHS: [&str; 6] = ["/tmp", "/var/tmp", "/run", "/var/run", "/var/log", "/var/cache"];

/// A volume on a node. The row outlives its service and its node, until a user removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The name of a volume, or a [`path_record`].
    pub name: String,
    pub node: NodeId,
    /// The node's name at the volume's creation.
    pub node_name: String,
    pub created_at_ms: u64,
    /// The first task, as long as it is the only one. If it ends without a container, the volume was never created.
    pub claimed_by: Option<TaskId>,
    /// Whether nothing has shown yet that the node has created the volume. Otherwise a task must find it there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_unconfirmed: bool,
    /// Whether another copy came first or has taken its place. Tied tasks use it only if no other copy is left. It stays spare
    /// while untied tasks read it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_spare: bool,
    /// When a move or a restore made this copy a spare one (Unix ms); 0 if none did, and 1 if a failed restore may have filled it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_at_ms: u64,
    /// `None` if neither an empty start, a restore nor a label has named one. See [`Volume::life`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<LifeId>,
    /// The life that the node still reports for a copy that has begun another one, since tasks have gone back to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_life: Option<LifeId>,
    /// Whether a restore or an import made this copy a spare one, so that no other copy has its last writes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_diverged: bool,
    /// Whether only tasks have used this copy that take the volume of any node, such as those of a global service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_untied: bool,
    /// Whether the row was written for a new untied task, and all tasks since were untied and could only read. The copy need not be
    /// empty: a person may have filled it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_only_read: bool,
    /// The last version at which managers have chosen this copy, for a task or in a transfer; 0 if none is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_use: Version,
    /// Whether the node has reported a label or a record of GOAT with this copy. Docker deletes those with the volume, so one
    /// without any is a substitute that a person has created since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_marked: bool,
    /// Whether a task has used this copy, and the managers know of none, as after a recovery from an earlier snapshot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_unknown_user: bool,
    /// The stack of the first task that has needed the volume; empty if none is known. It outlives the stack's services.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stack: String,
}

/// A volume or a path that a worker has found on its machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FoundVolume {
    /// The name of a volume, or a [`path_record`].
    pub name: String,
    /// The node of this cluster that the volume's labels name. `None` for a path, and for a volume that an earlier version or
    /// a user has created.
    pub creator: Option<NodeId>,
    /// Whether a path contains nothing. Always `false` for a volume.
    pub is_empty: bool,
    /// The life that the node has recorded with the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<LifeId>,
    /// The fencing token of the last task that was tied to this copy; 0 if the node has recorded none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_use: Version,
    /// See [`Volume::is_marked`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_marked: bool,
    /// The restore or load that has succeeded on the node, and has given the copy that life.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_by: Option<TransferId>,
}

impl FoundVolume {
    /// Returns the parts that formats before [`LIVES_FORMAT`](crate::codec::LIVES_FORMAT) can hold.
    #[must_use]
    pub fn without_records(&self) -> Self {
        Self { life: None, last_use: Version(0), is_marked: false, restored_by: None, ..self.clone() }
    }

    pub const fn has_records(&self) -> bool {
        self.life.is_some() || self.last_use.0 > 0 || self.is_marked || self.restored_by.is_some()
    }
}

/// Data that a task must find on its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredData {
    /// A volume that must exist, or a path that must not be empty.
    pub source: String,
    /// The name of the node on which the data was seen.
    pub node_name: String,
    /// See [`Volume::is_marked`]; `false` for a path.
    pub is_marked: bool,
}

/// Whether the option `o` of a local volume makes it a bind mount of its `device`.
pub fn is_bind(flags: &str) -> bool {
    flags.split(',').any(|flag| matches!(flag, "bind" | "rbind"))
}

/// Returns the directory of the node to which the options of a local volume bind it.
pub fn bound_directory<'a>(option: impl Fn(&str) -> Option<&'a String>) -> Option<&'a String> {
    let is_bind = is_bind(option("o")?);
    option("device").filter(|device| is_bind && device.starts_with('/'))
}

/// Returns the innermost mount that has a path of the container, and the rest of that path.
pub fn mount_with<'a, 'p>(spec: &'a ServiceSpec, path: &'p Path) -> Option<(&'a Mount, &'p Path)> {
    let above = spec.mounts.iter().filter_map(|mount| Some((mount, path.strip_prefix(&mount.target).ok()?)));
    above.min_by_key(|(_, rest)| rest.as_os_str().len())
}

/// Returns the name under which a path with data of a service is recorded. Two services may use one path on different nodes.
pub fn path_record(path: &str, service: &str) -> String {
    format!("{path}:{service}")
}

/// Returns the path and the service of a [`path_record`]; `None` for the name of a volume.
pub fn split_path_record(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once(':').filter(|_| name.starts_with('/'))
}

impl Volume {
    /// Returns the row of a volume that exists on its node, and that tasks use.
    pub(crate) const fn confirmed(name: String, node: NodeId, node_name: String, created_at_ms: u64) -> Self {
        Self {
            name,
            node,
            node_name,
            created_at_ms,
            claimed_by: None,
            is_unconfirmed: false,
            is_spare: false,
            left_at_ms: 0,
            life: None,
            former_life: None,
            is_diverged: false,
            is_untied: false,
            is_only_read: false,
            last_use: Version(0),
            is_marked: false,
            has_unknown_user: false,
            stack: String::new(),
        }
    }

    /// Whether this is a spare copy whose data no move has taken along.
    pub const fn has_own_data(&self) -> bool {
        self.is_spare && (self.is_diverged || self.left_at_ms == 0)
    }

    /// Whether this is a spare copy that was created for an untied task which only reads it.
    pub const fn is_made_for_reader(&self) -> bool {
        self.is_spare && self.is_untied && self.left_at_ms == 0
    }

    /// Returns the life of the data in this copy.
    pub fn life(&self) -> LifeId {
        self.life.unwrap_or(LifeId::ADOPTED)
    }

    pub fn key(&self) -> (String, NodeId) {
        (self.name.clone(), self.node)
    }
}

/// Whether Docker accepts the text as the name of a local volume.
pub fn is_volume_name(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (2..=MAX_NAME_BYTES).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(inner)
}

/// Whether Docker has chosen this name of a volume.
pub fn is_anonymous_name(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether the mount is a volume without a name.
pub fn is_anonymous(mount: &Mount) -> bool {
    mount.source.is_empty() && mount.volume.is_some()
}

/// Whether a task can write data through the mount that a later task of its service would find.
pub fn holds_data(mount: &Mount) -> bool {
    let is_memory =
        mount.volume.as_ref().and_then(|volume| volume.options.get("type")).is_some_and(|kind| kind == "tmpfs");
    !(mount.read_only || mount.source.is_empty() || is_memory || is_system_path(&mount.source) || is_of_one_task(mount))
}

/// Whether the mount has another source for each task.
pub fn is_of_one_task(mount: &Mount) -> bool {
    depends_on(mount, &[Placeholder::TaskId])
}

/// Whether the files at a path of a container may be lost with it.
pub fn is_scratch_path(target: &str) -> bool {
    SCRATCH_PATHS.iter().any(|scratch| Path::new(target).starts_with(scratch))
}

/// Whether each task of a service loses its data in a volume that the image declares at a path.
pub fn loses_image_volume(spec: &ServiceSpec, path: &str) -> bool {
    // A writable mount below the path is where the user keeps the data. One above it is covered by the new volume.
    let is_mounted = spec.mounts.iter().any(|mount| {
        let target = Path::new(&mount.target);
        target == Path::new(path) || (target.starts_with(path) && holds_data(mount))
    });
    let is_in_memory = spec.container.tmpfs_options.keys().any(|target| Path::new(target) == Path::new(path));
    keeps_data(spec) && !is_mounted && !is_in_memory
}

/// Whether what a task writes is meant for the next one.
pub const fn keeps_data(spec: &ServiceSpec) -> bool {
    spec.job.is_none() && !spec.placement.allow_empty_volumes
}

/// Returns the paths for which [`loses_image_volume`] holds, by the images of a task's node.
pub fn lost_image_volumes<'a>(spec: &'a ServiceSpec, images: &'a [super::ImageInfo]) -> impl Iterator<Item = &'a str> {
    let paths = images_of(spec, images).flat_map(|image| &image.volumes);
    paths.map(String::as_str).filter(move |path| loses_image_volume(spec, path))
}

/// Returns the entries of a node's list that describe the image of a spec.
pub fn images_of<'a>(
    spec: &ServiceSpec,
    images: &'a [super::ImageInfo],
) -> impl Iterator<Item = &'a super::ImageInfo> + use<'a> {
    let reference = super::image::listed_reference(&spec.image_reference());
    images.iter().filter(move |image| super::image::reference_of_tasks(&image.reference) == reference)
}

fn is_system_path(source: &str) -> bool {
    let path = Path::new(source);
    let is_socket = path.extension().is_some_and(|extension| extension == "sock" || extension == "socket");
    // Desktops mount removable disks below /run.
    let is_below_system = SYSTEM_PATHS.iter().any(|system| path.starts_with(system)) && !path.starts_with("/run/media");
    path.is_absolute() && (is_socket || is_below_system)
}

/// Returns the mounts whose data only one task may write at a time.
pub fn exclusive_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.mounts.iter().filter(|mount| holds_data(mount) && !mount.is_shared)
}

/// Whether a task and its successor could write the same data, although the spec does not declare that as shared.
pub fn has_exclusive_data(spec: &ServiceSpec) -> bool {
    exclusive_mounts(spec).next().is_some()
}

/// Returns exclusive data of a slot that its tasks could reach from several nodes.
pub fn roaming_slot_mount(spec: &ServiceSpec) -> Option<&Mount> {
    let is_on_server = |mount: &Mount| (mount.source.starts_with('/') || !is_local(mount)) && !is_of_one_node(mount);
    exclusive_mounts(spec).find(|mount| spec.mode != Mode::Global && is_of_one_slot(mount) && is_on_server(mount))
}

/// Returns an exclusive mount that tasks of different slots could write at the same time.
pub fn contended_mount(spec: &ServiceSpec) -> Option<&Mount> {
    let is_global = spec.mode == Mode::Global;
    let has_several = is_global || spec.concurrent_replicas() > 1 || spec.allows_overlap();
    let may_share_node = !is_global && spec.placement.max_per_node != 1;
    let is_on_server = |mount: &Mount| !is_local(mount) && !is_of_one_node(mount);
    exclusive_mounts(spec)
        .find(|mount| has_several && !is_of_one_slot(mount) && (may_share_node || is_on_server(mount)))
}

/// Returns the writable anonymous volumes of a service whose tasks are not meant to start empty.
pub fn anonymous_data(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let is_dispensable = spec.job.is_some() || spec.placement.allow_empty_volumes;
    spec.mounts
        .iter()
        .filter(move |mount| !is_dispensable && is_anonymous(mount) && !mount.read_only && is_local(mount))
}

/// Returns the writable paths whose data a task would not find on another node, unless they are on a server.
pub fn path_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let can_move = spec.mode != Mode::Global && !spec.placement.allow_empty_volumes;
    let is_data_path = |mount: &Mount| mount.source.starts_with('/') && holds_data(mount) && !is_of_one_node(mount);
    spec.mounts.iter().filter(move |mount| can_move && is_data_path(mount))
}

/// Whether the constraints of two services contradict each other, so that no node can run both.
pub fn are_placed_apart(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let excludes = |own: &Constraint, its: &Constraint| {
        let are_equalities = [own, its].iter().all(|it| it.comparison == Comparison::Equal);
        let is_same_value = own.value == its.value;
        let is_opposite = if is_same_value { own.equal != its.equal } else { own.equal && its.equal };
        are_equalities && own.label == its.label && is_opposite
    };
    one.placement.constraints.iter().any(|own| other.placement.constraints.iter().any(|its| excludes(own, its)))
}

/// Returns a path of the nodes through which two services of a stack exchange data, unless a mount says that all nodes have that data.
pub fn common_path<'a>(one: &'a ServiceSpec, other: &'a ServiceSpec) -> Option<&'a str> {
    let written_for = |writer: &'a ServiceSpec, reader: &'a ServiceSpec| {
        // Monitors mount the root.
        let overlaps = |own: &Mount, its: &Mount| {
            let [own, its] = [own, its].map(|mount| Path::new(&mount.source));
            its.starts_with(own) || (own.starts_with(its) && its.parent().is_some())
        };
        let mut reading = path_mounts(writer).flat_map(|own| reader.mounts.iter().map(move |its| (own, its)));
        // A primary and its standby have the same mount, and each has its own files.
        let is_own_copy = |own: &Mount, its: &Mount| own == its && are_placed_apart(writer, reader);
        let is_common =
            |own: &Mount, its: &Mount| !own.is_shared && !its.is_shared && overlaps(own, its) && !is_own_copy(own, its);
        reading.find(|(own, its)| is_common(own, its)).map(|(own, _)| &*own.source)
    };
    let are_peers = one.stack().is_some() && one.stack() == other.stack() && one.name != other.name;
    if !are_peers || [one, other].iter().any(|spec| spec.mode == Mode::Global) {
        return None;
    }
    written_for(one, other).or_else(|| written_for(other, one))
}

/// Whether no other slot of the service has the same source for this mount.
pub fn has_one_writer(mount: &Mount, spec: &ServiceSpec) -> bool {
    spec.replicas() <= 1 || is_of_one_slot(mount)
}

/// Returns the local volumes whose loss the spec does not accept.
pub fn lasting_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    local_mounts(spec).filter(|mount| !spec.placement.allow_empty_volumes && !depends_on(mount, &[Placeholder::NodeId]))
}

/// Whether a task may have data that it would leave behind on its node.
pub fn has_node_data(spec: &ServiceSpec) -> bool {
    local_mounts(spec)
        .chain(path_mounts(spec).filter(|mount| !mount.is_shared))
        .chain(anonymous_data(spec))
        .next()
        .is_some()
}

fn is_local(mount: &Mount) -> bool {
    mount.volume.as_ref().is_none_or(|volume| {
        let is_shared = volume.options.get("type").is_some_and(|kind| SHARED_FILE_SYSTEMS.contains(&kind.as_str()));
        matches!(volume.driver.as_str(), "" | "local") && !is_shared
    })
}

pub fn is_of_one_slot(mount: &Mount) -> bool {
    depends_on(mount, &[Placeholder::TaskSlot, Placeholder::TaskName])
}

/// Whether the mount has another source on each node.
pub fn is_of_one_node(mount: &Mount) -> bool {
    depends_on(mount, &[Placeholder::NodeId, Placeholder::NodeHostname])
}

/// Returns the mounts of local volumes that outlive a task.
pub fn local_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.mounts.iter().filter(|mount| {
        is_local(mount) && !mount.source.is_empty() && !mount.source.starts_with('/') && !is_of_one_task(mount)
    })
}

/// Returns the mounts that tie a task to a node.
pub fn binding_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let binds = spec.mode != Mode::Global && !spec.placement.allow_empty_volumes;
    local_mounts(spec).filter(move |mount| binds && !is_of_one_node(mount))
}

/// Whether slots have data of their own, here or on a server, so that one slot cannot stand in for another.
pub fn has_slot_volumes(spec: &ServiceSpec) -> bool {
    !spec.placement.allow_empty_volumes && spec.mounts.iter().any(is_of_one_slot)
}

fn depends_on(mount: &Mount, placeholders: &[Placeholder]) -> bool {
    template::placeholders(&mount.source).any(|found| placeholders.contains(&found))
}

/// Returns the name that a mount has for a task. `node` may be `None` for [`binding_mounts`].
pub fn name_of(mount: &Mount, spec: &ServiceSpec, task: &Task, node: Option<&Node>) -> String {
    let node = node.map_or((NodeId::from_bits(0), ""), |node| (node.id, &node.name));
    let values = template::Values { service: (task.service, &spec.name), node, task: task.id, slot: task.slot };
    template::expand(&mount.source, |placeholder| values.of(placeholder))
}

/// Returns how a user says that one directory may start empty. The option for that would untie the service from its other data.
pub fn way_to_start_empty(spec: &ServiceSpec) -> &'static str {
    if binding_mounts(spec).chain(path_mounts(spec)).next().is_some() {
        "mount one there that has {{.Task.ID}} in its name, and ends with its task"
    } else if spec.stack().is_some() {
        "confirm this with `allow_empty_volumes: true` under `x-goat` in its file"
    } else {
        "confirm this with --allow-empty-volumes"
    }
}

/// Returns the name that one of the [`binding_mounts`] has in a slot, which need not have a task.
pub fn name_in_slot(mount: &Mount, spec: &ServiceSpec, service: ServiceId, slot: u32) -> String {
    let node = (NodeId::from_bits(0), "");
    let values = template::Values { service: (service, &spec.name), node, task: TaskId::from_bits(0), slot };
    template::expand(&mount.source, |placeholder| values.of(placeholder))
}

/// Whether a mount has this name for some task of its service, with any number of replicas and on any node. In doubt it has.
pub fn may_be_named(mount: &Mount, spec: &ServiceSpec, name: &str) -> bool {
    may_be_named_on(mount, spec, name, None)
}

/// Like [`may_be_named`], on the node with this id and name if those are given.
pub fn may_be_named_on(mount: &Mount, spec: &ServiceSpec, name: &str, node: Option<(NodeId, &str)>) -> bool {
    let pattern = template::expand(&mount.source, |placeholder| match (placeholder, node) {
        (Placeholder::ServiceName, _) => spec.name.clone(),
        (Placeholder::TaskName, _) => format!("{}.*", spec.name),
        (Placeholder::NodeId, Some((id, _))) => id.to_string(),
        (Placeholder::NodeHostname, Some((_, name))) => name.into(),
        _ => "*".into(),
    });
    match pattern.split_once('*').zip(pattern.rsplit_once('*')) {
        Some(((prefix, _), (_, suffix))) => name.starts_with(prefix) && name.ends_with(suffix),
        None => pattern == name,
    }
}
