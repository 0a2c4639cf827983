//! Closes a client's connection in stages (RFC 9112, section 9.6).
//!
//! A server may answer before it has read the request's body. If it then closed the socket at once, the client's next write
//! would fail, and the client would report a broken pipe instead of the answer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::oneshot;

const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Ends the output, and discards the input until the client closes its side, for up to [`LINGER_TIMEOUT`].
pub async fn close(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let discard = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // Errors only mean that the client is gone.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, discard).await;
}

/// Lends a stream to a server, and [`close`]s it afterwards. A stream that the server has passed on, as in an upgrade, stays open.
pub async fn serve<S, F>(stream: S, server: impl FnOnce(LentStream<S>) -> F)
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future,
{
    let (owner, mut returned) = oneshot::channel();
    server(LentStream(Some((stream, owner)))).await;
    if let Ok(stream) = returned.try_recv() {
        close(stream).await;
    }
}

/// Returns its stream to [`serve`] when it is dropped.
#[derive(Debug)]
pub struct LentStream<S>(Option<(S, oneshot::Sender<S>)>);

impl<S: Unpin> LentStream<S> {
    fn stream(&mut self) -> Pin<&mut S> {
        Pin::new(&mut self.0.as_mut().expect("only `drop` takes the stream").0)
    }
}

impl<S> Drop for LentStream<S> {
    fn drop(&mut self) {
        if let Some((stream, owner)) = self.0.take() {
            // After an upgrade, nobody waits for it.
            let _ = owner.send(stream);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LentStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LentStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.as_ref().is_some_and(|(stream, _)| stream.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_sees_the_end_at_once_and_may_send_until_the_timeout() {
        let (mut client, stream) = tokio::io::duplex(16);
        let began = Instant::now();
        let server = tokio::spawn(serve(stream, async |mut stream| stream.write_all(b"no").await));
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.expect("the answer ends");
        assert_eq!((answer.as_str(), began.elapsed()), ("no", Duration::ZERO));
        client.write_all(&[0; 1_000]).await.expect("the input is discarded");
        server.await.expect("the server ends");
        assert_eq!(began.elapsed(), LINGER_TIMEOUT);
        assert!(client.write_all(b"a").await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_was_passed_on_keeps_its_input() {
        let (mut client, stream) = tokio::io::duplex(16);
        client.write_all(b"a").await.expect("there is room");
        let mut upgraded = None;
        serve(stream, |stream| {
            upgraded = Some(stream);
            async {}
        })
        .await;
        assert_eq!(upgraded.expect("the server has run").read_u8().await.ok(), Some(b'a'));
        assert!(client.write_all(b"b").await.is_err(), "its last user closes it");
    }
}
