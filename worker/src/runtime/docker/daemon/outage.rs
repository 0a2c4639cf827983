//! Tracks whether the daemon answers: calls can be given up while it does not, and some containers are still known to
//! have ended.
//!
//! A daemon that has died and one that hangs differ in what may still happen. A dead daemon has lost its pending
//! requests. A daemon that hangs, or is waiting behind its service manager's socket, may still execute a pending start.
//! So a container whose start was not answered counts as ended only after the daemon has died, and a container that was
//! running as soon as it has no process: only GOAT starts containers, and it starts each one once. A container that
//! still waits for its start has no process either, and has not ended.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::watch;

use super::proc_scan::ProcVisibility;
use crate::runtime::Error;

/// Time limit for connecting to the local socket, which the kernel does without the daemon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of a container that is not known to have started.
#[derive(Debug, Clone, Copy)]
enum PendingStart {
    /// The container was created, and its task may start it at any time.
    NotRequested,
    Unanswered,
}

/// The daemon's availability, and what is known about containers while it is down.
#[derive(Debug)]
pub(crate) struct Outage {
    socket: String,
    /// `false` from the first unanswered ping until the daemon answers again.
    is_responding: watch::Sender<bool>,
    /// Whether an event stream is open; then the daemon has not died.
    is_connected: watch::Sender<bool>,
    pending_starts: Mutex<BTreeMap<String, PendingStart>>,
    pub(crate) visibility: ProcVisibility,
}

impl Outage {
    /// Blocks. `root` is the data directory.
    pub(crate) fn new(socket: &str, root: &Path) -> Self {
        Self {
            socket: socket.to_owned(),
            is_responding: watch::Sender::new(true),
            is_connected: watch::Sender::new(false),
            pending_starts: Mutex::default(),
            visibility: ProcVisibility::open(root.join("sight.json")),
        }
    }

    pub(crate) fn set_responding(&self, is_responding: bool) {
        self.is_responding.send_if_modified(|current| std::mem::replace(current, is_responding) != is_responding);
    }

    pub(crate) fn is_responding(&self) -> bool {
        *self.is_responding.borrow()
    }

    /// Called when an event stream was opened or has ended.
    pub(crate) fn set_connected(&self, is_connected: bool) {
        self.is_connected.send_replace(is_connected);
    }

    pub(crate) fn container_created(&self, container: &str) {
        self.pending_starts.lock().insert(container.to_owned(), PendingStart::NotRequested);
    }

    pub(crate) fn start_requested(&self, container: &str) {
        self.pending_starts.lock().insert(container.to_owned(), PendingStart::Unanswered);
    }

    /// Records that the start was executed or rejected, or that the container was removed.
    pub(crate) fn start_settled(&self, container: &str) {
        self.pending_starts.lock().remove(container);
    }

    /// Returns the call's result, unless the daemon stops answering for `patience` in the meantime.
    pub(crate) async fn unless_down<T>(&self, patience: Duration, call: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            result = call => Ok(result),
            () = self.down_for(patience) => Err(Error::Unreachable { problem: "the daemon does not answer".into() }),
        }
    }

    async fn down_for(&self, patience: Duration) {
        let mut is_responding = self.is_responding.subscribe();
        while is_responding.wait_for(|is_responding| !is_responding).await.is_ok() {
            if tokio::time::timeout(patience, is_responding.wait_for(|is_responding| *is_responding)).await.is_err() {
                return;
            }
        }
        // The sender lives as long as `self`.
        std::future::pending().await
    }

    /// Implements `Runtime::certainly_ended`.
    pub(crate) async fn certainly_ended(&self, mut containers: Vec<String>) -> Vec<String> {
        let is_dead = self.is_dead().await;
        let pending_start = |container: &String| self.pending_starts.lock().get(container).copied();
        containers.retain(|container| match pending_start(container) {
            Some(PendingStart::NotRequested) => false,
            Some(PendingStart::Unanswered) => is_dead,
            None => true,
        });
        self.visibility.without_process(containers).await
    }

    /// Whether the event streams have ended and no process listens on the socket.
    async fn is_dead(&self) -> bool {
        if *self.is_connected.borrow() {
            return false;
        }
        match tokio::time::timeout(CONNECT_TIMEOUT, UnixStream::connect(&self.socket)).await {
            Ok(Err(error)) => {
                matches!(error.kind(), std::io::ErrorKind::ConnectionRefused | std::io::ErrorKind::NotFound)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_call_is_given_up_if_the_daemon_does_not_answer_for_too_long() {
        let dir = tempfile::tempdir().expect("a directory");
        let outage = Outage::new("/nowhere/docker.sock", dir.path());
        let never = std::future::pending::<()>;
        let (short, long) = (Duration::from_millis(20), Duration::from_secs(3_600));
        assert_eq!(outage.unless_down(Duration::ZERO, async { 7 }).await, Ok(7));
        outage.set_responding(false);
        assert!(outage.unless_down(Duration::ZERO, never()).await.is_err());
        assert!(outage.unless_down(short, never()).await.is_err());
        let (answer, answered) = tokio::sync::oneshot::channel();
        let back = async {
            tokio::task::yield_now().await;
            outage.set_responding(true);
            answer.send(7).expect("awaited");
        };
        assert_eq!(
            futures::join!(outage.unless_down(long, answered), back).0,
            Ok(Ok(7)),
            "the outage was short enough"
        );
    }

    #[tokio::test]
    async fn a_daemon_is_alive_while_a_stream_is_open_or_its_socket_accepts() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("docker.sock");
        let outage = Outage::new(socket.to_str().expect("text"), dir.path());
        assert!(outage.is_dead().await, "there is no socket");
        outage.set_connected(true);
        assert!(!outage.is_dead().await);
        outage.set_connected(false);
        let listener = std::os::unix::net::UnixListener::bind(&socket).expect("bound");
        assert!(!outage.is_dead().await, "the connection is queued until somebody accepts");
        // A process that another test is starting may have a copy of the socket.
        let socket = std::os::unix::net::UnixStream::from(std::os::fd::OwnedFd::from(listener));
        socket.shutdown(std::net::Shutdown::Both).expect("it listens");
        assert!(outage.is_dead().await);
    }
}
