//! Serves the files of a volume that moves, and describes one that is replaced elsewhere. Only the node that the leader's order names
//! gets an answer.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt};
use goat_core::model::transfer::TransferPhase;
use goat_proto::convert::WireEnum;
use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::volume_source_server::{VolumeSource, VolumeSourceServer};
use goat_proto::v1::{FilePart, FileParts, FileRange, LeftCopy, ReadRequest, TreeEntries, VolumeSelection};
use goat_tls::{Caller, Role};
use goat_tree_copy::{Tree, Writers, scan, send_range};
use prost::Message;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::job::{Error, Job, Machine, Orders};
use super::{image_volumes, left_copy, stopped_tasks, substitutes, unsaved_keys};

/// The size at which a request, or a part of an answer, is sent.
pub(super) const REQUEST_BYTES: usize = 32 << 10;
const BATCH_BYTES: usize = 256 << 10;
/// Maximum time without a message while unchanged blocks are read.
const BATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Each stream has a thread.
const MAX_STREAMS: usize = 16;
const QUEUE: usize = 4;

type Messages<M> = BoxStream<'static, Result<M, Status>>;

#[derive(Debug, Clone)]
pub(super) struct Source {
    orders: watch::Receiver<Option<Orders>>,
    machine: Arc<OnceLock<Machine>>,
    streams: Arc<Semaphore>,
}

pub(super) fn service(
    orders: watch::Receiver<Option<Orders>>,
    machine: Arc<OnceLock<Machine>>,
) -> VolumeSourceServer<Source> {
    let source = Source { orders, machine, streams: Arc::new(Semaphore::new(MAX_STREAMS)) };
    VolumeSourceServer::new(source).max_decoding_message_size(4 * REQUEST_BYTES)
}

/// The receiver repeats all requests but those with this code.
pub(super) const PERMANENT: tonic::Code = tonic::Code::FailedPrecondition;

fn status(error: impl Into<Error>) -> Status {
    let Error { text, is_permanent } = error.into();
    Status::new(if is_permanent { PERMANENT } else { tonic::Code::Unavailable }, text)
}

fn no_order() -> Status {
    Status::unavailable("it has no such order from the leader")
}

/// A cluster without TLS cannot tell its nodes apart.
fn is_node(caller: &Caller, id: &str) -> bool {
    let has_id = caller.subject.as_ref().is_some_and(|it| it.role == Role::Worker && it.id == id);
    !id.is_empty() && (caller.is_plaintext || has_id)
}

/// Sends messages from a thread.
struct Batches<M> {
    sender: mpsc::Sender<Result<M, Status>>,
    message: M,
    bytes: usize,
    sent_at: Instant,
}

impl<M: Default> Batches<M> {
    fn add(&mut self, bytes: usize, add: impl FnOnce(&mut M)) -> io::Result<()> {
        add(&mut self.message);
        self.bytes += bytes;
        if self.bytes >= BATCH_BYTES || self.sent_at.elapsed() >= BATCH_INTERVAL { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.bytes = 0;
        self.sent_at = Instant::now();
        self.sender
            .blocking_send(Ok(std::mem::take(&mut self.message)))
            .map_err(|_| io::Error::other("the receiver is gone"))
    }
}

impl Source {
    /// Whether the leader has ordered this node to send the selected files to the caller.
    fn may_read(&self, caller: Option<&Caller>, selection: &VolumeSelection) -> bool {
        let Some(caller) = caller else { return false };
        let Ok(id) = selection.transfer_id.parse() else { return false };
        let orders = self.orders.borrow();
        let Some(order) = orders.as_ref().and_then(|orders| orders.get(&id)) else { return false };
        let Some(Work::Send(send)) = &order.work else { return false };
        let is_receiver = is_node(caller, &send.receiver_id);
        // The last pass must wait until the tasks have stopped.
        let is_too_early = selection.is_final && order.phase != TransferPhase::Copying.wire_name();
        is_receiver && order.volumes.contains(&selection.volume) && !is_too_early
    }

    /// Returns the files and the labels of a volume, if the caller may have them now.
    async fn open(
        &self,
        caller: Option<Caller>,
        selection: &VolumeSelection,
    ) -> Result<(Tree, HashMap<String, String>), Status> {
        if !self.may_read(caller.as_ref(), selection) {
            return Err(no_order());
        }
        let machine = self.machine.get().ok_or_else(no_order)?;
        let name = &selection.volume;
        let (volume, dir) = machine.volume(name).await.map_err(status)?;
        // A task that only reads would go on with the old copy.
        machine.check_users(name, |user| user.can_write || user.task.is_some()).await.map_err(status)?;
        if selection.is_final {
            machine.check_unwritten(name).await.map_err(status)?;
        } else if let Some(order) = self.order_of(selection) {
            substitutes::check(machine, &order, name, false).await.map_err(status)?;
            image_volumes::check(machine, &order, name).await.map_err(status)?;
            stopped_tasks::check(machine, &order, name).await.map_err(status)?;
        }
        Ok((Tree::open(&dir).map_err(status)?, volume.labels))
    }

    fn order_of(&self, selection: &VolumeSelection) -> Option<goat_proto::v1::TransferOrder> {
        self.orders.borrow().as_ref()?.get(&selection.transfer_id.parse().ok()?).cloned()
    }

    /// Protects a volume from its first pass on, which comes before its tasks stop.
    async fn pin(&self, selection: &VolumeSelection) {
        if let (Some(machine), Ok(transfer)) = (self.machine.get(), selection.transfer_id.parse())
            && !selection.is_final
        {
            machine.pin(&selection.volume, transfer).await;
        }
    }

    /// Lets a new cluster see that the data has left this copy. Before format 14, no task would take that mark back.
    async fn mark_as_sent(&self, selection: &VolumeSelection) {
        let is_recorded = self.order_of(selection).is_some_and(|order| !order.lives.is_empty());
        if let Some(machine) = self.machine.get().filter(|_| selection.is_final && is_recorded) {
            machine.set_sent(&selection.volume).await;
        }
    }

    /// Empty unless the stop of the tasks has cost data.
    async fn warning_of_stop(&self, selection: &VolumeSelection) -> Result<String, Status> {
        let Some(machine) = self.machine.get().filter(|_| selection.is_final) else { return Ok(String::new()) };
        Ok(unsaved_keys::warning_of_stop(machine, &selection.volume).await.map_err(status)?.unwrap_or_default())
    }

    /// Returns the messages that `work` adds in a thread of its own, the first one beginning as `first`.
    fn in_thread<M: Default + Send + 'static>(
        &self,
        first: M,
        work: impl FnOnce(&mut Batches<M>) -> io::Result<()> + Send + 'static,
    ) -> Result<Messages<M>, Status> {
        let permit = self.streams.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Status::unavailable(format!("{MAX_STREAMS} other volumes are being read")))?;
        let (sender, messages) = mpsc::channel(QUEUE);
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let mut batches = Batches { sender, message: first, bytes: 0, sent_at: Instant::now() };
            if let Err(error) = work(&mut batches).and_then(|()| batches.flush()) {
                // It may be gone.
                let _ = batches.sender.blocking_send(Err(status(error)));
            }
        });
        Ok(ReceiverStream::new(messages).boxed())
    }

    async fn entries(self, request: Request<VolumeSelection>) -> Result<Messages<TreeEntries>, Status> {
        let (tree, labels) = self.open(request.extensions().get().cloned(), request.get_ref()).await?;
        self.pin(request.get_ref()).await;
        self.mark_as_sent(request.get_ref()).await;
        let writers = if request.get_ref().is_final { Writers::Stopped } else { Writers::Running };
        let warning = self.warning_of_stop(request.get_ref()).await?;
        self.in_thread(TreeEntries { entries: Vec::new(), labels, warning }, move |batches| {
            scan(&tree, writers, |entry| batches.add(entry.encoded_len(), |message| message.entries.push(entry)))
        })
    }

    async fn left_copy(self, request: Request<VolumeSelection>) -> Result<LeftCopy, Status> {
        let selection = request.get_ref();
        let id = selection.transfer_id.parse().map_err(|_| no_order())?;
        // The caller may have got its own order first.
        let mut orders = self.orders.clone();
        let has_order = |orders: &Option<Orders>| orders.as_ref().is_some_and(|orders| orders.contains_key(&id));
        let _ = tokio::time::timeout(left_copy::TIMEOUT, async { orders.wait_for(has_order).await.map(drop) }).await;
        let order = self.order_of(selection).ok_or_else(no_order)?;
        let (Some(caller), Some(Work::Send(send)), Some(machine)) =
            (request.extensions().get(), &order.work, self.machine.get())
        else {
            return Err(no_order());
        };
        if !is_node(caller, &send.asker_id) || !order.volumes.contains(&selection.volume) {
            return Err(no_order());
        }
        let job = Job::new(id, machine, orders, watch::Sender::default());
        left_copy::describe(&job, &order, &selection.volume).await.map_err(status)
    }

    async fn parts(
        self,
        caller: Option<Caller>,
        first: ReadRequest,
        mut requests: Streaming<ReadRequest>,
    ) -> Result<Messages<FileParts>, Status> {
        let (tree, _) = self.open(caller, &first.selection.unwrap_or_default()).await?;
        let runtime = tokio::runtime::Handle::current();
        self.in_thread(FileParts::default(), move |batches| {
            let mut ranges: Vec<FileRange> = first.ranges;
            loop {
                for range in &ranges {
                    send_range(&tree, range, |part| {
                        let part = FilePart { part };
                        batches.add(part.encoded_len(), |message| {
                            message.parts.extend(part.part.is_some().then_some(part))
                        })
                    })?;
                }
                match runtime.block_on(requests.message()).map_err(io::Error::other)? {
                    Some(request) => ranges = request.ranges,
                    None => return Ok(()),
                }
            }
        })
    }
}

/// All work is done in the streams. The agent's server limits the time until a response to that of a ping, and Docker may need more.
#[async_trait]
impl VolumeSource for Source {
    type ScanStream = Messages<TreeEntries>;
    type ReadStream = Messages<FileParts>;
    type DescribeStream = Messages<LeftCopy>;

    async fn describe(&self, request: Request<VolumeSelection>) -> Result<Response<Self::DescribeStream>, Status> {
        Ok(Response::new(futures::stream::once(self.clone().left_copy(request)).boxed()))
    }

    async fn scan(&self, request: Request<VolumeSelection>) -> Result<Response<Self::ScanStream>, Status> {
        Ok(Response::new(self.clone().entries(request).try_flatten_stream().boxed()))
    }

    async fn read(&self, request: Request<Streaming<ReadRequest>>) -> Result<Response<Self::ReadStream>, Status> {
        let caller = request.extensions().get().cloned();
        let mut requests = request.into_inner();
        let first = requests.message().await?.unwrap_or_default();
        Ok(Response::new(self.clone().parts(caller, first, requests).try_flatten_stream().boxed()))
    }
}
