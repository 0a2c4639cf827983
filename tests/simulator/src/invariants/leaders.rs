//! The promises about a leader's own decisions. Their violations heal with time, so the recovered cluster does not show them.
//!
//! | promise | check |
//! | --- | --- |
//! | an election does not count against workers | a leader gives up no node before it has led for the node's full time |
//! | a drain at once waits only for tasks that serve | an idle planner leaves no other task on such a node |

use goat_core::lease::LeasePolicy;
use goat_core::lease::proposals::{Proposal, ProposalKey};
use goat_core::model::{Availability, Desired, Node, NodeState, Task, TaskState};
use goat_core::state::State;

/// Checks a proposal of a manager that has led for `led_ms` by its own clock. It cannot know of any silence before that.
pub(crate) fn check_silence(policy: &LeasePolicy, led_ms: u64, key: ProposalKey, proposal: Proposal) -> Option<String> {
    let (node, needed_ms) = match (key, proposal.state) {
        (ProposalKey::Node(node), NodeState::Disconnected) => (node, policy.disconnected_after_ms),
        (ProposalKey::Node(node), NodeState::Down) | (ProposalKey::GiveUpUnleased(node), _) => {
            (node, policy.down_after_ms)
        }
        _ => return None,
    };
    if led_ms >= needed_ms {
        return None;
    }
    let action = proposal.action(key);
    Some(format!("node {node} has {needed_ms} ms to reach a new leader, which proposes after {led_ms} ms: {action:?}"))
}

/// Checks the state for which a planner has nothing left to do.
pub(crate) fn check_drains(state: &State) -> Option<String> {
    for node in state.nodes().filter(|node| is_drained_at_once(state, node)) {
        for task in state.tasks_of_node(node.id).filter(|task| is_wanted_incumbent(state, task)) {
            // Without a deadline, a task that serves stays until its successor is ready.
            let may_stay = task.state == TaskState::Running && node.drain_until_ms.is_none();
            if !may_stay {
                return Some(format!("the drain of {} leaves task {} {}", node.name, task.id, task.state.as_str()));
            }
        }
    }
    None
}

/// Whether the node is drained without a deadline, or its deadline has passed.
pub(crate) fn is_drained_at_once(state: &State, node: &Node) -> bool {
    node.availability == Availability::Drain && node.drain_until_ms.is_none_or(|until_ms| until_ms <= state.clock_ms())
}

fn is_wanted_incumbent(state: &State, task: &Task) -> bool {
    task.desired == Desired::Running
        && !task.state.is_terminal()
        && state.incumbent(task.service, task.slot).is_some_and(|incumbent| incumbent.id == task.id)
}
