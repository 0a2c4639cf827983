//! Warns of the volumes that start empty, although a user may expect data: they have backups, or a transfer was to bring it.

use std::collections::BTreeSet;

use goat_core::model::volume::{
    is_of_one_node, is_of_one_slot, lasting_mounts, local_mounts, may_be_named, may_be_named_on, name_in_slot,
};
use goat_core::model::{Mount, ServiceId, ServiceSpec};

use super::data::Found;
use crate::client::Client;
use crate::cmd::changed_mounts::{KnownData, has_service_id};
use crate::cmd::volume::transfer;
use crate::exit::{Failure, print_stderr};

/// The ids of the transfers for whose new volumes the tasks of a plan wait.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Vec<String>);

/// Warns of the `saved` volumes that changed services would create empty. `found` are on a node, without a record.
pub(super) async fn warn(
    client: &Client,
    specs: &[&ServiceSpec],
    found: &[Found],
    saved: &[String],
) -> Result<Arrivals, Failure> {
    warn_of_other_nodes(client, specs).await?;
    let all_names = BTreeSet::from_iter(specs.iter().flat_map(|spec| volume_names(spec)));
    let mut names = Vec::from_iter(&all_names);
    names.retain(|name| found.iter().all(|it| it.name != **name));
    if names.is_empty() {
        return Ok(Arrivals::default());
    }
    // A transfer that ends between the two lists has recorded its volume.
    let transfers = match transfer::list(client).await {
        Err(failure) if failure.is_unsupported() => return Ok(Arrivals::default()),
        transfers => transfers?,
    };
    let volumes = client.list_volumes().await?;
    let mut arrivals = Vec::new();
    for name in names.into_iter().filter(|name| volumes.iter().all(|it| it.name != **name)) {
        if let Some(arrival) = transfers.iter().find(|it| transfer::is_placing(it) && it.volumes.contains(name)) {
            arrivals.push(arrival.id.clone());
        } else if saved.contains(name) {
            print_stderr(&format!(
                "warning: the volume {name} starts empty, although it has backups; to bring its data back, run `goatctl volume restore {name}`, which needs --force"
            ));
        }
    }
    Ok(Arrivals(arrivals))
}

/// Returns the names of the volumes of all replicas, as far as they depend on neither a node nor the service's id.
fn volume_names(spec: &ServiceSpec) -> Vec<String> {
    let mut names = Vec::new();
    for mount in local_mounts(spec).filter(|mount| !is_of_one_node(mount) && !has_service_id(mount)) {
        let slots = if is_of_one_slot(mount) { spec.replicas() } else { 1 };
        names.extend((1..=slots).map(|slot| name_in_slot(mount, spec, ServiceId::from_bits(0), slot)));
    }
    names
}

/// Warns of the volumes that no service mounts yet, and that a mount with the node in its name would have on another node only.
async fn warn_of_other_nodes(client: &Client, specs: &[&ServiceSpec]) -> Result<(), Failure> {
    let mounts = specs.iter().flat_map(|spec| lasting_mounts(spec).map(move |mount| (*spec, mount)));
    let mounts = Vec::from_iter(mounts.filter(|(_, mount)| is_of_one_node(mount)));
    if mounts.is_empty() {
        return Ok(());
    }
    for copy in KnownData::list(client).await?.iter().filter(|copy| copy.services.is_empty()) {
        let its_node = copy.node_id.parse().ok().map(|id| (id, copy.node.as_str()));
        let is_missed = |(spec, mount): &&(&ServiceSpec, &Mount)| {
            may_be_named(mount, spec, &copy.name) && !may_be_named_on(mount, spec, &copy.name, its_node)
        };
        if let Some((spec, mount)) = mounts.iter().find(is_missed) {
            let (name, node) = (&copy.name, &copy.node);
            print_stderr(&format!(
                "warning: the volume {name} is on {node}, where {} of {} has another name, so no task gets its data; restore it with \
                 --to and --as under the name that it has on that node",
                mount.source, spec.name
            ));
        }
    }
    Ok(())
}

impl Arrivals {
    /// Names the transfers that have failed during the rollout. The tasks have not waited for another one.
    pub(super) async fn warn_of_failed(&self, client: &Client) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Ok(());
        }
        for failed in transfer::list(client).await?.iter().filter(|it| it.phase == "failed" && self.0.contains(&it.id))
        {
            print_stderr(&format!(
                "warning: the volume {} starts empty, since its {} has failed: {}; repeat that with --force",
                failed.volumes.join(", "),
                failed.kind,
                failed.error
            ));
        }
        Ok(())
    }
}
