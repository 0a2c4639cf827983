//! Decodes the messages of workers, after a check of their number of elements.
//!
//! An empty element of a list takes two bytes in an encoded message and up to 136 bytes when it is decoded. Without the
//! check, one message of 8 MiB would take more than 500 MiB.

use goat_proto::v1::{ManagerMessage, WorkerMessage};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Elements of one list in a message. [`super::limits`] has the exact limits, which are lower, and names the fields.
const MAX_ELEMENTS: usize = 1 << 16;
/// Larger than all field numbers in these messages. Decoding skips unknown fields.
const MAX_FIELDS: usize = 32;

/// Messages that contain lists, by their field number in the message around them.
struct Inner(&'static [(u32, Inner)]);

const NOTHING: Inner = Inner(&[]);
/// Hello (with its inventory), reports, inventory.
const WORKER_MESSAGE: Inner = Inner(&[(1, Inner(&[(5, NOTHING)])), (3, NOTHING), (4, NOTHING)]);

/// Number of fields in a message and in the messages that it contains, by field number. Different messages share the
/// counts: only one of them has long lists.
#[derive(Debug, Default)]
struct FieldCounts([usize; MAX_FIELDS]);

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

/// Each session keeps two buffers, and most of its messages have a few bytes. A buffer grows for larger ones.
fn small_buffer() -> BufferSettings {
    BufferSettings::new(256, 4 << 10)
}

/// The codec of sessions.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SessionCodec;

impl Codec for SessionCodec {
    type Encode = ManagerMessage;
    type Decode = WorkerMessage;
    type Encoder = ProstEncoder<ManagerMessage>;
    type Decoder = WorkerMessageDecoder;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(small_buffer())
    }

    fn decoder(&mut self) -> Self::Decoder {
        WorkerMessageDecoder::default()
    }
}

/// Refuses messages with too many elements before it allocates memory for them.
#[derive(Debug, Default)]
pub(super) struct WorkerMessageDecoder(ProstDecoder<WorkerMessage>);

impl Decoder for WorkerMessageDecoder {
    type Item = WorkerMessage;
    type Error = Status;

    fn buffer_settings(&self) -> BufferSettings {
        small_buffer()
    }

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<WorkerMessage>, Status> {
        // The buffer contains the whole message in one piece.
        FieldCounts::default().add(bytes::Buf::chunk(buffer), &WORKER_MESSAGE)?;
        self.0.decode(buffer)
    }
}

#[cfg(test)]
mod tests {
    use goat_proto::v1::worker_message::Message;
    use goat_proto::v1::{Hello, ImageInfo, Inventory, TaskOrigin, TaskReport, TaskReports};
    use prost::Message as _;

    use super::*;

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
        for message in messages(super::super::limits::MAX_HELLO_TASKS) {
            check(message).expect("the message is within the limits");
        }
        for message in messages(MAX_ELEMENTS + 1) {
            assert_eq!(check(message).expect_err("too many").code(), tonic::Code::ResourceExhausted);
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
