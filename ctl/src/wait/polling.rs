//! The pause and the time limit of a command that waits for something that has no events, such as a certificate or a member.
//! A wait for services and tasks is a [`WaitCondition`](super::WaitCondition).

use std::time::Duration;

use tokio::time::{Instant, sleep};

#[derive(Debug, Clone, Copy)]
pub struct Polling {
    deadline: Instant,
    interval: Duration,
}

impl Polling {
    /// The time limit begins now.
    pub fn new(within: Duration, interval: Duration) -> Self {
        Self { deadline: Instant::now() + within, interval }
    }

    pub fn has_timed_out(self) -> bool {
        Instant::now() >= self.deadline
    }

    pub async fn pause(self) {
        sleep(self.interval).await;
    }
}
