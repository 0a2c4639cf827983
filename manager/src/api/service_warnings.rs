//! Collects the warnings about services for `goatctl status` within a time limit.

use std::time::Duration;

use goat_core::problems::warnings::ServiceWarnings;
use tokio::time::Instant;

use crate::raft::Group;

/// Each piece may wait for a command, so a busy manager of a large cluster would need longer than clients wait for a status.
const EXAMINATION_TIME: Duration = Duration::from_millis(200);
const INCOMPLETE: &str = "there was no time to examine all services; see `goatctl service ls`";

/// Returns the present warnings. Commands are applied between the pieces of the work.
pub(super) async fn warnings(group: &Group) -> Vec<String> {
    let add_piece = |warnings: &mut ServiceWarnings| warnings.add_piece(&group.view().read(), group.view().now_ms());
    collect(Instant::now() + EXAMINATION_TIME, add_piece).await
}

/// `add_piece` returns whether there is a further piece.
async fn collect(deadline: Instant, mut add_piece: impl FnMut(&mut ServiceWarnings) -> bool) -> Vec<String> {
    let mut warnings = ServiceWarnings::default();
    while add_piece(&mut warnings) {
        if Instant::now() >= deadline {
            return warnings.into_lines().into_iter().chain([INCOMPLETE.to_owned()]).collect();
        }
        tokio::task::yield_now().await;
    }
    warnings.into_lines()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings, and how many of the pieces were left out.
    async fn examine(mut pieces: u32, time: Duration) -> (Vec<String>, u32) {
        let add_piece = |_: &mut ServiceWarnings| {
            pieces -= 1;
            pieces > 0
        };
        (collect(Instant::now() + time, add_piece).await, pieces)
    }

    #[tokio::test(start_paused = true)]
    async fn the_examination_ends_at_its_deadline_and_says_so() {
        assert_eq!(examine(1_000, EXAMINATION_TIME).await, (Vec::new(), 0));
        assert_eq!(examine(1_000, Duration::ZERO).await, (vec![INCOMPLETE.to_owned()], 999));
        assert_eq!(examine(1, Duration::ZERO).await, (Vec::new(), 0));
    }
}
