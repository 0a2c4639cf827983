//! Loopback subnets, one for each cluster on this machine, of any user.
//!
//! A subnet is reserved by a Unix socket in the kernel's abstract namespace. Such a socket creates no file, disappears
//! with its process, and has the same scope as loopback: all users of a network namespace.

use std::net::{IpAddr, Ipv4Addr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;

use procfs::net::TcpState;

use super::layout::{ADVERTISED_PORT, LISTEN_PORT};
use crate::Error;

/// 127.X.0.0/24.
const SUBNETS: std::ops::RangeInclusive<u8> = 20..=119;

/// Reserves a subnet until it is dropped.
#[derive(Debug)]
pub struct SubnetLock {
    pub subnet: u8,
    _socket: UnixListener,
}

/// Reserves a name among all test clusters until the socket is dropped. Returns `None` if another one has it.
pub(super) fn reserve_name(name: &str) -> Option<UnixListener> {
    let address = SocketAddr::from_abstract_name(format!("goat-testcluster-{name}")).ok()?;
    UnixListener::bind_addr(&address).ok()
}

/// Reserves a subnet that no other test cluster uses.
pub fn take_subnet() -> Result<SubnetLock, Error> {
    let found = SUBNETS.into_iter().find_map(|subnet| {
        let socket = reserve_name(&format!("subnet-{subnet}"))?;
        // The subnet may be in use by processes that a killed supervisor left, or that were started manually.
        let is_used = listeners().any(|(ip, port)| {
            let of_members = port == ADVERTISED_PORT || port == LISTEN_PORT;
            ip.octets()[..2] == [127, subnet] || (of_members && ip.is_unspecified())
        });
        // Named network namespaces belong to the whole machine, also to clusters in other network namespaces.
        let has_daemons = Path::new(&format!("/run/netns/goat-{subnet}-d1")).exists();
        (!is_used && !has_daemons).then_some(SubnetLock { subnet, _socket: socket })
    });
    found.ok_or_else(|| {
        Error::failed("all 100 subnets for test clusters are in use; stop a cluster with `testcluster down`")
    })
}

/// Returns all listening sockets. They are looked up instead of tested by binding: a process that is started at that
/// moment would inherit the bound socket, which would then still be bound when the cluster needs the address.
fn listeners() -> impl Iterator<Item = (Ipv4Addr, u16)> {
    procfs::net::tcp().unwrap_or_default().into_iter().filter_map(|socket| match socket.local_address.ip() {
        IpAddr::V4(ip) if socket.state == TcpState::Listen => Some((ip, socket.local_address.port())),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listening_socket_is_found() {
        let bound = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        let port = bound.local_addr().expect("it is bound").port();
        assert!(listeners().any(|found| found == (Ipv4Addr::LOCALHOST, port)));
    }

    #[test]
    fn two_clusters_get_two_subnets() {
        let first = take_subnet().expect("a subnet is free");
        let second = take_subnet().expect("another subnet is free");
        assert_ne!(first.subnet, second.subnet);
    }
}
