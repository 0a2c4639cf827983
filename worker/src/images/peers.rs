//! Copies images between agents.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use goat_proto::images::{
    HASH_BYTES, Hash, MAX_CHUNK_BYTES, MAX_MANIFEST_BYTES, MAX_PACKED_BYTES, MAX_REQUESTED_CHUNKS,
};
use goat_proto::v1::image_store_client::ImageStoreClient;
use goat_proto::v1::image_store_server::{ImageStore, ImageStoreServer};
use goat_proto::v1::{GetObjectsRequest, ImageObject};
use goat_tls::{Caller, Connector, Role};
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::blocking;
use super::store::Store;

/// Requests that one agent serves at the same time.
const MAX_STREAMS: usize = 8;
const MAX_REQUEST_BYTES: usize = 4 << 10;
/// Bytes that may be on their way. More would delay the pings of a slow link.
const WINDOW_BYTES: u32 = 1 << 20;
/// Time limit for one chunk.
const STALL: Duration = Duration::from_secs(30);

struct Service {
    store: Arc<Store>,
    streams: Arc<Semaphore>,
}

pub(super) fn routes(store: Arc<Store>) -> Routes {
    let service = Service { store, streams: Arc::new(Semaphore::new(MAX_STREAMS)) };
    Routes::new(ImageStoreServer::new(service).max_decoding_message_size(MAX_REQUEST_BYTES))
}

#[async_trait]
impl ImageStore for Service {
    type GetObjectsStream = BoxStream<'static, Result<ImageObject, Status>>;

    async fn get_objects(
        &self,
        request: Request<GetObjectsRequest>,
    ) -> Result<Response<Self::GetObjectsStream>, Status> {
        let is_worker =
            |caller: &Caller| caller.is_plaintext || caller.subject.as_ref().is_some_and(|it| it.role == Role::Worker);
        if !request.extensions().get::<Caller>().is_some_and(is_worker) {
            return Err(Status::permission_denied("only workers may copy images"));
        }
        let permit = self.streams.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| Status::unavailable(format!("{MAX_STREAMS} other nodes are copying images")))?;
        let (GetObjectsRequest { manifest, chunks }, store) = (request.into_inner(), self.store.clone());
        let objects = match Hash::parse(&manifest) {
            Some(digest) => {
                let manifest = blocking(move || store.manifest(digest)).await?;
                stream::iter(manifest.chunks(MAX_CHUNK_BYTES).map(|part| Ok(part.to_vec())).collect::<Vec<_>>()).boxed()
            }
            None => {
                let read = move |hash| {
                    let store = store.clone();
                    blocking(move || Ok(store.chunk(hash)?.0))
                };
                stream::iter(Hash::split(&chunks).collect::<Vec<_>>()).then(read).boxed()
            }
        };
        let objects = objects.map_err(Status::from).map_ok(move |data| {
            let _permit = &permit;
            ImageObject { data: data.into() }
        });
        Ok(Response::new(objects.boxed()))
    }
}

async fn within<T>(call: impl Future<Output = Result<T, Status>>) -> io::Result<T> {
    match tokio::time::timeout(STALL, call).await {
        Ok(result) => result.map_err(|status| io::Error::other(status.message().to_owned())),
        Err(_) => Err(io::Error::other(format!("no answer within {} s", STALL.as_secs()))),
    }
}

async fn request(
    client: &mut ImageStoreClient<Channel>,
    request: GetObjectsRequest,
) -> io::Result<Streaming<ImageObject>> {
    within(client.get_objects(request)).await.map(Response::into_inner)
}

/// Copies an image from the agent at `address`. Counts the chunks that have arrived, also if it fails.
pub(super) async fn copy(
    store: &Arc<Store>,
    connector: &Connector,
    address: &str,
    digest: Hash,
    arrived: &mut usize,
) -> io::Result<()> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(io::Error::other)?;
    let endpoint = endpoint.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let mut client =
        ImageStoreClient::new(connector.channel(&endpoint)).max_decoding_message_size(2 * MAX_PACKED_BYTES);
    let mut parts =
        request(&mut client, GetObjectsRequest { manifest: digest.to_string(), ..Default::default() }).await?;
    let mut manifest = Vec::new();
    while let Some(part) =
        within(parts.message()).await?.filter(|part| !part.data.is_empty() && manifest.len() < MAX_MANIFEST_BYTES)
    {
        manifest.extend_from_slice(&part.data);
    }
    if Hash::of(&manifest) != digest {
        return Err(io::Error::other("it sent the manifest of another image"));
    }
    let manifest: Arc<[u8]> = manifest.into();
    loop {
        let (own, offered) = (store.clone(), manifest.clone());
        let missing = Hash::concat(blocking(move || own.offer(&offered)).await?);
        if missing.is_empty() {
            return Ok(());
        }
        for wanted in missing.chunks(MAX_REQUESTED_CHUNKS * HASH_BYTES) {
            let query = GetObjectsRequest { chunks: wanted.to_vec().into(), ..Default::default() };
            let mut chunks = request(&mut client, query).await?;
            for hash in Hash::split(wanted) {
                let (chunk, store) = (within(chunks.message()).await?.unwrap_or_default(), store.clone());
                if blocking(move || store.put(&chunk.data)).await? != hash {
                    return Err(io::Error::other(format!("it sent another chunk than {hash:.12}")));
                }
                *arrived += 1;
            }
        }
    }
}
