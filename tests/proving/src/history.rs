//! The history: all requests of clients with their responses. Records only, and checks nothing.

use std::fmt;
use std::sync::{Arc, Mutex};

use goat_proto::v1;
use tokio::time::Instant;

/// A request. The value is stored in an environment variable of the service and is unique in a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    Create { name: String, value: String, replicas: u32 },
    Update { name: String, value: String, replicas: u32 },
    Scale { name: String, replicas: u32 },
    Remove { name: String },
    Get { name: String, is_stale: bool },
    List { is_stale: bool },
}

impl Call {
    /// Returns the name of the service, or `None` for requests about all services.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Create { name, .. }
            | Self::Update { name, .. }
            | Self::Scale { name, .. }
            | Self::Remove { name }
            | Self::Get { name, .. } => Some(name),
            Self::List { .. } => None,
        }
    }

    pub const fn is_read(&self) -> bool {
        matches!(self, Self::Get { .. } | Self::List { .. })
    }

    /// Whether the request allows a stale response.
    pub const fn is_stale(&self) -> bool {
        matches!(self, Self::Get { is_stale: true, .. } | Self::List { is_stale: true })
    }
}

/// The log position that a refusal refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalPosition {
    /// The command at this index was refused.
    Entry(u64),
    /// The request was refused because of the state at this index, and no command was proposed.
    State(u64),
    /// The refusal contains no index.
    Unknown,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    Done {
        id: String,
        version: u64,
        index: u64,
    },
    Service {
        index: u64,
        service: Box<v1::Service>,
    },
    Services {
        index: u64,
        services: Vec<v1::Service>,
    },
    Refused {
        code: tonic::Code,
        text: String,
        position: RefusalPosition,
    },
    /// There was no definite response. A mutation may have taken effect, may still do so, or may never do so.
    Unknown {
        why: String,
    },
}

impl Response {
    /// Returns the log index that the response refers to.
    pub const fn index(&self) -> Option<u64> {
        match self {
            Self::Done { index, .. } | Self::Service { index, .. } | Self::Services { index, .. } => Some(*index),
            Self::Refused { position: RefusalPosition::Entry(index) | RefusalPosition::State(index), .. } => {
                Some(*index)
            }
            Self::Refused { position: RefusalPosition::Unknown, .. } | Self::Unknown { .. } => None,
        }
    }

    /// Whether the response belongs to a log entry, which no other command shares.
    pub const fn belongs_to_entry(&self) -> bool {
        matches!(self, Self::Done { .. } | Self::Refused { position: RefusalPosition::Entry(_), .. })
    }

    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }
}

/// One attempt of a request at one manager. All attempts of a request share its id.
#[derive(Debug, Clone, PartialEq)]
pub struct Attempt {
    pub client: usize,
    /// Index of the manager, from 0.
    pub manager: usize,
    /// Set for mutations only.
    pub request_id: Option<String>,
    pub call: Call,
    /// Time since the start of the history, on one clock for all clients.
    pub invoked_us: u64,
    /// Time of the response, or of the timeout.
    pub responded_us: u64,
    pub response: Response,
}

impl Attempt {
    /// Returns an attempt that has not been sent yet.
    pub const fn new(client: usize, manager: usize, request_id: Option<String>, call: Call) -> Self {
        let response = Response::Unknown { why: String::new() };
        Self { client, manager, request_id, call, invoked_us: 0, responded_us: 0, response }
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, manager, invoked_us, responded_us, call, response, .. } = self;
        let request = self.request_id.as_deref().unwrap_or("-");
        write!(f, "{invoked_us}..{responded_us} us, client {client} at m{}, request {request}: ", manager + 1)?;
        write!(f, "{call:?} -> ")?;
        match response {
            Response::Services { index, services } => write!(f, "{} services at {index}", services.len()),
            response => write!(f, "{response:?}"),
        }
    }
}

/// Records the attempts of all clients. Clones share the record.
#[derive(Debug, Clone)]
pub struct HistoryRecorder {
    began: Instant,
    attempts: Arc<Mutex<Vec<Attempt>>>,
}

impl Default for HistoryRecorder {
    fn default() -> Self {
        Self { began: Instant::now(), attempts: Arc::default() }
    }
}

impl HistoryRecorder {
    pub fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros().min(u128::from(u64::MAX)) as u64
    }

    pub fn add(&self, attempt: Attempt) {
        self.attempts.lock().expect("no panic holds it").push(attempt);
    }

    /// Whether a mutation that was sent after `since_us` was acknowledged.
    pub fn has_acknowledged_since(&self, since_us: u64) -> bool {
        let attempts = self.attempts.lock().expect("no panic holds it");
        let mut recent = attempts.iter().rev().take_while(|attempt| attempt.responded_us >= since_us);
        recent.any(|attempt| attempt.invoked_us >= since_us && matches!(attempt.response, Response::Done { .. }))
    }

    /// Returns all attempts so far, ordered by the time of their invocation.
    pub fn history(&self) -> Vec<Attempt> {
        let mut attempts = self.attempts.lock().expect("no panic holds it").clone();
        attempts.sort_by_key(|attempt| attempt.invoked_us);
        attempts
    }
}
