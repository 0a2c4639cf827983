//! The errors of reading and changing the kernel's state. Their texts are shown to users as a node's problem.

use std::io;
use std::net::Ipv4Addr;

use goat_core::model::network::TUNNEL_ADDRESS_LABEL;

/// Maximum length of the error message of a program.
const MAX_ERROR_CHARS: usize = 400;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("`{line}` is not installed; install {package}")]
    NotInstalled { line: String, package: String },
    #[error("`{line}` failed: {error}")]
    NotRun { line: String, error: io::Error },
    #[error("`{line}` failed: {message:.width$}{remedy}", width = MAX_ERROR_CHARS, remedy = .cause.remedy())]
    Failed { line: String, message: String, cause: Cause },
    #[error("the output of {program} is invalid: {error}")]
    InvalidOutput { program: String, error: serde_json::Error },
    #[error("no interface has the address {0}; set the label {TUNNEL_ADDRESS_LABEL} to one that other nodes reach")]
    NoInterface(Ipv4Addr),
    #[error("the settings in /proc/sys/net cannot be changed: {0}")]
    Settings(io::Error),
    #[error("IPv6 cannot be enabled in /proc/sys/net: {0}; the kernel must have it")]
    NoIpv6(io::Error),
    #[error(
        "the network {network} contains this machine's route {route} on {interface}; create it with another --subnet"
    )]
    Ipv6Conflict { network: String, route: String, interface: String },
    #[error("this node has no key for encrypted networks; install wireguard-tools, and restart the agent")]
    NoKey,
    #[error("the kernel has no WireGuard, and {0}")]
    NoWireGuard(Box<Self>),
    #[error("{error}; no other program may have the UDP port {port}")]
    WireGuardConfig { error: Box<Self>, port: u16 },
}

/// The reason why a program has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    UnknownDevice,
    NotPermitted,
    /// The object does not exist, or the kernel does not have its family.
    Absent,
    Other,
}

impl Cause {
    /// Reads a program's message: its exit code is the same for all causes.
    pub fn of(message: &str) -> Self {
        let causes = [
            ("Unknown device type", Self::UnknownDevice),
            ("not permitted", Self::NotPermitted),
            ("No such file or directory", Self::Absent),
            ("not supported", Self::Absent),
        ];
        causes.into_iter().find(|(text, _)| message.contains(text)).map_or(Self::Other, |(_, cause)| cause)
    }

    const fn remedy(self) -> &'static str {
        match self {
            Self::UnknownDevice => "; the kernel needs the modules vxlan and bridge",
            Self::NotPermitted => "; networks need an agent that runs as root",
            Self::Absent | Self::Other => "",
        }
    }
}
