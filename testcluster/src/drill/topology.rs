//! The three services of a drill.

use std::fmt;

/// The services that every drill observes, by their `on_disconnect` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    Keep,
    Stop,
    /// A service with a single instance.
    Isolated,
}

impl OnDisconnect {
    pub const ALL: [Self; 3] = [Self::Keep, Self::Stop, Self::Isolated];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Stop => "stop",
            Self::Isolated => "stop-if-isolated",
        }
    }

    /// Name of the measurement from the fault until all slots are running on other nodes.
    pub const fn replaced_label(self) -> &'static str {
        match self {
            Self::Keep => "replaced (keep)",
            Self::Stop => "replaced (stop)",
            Self::Isolated => "replaced (stop-if-isolated)",
        }
    }

    /// Name of the measurement from the fault until the old instances have ended.
    pub const fn stopped_label(self) -> &'static str {
        match self {
            Self::Keep => "old instances stopped (keep)",
            Self::Stop => "old instances stopped (stop)",
            Self::Isolated => "old instances stopped (stop-if-isolated)",
        }
    }
}

impl fmt::Display for OnDisconnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
