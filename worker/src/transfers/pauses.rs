//! The containers that backups have paused. A file in the data directory lists them first, so that the next agent ends the pauses.

use std::path::PathBuf;

use goat_core::model::{TaskId, TransferId};
use serde::{Deserialize, Serialize};

use super::job::{Error, Job, Machine};
use crate::persistence::durable;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Pause {
    transfer: TransferId,
    task: TaskId,
    container_id: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct File {
    pauses: Vec<Pause>,
}

fn path(machine: &Machine) -> PathBuf {
    machine.identity.root().join("pauses.json")
}

fn change(machine: &Machine, change: impl FnOnce(&mut Vec<Pause>)) -> Result<(), Error> {
    let mut pauses = read(machine);
    change(&mut pauses);
    // No container stays paused when its machine restarts.
    durable::write_unsynced(&path(machine), &File { pauses }).map_err(|error| Error::permanent(error.to_string()))
}

fn read(machine: &Machine) -> Vec<Pause> {
    durable::read::<File>(&path(machine)).ok().flatten().unwrap_or_default().pauses
}

/// Pauses the tasks that can write a volume.
pub(super) async fn begin(job: &Job<'_>, name: &str) -> Result<(), Error> {
    for user in job.machine.volumes().users_of(name).await?.into_iter().filter(|user| user.can_write) {
        let Some(task) = user.task else { continue };
        let pause = Pause { transfer: job.id, task, container_id: user.container_id.clone() };
        change(job.machine, |pauses| pauses.push(pause))?;
        job.machine.volumes().set_paused(task, &user.container_id, true).await?;
    }
    Ok(())
}

/// Ends the pauses of some transfers. Neither a full disk nor the error of one container keeps another one paused.
pub(super) async fn end(machine: &Machine, is_over: impl Fn(TransferId) -> bool) -> Result<(), Error> {
    let mut ended = Vec::new();
    let mut result = Ok(());
    for pause in read(machine).into_iter().filter(|pause| is_over(pause.transfer)) {
        match machine.volumes().set_paused(pause.task, &pause.container_id, false).await {
            Ok(()) => ended.push(pause),
            Err(error) => result = Err(error.into()),
        }
    }
    if !ended.is_empty() {
        change(machine, |pauses| pauses.retain(|pause| !ended.contains(pause)))?;
    }
    result
}
