//! The network's interface for programs: connecting, listening, reading and writing.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use goat_tls::network::{self, BoxFuture};
use parking_lot::MutexGuard;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::Connection;
use super::{ConnectionId, Inner, ListeningPort, Net, Segment, host_at};
use crate::kernel::HostId;

/// The network of one host, valid for one generation of the host.
#[derive(Debug, Clone)]
pub struct HostNetwork {
    net: Net,
    host: HostId,
    generation: u64,
}

impl Net {
    /// Returns the network of a host's current generation.
    pub fn host_network(&self, host: HostId) -> HostNetwork {
        let generation = self.0.lock().generations[host];
        HostNetwork { net: self.clone(), host, generation }
    }
}

impl HostNetwork {
    /// Locks the network. Fails if this generation of the host has ended.
    fn lock(&self) -> io::Result<MutexGuard<'_, Inner>> {
        let inner = self.net.0.lock();
        if inner.is_current(self.host, self.generation) { Ok(inner) } else { Err(host_off()) }
    }
}

fn error(kind: io::ErrorKind, text: &str) -> io::Error {
    io::Error::new(kind, text)
}

fn host_off() -> io::Error {
    error(io::ErrorKind::NotConnected, "the host is off")
}

impl network::NetworkBackend for HostNetwork {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, Box<dyn network::RawStream>> {
        Box::pin(async move {
            let Some(to) = host_at(address.ip()) else {
                return Err(error(io::ErrorKind::HostUnreachable, "no such host"));
            };
            let id = {
                let mut inner = self.lock()?;
                if to >= inner.generations.len() {
                    return Err(host_off());
                }
                inner.last_number += 1;
                let id = inner.last_number;
                let generations = [self.generation, inner.generations[to]];
                inner
                    .connections
                    .insert(id, Connection { hosts: [self.host, to], generations, ..Connection::default() });
                inner.send(id, 0, Segment::Syn { port: address.port() });
                id
            };
            // If this future is dropped before the connection is open, the stream removes the connection.
            let stream = Stream { network: self.clone(), id, side: 0 };
            poll_fn(|context| stream.poll_open(context)).await?;
            Ok(Box::new(stream) as Box<dyn network::RawStream>)
        })
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn network::BackendListener>> {
        let mut inner = self.lock()?;
        let listeners = inner.listeners[self.host].as_mut().ok_or_else(host_off)?;
        if listeners.contains_key(&address.port()) {
            return Err(error(io::ErrorKind::AddrInUse, "the port is in use"));
        }
        listeners.insert(address.port(), ListeningPort::default());
        Ok(Box::new(Listener { network: self.clone(), port: address.port() }))
    }
}

/// A listening port.
#[derive(Debug)]
struct Listener {
    network: HostNetwork,
    port: u16,
}

impl Listener {
    fn poll_accept(&self, context: &Context<'_>) -> Poll<io::Result<(ConnectionId, SocketAddr)>> {
        let mut inner = self.network.lock()?;
        let listener = inner.listeners[self.network.host].as_mut().and_then(|ports| ports.get_mut(&self.port));
        let Some(listener) = listener else { return Poll::Ready(Err(host_off())) };
        match listener.waiting.pop_front() {
            Some(accepted) => Poll::Ready(Ok(accepted)),
            None => {
                listener.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl network::BackendListener for Listener {
    fn accept(&mut self) -> BoxFuture<'_, (Box<dyn network::RawStream>, SocketAddr)> {
        Box::pin(async move {
            let (id, address) = poll_fn(|context| self.poll_accept(context)).await?;
            let stream = Stream { network: self.network.clone(), id, side: 1 };
            Ok((Box::new(stream) as Box<dyn network::RawStream>, address))
        })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Ok(mut inner) = self.network.lock()
            && let Some(ports) = inner.listeners[self.network.host].as_mut()
        {
            ports.remove(&self.port);
        }
    }
}

/// One end of a connection.
#[derive(Debug)]
struct Stream {
    network: HostNetwork,
    id: ConnectionId,
    side: usize,
}

impl Stream {
    /// Calls `action` unless the connection was reset or belongs to an earlier generation.
    fn with<T>(&self, action: impl FnOnce(&mut Inner) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let mut inner = self.network.lock()?;
        match inner.connections.get(&self.id) {
            Some(connection) if !connection.is_reset => action(&mut inner),
            _ => Poll::Ready(Err(error(io::ErrorKind::ConnectionReset, "connection reset by peer"))),
        }
    }

    fn poll_open(&self, context: &Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.with(|inner| {
            let Some(connection) = inner.connections.get_mut(&self.id) else { return Poll::Ready(Err(host_off())) };
            if connection.is_open {
                return Poll::Ready(Ok(()));
            }
            connection.pipes[1].reader = Some(context.waker().clone());
            Poll::Pending
        });
        polled.map_err(|cause| match cause.kind() {
            io::ErrorKind::ConnectionReset => error(io::ErrorKind::ConnectionRefused, "connection refused"),
            _ => cause,
        })
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.with(|inner| {
            let Some(connection) = inner.connections.get_mut(&self.id) else { return Poll::Ready(Err(host_off())) };
            let from = connection.hosts[1 - self.side];
            let pipe = &mut connection.pipes[1 - self.side];
            let mut read = 0;
            while buffer.remaining() > 0
                && let Some(first) = pipe.arrived.front_mut()
            {
                let take = first.len().min(buffer.remaining());
                buffer.put_slice(&first[..take]);
                first.advance(take);
                read += take;
                if first.is_empty() {
                    pipe.arrived.pop_front();
                }
            }
            if read == 0 && !pipe.has_ended && buffer.remaining() > 0 {
                pipe.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            pipe.unread -= read;
            let writer = pipe.writer.take();
            inner.wake(from, writer);
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.with(|inner| {
            let hosts = inner.connections[&self.id].hosts;
            let window = inner.window(hosts[self.side], hosts[1 - self.side]);
            let Some(connection) = inner.connections.get_mut(&self.id) else { return Poll::Ready(Err(host_off())) };
            let pipe = &mut connection.pipes[self.side];
            let room = window.saturating_sub(pipe.unread);
            if pipe.is_shut {
                return Poll::Ready(Err(error(io::ErrorKind::BrokenPipe, "write after shutdown")));
            }
            if room == 0 {
                pipe.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            let take = bytes.len().min(room);
            pipe.unread += take;
            inner.send(self.id, self.side, Segment::Data(Bytes::copy_from_slice(&bytes[..take])));
            Poll::Ready(Ok(take))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|inner| {
            let Some(connection) = inner.connections.get_mut(&self.id) else { return Poll::Ready(Err(host_off())) };
            if !std::mem::replace(&mut connection.pipes[self.side].is_shut, true) {
                inner.send(self.id, self.side, Segment::Fin);
            }
            Poll::Ready(Ok(()))
        })
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let Ok(mut inner) = self.network.lock() else { return };
        let Some(connection) = inner.connections.get_mut(&self.id) else { return };
        connection.pipes[1 - self.side].is_reader_gone = true;
        let own = &mut connection.pipes[self.side];
        own.is_writer_gone = true;
        let must_send_fin = !std::mem::replace(&mut own.is_shut, true) && !connection.is_reset;
        if !connection.is_accepted && self.side == 0 {
            // The server has never received this connection.
            inner.connections.remove(&self.id);
            return;
        }
        if must_send_fin {
            inner.send(self.id, self.side, Segment::Fin);
        }
        inner.remove_finished(self.id);
    }
}
