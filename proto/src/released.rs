//! The adapter between the typed operations and their released form, `Exec/RunCommand`.
//!
//! ```text
//! goatctl ── typed ───────────────────────► manager ── ExecStart ──► leader ── ExecStart ──► worker
//!         └─ released, if it is unknown ──► older manager
//! ```
//! Managers and workers use the released form among themselves, since each of them may be the older one.

mod answers;
mod exchange;

use tonic::Status;

use crate::operations::WorkerOperation;
use crate::v1::{self, ExecStart, Operation};

pub use answers::{Answer, Answers, collect};
pub use exchange::{InputSender, MAX_INPUT_BYTES, Output, input_channel};

/// Returns the operation that a start stands for; `None` if it starts a command.
pub fn operation_of(start: &ExecStart) -> Result<Option<WorkerOperation>, Status> {
    let unknown = |_| Status::unimplemented(format!("operation: {} is unknown to this version", start.operation));
    let reference = start.task.clone();
    let target = start.target.clone();
    Ok(Some(match Operation::try_from(start.operation).map_err(unknown)? {
        Operation::Command => return Ok(None),
        Operation::Usage => v1::GetUsageRequest { task: reference }.into(),
        Operation::ListProcesses => v1::ListProcessesRequest { task: reference, ps_arguments: target }.into(),
        Operation::CopyFrom => v1::CopyFromRequest { task: reference, path: target }.into(),
        Operation::CopyTo => v1::CopyToRequest { task: reference, directory: target, ..Default::default() }.into(),
        Operation::Trace => v1::TraceRequest { task: reference, destination: target }.into(),
        Operation::CheckLogServer => v1::CheckLogServerRequest { task: reference }.into(),
        Operation::TraceIngress => v1::TraceIngressRequest { node: reference, port: target }.into(),
        Operation::NetworkState => v1::GetNetworkStateRequest { node: reference }.into(),
        Operation::RemoveVolume => v1::RemoveVolumeRequest { node_id: reference, volume: target }.into(),
        Operation::FindVolumes => v1::FindVolumesRequest { node: reference, volumes: start.command.clone() }.into(),
        Operation::ListBackups => {
            v1::ListBackupsRequest { node: reference, volume: target, store: store_of(&start.command) }.into()
        }
        Operation::MeasureVolumes => {
            v1::MeasureVolumesRequest { node: reference, volumes: start.command.clone() }.into()
        }
        Operation::ExportVolume => v1::ExportVolumeRequest { node: reference, volume: target }.into(),
        Operation::UploadVolume => {
            v1::UploadVolumeRequest { node: reference, transfer_id: target, ..Default::default() }.into()
        }
        Operation::OfferImage => v1::OfferImageRequest { node: reference, ..Default::default() }.into(),
        Operation::UploadChunks => v1::UploadChunksRequest { node: reference, ..Default::default() }.into(),
    }))
}

/// A worker gets no store, but restic's variables in `env`.
fn store_of(command: &[String]) -> Option<v1::BackupStore> {
    let [repository, password_secret, credentials_secret]: [String; 3] = command.to_vec().try_into().ok()?;
    Some(v1::BackupStore { repository, password_secret, credentials_secret })
}

impl From<WorkerOperation> for ExecStart {
    fn from(operation: WorkerOperation) -> Self {
        let start = |operation: Operation, task: String, target: String| Self {
            operation: operation.into(),
            task,
            target,
            ..Self::default()
        };
        match operation {
            WorkerOperation::GetUsage(it) => start(Operation::Usage, it.task, String::new()),
            WorkerOperation::ListProcesses(it) => start(Operation::ListProcesses, it.task, it.ps_arguments),
            WorkerOperation::CopyFrom(it) => start(Operation::CopyFrom, it.task, it.path),
            WorkerOperation::CopyTo(it) => start(Operation::CopyTo, it.task, it.directory),
            WorkerOperation::Trace(it) => start(Operation::Trace, it.task, it.destination),
            WorkerOperation::CheckLogServer(it) => start(Operation::CheckLogServer, it.task, String::new()),
            WorkerOperation::TraceIngress(it) => start(Operation::TraceIngress, it.node, it.port),
            WorkerOperation::GetNetworkState(it) => start(Operation::NetworkState, it.node, String::new()),
            WorkerOperation::RemoveVolume(it) => start(Operation::RemoveVolume, it.node_id, it.volume),
            WorkerOperation::FindVolumes(it) => {
                Self { command: it.volumes, ..start(Operation::FindVolumes, it.node, String::new()) }
            }
            WorkerOperation::ListBackups(it) => {
                let fields =
                    |store: v1::BackupStore| vec![store.repository, store.password_secret, store.credentials_secret];
                let command = it.store.map(fields).unwrap_or_default();
                Self { command, ..start(Operation::ListBackups, it.node, it.volume) }
            }
            WorkerOperation::MeasureVolumes(it) => {
                Self { command: it.volumes, ..start(Operation::MeasureVolumes, it.node, String::new()) }
            }
            WorkerOperation::ExportVolume(it) => start(Operation::ExportVolume, it.node, it.volume),
            WorkerOperation::UploadVolume(it) => start(Operation::UploadVolume, it.node, it.transfer_id),
            WorkerOperation::OfferImage(it) => start(Operation::OfferImage, it.node, String::new()),
            WorkerOperation::UploadChunks(it) => start(Operation::UploadChunks, it.node, String::new()),
        }
    }
}
