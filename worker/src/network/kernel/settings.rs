//! The kernel's settings in `/proc/sys/net` on which networks depend. The caller enters the right namespace.

use std::{fs, io};

use crate::network::plan::rules::Family;

/// How long the kernel keeps translating a connection after one side has closed its half. Its default is a minute, and a
/// later answer is lost. kube-proxy sets the same value.
const HALF_CLOSED_TIMEOUT_S: u32 = 3_600;

pub(super) fn enable_proxy_arp(bridge: &str) -> io::Result<()> {
    fs::write(format!("/proc/sys/net/ipv4/conf/{bridge}/proxy_arp"), "1")?;
    // By default, the kernel delays each answer by up to 0.8 s.
    fs::write(format!("/proc/sys/net/ipv4/neigh/{bridge}/proxy_delay"), "0")
}

/// Decides whether connections to an ingress port on 127.0.0.1 can use an interface.
pub(super) fn route_loopback(interface: &str, is_allowed: bool) -> io::Result<()> {
    fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/route_localnet"), u8::from(is_allowed).to_string())
}

pub(super) fn keep_half_closed_connections() -> io::Result<()> {
    let path = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait";
    match fs::read_to_string(path)?.trim().parse::<u32>() {
        Ok(seconds) if seconds >= HALF_CLOSED_TIMEOUT_S => Ok(()),
        _ => fs::write(path, HALF_CLOSED_TIMEOUT_S.to_string()),
    }
}

/// Whether the firewall sees packets that stay on their bridge.
pub(crate) fn filters_bridges(family: Family) -> io::Result<bool> {
    Ok(fs::read_to_string(format!("/proc/sys/net/bridge/bridge-nf-call-{family}tables"))?.trim() == "1")
}
