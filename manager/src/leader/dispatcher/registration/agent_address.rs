//! Checks the address of a worker's agent. Managers and other workers connect to that address to ping the worker, so
//! that without a check a compromised worker could make them connect to any port in the network.
//!
//! | address in the worker's inventory | accepted |
//! | --- | --- |
//! | IP address that the session comes from, port 1024 or above | yes |
//! | loopback address, if the session comes from a loopback address | yes, with the same ports |
//! | value of the node's label `operator/agent-address` | yes |
//! | address in the node's row | yes: a relayed session may come from another interface of the machine |
//! | any other | no: the worker is admitted, but its agent is not pinged |

use std::net::{IpAddr, SocketAddr};

use goat_core::model::Node;
use goat_proto::v1;
use goat_tls::{Caller, Role};
use tracing::{field, warn};

use super::Hello;
use crate::leader::dispatcher::LeaderSessions;
use crate::raft::Group;

/// Only operators can set this label, once the cluster's format supports such labels.
const AGENT_ADDRESS_LABEL: &str = "operator/agent-address";
/// Lower ports belong to system services; no agent listens there.
const MIN_PORT: u16 = 1_024;

/// The IP address that a session comes from; empty if it is unknown. For a relayed session, the relaying manager has
/// written the address into the hello.
pub(crate) fn source_ip(group: &Group, caller: Option<&Caller>, hello: &v1::Hello) -> String {
    let role = caller.and_then(|caller| caller.subject.as_ref()).map(|subject| subject.role);
    // In plaintext, a relayed session is recognised only by this field.
    if role == Some(Role::Manager) || (role.is_none() && !hello.source_ip.is_empty()) {
        return hello.source_ip.clone();
    }
    let Some(address) = caller.and_then(|caller| caller.address) else { return String::new() };
    let ip = address.ip().to_canonical();
    if !ip.is_loopback() {
        return ip.to_string();
    }
    // The worker runs on this manager's machine, which others reach at the manager's address.
    let directory = group.view().directory();
    let own = directory.address(group.id()).and_then(|address| address.parse::<SocketAddr>().ok());
    own.map_or(ip, |own| own.ip()).to_string()
}

fn is_accepted(address: &str, source: Option<IpAddr>, node: Option<&Node>, has_operator_labels: bool) -> bool {
    let is_recorded_or_allowed = node.is_some_and(|node| {
        let allowed = node.labels.get(AGENT_ADDRESS_LABEL).filter(|_| has_operator_labels);
        node.inventory.agent_address == address || allowed.is_some_and(|allowed| allowed == address)
    });
    let is_own = |address: SocketAddr| {
        let is_same = |source: IpAddr| source == address.ip() || (source.is_loopback() && address.ip().is_loopback());
        address.port() >= MIN_PORT && source.is_some_and(is_same)
    };
    is_recorded_or_allowed || address.parse().is_ok_and(is_own)
}

/// Removes the agent's address from a hello if other members must not connect to that address.
pub(crate) fn check_agent_address(active: &LeaderSessions, hello: &mut Hello) {
    let address = &mut hello.inventory.agent_address;
    if address.is_empty() {
        return;
    }
    let is_accepted = {
        let state = active.group.view().read();
        is_accepted(address, hello.source_ip, state.node(hello.node), !state.has_first_format())
    };
    if !is_accepted {
        warn!(
            node_id = %hello.node, name = hello.name, address = *address, source_ip = hello.source_ip.map(field::display),
            "the agent's address differs from the one that its session comes from, so the agent will not be pinged: \
             correct the worker's `advertise`, or allow the address with \
             `goatctl node label NODE operator/agent-address=ADDRESS` and restart the agent"
        );
        address.clear();
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Inventory, NodeId, NodeState};

    use goat_core::model::Version;

    use super::*;

    fn node(agent_address: &str, allowed: &str) -> Node {
        Node {
            id: NodeId::from_bits(1),
            name: "w1".into(),
            address: String::new(),
            labels: [(AGENT_ADDRESS_LABEL.to_owned(), allowed.to_owned())].into(),
            state: NodeState::Ready,
            availability: Default::default(),
            drain_until_ms: None,
            inventory: Inventory { agent_address: agent_address.into(), ..Inventory::default() },
            registered_at_ms: 0,
            state_since_ms: 0,
            given_up_at_ms: None,
            reconciled_version: Version(0),
            number: 0,
            version: Version(1),
        }
    }

    fn is_accepted_from_new_worker(address: &str, source: &str) -> bool {
        is_accepted(address, source.parse().ok(), None, true)
    }

    #[test]
    fn a_new_worker_may_announce_only_its_own_address_and_no_system_port() {
        assert!(is_accepted_from_new_worker("10.0.0.11:7701", "10.0.0.11"));
        assert!(is_accepted_from_new_worker("[fd00::1]:7701", "fd00::1"));
        assert!(is_accepted_from_new_worker("127.0.0.5:7701", "127.0.0.1"), "both are this machine");
        assert!(!is_accepted_from_new_worker("10.0.0.12:7701", "10.0.0.11"));
        assert!(!is_accepted_from_new_worker("10.0.0.11:22", "10.0.0.11"));
        assert!(!is_accepted_from_new_worker("127.0.0.1:7701", "10.0.0.11"));
        assert!(!is_accepted_from_new_worker("database.internal:7701", "10.0.0.11"));
        assert!(!is_accepted_from_new_worker("10.0.0.11:7701", "unknown"));
    }

    #[test]
    fn a_recorded_address_and_one_that_an_operator_allows_are_accepted() {
        let source = "10.0.0.11".parse().ok();
        let known = node("192.168.1.5:7701", "proxy.example:443");
        assert!(is_accepted("192.168.1.5:7701", source, Some(&known), true));
        assert!(is_accepted("proxy.example:443", source, Some(&known), true));
        assert!(!is_accepted("proxy.example:444", source, Some(&known), true));
        assert!(!is_accepted("proxy.example:443", source, Some(&known), false), "a worker could set the label itself");
    }
}
