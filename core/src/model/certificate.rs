//! The certificates of routes, and their orders. Private keys are [files](super::FileKind::TlsKey), encrypted like secrets.
//!
//! ```text
//! due ─ BeginOrder ─► ordered ─ CompleteOrder ─► issued ─ two thirds of its lifetime ─► due
//!  ▲                   │   ▲
//!  └─ the order is void┴ Fail ─ the order may still succeed
//! ```
//! An order is stored with its key before the authority is asked to validate it, so a new leader continues the same order.

use serde::{Deserialize, Serialize};

use super::{StoredFile, Version};

/// Maximum number of certificates: one for each host, and as many of earlier hosts.
pub const MAX_CERTIFICATES: usize = 2_000;
/// Maximum size of a chain in PEM.
pub const MAX_CHAIN_BYTES: usize = 32 << 10;
/// Maximum size of a private key in PEM.
pub const MAX_KEY_BYTES: usize = 16 << 10;
/// Maximum size of a text from the authority: a URL, a challenge or an error.
pub const MAX_ACME_TEXT_BYTES: usize = 1 << 10;
/// The name of the file with the key of the ACME account.
pub const ACCOUNT_KEY: &str = "account";

/// Returns the name of the file with the key of an issued certificate.
pub fn certificate_key(name: &str) -> String {
    format!("certificate {name}")
}

/// Returns the name of the file with the key for which a certificate is being ordered.
pub fn order_key(host: &str) -> String {
    format!("order {host}")
}

/// The row of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The ordered host, or the first host of an uploaded certificate.
    pub name: String,
    pub issued: Option<IssuedCertificate>,
    pub order: Option<Order>,
    /// `None` unless the last attempt has failed.
    pub failure: Option<OrderFailure>,
    pub changed_at_ms: u64,
    pub version: Version,
}

impl Certificate {
    pub fn is_uploaded(&self) -> bool {
        self.issued.as_ref().is_some_and(|issued| issued.directory.is_none())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// PEM, beginning with the certificate itself.
    pub chain: String,
    /// Its DNS names, which may begin with `*.`.
    pub hosts: Vec<String>,
    pub issuer: String,
    pub not_before_ms: u64,
    pub not_after_ms: u64,
    /// The ACME directory that has issued it; `None` if it was uploaded.
    pub directory: Option<String>,
}

impl IssuedCertificate {
    /// Returns the time after two thirds of the lifetime (Unix ms).
    pub const fn renew_at_ms(&self) -> u64 {
        self.not_after_ms - self.not_after_ms.saturating_sub(self.not_before_ms) / 3
    }
}

/// An order at an authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub directory: String,
    pub url: String,
    /// `None` if the authority has validated the host before.
    pub challenge: Option<Challenge>,
}

/// An HTTP-01 challenge (RFC 8555, section 8.3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    pub token: String,
    pub answer: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    /// The error with its remedy.
    pub error: String,
    /// The number of failures in a row.
    pub count: u32,
    pub retry_at_ms: u64,
}

/// A change of the certificates. One with `seen_version` is refused unless the row has that version; 0 stands for no row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateChange {
    /// Does nothing if the account has a key.
    SetAccountKey {
        key: Box<StoredFile>,
    },
    /// Replaces the certificate or the order with this name.
    Upload {
        name: String,
        issued: Box<IssuedCertificate>,
        key: Box<StoredFile>,
    },
    Remove {
        name: String,
        seen_version: Option<Version>,
    },
    /// Ends the delay after a failure.
    Retry {
        host: String,
    },
    BeginOrder {
        host: String,
        seen_version: Version,
        order: Order,
        key: Box<StoredFile>,
    },
    CompleteOrder {
        host: String,
        seen_version: Version,
        issued: Box<IssuedCertificate>,
        key: Box<StoredFile>,
    },
    Fail {
        host: String,
        seen_version: Version,
        failure: OrderFailure,
        is_order_void: bool,
    },
}
