//! A Unix socket that only root and the program's own user can use.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use tokio::net::{UnixListener, UnixStream};
use tracing::warn;

/// Delay after an error such as a lack of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The listener. Its file remains after it is dropped.
#[derive(Debug)]
pub struct PrivateSocket(UnixListener);

impl PrivateSocket {
    /// Replaces the socket of a process that has ended, but no other file.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
        let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && std::os::unix::net::UnixStream::connect(path).is_err_and(is_refused) {
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Self(listener))
    }

    /// Returns the next connection of a permitted user.
    pub async fn accept(&self) -> UnixStream {
        let is_permitted = |user| user == 0 || user == nix::unistd::geteuid().as_raw();
        loop {
            match self.0.accept().await {
                // The socket had other permissions for a moment.
                Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| is_permitted(peer.uid())) => return stream,
                Ok(_) => {}
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_socket_of_an_ended_process_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let (socket, file) = (dir.path().join("socket"), dir.path().join("file"));
        let first = PrivateSocket::bind(&socket).expect("the path is free");
        assert_eq!(fs::metadata(&socket).expect("it exists").permissions().mode() & 0o777, 0o600);
        assert_eq!(PrivateSocket::bind(&socket).expect_err("it is in use").kind(), io::ErrorKind::AddrInUse);
        drop(first);
        PrivateSocket::bind(&socket).expect("its listener has ended");
        fs::write(&file, "data").expect("written");
        assert_eq!(PrivateSocket::bind(&file).expect_err("it is no socket").kind(), io::ErrorKind::AddrInUse);
    }
}
