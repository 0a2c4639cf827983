//! Whether and when a slot gets a new task after its last one has ended.
//!
//! Classification of task failures by their reason, which determines what can help: another node, time, or a user.
//!
//! | caused by | reasons | reaction |
//! | --- | --- | --- |
//! | task | all others | the restart policy; another node after two failures on the same one |
//! | node | `disk-full`, `runtime-down`, `network-unavailable` | another node immediately, regardless of the restart policy |
//! | conflict | `port-taken`, `address-not-here` | another node; the first attempts regardless of the restart policy |
//! | registry | `registry-unreachable`, `image-pull-failed` | another node after a delay, regardless of the restart policy |
//! | platform | `wrong-platform`, `image-missing`, `volume-missing` | another node, which may have the architecture, the image or the data; the restart policy |
//! | image | `image-not-found`, `pull-denied` | the restart policy with long delays, until a user corrects the name or the credentials |

use crate::model::{Cause, Desired, FailureReason, RestartCondition, RestartPolicy, Task, TaskState};
use crate::state::{Service, State};

/// Delay after the first failure to find the image, doubled with each further one.
const IMAGE_DELAY_MS: u64 = 30_000;
const IMAGE_MAX_DELAY_MS: u64 = 600_000;
/// Consecutive failures up to which a conflict on a node is taken as a reason to try another, not as a failure of the service.
const CONFLICT_ATTEMPTS: u32 = 5;

/// The decision for a slot whose task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartDecision {
    /// The slot gets no new task: the last one completed, or the restart policy is exhausted.
    Leave,
    Restart {
        wait_ms: u64,
        /// Number of consecutive restarts, including this one.
        failures: u32,
        cause: Cause,
    },
}

/// Decides what follows a task that has ended. `random` provides the jitter of the delay.
pub fn decide_restart(policy: &RestartPolicy, ended: &Task, random: u64) -> RestartDecision {
    // The cluster ended the task. It is replaced immediately, and this does not count as a failure.
    let replace = |cause| RestartDecision::Restart { wait_ms: 0, failures: ended.failures, cause };
    match (ended.state, ended.desired) {
        (TaskState::Lost, _) => return replace(Cause::NodeLost),
        (_, Desired::Stopped) if was_stopped_by_user(policy, ended) => return RestartDecision::Leave,
        (_, Desired::Stopped) => return replace(ended.stop_cause.unwrap_or(Cause::Drain)),
        (_, Desired::Removed) => return replace(ended.stop_cause.unwrap_or(Cause::Scale)),
        // The worker stopped it because its lease had expired.
        (TaskState::Stopped, Desired::Running) => return replace(Cause::NodeLost),
        _ => {}
    }
    let has_failed = ended.state != TaskState::Complete;
    let class = FailureClass::of(ended);
    // The task was never tried or did not cause the failure. It is retried regardless of the policy, but with a delay.
    let is_early_conflict = class == FailureClass::Conflict && ended.failures < CONFLICT_ATTEMPTS;
    let must_retry = ended.state == TaskState::Rejected || class.retries_regardless() || is_early_conflict;
    let should_restart = match policy.condition {
        _ if must_retry => true,
        RestartCondition::No => false,
        RestartCondition::OnFailure => has_failed,
        RestartCondition::Always | RestartCondition::UnlessStopped => true,
    };
    let was_stable = ended.ran_ms().is_some_and(|ran_ms| ran_ms >= policy.stable_after_ms);
    let failures = if was_stable { 1 } else { ended.failures.saturating_add(1) };
    if !should_restart || (!must_retry && policy.max_attempts.is_some_and(|max| failures > max)) {
        return RestartDecision::Leave;
    }
    let cause = if ended.was_unhealthy() { Cause::Health } else { Cause::Exit };
    RestartDecision::Restart { wait_ms: class.wait_ms(policy, failures, random), failures, cause }
}

/// Like [`decide_restart`], for a service that is no job. `max_attempts` does not hold while a transfer may be the cause.
pub(super) fn decide_in_service(state: &State, service: &Service, ended: &Task, random: u64) -> RestartDecision {
    let policy = &service.spec.restart;
    if policy.max_attempts.is_none() || !state.may_lack_server(service, ended) {
        return decide_restart(policy, ended, random);
    }
    // Without a limit, a policy that has no delay would restart its task all the time.
    let usual = RestartPolicy::default();
    let (delay_ms, max_delay_ms) = (policy.delay_ms.max(usual.delay_ms), policy.max_delay_ms.max(usual.delay_ms));
    decide_restart(&RestartPolicy { max_attempts: None, delay_ms, max_delay_ms, ..policy.clone() }, ended, random)
}

/// Whether the task has ended because a user stopped it, and the policy then leaves its slot empty.
pub(super) fn was_stopped_by_user(policy: &RestartPolicy, task: &Task) -> bool {
    task.state.is_terminal()
        && policy.condition == RestartCondition::UnlessStopped
        && task.stop_cause == Some(Cause::User)
}

/// Returns the delay before the n-th consecutive restart: none for the first, then the policy's delay, doubled each
/// time up to its maximum. Jitter of ±10 % keeps tasks that failed together from restarting together.
pub fn backoff_ms(policy: &RestartPolicy, failures: u32, random: u64) -> u64 {
    let doublings = match failures {
        0 | 1 => return 0,
        n => (n - 2).min(32),
    };
    let wait_ms = policy.delay_ms.saturating_mul(1 << doublings).min(policy.max_delay_ms);
    let tenth = wait_ms / 10;
    (wait_ms - tenth).saturating_add(random % (2 * tenth + 1))
}

/// The cause of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureClass {
    Own,
    Node,
    Conflict,
    Registry,
    Platform,
    Image,
}

impl FailureClass {
    /// Classifies a task that has ended.
    pub(super) fn of(ended: &Task) -> Self {
        if ended.state != TaskState::Failed {
            return Self::Own;
        }
        match ended.failure_reason() {
            Some(FailureReason::DiskFull | FailureReason::RuntimeDown | FailureReason::NetworkUnavailable) => {
                Self::Node
            }
            Some(FailureReason::PortTaken | FailureReason::AddressNotHere) => Self::Conflict,
            Some(FailureReason::RegistryUnreachable | FailureReason::ImagePullFailed) => Self::Registry,
            Some(FailureReason::ImageNotFound | FailureReason::PullDenied | FailureReason::SecretMissing) => {
                Self::Image
            }
            Some(FailureReason::WrongPlatform | FailureReason::ImageMissing | FailureReason::VolumeMissing) => {
                Self::Platform
            }
            _ => Self::Own,
        }
    }

    /// Whether another node is preferred after a single failure.
    pub(super) const fn prefers_another_node(self) -> bool {
        matches!(self, Self::Node | Self::Conflict | Self::Registry | Self::Platform)
    }

    /// Whether the slot gets another attempt even if the restart policy forbids it.
    pub(super) const fn retries_regardless(self) -> bool {
        matches!(self, Self::Node | Self::Registry)
    }

    /// Returns the delay before the n-th consecutive attempt.
    pub(super) fn wait_ms(self, policy: &RestartPolicy, failures: u32, random: u64) -> u64 {
        match self {
            Self::Own | Self::Node | Self::Conflict | Self::Platform => backoff_ms(policy, failures, random),
            // An immediate first restart helps after an accidental failure, but not if the registry is unreachable.
            Self::Registry => backoff_ms(policy, failures.saturating_add(1), random),
            Self::Image => {
                let delay_ms = policy.delay_ms.max(IMAGE_DELAY_MS);
                let max_delay_ms = policy.max_delay_ms.max(IMAGE_MAX_DELAY_MS);
                let patient = RestartPolicy { delay_ms, max_delay_ms, ..policy.clone() };
                backoff_ms(&patient, failures.saturating_add(1), random)
            }
        }
    }
}

/// Whether a task has failed because of another program on its node, and its slot had not tried that node before.
pub(super) fn is_first_conflict_on_node(state: &State, task: &Task) -> bool {
    let is_conflict = |task: &Task| FailureClass::of(task) == FailureClass::Conflict;
    let newest_first = state.tasks_of_slot(task.service, task.slot).rev();
    let mut earlier = newest_first.filter(|other| other.attempt < task.attempt).take(task.failures as usize);
    is_conflict(task)
        && task.failures < CONFLICT_ATTEMPTS
        && !earlier.any(|other| other.node == task.node && is_conflict(other))
}

/// Whether a task has ended and will not be followed by another.
pub(super) fn is_finished(state: &State, service: &Service, ended: &Task) -> bool {
    ended.spec_version == service.spec_version && decide_in_service(state, service, ended, 0) == RestartDecision::Leave
}

pub(super) fn failure_text(state: &State, service: &Service, task: &Task) -> String {
    let node = task.node.and_then(|id| state.node(id)).map_or("a removed node", |node| &node.name);
    let why = task.error.as_deref().or(task.reason.as_deref()).unwrap_or("unknown reason");
    format!("{}.{} failed on {node}: {why}", service.spec.name, task.slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_maximum_with_ten_percent_jitter() {
        let policy = RestartPolicy { delay_ms: 1_000, max_delay_ms: 10_000, ..RestartPolicy::default() };
        let middle = |failures| {
            let wait = |random| backoff_ms(&policy, failures, random);
            let waits: Vec<u64> = (0..5_000).map(wait).collect();
            let (least, most) = (waits.iter().min().copied(), waits.iter().max().copied());
            (least.unwrap_or(0), most.unwrap_or(0))
        };
        assert_eq!(middle(1), (0, 0));
        assert_eq!(middle(2), (900, 1_100));
        assert_eq!(middle(3), (1_800, 2_200));
        assert_eq!(middle(5), (7_200, 8_800));
        assert_eq!(middle(6), (9_000, 11_000));
        assert_eq!(middle(u32::MAX), (9_000, 11_000));
    }
}
