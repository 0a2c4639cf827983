//! The gRPC services for the work that workers do for clients. Each call takes the way of a command (see [`super::exec`]), which also
//! checks and records it.

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use goat_proto::operations::{Upload, WorkerOperation};
use goat_proto::released::{Answer, Answers, input_channel};
use goat_proto::v1::node_operations_server::NodeOperations;
use goat_proto::v1::task_operations_server::TaskOperations;
use goat_proto::v1::{self, ExecStart};
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::exec::{Exec, first_message};
use super::{Reply, author};
use crate::rpc::quota::Permit;

/// Both services.
#[derive(Debug, Clone)]
pub struct Operations(pub Exec);

impl Operations {
    async fn ask<R: Into<WorkerOperation>, T: Answer>(&self, request: Request<R>) -> Reply<Answers<T>> {
        let permit = self.0.reserve()?;
        let client = author(&request);
        self.run(permit, client, request.into_inner().into(), stream::empty()).await
    }

    async fn upload<R: Upload, T: Answer>(&self, request: Request<Streaming<R>>) -> Reply<Answers<T>> {
        let permit = self.0.reserve()?;
        let client = author(&request);
        let mut rest = request.into_inner();
        let mut first = first_message(&mut rest).await?;
        let input = stream::iter([Ok(first.take_input())]).chain(rest.map_ok(|mut next: R| next.take_input()));
        self.run(permit, client, first.into(), input.boxed()).await
    }

    async fn run<T: Answer>(
        &self,
        permit: Permit,
        client: String,
        operation: WorkerOperation,
        input: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
    ) -> Reply<Answers<T>> {
        let (sender, inputs) = input_channel();
        let outputs = self.0.open(permit, client, ExecStart::from(operation), inputs.map(Ok)).await?;
        Ok(Response::new(T::read(sender.exchange(input, outputs))))
    }
}

/// Implements a service. Each row has a method, the type of its response, its messages, and the function that serves it.
macro_rules! serve {
    ($service:ident { $($method:ident, $response:ident: $request:ty => $reply:ty = $function:ident;)+ }) => {
        #[async_trait]
        impl $service for Operations {$(
            type $response = Answers<$reply>;

            async fn $method(&self, request: Request<$request>) -> Reply<Answers<$reply>> {
                self.$function(request).await
            }
        )+}
    };
}

serve!(TaskOperations {
    get_usage, GetUsageStream: v1::GetUsageRequest => v1::TaskUsage = ask;
    list_processes, ListProcessesStream: v1::ListProcessesRequest => v1::ProcessList = ask;
    copy_from, CopyFromStream: v1::CopyFromRequest => v1::ArchivePart = ask;
    copy_to, CopyToStream: Streaming<v1::CopyToRequest> => v1::OperationDone = upload;
    trace, TraceStream: v1::TraceRequest => v1::NetworkTrace = ask;
    check_log_server, CheckLogServerStream: v1::CheckLogServerRequest => v1::LogServerCheck = ask;
});

serve!(NodeOperations {
    trace_ingress, TraceIngressStream: v1::TraceIngressRequest => v1::NetworkTrace = ask;
    get_network_state, GetNetworkStateStream: v1::GetNetworkStateRequest => v1::NetworkStatePart = ask;
    remove_volume, RemoveVolumeStream: v1::RemoveVolumeRequest => v1::OperationDone = ask;
    find_volumes, FindVolumesStream: v1::FindVolumesRequest => v1::VolumeNames = ask;
    list_backups, ListBackupsStream: v1::ListBackupsRequest => v1::BackupList = ask;
    measure_volumes, MeasureVolumesStream: v1::MeasureVolumesRequest => v1::VolumeSizes = ask;
    export_volume, ExportVolumeStream: v1::ExportVolumeRequest => v1::ArchivePart = ask;
    upload_volume, UploadVolumeStream: Streaming<v1::UploadVolumeRequest> => v1::OperationDone = upload;
    offer_image, OfferImageStream: Streaming<v1::OfferImageRequest> => v1::MissingChunks = upload;
    upload_chunks, UploadChunksStream: Streaming<v1::UploadChunksRequest> => v1::OperationDone = upload;
});
