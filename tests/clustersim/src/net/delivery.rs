//! Delivery of segments: delay, loss, cuts, and the effects of an arrival.

use std::net::SocketAddr;
use std::task::Waker;

use rand::RngExt;

use super::connection::Connection;
use super::{ConnectionId, Direction, Inner, LinkConditions, MAX_RETRANSMIT_INTERVAL, Packet, Segment, ip};
use crate::kernel::{HostId, MS, SECOND, US};

/// Interval before the first retransmission. It doubles with each further one.
const RETRANSMIT_INTERVAL: u64 = 200 * MS;

impl Inner {
    pub(super) fn is_current(&self, host: HostId, generation: u64) -> bool {
        self.generations[host] == generation
    }

    pub(super) fn wake(&mut self, host: HostId, waker: Option<Waker>) {
        self.wakers.extend(waker.map(|waker| (host, waker)));
    }

    /// Resets all connections of the host's earlier generations. The peers receive the resets within `spread`.
    pub(super) fn reset_all(&mut self, host: HostId, spread: u64) {
        let generation = self.generations[host];
        let mut resets = Vec::new();
        for (id, connection) in &mut self.connections {
            for side in [0, 1] {
                if connection.hosts[side] == host
                    && connection.generations[side] < generation
                    && !connection.is_dead[side]
                {
                    connection.is_dead[side] = true;
                    resets.push((*id, side));
                }
            }
        }
        for (connection, direction) in resets {
            let after = self.random.random_range(0..=spread);
            self.send_after(Packet { connection, direction, number: 0, segment: Segment::Reset }, after);
        }
    }

    /// Sends a segment after all others of its direction. Only a reset overtakes earlier segments.
    pub(super) fn send(&mut self, connection: ConnectionId, direction: Direction, segment: Segment) {
        let Some(state) = self.connections.get_mut(&connection) else { return };
        let pipe = &mut state.pipes[direction];
        let number = pipe.sent;
        pipe.sent += 1;
        self.send_after(Packet { connection, direction, number, segment }, 0);
    }

    /// Sends a segment for the first time, or again. `after` is added to its delay.
    pub(super) fn send_after(&mut self, packet: Packet, after: u64) {
        let Some(connection) = self.connections.get(&packet.connection) else { return };
        let (from, to) = (connection.hosts[packet.direction], connection.hosts[1 - packet.direction]);
        let link = self.links.get(&(from, to)).map_or_else(LinkConditions::default, |link| link.conditions);
        let mut latency = link.latency + self.random.random_range(0..=link.jitter);
        let mut interval = RETRANSMIT_INTERVAL;
        while link.loss_ppm > 0 && self.random.random_range(0..1_000_000) < link.loss_ppm {
            latency += interval;
            interval = (interval * 2).min(MAX_RETRANSMIT_INTERVAL);
        }
        let departure = self.departure((from, to), link.bytes_per_s, packet.segment.bytes());
        let at = departure + after + latency;
        let Some(connection) = self.connections.get_mut(&packet.connection) else { return };
        // Not before earlier segments of this direction.
        let pipe = &mut connection.pipes[packet.direction];
        let at = at.max(pipe.last_arrival);
        pipe.last_arrival = at;
        self.enqueue(at, packet);
    }

    fn enqueue(&mut self, at: u64, packet: Packet) {
        self.last_number += 1;
        self.queue.insert((at, self.last_number), packet);
    }

    /// Handles the arrival of a packet. A segment that arrives before earlier ones is queued again.
    pub(super) fn arrive(&mut self, packet: Packet) {
        let Some(connection) = self.connections.get_mut(&packet.connection) else { return };
        let (from, to) = (connection.hosts[packet.direction], connection.hosts[1 - packet.direction]);
        if let Some(link) = self.links.get_mut(&(from, to))
            && link.conditions.is_cut
        {
            return link.held.push(packet);
        }
        let pipe = &mut connection.pipes[packet.direction];
        if !matches!(packet.segment, Segment::Reset) {
            if packet.number > pipe.received {
                let at = pipe.last_arrival.max(self.now + US);
                return self.enqueue(at, packet);
            }
            pipe.received += 1;
        }
        self.trace.arrival(self.now, from, to, packet.connection, &packet.segment.summary());
        if let Segment::Syn { port } = packet.segment {
            self.handle_syn(packet.connection, from, to, port);
        } else if self.listeners[to].is_some() && connection.generations[1 - packet.direction] == self.generations[to] {
            self.deliver(to, packet);
        }
    }

    /// Delivers a segment to a host that is on and knows the connection.
    fn deliver(&mut self, to: HostId, packet: Packet) {
        let Packet { connection: id, direction, segment, .. } = packet;
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let pipe = &mut connection.pipes[direction];
        let mut wakers = [None, None];
        match segment {
            Segment::Data(bytes) if pipe.is_reader_gone => {
                pipe.unread = pipe.unread.saturating_sub(bytes.len());
                self.reset(id, 1 - direction);
            }
            Segment::Data(bytes) => {
                pipe.arrived.push_back(bytes);
                wakers[0] = pipe.reader.take();
            }
            Segment::Fin => {
                pipe.has_ended = true;
                wakers[0] = pipe.reader.take();
            }
            Segment::SynAck => {
                wakers[0] = pipe.reader.take();
                connection.is_open = true;
            }
            Segment::Reset => {
                wakers = [pipe.reader.take(), connection.pipes[1 - direction].writer.take()];
                connection.is_reset = true;
            }
            Segment::Syn { .. } => {}
        }
        for waker in wakers {
            self.wake(to, waker);
        }
        self.remove_finished(id);
    }

    fn reset(&mut self, connection: ConnectionId, direction: Direction) {
        self.send_after(Packet { connection, direction, number: 0, segment: Segment::Reset }, 0);
    }

    fn handle_syn(&mut self, id: ConnectionId, from: HostId, to: HostId, port: u16) {
        let Some(listeners) = &mut self.listeners[to] else {
            // The host is off, so the client's kernel sends the SYN again.
            self.send_after(Packet { connection: id, direction: 0, number: 0, segment: Segment::Syn { port } }, SECOND);
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.pipes[0].received = 0;
            }
            return;
        };
        let generation = self.generations[to];
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match listeners.get_mut(&port) {
            Some(listener) => {
                connection.generations[1] = generation;
                connection.is_accepted = true;
                listener.waiting.push_back((id, SocketAddr::from((ip(from), 40_000))));
                let waker = listener.waker.take();
                self.wake(to, waker);
                self.send(id, 1, Segment::SynAck);
            }
            None => self.reset(id, 1),
        }
    }

    pub(super) fn remove_finished(&mut self, id: ConnectionId) {
        let has_ended = |connection: &Connection, side: usize| {
            let is_invalid =
                connection.is_dead[side] && !self.is_current(connection.hosts[side], connection.generations[side]);
            is_invalid || (connection.pipes[side].is_writer_gone && connection.pipes[1 - side].is_reader_gone)
        };
        if self.connections.get(&id).is_some_and(|connection| has_ended(connection, 0) && has_ended(connection, 1)) {
            self.connections.remove(&id);
        }
    }
}
