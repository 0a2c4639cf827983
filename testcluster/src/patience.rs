//! The pause and the time limit of a loop that polls for a condition.

use std::time::Duration;

use tokio::time::Instant;

use crate::Error;

/// A time limit, and the interval between two attempts.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    deadline: Instant,
    interval: Duration,
}

impl Patience {
    /// The time limit begins now.
    pub fn new(timeout: Duration, interval: Duration) -> Self {
        Self::until(Instant::now() + timeout, interval)
    }

    pub const fn until(deadline: Instant, interval: Duration) -> Self {
        Self { deadline, interval }
    }

    /// Repeats an attempt until it succeeds. Returns its last error if the time is up.
    pub async fn retry<T, E>(self, attempt: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
        loop {
            match attempt().await {
                Err(_) if Instant::now() < self.deadline => tokio::time::sleep(self.interval).await,
                result => return result,
            }
        }
    }

    /// Waits for one interval.
    ///
    /// # Errors
    /// `problem`, if the time is up.
    pub async fn pause(self, problem: impl Into<String>) -> Result<(), Error> {
        if Instant::now() >= self.deadline {
            return Err(Error::failed(problem));
        }
        tokio::time::sleep(self.interval).await;
        Ok(())
    }
}
