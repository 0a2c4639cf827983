//! Proxy for all connections between members. Each direction of each link can be cut, delayed or limited in bandwidth.
//!
//! A cut link is silent, like a real one: data is dropped, nothing is refused or reset, and new connections are
//! accepted but not served (the kernel completes the TCP handshake, but no program reads the data). A connection that
//! has lost bytes cannot be used again, so removing the cut closes it and both sides have to reconnect.

pub mod connection;
pub mod shape;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use goat_system::task_set::TaskSet;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::layout::{Layout, Member};
use crate::Error;
use connection::{LinkRules, ProxiedConnection, listen};
use shape::Transmitter;

pub use connection::LinkRule;

const STOP_GRACE: Duration = Duration::from_secs(2);

/// All links of a cluster.
#[derive(Debug)]
pub struct NetworkProxy {
    layout: Layout,
    rules: watch::Sender<Arc<LinkRules>>,
    transmitters: Arc<Transmitters>,
    /// For each open member, the tasks that accept and forward its connections.
    open: Mutex<HashMap<Member, TaskSet>>,
}

/// One transmitter for each direction of each link, created on first use.
#[derive(Debug, Default)]
struct Transmitters(Mutex<HashMap<(String, String), Arc<Transmitter>>>);

impl Transmitters {
    fn of(&self, from: &str, to: &str) -> Arc<Transmitter> {
        let mut transmitters = self.0.lock().expect("no panic holds it");
        transmitters.entry((from.to_owned(), to.to_owned())).or_default().clone()
    }
}

impl NetworkProxy {
    pub fn new(layout: Layout) -> Self {
        Self { layout, rules: watch::Sender::new(Arc::default()), transmitters: Arc::default(), open: Mutex::default() }
    }

    /// Accepts and forwards connections to the member. Until then they are refused, as if its program was not running.
    pub async fn open(&self, member: Member) -> Result<(), Error> {
        if self.open.lock().expect("no panic holds it").contains_key(&member) {
            return Ok(());
        }
        let (at, target) = (self.layout.advertised(member), self.layout.listen(member));
        let listener = listen(at).map_err(|source| Error::Io {
            what: format!("cannot listen on {at} for {}; stop the program that uses this address", member.name()),
            source,
        })?;
        let tasks = TaskSet::new("link");
        let acceptor = Acceptor {
            layout: self.layout.clone(),
            to: member.name(),
            target,
            rules: self.rules.clone(),
            transmitters: self.transmitters.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn("network proxy", acceptor.run(listener));
        self.open.lock().expect("no panic holds it").insert(member, tasks);
        Ok(())
    }

    /// Refuses new connections to the member and closes the existing ones.
    pub async fn close(&self, member: Member) {
        let tasks = self.open.lock().expect("no panic holds it").remove(&member);
        if let Some(tasks) = tasks {
            tasks.stop(STOP_GRACE).await;
        }
    }

    /// Sets the rule of one direction. `None` removes it.
    pub fn set(&self, from: &str, to: &str, rule: Option<LinkRule>) {
        self.rules.send_modify(|rules| {
            let rules = Arc::make_mut(rules);
            let key = (from.to_owned(), to.to_owned());
            match rule {
                Some(rule) => rules.insert(key, rule),
                None => rules.remove(&key),
            };
        });
    }

    /// Removes the rules of all links.
    pub fn heal(&self) {
        self.rules.send_modify(|rules| *rules = Arc::default());
    }

    /// Returns a readable line for each rule: `w1 -> m1: cut`.
    pub fn describe(&self) -> Vec<String> {
        let mut lines: Vec<_> = self
            .rules
            .borrow()
            .iter()
            .map(|((from, to), rule)| match rule {
                LinkRule::Cut => format!("{from} -> {to}: cut"),
                LinkRule::Shape(shape) => format!("{from} -> {to}: {shape}"),
            })
            .collect();
        lines.sort();
        lines
    }
}

#[derive(Debug)]
struct Acceptor {
    layout: Layout,
    to: String,
    target: SocketAddr,
    rules: watch::Sender<Arc<LinkRules>>,
    transmitters: Arc<Transmitters>,
    tasks: TaskSet,
}

impl Acceptor {
    async fn run(self, listener: TcpListener) {
        loop {
            let Ok((inbound, peer)) = listener.accept().await else {
                // Usually out of file descriptors: retry, since other connections will end.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let from = self.layout.name_of(peer.ip());
            let transmitters = (self.transmitters.of(&from, &self.to), self.transmitters.of(&self.to, &from));
            let connection =
                ProxiedConnection { rules: self.rules.subscribe(), from, to: self.to.clone(), transmitters };
            let target = self.target;
            self.tasks.spawn("network proxy", async move {
                // Both ends notice a broken connection themselves.
                let _ = connection.forward(inbound, target).await;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::Instant;

    use super::shape::Shape;
    use super::*;
    use crate::cluster::subnet::{SubnetLock, take_subnet};

    const M1: Member = Member::Manager(1);
    const SOON: Duration = Duration::from_secs(10);

    /// A proxy in front of m1, where a server echoes everything.
    struct Fixture {
        links: NetworkProxy,
        layout: Layout,
        tasks: TaskSet,
        /// Number of bytes that reached m1.
        received_bytes: watch::Receiver<usize>,
        _subnet: SubnetLock,
    }

    async fn fixture() -> Fixture {
        let subnet = take_subnet().expect("a subnet");
        let layout = Layout { subnet: subnet.subnet, managers: 1, workers: 2, ..Layout::default() };
        let links = NetworkProxy::new(layout.clone());
        links.open(M1).await.expect("opened");
        let listener = TcpListener::bind(layout.listen(M1)).await.expect("free");
        let tasks = TaskSet::new("test");
        let echoes = tasks.clone();
        let (count_bytes, received_bytes) = watch::channel(0);
        let count_bytes = Arc::new(count_bytes);
        tasks.spawn("network proxy", async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let count_bytes = count_bytes.clone();
                echoes.spawn("echo", async move {
                    let mut buffer = [0; 64];
                    while let Ok(bytes @ 1..) = stream.read(&mut buffer).await {
                        count_bytes.send_modify(|received_bytes| *received_bytes += bytes);
                        if stream.write_all(&buffer[..bytes]).await.is_err() {
                            return;
                        }
                    }
                });
            }
        });
        Fixture { links, layout, tasks, received_bytes, _subnet: subnet }
    }

    fn delayed(ms: u64) -> LinkRule {
        LinkRule::Shape(Shape::delayed(Duration::from_millis(ms)))
    }

    async fn connect(fixture: &Fixture, worker: u8) -> TcpStream {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind((fixture.layout.member_ip(Member::Worker(worker)), 0).into()).expect("bound");
        socket.connect(fixture.layout.advertised(M1)).await.expect("accepted")
    }

    async fn echo(stream: &mut TcpStream, text: &str) -> String {
        stream.write_all(text.as_bytes()).await.expect("written");
        let mut answer = vec![0; text.len()];
        tokio::time::timeout(SOON, stream.read_exact(&mut answer)).await.expect("in time").expect("answered");
        String::from_utf8(answer).expect("text")
    }

    #[tokio::test]
    async fn a_cut_link_is_silent_and_others_are_not() {
        let fixture = fixture().await;
        let (mut first, mut second) = (connect(&fixture, 1).await, connect(&fixture, 2).await);
        assert_eq!(echo(&mut first, "hello").await, "hello");
        fixture.links.set("w1", "m1", Some(LinkRule::Cut));
        first.write_all(b"lost").await.expect("the kernel takes it");
        let mut late = connect(&fixture, 1).await;
        late.write_all(b"lost").await.expect("the kernel takes it");
        assert_eq!(echo(&mut second, "through").await, "through");
        let mut buffer = [0; 8];
        assert!(first.try_read(&mut buffer).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock));
        fixture.links.heal();
        for stream in [&mut first, &mut late] {
            let closed = tokio::time::timeout(SOON, stream.read(&mut buffer)).await.expect("healing closes it");
            assert!(matches!(closed, Ok(0) | Err(_)));
        }
        assert_eq!(echo(&mut connect(&fixture, 1).await, "again").await, "again");
        fixture.tasks.stop(SOON).await;
        fixture.links.close(M1).await;
    }

    #[tokio::test]
    async fn one_direction_can_be_cut_by_itself() {
        let fixture = fixture().await;
        let mut stream = connect(&fixture, 1).await;
        assert_eq!(echo(&mut stream, "hello").await, "hello");
        // The direction to m1 still works.
        fixture.links.set("m1", "w1", Some(LinkRule::Cut));
        stream.write_all(b"heard").await.expect("written");
        let received = fixture.received_bytes.clone().wait_for(|bytes| *bytes == 10).await.map(|bytes| *bytes);
        assert_eq!(received.expect("the server is running"), 10);
        fixture.links.set("m1", "w1", Some(delayed(5)));
        let mut buffer = [0; 8];
        let end = tokio::time::timeout(SOON, stream.read(&mut buffer)).await.expect("it is closed");
        assert!(matches!(end, Ok(0) | Err(_)), "a connection that lost bytes must not deliver more: {end:?}");
        fixture.tasks.stop(SOON).await;
    }

    #[tokio::test]
    async fn a_delayed_link_keeps_order_and_takes_its_time() {
        let fixture = fixture().await;
        let mut stream = connect(&fixture, 1).await;
        fixture.links.set("w1", "m1", Some(delayed(30)));
        let started = Instant::now();
        assert_eq!(echo(&mut stream, "slowly, but in order").await, "slowly, but in order");
        assert!(started.elapsed() >= Duration::from_millis(30));
        fixture.tasks.stop(SOON).await;
    }

    #[tokio::test]
    async fn all_connections_of_a_narrow_link_share_its_bandwidth() {
        let fixture = fixture().await;
        let shape = Shape { bytes_per_s: 50_000, ..Shape::default() };
        fixture.links.set("w1", "m1", Some(LinkRule::Shape(shape)));
        let text = "x".repeat(5_000);
        let (mut first, mut second) = (connect(&fixture, 1).await, connect(&fixture, 1).await);
        let started = Instant::now();
        tokio::join!(echo(&mut first, &text), echo(&mut second, &text));
        // 10,000 bytes take 200 ms, less the initial burst.
        assert!(started.elapsed() >= Duration::from_millis(190));
        fixture.tasks.stop(SOON).await;
    }

    #[tokio::test]
    async fn a_closed_link_refuses() {
        let fixture = fixture().await;
        fixture.links.close(M1).await;
        let refused = TcpStream::connect(fixture.layout.advertised(M1)).await.expect_err("nobody listens");
        assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
        fixture.tasks.stop(SOON).await;
    }
}
