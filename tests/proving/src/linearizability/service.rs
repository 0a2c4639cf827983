//! A model of one service as users see it: either absent, or present with a value and a number of replicas. A removed
//! service keeps its name until its tasks have ended, and then disappears by itself.

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum State {
    Absent,
    Live {
        value: String,
        replicas: u32,
    },
    /// Removed, but the name is still in use.
    Removing {
        value: String,
        replicas: u32,
    },
}

/// A request together with its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    Create {
        value: String,
        replicas: u32,
    },
    Update {
        value: String,
        replicas: u32,
    },
    Scale {
        replicas: u32,
    },
    Remove,
    /// A read that returned this state.
    Read(State),
    /// The creation was refused because the name is in use.
    NameTaken,
    /// The change was refused because there is no such service.
    NotFound,
    /// The change was refused because the service is being removed.
    BeingRemoved,
    /// The response is unknown. The call may also have been refused.
    Unacknowledged(Box<Call>),
}

/// Returns the possible states after a call with its response; empty if this response is impossible.
pub(super) fn step(state: &State, call: &Call) -> Vec<State> {
    let mut from = vec![state.clone()];
    if matches!(state, State::Removing { .. }) {
        from.push(State::Absent);
    }
    from.into_iter().filter_map(|state| apply(state, call)).collect()
}

fn apply(state: State, call: &Call) -> Option<State> {
    match (call, state) {
        (Call::Create { value, replicas }, State::Absent) | (Call::Update { value, replicas }, State::Live { .. }) => {
            Some(State::Live { value: value.clone(), replicas: *replicas })
        }
        (Call::Scale { replicas }, State::Live { value, .. }) => Some(State::Live { value, replicas: *replicas }),
        // Removing a service again succeeds while it is being removed.
        (Call::Remove, State::Live { value, replicas } | State::Removing { value, replicas }) => {
            Some(State::Removing { value, replicas })
        }
        (Call::Read(read), state) => (*read == state).then_some(state),
        (Call::NameTaken, state @ (State::Live { .. } | State::Removing { .. })) => Some(state),
        (Call::NotFound, State::Absent) => Some(State::Absent),
        (Call::BeingRemoved, state @ State::Removing { .. }) => Some(state),
        (Call::Unacknowledged(call), state) => Some(apply(state.clone(), call).unwrap_or(state)),
        _ => None,
    }
}
