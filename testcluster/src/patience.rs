//! The pause and the time limit of a loop that polls for a condition.

use std::time::Duration;

use tokio::time::Instant;

use crate::Error;

/// A time limit that begins when it is made.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    deadline: Instant,
    interval: Duration,
}

impl Patience {
    pub fn new(timeout: Duration, interval: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, interval }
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
