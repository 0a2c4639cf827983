//! The control socket. A connection carries one request of one byte, and its reply.

use std::fs;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use goat_system::private_socket::PrivateSocket;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::status::Status;

const SOCKET_FILE: &str = "control";
/// The reply is the [`Status`] in JSON.
const STATUS: u8 = b's';
/// The reply is one byte with the descriptors of the listeners.
const LISTENERS: u8 = b'l';
const DESCRIPTOR_BYTES: usize = rustix::cmsg_space!(ScmRights(2));

/// A connection to the newest proxy of a directory.
#[derive(Debug)]
pub struct ControlClient(UnixStream);

impl ControlClient {
    /// Fails if no proxy runs.
    pub async fn connect(dir: &Path) -> io::Result<Self> {
        UnixStream::connect(dir.join(SOCKET_FILE)).await.map(Self)
    }

    /// Returns the id of the proxy's process; `None` if it is in another namespace.
    pub fn pid(&self) -> Option<i32> {
        self.0.peer_cred().ok()?.pid().filter(|pid| *pid > 0)
    }

    /// Returns the status after the proxy has read its files.
    pub async fn status(mut self) -> io::Result<Status> {
        let mut reply = Vec::new();
        self.0.write_u8(STATUS).await?;
        self.0.read_to_end(&mut reply).await?;
        Ok(serde_json::from_slice(&reply)?)
    }

    pub(crate) async fn listeners(mut self) -> io::Result<Vec<OwnedFd>> {
        self.0.write_u8(LISTENERS).await?;
        let receive = || {
            let mut space = [MaybeUninit::uninit(); DESCRIPTOR_BYTES];
            let mut messages = RecvAncillaryBuffer::new(&mut space);
            recvmsg(&self.0, &mut [IoSliceMut::new(&mut [0])], &mut messages, RecvFlags::CMSG_CLOEXEC)?;
            let descriptors = messages.drain().filter_map(|message| match message {
                RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
                _ => None,
            });
            Ok(descriptors.flatten().collect())
        };
        self.0.async_io(Interest::READABLE, receive).await
    }
}

/// The proxy's end.
#[derive(Debug)]
pub(crate) struct ControlSocket {
    socket: PrivateSocket,
    path: PathBuf,
    inode: u64,
}

impl ControlSocket {
    /// Takes the name from a predecessor in one step.
    pub fn take_over(dir: &Path) -> io::Result<Self> {
        let own = dir.join(format!("{SOCKET_FILE}.{}", std::process::id()));
        let path = dir.join(SOCKET_FILE);
        let socket = PrivateSocket::bind(&own)?;
        let inode = fs::metadata(&own)?.ino();
        fs::rename(&own, &path)?;
        Ok(Self { socket, path, inode })
    }

    /// Whether no successor has taken the name.
    pub fn is_current(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode)
    }

    pub async fn accept(&self) -> UnixStream {
        self.socket.accept().await
    }
}

pub(crate) async fn answer(mut stream: UnixStream, status: &Status, listeners: &[BorrowedFd<'_>]) -> io::Result<()> {
    if stream.read_u8().await? != LISTENERS {
        return stream.write_all(&serde_json::to_vec(status)?).await;
    }
    let send = || {
        let mut space = [MaybeUninit::uninit(); DESCRIPTOR_BYTES];
        let mut messages = SendAncillaryBuffer::new(&mut space);
        messages.push(SendAncillaryMessage::ScmRights(listeners));
        Ok(sendmsg(&stream, &[IoSlice::new(&[0])], &mut messages, SendFlags::NOSIGNAL).map(drop)?)
    };
    stream.async_io(Interest::WRITABLE, send).await
}
