//! Tries the host ports of a task that a transfer brings to this node. Docker binds them only at the start, when the earlier task
//! has stopped and the volume has moved.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};

use goat_core::model::{FailureReason, Protocol};

use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::host::Host;
use crate::task::StartRequest;

/// Fails if another program has one of the ports, or if one has the address of another node. One that the agent may not bind passes.
pub(super) async fn check_are_free(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    let Ok(host) = Host::of_daemon(&runtime.socket).await else { return Ok(()) };
    for port in &request.spec.ports {
        let address = SocketAddr::new(port.host_ip.unwrap_or(request.address), port.host_port);
        match host.enter(|| bind(address, port.protocol)).map_err(|error| error.kind()) {
            Err(ErrorKind::AddrInUse) => {
                return Err(Error::failed(FailureReason::PortTaken, format!("another program listens on {address}")));
            }
            Err(ErrorKind::AddrNotAvailable) if port.host_ip.is_some() => {
                return Err(Error::failed(
                    FailureReason::CreateFailed,
                    format!("the node lacks the address of the port {address}"),
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

fn bind(address: SocketAddr, protocol: Protocol) -> io::Result<()> {
    match protocol {
        Protocol::Tcp => TcpListener::bind(address).map(drop),
        Protocol::Udp => UdpSocket::bind(address).map(drop),
        Protocol::Sctp => Ok(()),
    }
}
