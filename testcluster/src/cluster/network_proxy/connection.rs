//! One proxied connection. Forwards, delays or drops bytes according to the current rules of its link.
//!
//! The sockets use the segment size of Ethernet and small receive buffers. With the defaults of loopback, the kernels
//! of both sides would queue megabytes in front of a link of 1 Mbit/s, which TCP does not do on a real one.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::shape::{PACKET_BYTES, Shape, Transmitter};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CHUNK_BYTES: usize = 16 << 10;
/// Chunks in flight on a delayed link.
const MAX_CHUNKS_IN_FLIGHT: usize = 256;
/// Receive buffer of a proxy socket. It is read immediately unless the link's bandwidth is used up.
const RECEIVE_BUFFER_BYTES: u32 = 64 << 10;
/// Length of the accept queue.
const BACKLOG: u32 = 1_024;

/// The treatment of one direction of a link. Links without a rule forward everything immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkRule {
    Cut,
    Shape(Shape),
}

/// The rules by source and destination name.
pub type LinkRules = HashMap<(String, String), LinkRule>;

/// A connection with its endpoints and the rules of its link.
#[derive(Debug, Clone)]
pub struct ProxiedConnection {
    pub rules: watch::Receiver<Arc<LinkRules>>,
    pub from: String,
    pub to: String,
    /// The transmitters from `from` to `to` and from `to` to `from`.
    pub transmitters: (Arc<Transmitter>, Arc<Transmitter>),
}

/// One direction of one connection.
#[derive(Debug)]
struct Direction {
    is_forward: bool,
    has_lost_bytes: AtomicBool,
}

impl ProxiedConnection {
    fn rule(&self, is_forward: bool) -> Option<LinkRule> {
        let (from, to) = if is_forward { (&self.from, &self.to) } else { (&self.to, &self.from) };
        self.rules.borrow().get(&(from.clone(), to.clone())).copied()
    }

    fn is_cut(&self, is_forward: bool) -> bool {
        self.rule(is_forward) == Some(LinkRule::Cut)
    }

    fn shape(&self, is_forward: bool) -> Shape {
        if let Some(LinkRule::Shape(shape)) = self.rule(is_forward) { shape } else { Shape::default() }
    }

    fn transmitter(&self, is_forward: bool) -> &Transmitter {
        if is_forward { &self.transmitters.0 } else { &self.transmitters.1 }
    }

    /// Returns the duration of a TCP handshake: one round trip, more if a packet is lost.
    fn connect_time(&self) -> Duration {
        [true, false].into_iter().map(|is_forward| self.shape(is_forward).draw_connect(&mut rand::rng())).sum()
    }

    /// Whether bytes of this direction are dropped. Once a byte was dropped, all following ones are, since the receiver
    /// could not interpret them.
    fn drops_bytes(&self, direction: &Direction) -> bool {
        if self.is_cut(direction.is_forward) {
            direction.has_lost_bytes.store(true, Ordering::Relaxed);
        }
        direction.has_lost_bytes.load(Ordering::Relaxed)
    }

    fn is_any_cut(&self) -> bool {
        self.is_cut(true) || self.is_cut(false)
    }

    /// Waits until the link has been cut and the cut is removed.
    async fn wait_for_heal(mut self) {
        let mut was_cut = self.is_any_cut();
        loop {
            if self.rules.changed().await.is_err() {
                return;
            }
            let is_cut = self.is_any_cut();
            if was_cut && !is_cut {
                return;
            }
            was_cut |= is_cut;
        }
    }

    /// Forwards bytes in both directions until one side closes the connection or a cut of the link is removed.
    pub async fn forward(self, mut inbound: TcpStream, target: SocketAddr) -> std::io::Result<()> {
        if self.is_any_cut() {
            let mut sink = tokio::io::sink();
            tokio::select! {
                () = self.clone().wait_for_heal() => {}
                _ = async {
                    let _ = tokio::io::copy(&mut inbound, &mut sink).await;
                    std::future::pending::<()>().await
                } => {}
            }
            return Ok(());
        }
        inbound.set_nodelay(true)?;
        tokio::time::sleep(self.connect_time()).await;
        let mut outbound = match tokio::time::timeout(CONNECT_TIMEOUT, connect(target)).await {
            Ok(connected) => connected?,
            Err(_) => return Ok(()),
        };
        outbound.set_nodelay(true)?;
        let (in_read, in_write) = inbound.split();
        let (out_read, out_write) = outbound.split();
        tokio::select! {
            () = self.clone().wait_for_heal() => Ok(()),
            both = async {
                tokio::try_join!(self.relay(true, in_read, out_write), self.relay(false, out_read, in_write))
            } => both.map(drop),
        }
    }

    async fn relay(
        &self,
        is_forward: bool,
        reader: impl AsyncRead + Unpin,
        writer: impl AsyncWrite + Unpin,
    ) -> std::io::Result<()> {
        let (send, receive) = mpsc::channel(MAX_CHUNKS_IN_FLIGHT);
        let direction = Direction { is_forward, has_lost_bytes: AtomicBool::new(false) };
        tokio::try_join!(self.read(&direction, reader, send), self.write(&direction, writer, receive)).map(drop)
    }

    async fn read(
        &self,
        direction: &Direction,
        mut reader: impl AsyncRead + Unpin,
        send: mpsc::Sender<(Instant, Bytes)>,
    ) -> std::io::Result<()> {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let max_bytes = self.shape(direction.is_forward).chunk_bytes(CHUNK_BYTES);
            let read = reader.read(&mut buffer[..max_bytes]).await;
            if self.drops_bytes(direction) {
                match read {
                    Ok(bytes) if bytes > 0 => continue,
                    // The end of the stream is dropped as well.
                    _ => std::future::pending().await,
                }
            }
            let bytes = read?;
            if bytes == 0 {
                return Ok(());
            }
            let shape = self.shape(direction.is_forward);
            self.transmitter(direction.is_forward).send(bytes, shape.bytes_per_s).await;
            let due = Instant::now() + shape.draw(bytes, &mut rand::rng());
            if send.send((due, Bytes::copy_from_slice(&buffer[..bytes]))).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn write(
        &self,
        direction: &Direction,
        mut writer: impl AsyncWrite + Unpin,
        mut receive: mpsc::Receiver<(Instant, Bytes)>,
    ) -> std::io::Result<()> {
        while let Some((due, chunk)) = receive.recv().await {
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            if self.drops_bytes(direction) {
                continue;
            }
            writer.write_all(&chunk).await?;
        }
        if self.drops_bytes(direction) {
            std::future::pending::<()>().await;
        }
        writer.shutdown().await
    }
}

/// Opens the listening socket of a link.
pub fn listen(at: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = socket(at)?;
    socket.set_reuseaddr(true)?;
    socket.bind(at)?;
    socket.listen(BACKLOG)
}

async fn connect(to: SocketAddr) -> std::io::Result<TcpStream> {
    socket(to)?.connect(to).await
}

fn socket(address: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    SockRef::from(&socket).set_tcp_mss(PACKET_BYTES as u32)?;
    Ok(socket)
}
