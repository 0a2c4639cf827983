//! Converts between the HTTP bodies of a session and its messages.
//!
//! ```text
//! message    0 (not compressed) │ length, u32 big-endian │ Protobuf
//! ```
//! tonic does the same for all other calls. But its buffers keep the size of their largest message until the call ends, and a
//! leader has 10,000 sessions whose first messages are large.
//!
//! The number of elements in a worker's message is checked first. An empty element of a list takes two bytes in an encoded
//! message and up to 136 bytes when it is decoded. Without the check, one message of 8 MiB would take more than 500 MiB.

use bytes::{BufMut as _, Bytes};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use goat_proto::v1::{ManagerMessage, WorkerMessage};
use http_body_util::{BodyDataStream, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

/// The messages for a worker. An error ends the session.
pub(crate) type Messages = BoxStream<'static, Result<ManagerMessage, Status>>;

const HEADER_BYTES: usize = 5;
const MAX_MESSAGE_BYTES: usize = goat_proto::rules::Dispatcher::Session.max_request_bytes;
/// Elements of one list in a message. [`crate::leader::dispatcher::limits`] has the exact limits, which are lower, and names the fields.
const MAX_ELEMENTS: usize = 1 << 16;
/// Larger than all field numbers in these messages. Decoding skips unknown fields.
const MAX_FIELDS: usize = 64;

/// Messages that contain lists, by their field number in the message around them.
struct Inner(&'static [(u32, Inner)]);

const NOTHING: Inner = Inner(&[]);
/// Hello (with its inventory and volumes), reports, inventory, held images, volumes.
const WORKER_MESSAGE: Inner = Inner(&[
    (1, Inner(&[(5, NOTHING), (30, NOTHING)])),
    (3, NOTHING),
    (4, NOTHING),
    (7, NOTHING),
    (30, NOTHING),
    (31, NOTHING),
]);

/// Number of fields in a message and in the messages that it contains, by field number. Different messages share the
/// counts: only one of them has long lists.
#[derive(Debug)]
struct FieldCounts([usize; MAX_FIELDS]);

impl Default for FieldCounts {
    fn default() -> Self {
        Self([0; MAX_FIELDS])
    }
}

impl FieldCounts {
    /// Counts the fields of an encoded message. Stops at an invalid one, as the decoder does.
    fn add(&mut self, mut message: &[u8], inner: &Inner) -> Result<(), Status> {
        while let Ok((number, wire_type)) = decode_key(&mut message) {
            if let Some(count) = self.0.get_mut(number as usize) {
                *count += 1;
                if *count > MAX_ELEMENTS {
                    return Err(Status::resource_exhausted(format!(
                        "field {number} of a worker's message has more than {MAX_ELEMENTS} elements, the limit for one worker"
                    )));
                }
            }
            let contained = inner.0.iter().find(|(contained, _)| *contained == number);
            if let Some((_, inner)) = contained.filter(|_| wire_type == WireType::LengthDelimited) {
                let bytes = decode_varint(&mut message).ok().and_then(|bytes| usize::try_from(bytes).ok());
                let Some((contained, rest)) = bytes.and_then(|bytes| message.split_at_checked(bytes)) else { break };
                self.add(contained, inner)?;
                message = rest;
            } else if skip_field(wire_type, number, &mut message, DecodeContext::default()).is_err() {
                break;
            }
        }
        Ok(())
    }
}

fn check_length(bytes: usize) -> Result<(), Status> {
    if bytes <= MAX_MESSAGE_BYTES {
        return Ok(());
    }
    Err(Status::out_of_range(format!(
        "a message of {bytes} bytes is too large: the limit is {MAX_MESSAGE_BYTES} bytes"
    )))
}

/// The messages of a worker.
pub(crate) struct FromWorker {
    body: BodyDataStream<Body>,
    /// The unread part of the last chunk of the body.
    unread: Bytes,
}

impl FromWorker {
    pub(crate) fn new(body: Body) -> Self {
        Self { body: BodyDataStream::new(body), unread: Bytes::new() }
    }

    /// Returns `None` if the worker ends or cancels the call first.
    async fn read(&mut self, count: usize) -> Result<Option<Vec<u8>>, Status> {
        let mut bytes = Vec::with_capacity(count);
        loop {
            bytes.put(self.unread.split_to(self.unread.len().min(count - bytes.len())));
            if bytes.len() == count {
                return Ok(Some(bytes));
            }
            self.unread = match self.body.try_next().await {
                Ok(Some(chunk)) => chunk,
                Err(status) if status.code() != Code::Cancelled => return Err(status),
                Ok(None) | Err(_) => return Ok(None),
            };
        }
    }

    /// Returns the next message; `None` at the end. The session must end if this call fails or is cancelled.
    pub(crate) async fn message(&mut self) -> Result<Option<WorkerMessage>, Status> {
        let length = match self.read(HEADER_BYTES).await?.as_deref() {
            None => return Ok(None),
            Some(&[0, a, b, c, d]) => u32::from_be_bytes([a, b, c, d]) as usize,
            Some(_) => return Err(Status::unimplemented("a message is compressed: send it without compression")),
        };
        check_length(length)?;
        let Some(bytes) = self.read(length).await? else { return Ok(None) };
        FieldCounts::default().add(&bytes, &WORKER_MESSAGE)?;
        WorkerMessage::decode(&*bytes).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

fn encode_message(message: ManagerMessage) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    check_length(length)?;
    let mut bytes = Vec::with_capacity(HEADER_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode(&mut bytes).expect("a Vec grows as needed");
    Ok(bytes.into())
}

/// Returns the response with these messages. Its trailers contain the first error.
pub(crate) fn encode(messages: Messages) -> http::Response<Body> {
    let frames = stream::unfold(Some(messages), |messages| async move {
        let mut messages = messages?;
        let status = match messages.next().await.map(|message| encode_message(message?)) {
            Some(Ok(bytes)) => return Some((Ok(Frame::data(bytes)), Some(messages))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = http::HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

#[cfg(test)]
mod tests {
    use goat_proto::v1::worker_message::Message;
    use goat_proto::v1::{Hello, ImageInfo, Inventory, TaskOrigin, TaskReport, TaskReports};

    use super::*;

    async fn decode_chunks(bytes: &[u8], chunk_bytes: usize) -> Result<Vec<WorkerMessage>, Status> {
        let frame = |chunk| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(chunk)));
        let frames: Vec<_> = bytes.chunks(chunk_bytes).map(frame).collect();
        let (mut from_worker, mut messages) =
            (FromWorker::new(Body::new(StreamBody::new(stream::iter(frames)))), vec![]);
        while let Some(message) = from_worker.message().await? {
            messages.push(message);
        }
        Ok(messages)
    }

    #[tokio::test]
    async fn messages_are_decoded_wherever_the_chunks_end() {
        let messages = [Some(Message::DiskFreeBytes(1 << 40)), None, Some(hello(Inventory::default()))];
        let messages = messages.map(|message| WorkerMessage { message });
        let frame = |message: &WorkerMessage| [vec![0, 0, 0, 0, message.encoded_len() as u8], message.encode_to_vec()];
        let bytes: Vec<u8> = messages.iter().flat_map(frame).flatten().collect();
        for chunk_bytes in 1..=bytes.len() {
            assert_eq!(decode_chunks(&bytes, chunk_bytes).await.expect("they are valid"), messages);
        }
        assert_eq!(decode_chunks(&bytes[..bytes.len() - 1], 3).await.expect("they are valid"), messages[..2]);
    }

    #[tokio::test]
    async fn a_long_or_compressed_message_is_refused_by_its_header() {
        for (header, code) in [([0, 0, 0x80, 0, 1], Code::OutOfRange), ([1, 0, 0, 0, 1], Code::Unimplemented)] {
            assert_eq!(decode_chunks(&header, 5).await.expect_err("it is refused").code(), code);
        }
    }

    fn check(message: Message) -> Result<(), Status> {
        let encoded = WorkerMessage { message: Some(message) }.encode_to_vec();
        FieldCounts::default().add(&encoded, &WORKER_MESSAGE)
    }

    fn hello(inventory: Inventory) -> Message {
        Message::Hello(Hello { inventory: Some(inventory), ..Hello::default() })
    }

    #[test]
    fn every_list_of_a_workers_message_is_limited_before_it_is_decoded() {
        let messages = |count: usize| {
            let images = Inventory { images: vec![ImageInfo::default(); count], ..Inventory::default() };
            let drivers = Inventory { drivers: vec![String::new(); count], ..Inventory::default() };
            let conditions = Inventory { conditions: vec![String::new(); count], ..Inventory::default() };
            [
                Message::Hello(Hello { tasks: vec![TaskReport::default(); count], ..Hello::default() }),
                Message::Hello(Hello { origins: vec![TaskOrigin::default(); count], ..Hello::default() }),
                Message::Hello(Hello { stopping: vec![String::new(); count], ..Hello::default() }),
                hello(images.clone()),
                hello(drivers.clone()),
                hello(conditions.clone()),
                Message::Inventory(images),
                Message::Inventory(drivers),
                Message::Inventory(conditions),
                Message::Reports(TaskReports { reports: vec![TaskReport::default(); count], sequence: 1 }),
            ]
        };
        for message in messages(crate::leader::dispatcher::limits::MAX_HELLO_TASKS) {
            check(message).expect("the message is within the limits");
        }
        for message in messages(MAX_ELEMENTS + 1) {
            assert_eq!(check(message).expect_err("too many").code(), Code::ResourceExhausted);
        }
    }

    /// A message may contain the same field several times, and the decoder joins their lists.
    #[test]
    fn lists_in_several_parts_are_counted_together() {
        let part = |count| {
            let tasks = vec![TaskReport::default(); count];
            WorkerMessage { message: Some(Message::Hello(Hello { tasks, ..Hello::default() })) }.encode_to_vec()
        };
        let parts = [part(MAX_ELEMENTS / 2), part(MAX_ELEMENTS / 2 + 1)].concat();
        FieldCounts::default().add(&parts, &WORKER_MESSAGE).expect_err("the parts exceed the limit together");
    }
}
