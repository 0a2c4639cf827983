//! The simulated network: reliable, ordered connections like TCP's, over links that delay, lose or hold segments.
//!
//! A cut loses no data of a connection: segments sent during the cut are held and arrive after its end, since TCP
//! retransmits them. When a host is killed, all data on its connections that was not read yet is lost.

mod connection;
mod delivery;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::kernel::{HostId, SECOND, US};
use crate::trace::Trace;

use connection::Connection;
pub use stream::HostNetwork;

/// Maximum of bytes on their way or unread in one direction of a connection.
const WINDOW_BYTES: usize = 256 << 10;
/// The same on a link with limited bandwidth, which TCP does not fill with a larger window.
const LIMITED_WINDOW_BYTES: usize = 32 << 10;
/// Size of a segment's headers.
const HEADER_BYTES: u64 = 40;
/// Maximum interval between two retransmissions.
const MAX_RETRANSMIT_INTERVAL: u64 = 2 * SECOND;

/// Behavior of a link from one host to another.
#[derive(Debug, Clone, Copy)]
pub struct LinkConditions {
    pub latency: u64,
    pub jitter: u64,
    /// Lost segments per million.
    pub loss_ppm: u32,
    /// Bandwidth, shared by all connections; 0 means unlimited.
    pub bytes_per_s: u64,
    pub is_cut: bool,
}

impl Default for LinkConditions {
    fn default() -> Self {
        Self { latency: 150 * US, jitter: 150 * US, loss_ppm: 0, bytes_per_s: 0, is_cut: false }
    }
}

type ConnectionId = u64;
/// 0: from the client to the server; 1: from the server to the client.
type Direction = usize;

#[derive(Debug)]
enum Segment {
    /// Connects to a port.
    Syn {
        port: u16,
    },
    SynAck,
    Data(Bytes),
    Fin,
    Reset,
}

/// A segment with its connection.
#[derive(Debug)]
struct Packet {
    connection: ConnectionId,
    direction: Direction,
    /// Position in the sequence of segments of this direction.
    number: u64,
    segment: Segment,
}

/// A link's conditions, and the packets that a cut holds back.
#[derive(Debug, Default)]
struct Link {
    conditions: LinkConditions,
    held: Vec<Packet>,
}

#[derive(Debug, Default)]
struct ListeningPort {
    /// Connections that the program has not accepted yet.
    waiting: VecDeque<(ConnectionId, SocketAddr)>,
    waker: Option<Waker>,
}

#[derive(Debug)]
struct Inner {
    now: u64,
    random: StdRng,
    links: BTreeMap<(HostId, HostId), Link>,
    /// For links with limited bandwidth: the time at which all earlier segments have been transmitted.
    free_at: BTreeMap<(HostId, HostId), u64>,
    /// `None` if the machine is off.
    listeners: Vec<Option<BTreeMap<u16, ListeningPort>>>,
    /// Generation of each host, incremented at every start and stop. Handles of an earlier generation are invalid.
    generations: Vec<u64>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// Last number given to a connection or a queued packet.
    last_number: u64,
    /// Packets on their way, by arrival time and number.
    queue: BTreeMap<(u64, u64), Packet>,
    /// Wakers of programs to notify, with their hosts.
    wakers: Vec<(HostId, Waker)>,
    trace: Trace,
}

/// The network. Clones share it.
#[derive(Debug, Clone)]
pub struct Net(Arc<Mutex<Inner>>);

/// The address of a host.
pub fn ip(host: HostId) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, u8::try_from(host + 1).expect("a cluster has fewer than 255 hosts"))
}

fn host_at(address: IpAddr) -> Option<HostId> {
    match address {
        IpAddr::V4(address) => usize::from(address.octets()[3]).checked_sub(1),
        IpAddr::V6(_) => None,
    }
}

impl Net {
    pub fn new(hosts: usize, seed: u64, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            now: 0,
            random: StdRng::seed_from_u64(seed),
            links: BTreeMap::new(),
            free_at: BTreeMap::new(),
            listeners: (0..hosts).map(|_| None).collect(),
            generations: vec![0; hosts],
            connections: BTreeMap::new(),
            last_number: 0,
            queue: BTreeMap::new(),
            wakers: Vec::new(),
            trace,
        })))
    }

    /// The time at which the next segment arrives.
    pub fn next_arrival(&self) -> u64 {
        self.0.lock().queue.first_key_value().map_or(u64::MAX, |((at, _), _)| *at)
    }

    /// Delivers all segments that arrive until `now`. Returns the wakers of the programs to notify.
    pub fn advance(&self, now: u64) -> Vec<(HostId, Waker)> {
        let mut inner = self.0.lock();
        inner.now = now;
        while inner.queue.first_key_value().is_some_and(|((at, _), _)| *at <= now) {
            if let Some((_, packet)) = inner.queue.pop_first() {
                inner.arrive(packet);
            }
        }
        std::mem::take(&mut inner.wakers)
    }

    /// Turns a host on. Connections of its earlier generation are reset up to a second later.
    pub fn turn_on(&self, host: HostId) {
        let mut inner = self.0.lock();
        inner.generations[host] += 1;
        inner.listeners[host] = Some(BTreeMap::new());
        inner.reset_all(host, SECOND);
    }

    /// Ends all connections and listeners of a host. `sends_resets`: the host's kernel still runs and resets the
    /// connections, as after the death of a process.
    pub fn turn_off(&self, host: HostId, sends_resets: bool) {
        let mut inner = self.0.lock();
        inner.generations[host] += 1;
        inner.listeners[host] = if sends_resets { Some(BTreeMap::new()) } else { None };
        if sends_resets {
            inner.reset_all(host, 0);
        } else {
            // Held packets never leave a host without power.
            inner.links.iter_mut().filter(|((from, _), _)| *from == host).for_each(|(_, link)| link.held.clear());
        }
    }

    /// Changes a link's conditions. When a cut ends, the held packets arrive after a retransmission interval.
    pub fn set_link(&self, from: HostId, to: HostId, conditions: LinkConditions) {
        let mut inner = self.0.lock();
        let link = inner.links.entry((from, to)).or_default();
        link.conditions = conditions;
        if !conditions.is_cut {
            let held = std::mem::take(&mut link.held);
            let delay = inner.random.random_range(1..MAX_RETRANSMIT_INTERVAL);
            for packet in held {
                inner.send_after(packet, delay);
            }
        }
    }

    /// The current conditions of a link.
    pub fn link(&self, from: HostId, to: HostId) -> LinkConditions {
        self.0.lock().links.get(&(from, to)).map_or_else(LinkConditions::default, |link| link.conditions)
    }

    /// Resets all connections between two hosts, as the restart of a firewall does.
    pub fn reset_between(&self, one: HostId, other: HostId) {
        let mut inner = self.0.lock();
        let is_between = |connection: &Connection| [[one, other], [other, one]].contains(&connection.hosts);
        let broken: Vec<ConnectionId> =
            inner.connections.iter().filter(|(_, connection)| is_between(connection)).map(|(id, _)| *id).collect();
        for connection in broken {
            for direction in [0, 1] {
                inner.arrive(Packet { connection, direction, number: 0, segment: Segment::Reset });
            }
        }
    }
}

impl Inner {
    /// The time at which a segment of that many bytes has been transmitted.
    fn departure(&mut self, (from, to): (HostId, HostId), bytes_per_s: u64, bytes: u64) -> u64 {
        if bytes_per_s == 0 {
            return self.now;
        }
        let free_at = self.free_at.entry((from, to)).or_default();
        *free_at = (*free_at).max(self.now) + (bytes + HEADER_BYTES) * SECOND / bytes_per_s;
        *free_at
    }

    /// The window size of connections between two hosts, in each direction.
    fn window(&self, from: HostId, to: HostId) -> usize {
        let is_limited = self.links.get(&(from, to)).is_some_and(|link| link.conditions.bytes_per_s > 0);
        if is_limited { LIMITED_WINDOW_BYTES } else { WINDOW_BYTES }
    }
}

impl Segment {
    /// Size of the payload.
    fn bytes(&self) -> u64 {
        if let Self::Data(bytes) = self { bytes.len() as u64 } else { 0 }
    }

    fn summary(&self) -> (&'static str, u64) {
        match self {
            Self::Syn { port } => ("syn", u64::from(*port)),
            Self::SynAck => ("syn-ack", 0),
            Self::Data(bytes) => ("data", (u64::from(crc32fast::hash(bytes)) << 32) | bytes.len() as u64),
            Self::Fin => ("fin", 0),
            Self::Reset => ("reset", 0),
        }
    }
}
