//! The links to the other managers: connections, the encoding and size of messages, and what their timing shows.

pub(super) mod batch;
pub(super) mod call_stream;
pub(super) mod leader_contact;
pub mod message_codec;
pub mod peers;
pub(super) mod reachability;
pub(super) mod wire_types;
