//! Finds the data that the tasks of a transfer would lose with their containers. Any of their volumes can show it, not only the one that is copied.

use std::collections::{BTreeMap, BTreeSet};

use goat_proto::v1::TransferOrder;

use super::job::{Error, Job, Machine};
use super::{entrypoint, host_names, image_volumes, inner_mounts, omissions, redis_server, unsaved_keys};
use crate::runtime::VolumeUser;

/// Fails if the stop for a move or a backup would lose data. Records the dumps of Redis that the stop should replace.
pub(super) async fn check(machine: &Machine, order: &TransferOrder, name: &str) -> Result<(), Error> {
    let own = (name.to_owned(), machine.volumes().users_of(name).await?);
    let mut dumps = Vec::new();
    for (volume, users) in [own].into_iter().chain(other_volumes(machine, order, name).await?) {
        let checked = async {
            image_volumes::check_is_not_bypassed(machine, &volume, &users).await?;
            check_survives_container(machine, &volume, &users).await
        };
        checked.await.map_err(|error| with_reason(error, name, &volume))?;
        dumps.extend(unsaved_keys::dumps_in(machine, &volume, &users).await?);
    }
    machine.redis_dumps.set(name, dumps);
    Ok(())
}

/// The same for a restore or an import. It only warns of the volume that it replaces, and of empty ones, which may be restored next.
pub(super) async fn check_before_replacement(job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<(), Error> {
    let mut dumps = Vec::new();
    for (volume, users) in other_volumes(job.machine, order, name).await? {
        let checked = check_survives_container(job.machine, &volume, &users).await;
        checked.map_err(|error| with_reason(error, name, &volume))?;
        image_volumes::warn_of_bypass(job, &volume, &users).await;
        dumps.extend(unsaved_keys::dumps_in(job.machine, &volume, &users).await?);
    }
    job.machine.redis_dumps.set(name, dumps);
    let users = job.machine.volumes().users_of(name).await?;
    image_volumes::warn_of_bypass(job, name, &users).await;
    host_names::warn(job, name, &users).await;
    Ok(())
}

/// Fails if the data of a volume depends on the name, the files or the memory of a present container, or the next one could not mount it.
async fn check_survives_container(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    entrypoint::check_is_initialized(users).await?;
    host_names::check(machine, name, users).await?;
    redis_server::check_can_save(machine, name, users).await?;
    inner_mounts::check_are_present(machine, name, users).await?;
    omissions::check_links(machine, name, users).await
}

fn with_reason(error: Error, copied: &str, examined: &str) -> Error {
    if copied == examined {
        return error;
    }
    Error { text: format!("a task that has {examined} would stop for {copied}: {}", error.text), ..error }
}

/// Returns the named volumes of those tasks that are no part of the transfer, each with its users that stop.
async fn other_volumes(
    machine: &Machine,
    order: &TransferOrder,
    name: &str,
) -> Result<BTreeMap<String, Vec<VolumeUser>>, Error> {
    let stopped = machine.stopped_containers(order, name).await?;
    let named = stopped.iter().flat_map(|user| user.volumes.values()).filter(|volume| !volume.is_anonymous);
    let mounted = BTreeSet::from_iter(named.map(|volume| &volume.name));
    let mut found = BTreeMap::new();
    for other in mounted.into_iter().filter(|it| *it != name && !order.volumes.contains(it)) {
        // A volume that is mounted from a device has no directory to search.
        if machine.volumes().find_volume(other).await?.is_some_and(|volume| volume.dir.is_some()) {
            let mut users = machine.volumes().users_of(other).await?;
            users.retain(|user| stopped.iter().any(|it| it.container_id == user.container_id));
            found.insert(other.clone(), users);
        }
    }
    Ok(found)
}
