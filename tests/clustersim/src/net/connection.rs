//! The state of one connection.

use std::collections::VecDeque;
use std::task::Waker;

use bytes::Bytes;

use crate::kernel::HostId;

/// One direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    /// Segments that have arrived and are not read yet.
    pub(super) arrived: VecDeque<Bytes>,
    /// Bytes that were sent and are not read yet.
    pub(super) unread: usize,
    /// Arrival time of the last segment.
    pub(super) last_arrival: u64,
    /// Number of sent segments.
    pub(super) sent: u64,
    /// Number of received segments.
    pub(super) received: u64,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
    /// The reader's host has received the end of the stream.
    pub(super) has_ended: bool,
    /// The writer has closed its direction.
    pub(super) is_shut: bool,
    pub(super) is_reader_gone: bool,
    pub(super) is_writer_gone: bool,
}

/// A connection. Side 0 is the client, side 1 the server.
#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) hosts: [HostId; 2],
    /// Generation of each host when the connection was made.
    pub(super) generations: [u64; 2],
    pub(super) pipes: [Pipe; 2],
    /// The client knows that the connection was accepted.
    pub(super) is_open: bool,
    pub(super) is_accepted: bool,
    pub(super) is_reset: bool,
    /// Sides whose process or machine died without closing the connection.
    pub(super) is_dead: [bool; 2],
}
