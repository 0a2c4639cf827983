//! Checks whether a history is linearizable: whether an order of all operations exists that respects real time and in
//! which every response matches a simple sequential model. Uses the search of Wing and Gong with Lowe's cache of
//! visited states. The checker uses no log, no index and no other GOAT code, so its result is independent of them.
//!
//! Sources: Wing and Gong, "Testing and Verifying Concurrent Objects" (1993); Lowe, "Testing for linearizability"
//! (2017).

pub mod service;

use std::collections::HashSet;

use service::{Call, State, step};

/// One operation of a history.
#[derive(Debug, Clone)]
pub struct Operation {
    pub invoked: u64,
    /// `None` if there was no response: the operation may take effect at any time after its invocation, or never.
    pub returned: Option<u64>,
    /// The call including its response.
    pub call: Call,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    Violated,
    /// The search exceeded its budget.
    Undecided,
}

/// Searches for an order in at most `budget` steps. The search is depth-first with an explicit stack, because histories are
/// too long for recursion.
pub fn check(operations: &[Operation], mut budget: usize) -> Verdict {
    let mut visited = HashSet::new();
    let mut stack = vec![(OperationSet::none(operations.len()), State::Absent)];
    while let Some((done, state)) = stack.pop() {
        let remaining = |at: &usize| !done.has(*at);
        // Operations that were invoked after the earliest remaining response come later.
        let open = (0..operations.len()).filter(remaining);
        let Some(horizon) = open.clone().filter_map(|at| operations[at].returned).min() else {
            return Verdict::Linearizable;
        };
        let mut ready: Vec<usize> = open.filter(|at| operations[*at].invoked <= horizon).collect();
        // The last element is tried first: the earliest response first, and operations without a response last.
        ready.sort_by_key(|at| std::cmp::Reverse(operations[*at].returned.unwrap_or(u64::MAX)));
        for at in ready {
            for next in step(&state, &operations[at].call) {
                let done = done.with(at);
                if visited.contains(&(done.clone(), next.clone())) {
                    continue;
                }
                let Some(left) = budget.checked_sub(1) else { return Verdict::Undecided };
                budget = left;
                visited.insert((done.clone(), next.clone()));
                stack.push((done, next));
            }
        }
    }
    Verdict::Violated
}

/// The set of operations that have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct OperationSet(Vec<u64>);

impl OperationSet {
    fn none(count: usize) -> Self {
        Self(vec![0; count.div_ceil(64)])
    }

    fn has(&self, at: usize) -> bool {
        self.0[at / 64] & 1 << (at % 64) != 0
    }

    fn with(&self, at: usize) -> Self {
        let mut more = self.clone();
        more.0[at / 64] |= 1 << (at % 64);
        more
    }
}
