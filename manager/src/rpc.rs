//! Parts that the gRPC services share: limits on what callers hold, ends of streams, errors, and the timeouts of pings.

pub mod quota;
pub mod size_limit;
pub mod streams;

use std::time::Duration;

use goat_core::isolation::MAX_ROUND_TRIP_MS;
use tonic::{Response, Status};

pub(crate) type Reply<T> = Result<Response<T>, Status>;

/// The longest supported round trip.
pub const MAX_ROUND_TRIP: Duration = Duration::from_millis(MAX_ROUND_TRIP_MS);
/// Timeout of the worker's answer; the leader waits longer for this manager's.
pub const PING_TIMEOUT: Duration = first_request_timeout(MAX_ROUND_TRIP);

/// Returns the timeout of the first request on a connection: TCP, TLS and the request take a round trip each, and both
/// sides together up to 100 ms. After a shorter one the next attempt would fail as well, since it connects again.
pub const fn first_request_timeout(round_trip: Duration) -> Duration {
    round_trip.saturating_mul(3).saturating_add(Duration::from_millis(100))
}

pub fn invalid_argument(problem: impl ToString) -> Status {
    Status::invalid_argument(problem.to_string())
}

/// Refuses a field of a request that is over its limit.
pub fn check_size(field: &str, bytes: usize, limit: usize) -> Result<(), Status> {
    if bytes <= limit {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("{field}: {bytes} bytes are over the limit of {limit}")))
}
