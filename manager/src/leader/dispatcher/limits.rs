//! Limits for messages from workers. A message over a limit ends the session with an error that names the field, the
//! value, the limit and the remedy, which the worker logs. Nothing over a limit reaches the log.
//!
//! Limits the requests that one worker can have open at a manager.

use goat_core::codec::LIVES_FORMAT;
use goat_core::model::pushed_image::MAX_HELD_IMAGES;
use goat_core::model::validate::node;
use goat_core::model::volume::{self, FoundVolume};
use goat_core::model::{ClusterId, Inventory, MAX_NODE_TASKS, Version};
use goat_proto::v1::{self, worker_message};
use goat_tls::{Caller, Role};
use prost::Message as _;
use tonic::{Extensions, Status};

use super::{logs, orphans};
use crate::rpc::invalid_argument;
use crate::rpc::quota::{Exceeded, Permit, Quota};

/// Tasks in a worker's hello: the running ones, and for each of them more ended ones than managers keep.
pub const MAX_HELLO_TASKS: usize = MAX_NODE_TASKS as usize * 8;
/// Reports in one batch. Workers of this version send at most 500.
pub const MAX_REPORTS: usize = 1_000;
/// Bytes of one batch of reports.
pub const MAX_REPORTS_BYTES: usize = 4 << 20;
/// The trust digest in a heartbeat.
pub const MAX_STANCE_BYTES: usize = 512;
/// The problem of a proxy in a heartbeat.
pub const MAX_PROXY_PROBLEM_BYTES: usize = 1_024;
/// The digest and the error in an answer about an image.
pub const MAX_IMAGE_ANSWER_BYTES: usize = 2_048;
/// Transfers in one report: those in progress, and as many that have just ended.
pub const MAX_TRANSFER_REPORTS: usize = 2 * goat_core::model::transfer::MAX_ACTIVE_TRANSFERS;
/// Coarse limit for ids and names; [`goat_core`] checks their exact forms.
pub const MAX_NAME_BYTES: usize = 128;

/// Sessions of one worker whose hello is awaited or being checked. The manager keeps each of these hellos in memory.
const MAX_UNREGISTERED: usize = 2;

fn too_many(field: &str, what: &str, value: usize, limit: usize) -> Status {
    Status::resource_exhausted(format!("{field}: {value} {what} are over the limit of {limit} for one worker"))
}

fn at_most(field: &str, what: &str, value: usize, limit: usize) -> Result<(), Status> {
    if value <= limit { Ok(()) } else { Err(too_many(field, what, value, limit)) }
}

/// Checks a worker's first message before it is parsed.
pub(super) fn check_hello(hello: &v1::Hello) -> Result<(), Status> {
    at_most("tasks", "tasks", hello.tasks.len(), MAX_HELLO_TASKS)?;
    at_most("origins", "origins", hello.origins.len(), MAX_HELLO_TASKS)?;
    at_most("stopping", "tasks", hello.stopping.len(), MAX_HELLO_TASKS)?;
    at_most("unverified", "tasks", hello.unverified.len(), MAX_HELLO_TASKS)?;
    at_most("node_id", "bytes", hello.node_id.len(), MAX_NAME_BYTES)?;
    at_most("cluster_id", "bytes", hello.cluster_id.len(), MAX_NAME_BYTES)?;
    at_most("name", "bytes", hello.name.len(), MAX_NAME_BYTES)?;
    at_most("source_ip", "bytes", hello.source_ip.len(), MAX_NAME_BYTES)?;
    at_most("instance_id", "bytes", hello.instance_id.len(), MAX_NAME_BYTES)?;
    node::validate_address("address", &hello.address).map_err(invalid_argument)?;
    let labels = hello.labels.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    at_most("labels", "labels", hello.labels.len(), node::MAX_LABELS)?;
    node::validate_labels(&labels).map_err(invalid_argument)
}

/// Checks a later message before it is parsed. [`inventory`] checks inventories.
pub(super) fn check_message(message: &worker_message::Message) -> Result<(), Status> {
    match message {
        worker_message::Message::Heartbeat(heartbeat) => {
            at_most("stance", "bytes", heartbeat.stance.len(), MAX_STANCE_BYTES)?;
            let problem_bytes = heartbeat.proxy.as_ref().map_or(0, |status| status.problem.len());
            at_most("proxy.problem", "bytes", problem_bytes, MAX_PROXY_PROBLEM_BYTES)
        }
        worker_message::Message::Reports(batch) => {
            at_most("reports", "reports", batch.reports.len(), MAX_REPORTS)?;
            at_most("reports", "bytes", batch.encoded_len(), MAX_REPORTS_BYTES)
        }
        worker_message::Message::Image(answer) => {
            at_most("digest", "bytes", answer.digest.len(), MAX_IMAGE_ANSWER_BYTES)?;
            at_most("error", "bytes", answer.error.len(), MAX_IMAGE_ANSWER_BYTES)
        }
        worker_message::Message::HeldImages(report) => {
            at_most("digests", "images", report.digests.len(), MAX_HELD_IMAGES)?;
            report.digests.iter().try_for_each(|digest| at_most("digests", "bytes", digest.len(), MAX_NAME_BYTES))
        }
        worker_message::Message::Transfers(wire) => {
            at_most("reports", "transfers", wire.reports.len(), MAX_TRANSFER_REPORTS)
        }
        worker_message::Message::Hello(_)
        | worker_message::Message::Inventory(_)
        | worker_message::Message::Volumes(_)
        | worker_message::Message::Ping(_)
        | worker_message::Message::DiskFreeBytes(_) => Ok(()),
    }
}

/// Parses an inventory. Older workers may report many images, of which the largest are kept.
pub(super) fn inventory(wire: v1::Inventory) -> Result<Inventory, Status> {
    at_most("inventory.drivers", "drivers", wire.drivers.len(), node::MAX_DRIVERS)?;
    let mut inventory = Inventory::from(wire);
    inventory.images = node::largest_images(inventory.images);
    node::validate_inventory(&inventory).map_err(invalid_argument)?;
    Ok(inventory)
}

/// Leaves out what the format in use cannot hold.
pub(super) fn in_format(mut inventory: Inventory, format: u8) -> Inventory {
    if format < LIVES_FORMAT {
        inventory.images.iter_mut().for_each(|image| image.volumes.clear());
    }
    inventory
}

/// Parses a report of volumes. Labels of another cluster count as none.
pub(super) fn volumes(wire: v1::VolumeReport, cluster: ClusterId) -> Result<Vec<FoundVolume>, Status> {
    at_most("volumes", "volumes and paths", wire.volumes.len(), 2 * volume::MAX_REPORTED)?;
    let cluster = cluster.to_string();
    let parse = |found: v1::FoundVolume| {
        let is_path = volume::split_path_record(&found.name).is_some();
        let most = if is_path { volume::MAX_PATH_RECORD_BYTES } else { volume::MAX_NAME_BYTES };
        at_most("volumes.name", "bytes", found.name.len(), most)?;
        at_most("volumes.cluster_id", "bytes", found.cluster_id.len(), MAX_NAME_BYTES)?;
        at_most("volumes.node_id", "bytes", found.node_id.len(), MAX_NAME_BYTES)?;
        at_most("volumes.restored_by", "bytes", found.restored_by.len(), MAX_NAME_BYTES)?;
        at_most("volumes.life", "bytes", found.life.len(), MAX_NAME_BYTES)?;
        at_most("volumes.last_use_cluster_id", "bytes", found.last_use_cluster_id.len(), MAX_NAME_BYTES)?;
        if !is_path && !volume::is_volume_name(&found.name) {
            return Err(Status::invalid_argument(format!(
                "volumes.name: {:?} is not the name of a volume",
                found.name
            )));
        }
        let creator = found.node_id.parse().ok().filter(|_| found.cluster_id == cluster);
        let life = found.life.parse().ok();
        let last_use = Version(if found.last_use_cluster_id == cluster { found.last_use } else { 0 });
        Ok(FoundVolume {
            name: found.name,
            creator,
            is_empty: found.is_empty,
            life,
            last_use,
            is_marked: found.is_marked,
            restored_by: found.restored_by.parse().ok(),
        })
    };
    wire.volumes.into_iter().map(parse).collect()
}

/// Counted per worker certificate. Relayed streams are counted by the manager that the worker is connected to.
#[derive(Debug, Clone)]
pub(super) struct WorkerQuotas {
    pub unregistered: Quota,
    pub log_streams: Quota,
    pub orphan_requests: Quota,
}

impl Default for WorkerQuotas {
    fn default() -> Self {
        Self {
            unregistered: Quota::new(usize::MAX, MAX_UNREGISTERED),
            log_streams: Quota::new(usize::MAX, logs::MAX_STREAMS_PER_NODE),
            orphan_requests: Quota::new(usize::MAX, orphans::MAX_REQUESTS_PER_NODE),
        }
    }
}

/// Reserves one more request for the worker that owns the connection. `caller`: the request's
/// extensions. Managers and plaintext callers are not counted.
pub(super) fn permit(quota: &Quota, caller: &Extensions, what: &str) -> Result<Option<Permit>, Status> {
    let subject = caller.get::<Caller>().and_then(|caller| caller.subject.clone());
    let Some(subject) = subject.filter(|subject| subject.role == Role::Worker) else { return Ok(None) };
    quota.take(&subject.id).map(Some).map_err(|exceeded| {
        let (Exceeded::Each(limit) | Exceeded::Total(limit)) = exceeded;
        Status::unavailable(format!("{limit} {what} are open, which is the limit for one worker"))
    })
}
