//! The cluster's members as machines. A node's labels name its SSH destination and the manager on its machine.

use std::time::Duration;

use goat_core::model::MANAGER_LABEL;
use goat_proto::v1::{Node, Peer, SetNodeLabelsRequest};
use serde_json::json;

use super::remote::Remote;
use crate::client::{Client, Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure};
use crate::output::or_dash;
use crate::wait::Polling;

/// The label with the destination by which `goatctl machine` reaches a node.
const SSH_LABEL: &str = "operator/goat.ssh";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Members {
    pub nodes: Vec<Node>,
    pub managers: Vec<Peer>,
}

pub(super) fn destination_of(node: &Node) -> Option<&str> {
    node.labels.get(SSH_LABEL).map(String::as_str)
}

impl Members {
    pub async fn read(client: &Client) -> Result<Self, Failure> {
        let mut nodes = client.list_nodes(None).await?.nodes;
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self { nodes, managers: client.list_peers().await? })
    }

    /// Returns the members once a condition holds. `what` completes "waited for".
    pub async fn wait_until(
        client: &Client,
        remote: &Remote,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<Self, Failure> {
        let polling = Polling::new(remote.wait_timeout, POLL_INTERVAL);
        loop {
            match Self::read(client).await {
                Ok(members) if holds(&members) => return Ok(members),
                Err(failure) if failure.exit != Exit::Unreachable || polling.has_timed_out() => return Err(failure),
                _ if !polling.has_timed_out() => polling.pause().await,
                _ => {
                    let text = format!("waited {} for {what}", humantime::format_duration(remote.wait_timeout));
                    let mut failure = remote
                        .failure(&text, "see `goatctl status` and the machine's journal; then repeat the command");
                    failure.exit = Exit::TimedOut;
                    return Err(failure);
                }
            }
        }
    }

    pub fn node_named(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }

    pub fn node_on(&self, remote: &Remote) -> Option<&Node> {
        self.nodes.iter().find(|node| remote.is_node(node))
    }

    pub fn manager_of(&self, node: &Node) -> Option<&Peer> {
        self.managers.iter().find(|peer| node.labels.get(MANAGER_LABEL) == Some(&peer.name))
    }

    pub fn manager_on(&self, remote: &Remote) -> Option<&Peer> {
        let linked = self.node_on(remote).and_then(|node| self.manager_of(node));
        linked
            .or_else(|| self.managers.iter().find(|peer| remote.has_address_of(peer)))
            .filter(|_| remote.has("manager"))
    }

    /// Returns each machine with its node and its manager.
    pub fn machines(&self) -> impl Iterator<Item = (&str, Option<&Node>, Option<&Peer>)> {
        let is_linked = |peer: &Peer| self.nodes.iter().any(|node| node.labels.get(MANAGER_LABEL) == Some(&peer.name));
        let alone =
            self.managers.iter().filter(move |peer| !is_linked(peer)).map(|peer| (&*peer.name, None, Some(peer)));
        self.nodes.iter().map(|node| (&*node.name, Some(node), self.manager_of(node))).chain(alone)
    }

    /// Records the destination and the manager of a machine in the labels of its node.
    pub async fn link(&self, client: &Client, remote: &Remote, manager: Option<&str>) -> Result<(), Failure> {
        let Some(node) = self.node_on(remote) else { return Ok(()) };
        let labels =
            manager.map(|name| (MANAGER_LABEL, name)).into_iter().chain([(SSH_LABEL, &*remote.ssh.destination)]);
        let set = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let request =
            SetNodeLabelsRequest { request_id: new_request_id(), reference: node.id.clone(), set, remove: Vec::new() };
        client.unary(request, Control::set_node_labels).await.map(drop)
    }
}

pub(super) async fn ls(context: &CommandContext) -> Result<(), Failure> {
    let members = Members::read(&context.client).await?;
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for (name, node, manager) in members.machines() {
        let role = manager.map(|peer| if peer.reachable { peer.role.as_str() } else { "unreachable" });
        let state = node.map(|node| node.state.as_str());
        let destination = node.and_then(destination_of);
        let address = node.map(|node| &node.address).or(manager.map(|peer| &peer.address)).cloned().unwrap_or_default();
        let of_agent = node.and_then(|node| node.inventory.as_ref()).map(|inventory| inventory.agent_version.as_str());
        let mut versions: Vec<_> = manager.map(|peer| peer.version.as_str()).into_iter().chain(of_agent).collect();
        versions.retain(|version| !version.is_empty());
        versions.dedup();
        documents.push(json!({
            "name": name, "address": address, "manager": role, "worker": state, "versions": versions, "ssh": destination,
        }));
        let cells = [Some(name), Some(&address), role, state, Some(&versions.join(", ")), destination]
            .map(|cell| or_dash(cell.unwrap_or_default()));
        rows.push(cells.to_vec());
    }
    if context.out.is_json() {
        return context.out.json(&documents);
    }
    context.out.table(&["NAME", "ADDRESS", "MANAGER", "WORKER", "VERSION", "SSH"], rows)
}
