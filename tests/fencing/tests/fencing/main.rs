//! An exhaustive check of the lease protocol, with two managers, two workers and one service with a single instance.
//!
//! Messages are delayed, lost or pass in one direction only. Agents freeze and resume while their watchdogs work,
//! managers freeze and are replaced at any time, and clock rates are as wrong as the policy allows. There must never be
//! two running instances, and after the loss of a worker the slot must not get stuck. `world` defines the states and
//! explains why they suffice, `model` the possible actions, `protocol` the rules. `arithmetic` takes all times from
//! `goat_core::lease`. `exemption` adds tasks that are not leased while no rival is possible.
//!
//! The check is also run with each rule of the protocol left out. It must then find two running instances; otherwise it
//! would prove nothing.

mod arithmetic;
mod exemption;
mod model;
mod protocol;
mod world;

use std::collections::BTreeSet;

use goat_core::isolation::EVIDENCE_TTL_MS;
use goat_core::lease::LeasePolicy;
use stateright::{Checker, HasDiscoveries, Model};

use model::{NEVER_STUCK, NEVER_TWICE};
use protocol::{Defect, Protocol, Scenario};
use world::Action;

/// Checks all reachable states. There must be at least `at_least`; fewer mean that the model does not do anything.
fn assert_holds(scenario: Scenario, at_least: usize) {
    assert_protocol_holds(Protocol::new(scenario, Defect::None), at_least);
}

fn assert_protocol_holds(protocol: Protocol, at_least: usize) {
    let scenario = protocol.scenario;
    let checker = protocol.checker().threads(1).spawn_bfs().join();
    let (states, depth) = (checker.unique_state_count(), checker.max_depth());
    println!("{scenario:?}: {states} states, {depth} steps deep");
    checker.assert_properties();
    assert!(checker.is_done() && states >= at_least, "{states} states");
}

/// Returns the shortest sequence of actions that leads to two running instances.
fn find_two_instances(scenario: Scenario, defect: Defect) -> Vec<Action> {
    find_violation(NEVER_TWICE, Protocol::new(scenario, defect))
}

fn find_violation(property: &'static str, protocol: Protocol) -> Vec<Action> {
    let Protocol { scenario, defect, .. } = protocol;
    let wanted = HasDiscoveries::AnyOf(BTreeSet::from([property]));
    let checker = protocol.checker().threads(1).finish_when(wanted).spawn_bfs().join();
    let found = checker.discovery(property).unwrap_or_else(|| panic!("{scenario:?}, {defect:?}: no violation found"));
    let steps = found.into_actions();
    println!("{scenario:?}, {defect:?}, {} states: {steps:?}", checker.unique_state_count());
    steps
}

#[test]
fn a_stop_service_never_runs_twice_and_its_slot_never_gets_stuck() {
    assert_holds(Scenario::Stop, 100_000);
}

#[test]
fn the_model_detects_a_renewal_without_a_quorum() {
    let steps = find_two_instances(Scenario::Stop, Defect::RenewsWithoutAQuorum);
    assert!(steps.iter().any(|step| matches!(step, Action::GrantStale(_))));
}

#[test]
fn the_model_detects_a_new_leader_that_does_not_wait() {
    let steps = find_two_instances(Scenario::Stop, Defect::NewLeaderDoesNotWait);
    assert!(steps.iter().any(|step| matches!(step, Action::Elect(_))));
}

#[test]
fn the_model_detects_a_lease_counted_from_the_receipt_of_its_grant() {
    find_two_instances(Scenario::Stop, Defect::CountsFromReceipt);
}

#[test]
fn the_model_detects_a_frozen_agent_without_a_watchdog() {
    let steps = find_two_instances(Scenario::Stop, Defect::NoWatchdog);
    assert!(steps.iter().any(|step| matches!(step, Action::Freeze(_))));
}

#[test]
fn the_model_detects_a_leader_that_waits_too_short() {
    find_two_instances(Scenario::Stop, Defect::IgnoresKillTime);
    find_two_instances(Scenario::Stop, Defect::IgnoresClockErrors);
}

#[test]
fn the_model_detects_a_leader_that_never_marks_a_node_as_down() {
    find_violation(NEVER_STUCK, Protocol::new(Scenario::Stop, Defect::NeverMarksDown));
}

/// A leader waits for four ticks. One of them is for evidence of other workers and one for killing tasks.
const MAX_FIND_TICKS: u8 = 2;

/// The other worker may find a new leader as late as just before it would be marked as down itself. Later it would
/// count as a second isolated worker.
#[test]
fn a_single_isolated_worker_never_runs_a_stop_if_isolated_task_twice() {
    for finds_within in 1..=MAX_FIND_TICKS + 1 {
        assert_holds(Scenario::StopIfIsolated { finds_within }, 20_000);
    }
}

/// An isolated worker learns about a new leader only from a worker that has found it.
#[test]
fn the_model_detects_a_leader_that_counts_from_its_election() {
    find_two_instances(Scenario::StopIfIsolated { finds_within: MAX_FIND_TICKS + 1 }, Defect::WaitsFromElection);
}

/// The limit of this guarantee with the default times, as stated in `docs/fencing.md`.
#[test]
fn a_grant_has_a_second_to_reach_a_probed_worker_by_default() {
    let policy = LeasePolicy::default();
    let (million, error) = (1_000_000, policy.rate_error_ppm);
    let leader_waits_ms = policy.manager_wait_ms() * million / (million + error);
    let evidence_ms = (EVIDENCE_TTL_MS * million).div_ceil(million - error);
    assert_eq!(leader_waits_ms - evidence_ms - policy.kill_ms, 1_001);
}

#[test]
fn the_model_detects_evidence_that_never_expires() {
    find_two_instances(Scenario::StopIfIsolated { finds_within: 1 }, Defect::EvidenceNeverExpires);
}

#[test]
fn stop_if_isolated_needs_the_same_rules_as_stop() {
    // The wait of a new leader is not among them: the wait after the first grant of another worker is never shorter.
    use Defect::{CountsFromReceipt, IgnoresClockErrors, IgnoresKillTime, NoWatchdog};
    for defect in [CountsFromReceipt, NoWatchdog, IgnoresKillTime, IgnoresClockErrors] {
        find_two_instances(Scenario::StopIfIsolated { finds_within: MAX_FIND_TICKS }, defect);
    }
}

#[test]
fn a_rival_that_becomes_possible_while_the_worker_is_cut_off_never_runs_next_to_its_task() {
    assert_protocol_holds(Protocol::with_exemptions(Defect::None), 50_000);
}

#[test]
fn the_model_detects_each_missing_rule_of_exemptions() {
    let defects = [
        Defect::DoesNotAwait,
        Defect::NeedsNoConfirmation,
        Defect::AcceptsOldConfirmations,
        Defect::ConfirmsWithoutALease,
        Defect::ExemptionIsNotReplicated,
    ];
    for defect in defects {
        let steps = find_violation(NEVER_TWICE, Protocol::with_exemptions(defect));
        let toggles = steps.iter().filter(|step| **step == Action::Exemption(exemption::ExemptionAction::ToggleRival));
        assert!(toggles.count() >= 2, "a rival became impossible, then possible: {steps:?}");
    }
}
