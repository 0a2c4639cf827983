//! Limits attempts with wrong join secrets by source address, so that guessing is slow and does not cost a quorum read
//! each time.
//!
//! A follower may not know yet that a secret has been replaced. So the first wrong secrets of a source are still
//! checked with a quorum read, and only those over the limit are refused at once.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use goat_tls::Caller;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tracing::warn;

/// Wrong secrets of one source address that are checked without a delay.
const BURST: u32 = 8;
/// Afterwards, one more is checked per this time.
const REFILL: Duration = Duration::from_secs(10);
/// Number of source addresses remembered. The one with the oldest last attempt is forgotten first.
const MAX_SOURCES: usize = 1_024;
/// Shortest time between two log messages about wrong secrets.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// Counts wrong secrets by source. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct JoinRateLimiter(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    sources: HashMap<IpAddr, Source>,
    logged: Option<Instant>,
    unlogged: u64,
}

#[derive(Debug, Clone, Copy)]
struct Source {
    left: u32,
    since: Instant,
}

impl JoinRateLimiter {
    /// Records a wrong secret of this caller.
    ///
    /// # Errors
    /// If the caller's source address has exceeded the limit; a later attempt may succeed.
    pub fn record_failure(&self, caller: Option<&Caller>, role: &str) -> Result<(), Status> {
        let address = caller.and_then(|caller| caller.address);
        let source =
            address.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| goat_tls::source_network(address.ip()));
        let mut counts = self.0.lock();
        counts.log(source, role);
        if counts.take(source) {
            return Ok(());
        }
        Err(Status::unavailable(format!(
            "the join token is not valid for a {role}, and {source} has sent more than {BURST} invalid tokens: one in \
             {} s is checked; `goatctl cluster join-token {role}` prints the current token",
            REFILL.as_secs()
        )))
    }
}

impl Counts {
    fn take(&mut self, address: IpAddr) -> bool {
        let now = Instant::now();
        if self.sources.len() >= MAX_SOURCES && !self.sources.contains_key(&address) {
            let oldest = self.sources.iter().min_by_key(|(_, source)| source.since).map(|(address, _)| *address);
            oldest.map(|oldest| self.sources.remove(&oldest));
        }
        let source = self.sources.entry(address).or_insert(Source { left: BURST, since: now });
        let refilled = now.duration_since(source.since).as_secs() / REFILL.as_secs();
        if refilled > 0 {
            source.left = source.left.saturating_add(u32::try_from(refilled).unwrap_or(BURST)).min(BURST);
            source.since = now;
        }
        let is_left = source.left > 0;
        source.left = source.left.saturating_sub(1);
        is_left
    }

    fn log(&mut self, address: IpAddr, role: &str) {
        self.unlogged += 1;
        if self.logged.is_none_or(|logged| logged.elapsed() >= LOG_EVERY) {
            warn!(%address, role, count = self.unlogged, "received invalid join tokens");
            (self.logged, self.unlogged) = (Some(Instant::now()), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(address: &str) -> Caller {
        let address = Some(format!("{address}:1").parse().expect("the address is valid"));
        Caller { address, ..Caller::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_secrets_are_limited_per_source() {
        let limiter = JoinRateLimiter::default();
        let (guesser, other) = (caller("10.0.0.1"), caller("10.0.0.2"));
        for _ in 0..BURST {
            limiter.record_failure(Some(&guesser), "worker").expect("the attempt is checked");
        }
        let refused = limiter.record_failure(Some(&guesser), "worker").expect_err("too many");
        assert_eq!(refused.code(), tonic::Code::Unavailable);
        limiter.record_failure(Some(&other), "worker").expect("the source has sent no wrong secret");
        tokio::time::advance(REFILL).await;
        limiter.record_failure(Some(&guesser), "worker").expect("one more attempt is allowed");
        limiter.record_failure(Some(&guesser), "worker").expect_err("the limit is reached again");
    }

    #[test]
    fn the_oldest_sources_are_forgotten_over_the_limit() {
        let mut counts = Counts::default();
        for number in 0..2 * MAX_SOURCES as u32 {
            assert!(counts.take(IpAddr::V4(Ipv4Addr::from(number))));
        }
        assert_eq!(counts.sources.len(), MAX_SOURCES);
    }
}
