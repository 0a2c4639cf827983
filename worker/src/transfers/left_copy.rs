//! The copy in use that a restore or an import on another node leaves behind. Only its node knows the tasks that will stop, and the
//! rights that they need, so the target asks it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, PathBuf};
use std::time::Duration;

use goat_proto::v1::left_mount::Source;
use goat_proto::v1::{DirectoryRights, LeftCopy, LeftMount, LeftTask, TransferOrder, VolumeSelection};
use tonic::Status;

use super::job::{Error, Job, blocking};
use super::{host_names, image_volumes, source_client};
use crate::runtime::{ContainerMount, MountSource};

/// Time limit for the answer. A broken node is a reason for such a transfer, so that goes on without one.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn rights_of(dir: &Metadata) -> DirectoryRights {
    DirectoryRights { user: dir.uid(), group: dir.gid(), mode: dir.mode() & 0o7777 }
}

/// Fails if the stop of the copy's tasks would lose data. The result is empty if no other node has a copy, or none answers.
pub(super) async fn ask(job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<LeftCopy, Error> {
    if order.left_address.is_empty() {
        return Ok(LeftCopy::default());
    }
    let mut client = source_client::connect(job, &order.left_address)?;
    let selection = VolumeSelection { transfer_id: order.id.clone(), volume: name.into(), is_final: false };
    let call = async { client.describe(selection).await?.into_inner().message().await };
    let answer = tokio::time::timeout(TIMEOUT, call).await;
    let problem = match answer.unwrap_or_else(|_| Err(Status::unavailable("no answer in time"))) {
        Ok(Some(copy)) if !copy.refusal.is_empty() => return Err(Error::permanent(copy.refusal)),
        Ok(Some(copy)) => {
            if !copy.warning.is_empty() {
                job.warn(&copy.warning);
            }
            return Ok(copy);
        }
        Ok(None) => "no answer".to_owned(),
        Err(status) if status.code() == tonic::Code::Unimplemented => "its worker is too old".to_owned(),
        Err(status) => status.message().to_owned(),
    };
    job.warn(&format!(
        "check the service: the node that has {name} could not tell which owner, mounts and other files its tasks need ({problem:.200})"
    ));
    Ok(LeftCopy::default())
}

/// Answers [`ask`]. `job` only collects the warnings.
pub(super) async fn describe(job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<LeftCopy, Error> {
    let machine = job.machine;
    if let Some(refusal) = image_volumes::find_loss(machine, order, name).await? {
        return Ok(LeftCopy { refusal, ..LeftCopy::default() });
    }
    let (_, dir) = machine.volume(name).await?;
    let users = machine.volumes().users_of(name).await?;
    image_volumes::warn_of_bypass(job, name, &users).await;
    host_names::warn(job, name, &users).await;
    let mut all_mounts = Vec::new();
    for user in users.iter().filter(|user| user.task.is_some()) {
        all_mounts.push(machine.volumes().mounts_of(&user.container_id, name, &dir).await?);
    }
    let warning = job.progress().warning;
    // Other mounts may be on a server that hangs.
    blocking(move || {
        let task = |mounts: Vec<ContainerMount>| LeftTask { mounts: mounts.into_iter().map(to_wire).collect() };
        let tasks = all_mounts.into_iter().map(task).collect();
        Ok(LeftCopy { root: Some(rights_of(&dir.metadata()?)), tasks, warning, refusal: String::new() })
    })
    .await
}

fn to_wire(mount: ContainerMount) -> LeftMount {
    let source = match mount.source {
        MountSource::Own(part) => Source::OwnPart(part.display().to_string()),
        MountSource::OnNode(path) => Source::IsFile(path.is_file()),
        MountSource::OnOtherNode { is_file } => Source::IsFile(is_file),
        MountSource::Memory => Source::IsFile(false),
        MountSource::WorkingDirectory => Source::IsWorkingDirectory(true),
    };
    LeftMount { target: mount.target.display().to_string(), is_read_only: mount.is_read_only, source: Some(source) }
}

/// Leaves out a mount whose part would lead out of the volume.
pub(super) fn mounts_of(task: &LeftTask) -> Vec<ContainerMount> {
    let from_wire = |mount: &LeftMount| {
        let source = match mount.source.as_ref()? {
            Source::OwnPart(part) => {
                let part = PathBuf::from(part);
                part.components().all(|it| matches!(it, Component::Normal(_))).then_some(MountSource::Own(part))?
            }
            Source::IsFile(is_file) => MountSource::OnOtherNode { is_file: *is_file },
            Source::IsWorkingDirectory(_) => MountSource::WorkingDirectory,
        };
        Some(ContainerMount { target: mount.target.clone().into(), source, is_read_only: mount.is_read_only })
    };
    task.mounts.iter().filter_map(from_wire).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_node_cannot_name_a_part_outside_of_the_volume() {
        for (part, is_kept) in [("", true), ("media/films", true), ("../other", false), ("/etc", false)] {
            let mount =
                LeftMount { target: "/data".into(), is_read_only: true, source: Some(Source::OwnPart(part.into())) };
            assert_eq!(mounts_of(&LeftTask { mounts: vec![mount] }).len(), usize::from(is_kept), "{part}");
        }
    }
}
