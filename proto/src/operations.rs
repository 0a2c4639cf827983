//! The requests of `operations.proto` as one type, each with its rule.

use bytes::Bytes;
use goat_core::model::audit::AuditRecord;
use prost::Message;

use crate::rules::{self, Rule};
use crate::v1;

/// Follows the archive of an import. Neither the end of a stream nor that of a tar archive shows that its sender has read all files.
pub const END_OF_IMPORT: &[u8; 16] = b"end of the files";

macro_rules! operations {
    ($($service:ident::$method:ident($request:ident),)+) => {
        /// Work that a worker does for a client. The data of an upload travels next to it.
        #[derive(Debug, Clone, PartialEq)]
        pub enum WorkerOperation {
            $($method(v1::$request),)+
        }

        $(impl From<v1::$request> for WorkerOperation {
            fn from(request: v1::$request) -> Self {
                Self::$method(request)
            }
        })+

        impl WorkerOperation {
            pub const fn rule(&self) -> &'static Rule {
                match self {
                    $(Self::$method(_) => &rules::$service::$method,)+
                }
            }

            /// Returns the entry in the audit log.
            pub fn describe(&self) -> AuditRecord {
                match self {
                    $(Self::$method(request) => self.rule().describe(&request.encode_to_vec()),)+
                }
            }
        }
    };
}

operations! {
    TaskOperations::GetUsage(GetUsageRequest),
    TaskOperations::ListProcesses(ListProcessesRequest),
    TaskOperations::CopyFrom(CopyFromRequest),
    TaskOperations::CopyTo(CopyToRequest),
    TaskOperations::Trace(TraceRequest),
    TaskOperations::CheckLogServer(CheckLogServerRequest),
    NodeOperations::TraceIngress(TraceIngressRequest),
    NodeOperations::GetNetworkState(GetNetworkStateRequest),
    NodeOperations::RemoveVolume(RemoveVolumeRequest),
    NodeOperations::FindVolumes(FindVolumesRequest),
    NodeOperations::ListBackups(ListBackupsRequest),
    NodeOperations::MeasureVolumes(MeasureVolumesRequest),
    NodeOperations::ExportVolume(ExportVolumeRequest),
    NodeOperations::UploadVolume(UploadVolumeRequest),
    NodeOperations::OfferImage(OfferImageRequest),
    NodeOperations::UploadChunks(UploadChunksRequest),
}

/// The message of an operation whose request is a stream.
pub trait Upload: Into<WorkerOperation> + Clone + Default + Send + 'static {
    /// Returns the field with the next part of the data.
    fn data_mut(&mut self) -> &mut Bytes;

    /// Returns a message after the first one.
    fn with_data(data: Bytes) -> Self {
        let mut message = Self::default();
        *message.data_mut() = data;
        message
    }

    /// Removes the data from the message, and returns it as a worker reads it.
    fn take_input(&mut self) -> Bytes {
        std::mem::take(self.data_mut())
    }
}

impl Upload for v1::CopyToRequest {
    fn data_mut(&mut self) -> &mut Bytes {
        &mut self.data
    }
}

impl Upload for v1::UploadVolumeRequest {
    fn data_mut(&mut self) -> &mut Bytes {
        &mut self.data
    }
}

impl Upload for v1::OfferImageRequest {
    fn data_mut(&mut self) -> &mut Bytes {
        &mut self.manifest
    }
}

impl Upload for v1::UploadChunksRequest {
    fn data_mut(&mut self) -> &mut Bytes {
        &mut self.chunk
    }

    /// A worker reads each chunk after its length (4 bytes, big-endian).
    fn take_input(&mut self) -> Bytes {
        let chunk = std::mem::take(&mut self.chunk);
        if chunk.is_empty() {
            return chunk;
        }
        [&(chunk.len() as u32).to_be_bytes()[..], &chunk[..]].concat().into()
    }
}
