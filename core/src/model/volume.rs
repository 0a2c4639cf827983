//! Local volumes: named volumes whose data is on one node. A task that mounts one runs on that node.
//!
//! | mount | ties its task to a node |
//! | --- | --- |
//! | named volume of the driver `local` | yes |
//! | the same with the node or the task's id in its name, or in a global service | no: no other node could have it |
//! | volume of another driver, or on a network file system or in memory | no |
//! | path, tmpfs, anonymous volume | no |

use serde::{Deserialize, Serialize};

use super::id::{NodeId, TaskId};
use super::node::Node;
use super::spec::{Mode, Mount, ServiceSpec};
use super::task::Task;
use super::template::{self, Placeholder};

pub const MAX_NAME_BYTES: usize = 255;
/// Maximum number of local volumes that one service mounts. Each one is a row when a task is assigned.
pub const MAX_PER_SERVICE: usize = 32;
/// The values of [`Mount::propagation`].
pub const PROPAGATIONS: [&str; 6] = ["rprivate", "private", "rshared", "shared", "rslave", "slave"];
/// Values of the local driver's option `type` that keep no data on the node.
const SHARED_FILE_SYSTEMS: [&str; 7] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "tmpfs"];

/// A volume on a node. The row outlives its service and its node, until a user removes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub name: String,
    pub node: NodeId,
    /// The node's name at the volume's creation.
    pub node_name: String,
    pub created_at_ms: u64,
    /// The first task, as long as it is the only one. If it ends without a container, the volume was never created.
    pub claimed_by: Option<TaskId>,
}

impl Volume {
    pub fn key(&self) -> (String, NodeId) {
        (self.name.clone(), self.node)
    }
}

/// Whether the mount is a volume without a name.
pub fn is_anonymous(mount: &Mount) -> bool {
    mount.source.is_empty() && mount.volume.is_some()
}

/// Returns the mounts of local volumes that outlive a task.
pub fn local_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.mounts.iter().filter(|mount| {
        let is_local = mount.volume.as_ref().is_none_or(|volume| {
            let is_shared = volume.options.get("type").is_some_and(|kind| SHARED_FILE_SYSTEMS.contains(&kind.as_str()));
            matches!(volume.driver.as_str(), "" | "local") && !is_shared
        });
        is_local
            && !mount.source.is_empty()
            && !mount.source.starts_with('/')
            && !depends_on(mount, &[Placeholder::TaskId])
    })
}

/// Returns the mounts that tie a task to a node.
pub fn binding_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let binds = spec.mode != Mode::Global && !spec.placement.allow_empty_volumes;
    local_mounts(spec)
        .filter(move |mount| binds && !depends_on(mount, &[Placeholder::NodeId, Placeholder::NodeHostname]))
}

/// Whether slots have data of their own, here or on a server, so that one slot cannot stand in for another.
pub fn has_slot_volumes(spec: &ServiceSpec) -> bool {
    !spec.placement.allow_empty_volumes
        && spec.mounts.iter().any(|mount| depends_on(mount, &[Placeholder::TaskSlot, Placeholder::TaskName]))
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

/// Whether a mount has this name for some task of its service, with any number of replicas and on any node. In doubt it has.
pub fn may_be_named(mount: &Mount, spec: &ServiceSpec, name: &str) -> bool {
    let pattern = template::expand(&mount.source, |placeholder| match placeholder {
        Placeholder::ServiceName => spec.name.clone(),
        Placeholder::TaskName => format!("{}.*", spec.name),
        _ => "*".into(),
    });
    match pattern.split_once('*').zip(pattern.rsplit_once('*')) {
        Some(((prefix, _), (_, suffix))) => name.starts_with(prefix) && name.ends_with(suffix),
        None => pattern == name,
    }
}
