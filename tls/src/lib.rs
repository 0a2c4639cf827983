//! Certificates, join tokens and encrypted connections between the members of a cluster.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`authority`] | the cluster's certificate authority, which signs certificates |
//! | [`credentials`] | a member's key, its certificate, and the authorities that it trusts, in one file |
//! | [`subject`] | the role, id and cluster that a certificate names |
//! | [`token`] | join tokens: a secret, and the digest of the authority to trust |
//! | [`transport`] | the current credentials as TLS settings; can be replaced while connections are open |
//! | [`connect`], [`accept`] | outgoing and incoming connections |
//! | `caller` | the peer of a connection |
//! | `connection_limit` | the number of connections per class of callers |
//! | `open_connections` | closes the connections of a caller |
//! | `handshake_thread` | a separate thread for handshakes, so that they do not delay open connections |
//! | `expired_client` | accepts workers whose certificate has expired |
//! | [`sealing`] | encryption of data for storage |
//! | [`server_certificate`] | the certificates of routes |
//! | [`network`] | the network below: TCP, or a simulated one |
//!
//! A certificate names a role and an id, not a host: every manager's TLS server name is `manager.goat`. So addresses
//! can change without a new certificate, and a worker cannot impersonate a manager.
#![forbid(unsafe_code)]

pub mod accept;
pub mod authority;
mod caller;
pub mod connect;
mod connection_limit;
pub mod credentials;
mod expired_client;
mod handshake_thread;
pub mod network;
pub mod sealing;
pub mod server_certificate;
mod stream;
pub mod subject;
mod terms;
pub mod token;
pub mod transport;
pub mod unverified;

pub use accept::{Incoming, Limits, OpenConnections};
pub use authority::{Authority, Validity};
pub use caller::{Caller, CallerClass};
pub use connect::Connector;
pub use connection_limit::{ConnectionLimit, Overflow, source_network};
pub use credentials::Credentials;
pub use network::{Listener, Network};
pub use sealing::{exclude_memory_from_core_dumps, new_sealing_key, open, seal};
pub use subject::{Role, Subject};
pub use terms::ClientTerms;
pub use token::JoinToken;
pub use transport::Transport;

/// An error in a certificate, a key, a token or a file of them. Names the remedy if it is known.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{what} cannot be read: {problem}")]
    Malformed { what: &'static str, problem: String },
    #[error("{path}: {source}")]
    File { path: std::path::PathBuf, source: std::io::Error },
    #[error("{path} contains a private key but is readable by other users (mode {mode:o}): run `chmod 600 {path}`")]
    Exposed { path: std::path::PathBuf, mode: u32 },
    #[error("the private key does not belong to the certificate of {certificate}: restore the file, or join again")]
    KeyMismatch { certificate: String },
    #[error("the key does not belong to the certificate for {host}: give the key for which it was issued")]
    ForeignKey { host: String },
    #[error("cannot create a certificate: {0}")]
    Make(String),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
}

impl Error {
    pub(crate) fn malformed(what: &'static str, problem: impl ToString) -> Self {
        Self::Malformed { what, problem: problem.to_string() }
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        Self::Make(error.to_string())
    }
}
