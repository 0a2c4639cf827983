//! Decides whether a failed request is retried with another manager, and describes the failure.

use std::error::Error as _;
use std::io;

use tonic::{Code, Status};

/// Returns why the request should be retried with another manager and whether this one was reached; `None` if the
/// answer is final.
pub fn retry_reason(status: &Status) -> Option<(String, bool)> {
    // Only errors of this client have a source. UNAVAILABLE means that no connection was made; otherwise the connection
    // broke and it is unknown whether the request was executed.
    if status.source().is_some() {
        let is_reached = status.code() != Code::Unavailable;
        return Some((root_cause(status).unwrap_or_else(|| status.message().to_owned()), is_reached));
    }
    match status.code() {
        // On CANCELLED and DEADLINE_EXCEEDED, the manager hit its own limits; another one may have time left.
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded => {
            let text = status.message();
            Some((if text.is_empty() { "unavailable".into() } else { text.into() }, true))
        }
        _ => None,
    }
}

/// Whether a stream has ended because its connection or its manager is gone, so that another manager can continue it.
pub fn is_connection_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

/// Describes the innermost error; `None` if the connection timed out.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
        if let Some(error) = innermost.downcast_ref::<goat_tls::connect::Error>()
            && let Some(why) = error.tls()
        {
            return Some(why);
        }
        if let Some(io) = innermost.downcast_ref::<io::Error>() {
            match io.kind() {
                io::ErrorKind::ConnectionRefused => return Some("connection refused: no manager is listening".into()),
                io::ErrorKind::TimedOut => return None,
                io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                    return Some("the connection broke".into());
                }
                _ => {}
            }
        }
    }
    let text = innermost.to_string();
    // The error of h2 when it receives the start of a TLS handshake.
    match text.contains("frame with invalid size") {
        true => Some("the manager requires encryption: omit --plaintext and use credentials".into()),
        false => Some(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_depend_on_the_manager_are_retried() {
        for code in [Code::NotFound, Code::InvalidArgument, Code::Aborted, Code::Internal, Code::Unimplemented] {
            assert_eq!(retry_reason(&Status::new(code, "x")), None);
        }
        assert_eq!(retry_reason(&Status::unavailable("no leader")), Some(("no leader".into(), true)));
        let broken = Status::from_error(Box::new(io::Error::from(io::ErrorKind::BrokenPipe)));
        assert!(retry_reason(&broken).is_some());
    }
}
