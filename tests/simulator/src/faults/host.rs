//! Names of simulated hosts.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::MAX_MANAGERS;

/// A manager's or worker's host, written `m0` or `w3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Host {
    Manager(usize),
    Worker(usize),
}

impl Host {
    /// A number that is unique among managers and workers.
    pub const fn index(self) -> usize {
        match self {
            Self::Manager(index) => index,
            Self::Worker(index) => MAX_MANAGERS + index,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manager(index) => write!(f, "m{index}"),
            Self::Worker(index) => write!(f, "w{index}"),
        }
    }
}

impl From<Host> for String {
    fn from(host: Host) -> Self {
        host.to_string()
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a host: expected a manager such as m0 or a worker such as w0");
        let number = text.get(1..).and_then(|number| number.parse().ok()).ok_or_else(invalid)?;
        match text.as_bytes()[0] {
            b'm' if number < MAX_MANAGERS => Ok(Self::Manager(number)),
            b'w' if number < 64 - MAX_MANAGERS => Ok(Self::Worker(number)),
            _ => Err(invalid()),
        }
    }
}
