//! Warnings about workers for `goatctl status`: workers that do not respond, workers whose published ports other
//! machines cannot reach, and problems that managers have noticed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use goat_core::lease::{LeasePolicy, MASS_FAILURE_WINDOW_MS};
use goat_core::model::node::{FINDINGS_LABEL, NETWORK_UNAVAILABLE, RUNTIME_DOWN, WATCHDOG_DOWN, is_unreachable};
use goat_core::model::{Node, NodeState};
use goat_core::state::{Freeze, State};
use goat_proto::v1;

/// Maximum number of names in one warning.
const MAX_NAMES: usize = 5;

/// Returns the present warnings. `now_ms`: the replicated time.
pub(super) fn warnings(state: &State, now_ms: u64, managers: &[v1::Peer]) -> impl Iterator<Item = String> {
    let addresses: Vec<_> = managers.iter().map(|manager| manager.address.clone()).collect();
    // After a change of leader, two managers may have noticed the same problem.
    let noticed: BTreeSet<_> = managers.iter().flat_map(|manager| manager.worker_problems.iter().cloned()).collect();
    let of_state = silence_warning(state.nodes(), now_ms).into_iter().chain(state.freeze().map(freeze_warning));
    of_state
        .chain(loopback_warning(state.nodes(), &addresses))
        .chain(third_worker_warning(state))
        .chain(noticed)
        .chain(machine_warnings(state))
}

/// Returns some of the names, and the number of the others.
fn some_of(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    let more = if names.len() > MAX_NAMES { format!(" and {} more", names.len() - MAX_NAMES) } else { String::new() };
    names.truncate(MAX_NAMES);
    names.join(", ") + &more
}

/// The warnings about the conditions of machines, and about the findings of their checks.
fn machine_warnings(state: &State) -> Vec<String> {
    const CONDITIONS: [(&str, &str); 3] = [
        (RUNTIME_DOWN, "Docker is down or hangs; start or restart it"),
        (WATCHDOG_DOWN, "no watchdog runs, so leased tasks do not start; see the agent's log"),
        (NETWORK_UNAVAILABLE, "a network cannot be set up; see the agent's log"),
    ];
    let ready = || state.nodes().filter(|node| node.state == NodeState::Ready);
    let mut problems = BTreeMap::<String, Vec<&str>>::new();
    for node in ready() {
        for (_, text) in CONDITIONS.iter().filter(|(word, _)| node.inventory.conditions.contains(*word)) {
            problems.entry((*text).to_owned()).or_default().push(&node.name);
        }
    }
    let mut findings = BTreeMap::<&str, Vec<&str>>::new();
    for (node, subjects) in ready().filter_map(|node| Some((node, node.labels.get(FINDINGS_LABEL)?))) {
        findings.entry(subjects).or_default().push(&node.name);
    }
    problems.extend(findings.into_iter().take(MAX_NAMES).map(|(subjects, names)| {
        (format!("the check at the agent's start has warned of {subjects:.100}; run `goat-worker check` there"), names)
    }));
    problems.into_iter().map(|(text, names)| format!("on {}, {text}", some_of(names))).collect()
}

/// The warning if the loss of one of two machines would stop services on the other one.
fn third_worker_warning(state: &State) -> Option<String> {
    let services = state.services_without_a_third_worker();
    let names: Vec<&str> = services.iter().map(|service| service.spec.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "stop-if-isolated needs three workers to survive the loss of a machine with the manager: with two, {} \
             would stop on the healthy one. Add a worker, or give each service a --constraint for one node or \
             --on-disconnect keep",
            some_of(names)
        )
    })
}

/// The warning if no worker responds, or if half of them fell silent at once.
fn silence_warning<'a>(nodes: impl Iterator<Item = &'a Node>, now_ms: u64) -> Option<String> {
    // A worker that has joined again counts once, with its new identity.
    let nodes: Vec<&Node> = nodes.filter(|node| node.state != NodeState::Down || !node.has_lost_its_name()).collect();
    let is_recent = |node: &&Node| now_ms.saturating_sub(node.state_since_ms) < MASS_FAILURE_WINDOW_MS;
    let of_state = |wanted: NodeState| nodes.iter().copied().filter(move |node| node.state == wanted);
    let down = of_state(NodeState::Down).filter(is_recent).count();
    let (silent, ready) = (of_state(NodeState::Disconnected).count(), of_state(NodeState::Ready).count());
    if silent > 0 && ready == 0 {
        return Some(
            "no worker is responding; tasks will not be moved until at least one responds. Check the network between managers and workers, or start a worker".into(),
        );
    }
    let missing = silent + down;
    let known = missing + ready;
    (missing >= 2 && 2 * missing >= known).then(|| {
        let every_s = LeasePolicy::default().mass_failure_interval_ms / 1_000;
        format!(
            "{missing} of {known} workers fell silent at once: one of them is marked down every {every_s} s. Check the \
             network between managers and workers"
        )
    })
}

/// The last time that can be written as a date (9999-12-31, Unix ms). A wrong clock may be beyond it.
const LATEST_MS: u64 = 253_402_300_799_000;

fn freeze_warning(freeze: Freeze) -> String {
    let until_ms = freeze.began_at_ms.saturating_add(freeze.duration_ms).min(LATEST_MS);
    let until = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(until_ms));
    match freeze.stopped {
        false => format!("frozen until {until} at least: leased tasks of a lost worker are not moved before then"),
        true => format!(
            "the freeze was stopped: leased tasks of a worker that has not responded since are not moved before {until}"
        ),
    }
}

/// The warning about workers whose `address` is a loopback address although managers are on other machines.
fn loopback_warning<'a>(nodes: impl Iterator<Item = &'a Node>, managers: &[String]) -> Option<String> {
    let is_affected = |node: &&Node| node.state != NodeState::Down && is_unreachable(&node.address, managers);
    let names: Vec<_> = nodes.filter(is_affected).map(|node| node.name.as_str()).collect();
    let (shown, others) = (names.iter().take(MAX_NAMES), names.len().saturating_sub(MAX_NAMES));
    let mut list = shown.copied().collect::<Vec<_>>().join(", ");
    if others > 0 {
        list += &format!(" and {others} more");
    }
    (!names.is_empty()).then(|| {
        format!(
            "other machines cannot reach the published ports of workers whose `address` is a loopback address: {list}; set \
             `address` in the worker's configuration to an address of its machine"
        )
    })
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Inventory, NodeId};

    use goat_core::model::Version;

    use super::*;

    fn node(number: u64, address: &str, state: NodeState) -> Node {
        Node {
            id: NodeId::from_bits(number),
            name: format!("w{number}"),
            address: address.into(),
            labels: Default::default(),
            state,
            availability: Default::default(),
            drain_until_ms: None,
            inventory: Inventory::default(),
            registered_at_ms: 0,
            state_since_ms: 0,
            given_up_at_ms: None,
            reconciled_version: Version(0),
            number: 0,
            version: Version(0),
        }
    }

    #[test]
    fn former_identities_are_not_silent_workers() {
        let mut nodes = [node(1, "", NodeState::Ready), node(2, "", NodeState::Down), node(3, "", NodeState::Down)];
        assert!(silence_warning(nodes.iter(), 0).is_some());
        for former in &mut nodes[1..] {
            former.name = former.id.to_string();
        }
        assert_eq!(silence_warning(nodes.iter(), 0), None);
    }

    #[test]
    fn workers_with_a_loopback_address_are_listed_if_managers_are_on_other_machines() {
        let (remote, local) = (["10.0.0.1:7700".to_owned()], ["127.0.0.1:7700".to_owned()]);
        let ready = |number| node(number, "127.0.0.1", NodeState::Ready);
        let nodes = [ready(1), node(2, "10.0.0.2", NodeState::Ready), node(3, "127.0.0.1", NodeState::Down)];
        let warned = loopback_warning(nodes.iter(), &remote).expect("w1 is affected");
        assert!(warned.contains(": w1; set `address`"), "{warned}");
        assert_eq!(loopback_warning(nodes.iter(), &local), None);
        assert_eq!(loopback_warning(nodes[1..].iter(), &remote), None);
        let many: Vec<_> = (1..=8).map(ready).collect();
        assert!(loopback_warning(many.iter(), &remote).expect("all are").contains("w4, w5 and 3 more"));
    }
}
