//! `context serve-docker`: a local socket with the cluster's Docker Engine API, which outlasts the loss of any manager.
//!
//! Each connection gets a tunnel to the manager that has answered last, or else to the next one. The bytes are not interpreted.

use std::path::Path;

use futures::{StreamExt, stream};
use goat_proto::v1::TunnelData;
use goat_system::linger;
use goat_system::private_socket::PrivateSocket;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::client::Client;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};

/// As many as a manager allows one client. Further connections wait in the kernel.
const MAX_CONNECTIONS: usize = 256;
const MAX_DATA_BYTES: usize = 32 << 10;

/// Runs until the process is ended.
pub async fn serve(context: &CommandContext, path: &Path, credentials: Option<&Path>) -> Result<(), Failure> {
    let shown = std::path::absolute(path)?.display().to_string();
    // Wrong addresses and credentials are reported at once.
    context.client.open_tunnel().await?;
    context.client.expect_interruptions();
    let socket = &PrivateSocket::bind(path).map_err(|error| {
        Failure::failed(format!("cannot listen on {shown}: {error}"))
            .with_hint("name a path in an existing directory that no other program uses")
    })?;
    context.out.line(format_args!("export DOCKER_HOST=unix://{}", shlex::try_quote(&shown).unwrap_or_default()))?;
    let connections = stream::repeat(()).then(|()| socket.accept());
    connections.for_each_concurrent(MAX_CONNECTIONS, |local| forward(&context.client, credentials, local)).await;
    Ok(())
}

async fn forward(client: &Client, credentials: Option<&Path>, mut local: UnixStream) {
    let open = async {
        // The credentials may have been renewed.
        credentials.map_or(Ok(()), |file| client.reconnect(file))?;
        client.open_tunnel().await
    };
    match open.await {
        Ok((inputs, outputs)) => relay(&mut local, inputs, outputs).await,
        Err(failure) => {
            print_stderr(&failure.to_string());
            let body = json!({ "message": failure.message }).to_string();
            let head = "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Type: application/json";
            // The client may have disconnected.
            let _ = local.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await;
        }
    }
    linger::close(local).await;
}

/// Ends with the manager's side. The client may close its side earlier, which ends the input of a command.
async fn relay(local: &mut UnixStream, inputs: mpsc::Sender<TunnelData>, mut outputs: Streaming<TunnelData>) {
    let (mut reader, mut writer) = local.split();
    let send = async move {
        let mut buffer = vec![0; MAX_DATA_BYTES];
        while let Ok(bytes @ 1..) = reader.read(&mut buffer).await
            && inputs.send(TunnelData { data: buffer[..bytes].to_vec().into() }).await.is_ok()
        {}
        drop(inputs);
        std::future::pending().await
    };
    let receive = async {
        while let Ok(Some(message)) = outputs.message().await
            && writer.write_all(&message.data).await.is_ok()
        {}
    };
    tokio::select! {
        () = send => {}
        () = receive => {}
    }
}
