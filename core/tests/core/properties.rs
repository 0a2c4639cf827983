//! With random commands, valid or not, `apply` never panics, the rows contain the whole state, and the checker finds
//! nothing.

mod random_commands;

use goat_core::codec;
use goat_core::model::{ClusterId, RequestId};
use goat_core::orchestrator::Planner;
use goat_core::state::command::{Action, Command};
use goat_core::state::{LogPosition, State};
use proptest::prelude::*;

use crate::support::{Leader, reloaded, rows_of};
use random_commands::{any_command, apply_command};

/// Checks that the rows written so far, the rows of the current state and those of a reloaded state are equal, and that
/// a planner makes the same plan from both states.
fn assert_rows_are_the_state(leader: &Leader) {
    let live = rows_of(&leader.state);
    let written: Vec<_> = leader.rows.clone().into_iter().collect();
    assert_eq!(written, live);
    let loaded = leader.reload();
    assert_eq!(goat_core::check::check_state(&loaded), []);
    assert_eq!((loaded.rows(), loaded.hash()), (leader.state.rows(), leader.state.hash()));
    let plan = |state: &State| Planner::new(state, leader.policy).plan(state, leader.now_ms, 3);
    assert_eq!(plan(&loaded), plan(&leader.state));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_commands_keep_the_invariants_and_rows_restore_the_state(
        random_commands in prop::collection::vec((any_command(), 0_u64..60), 1..120),
        is_first in prop::bool::weighted(0.2),
    ) {
        let mut leader = if is_first { Leader::of_the_first_format() } else { Leader::new() };
        leader.nodes(2);
        let mut log = Vec::new();
        for (number, (command, request)) in random_commands.iter().enumerate() {
            // Few request ids, so that some are repeated.
            let request = (*request < 12).then(|| RequestId::from_bits(*request));
            apply_command(&mut leader, command, request, &mut log);
            if number % 40 == 0 {
                assert_rows_are_the_state(&leader);
            }
        }
        assert_rows_are_the_state(&leader);
        assert!(random_commands.len() < 10 || !log.is_empty());
    }

    #[test]
    fn the_same_commands_produce_the_same_state_even_after_encoding_and_a_restart(
        random_commands in prop::collection::vec(any_command(), 1..60),
        restart_at in 0_usize..60,
    ) {
        let mut leader = Leader::new();
        let mut log = Vec::new();
        for command in &random_commands {
            apply_command(&mut leader, command, None, &mut log);
        }
        let action = Action::InitCluster { id: ClusterId::from_bits(1) };
        let init = Command { now_ms: 1_000_000, request: None, action };
        let mut follower = State::new();
        let raise = Command { action: Action::SetFormat { format: codec::FORMAT }, ..init.clone() };
        for (number, command) in [&init, &raise].into_iter().chain(&log).enumerate() {
            if number == restart_at {
                follower = reloaded(&follower);
            }
            let copied: Command = codec::decode("command", &codec::encode(command)).expect("what was encoded");
            prop_assert_eq!(&copied, command);
            follower.apply(LogPosition { index: number as u64 + 1, term: 1 }, &copied, &mut Vec::new());
        }
        prop_assert_eq!(follower.hash(), leader.state.hash());
        prop_assert_eq!(follower.rows(), leader.state.rows());
    }

    #[test]
    fn invalid_rows_are_refused(
        key in prop::collection::vec(any::<u8>(), 0..20),
        table in 0_u8..8,
        value in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        let _ = State::from_rows([(key.clone(), value.clone())]);
        let mut key = key;
        key.insert(0, table);
        let _ = State::from_rows([(key, value.clone())]);
        let _ = codec::decode::<Command>("command", &value);
    }
}
