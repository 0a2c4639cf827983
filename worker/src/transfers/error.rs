//! The error of an attempt at a phase of a transfer.

use std::io::{self, ErrorKind};

use crate::runtime;

/// Why an attempt has failed.
#[derive(Debug)]
pub(super) struct Error {
    pub text: String,
    /// Whether another attempt would fail as well.
    pub is_permanent: bool,
}

impl Error {
    pub fn permanent(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_permanent: true }
    }

    pub fn passing(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_permanent: false }
    }
}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self { is_permanent: !matches!(error, runtime::Error::Unreachable { .. }), text: error.to_string() }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::Other | ErrorKind::UnexpectedEof => Self::passing(error.to_string()),
            ErrorKind::PermissionDenied => {
                Self::permanent(format!("{error}; the agent must be root, on the machine of Docker"))
            }
            _ => Self::permanent(error.to_string()),
        }
    }
}
