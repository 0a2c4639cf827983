//! Reads the backups of a volume through nodes. If the store is a directory, each node may have its own.

use std::collections::BTreeSet;

use futures::future::join_all;
use goat_proto::v1::{Backup, BackupStore, ListBackupsRequest, Node};

use crate::client::{Client, NodeOperationsClient};
use crate::cmd::node::has_docker;
use crate::exit::{Failure, print_stderr};

/// The number of nodes that are asked for the directories of a volume without a ready node.
const MAX_READERS: usize = 16;
/// A part of restic's error about a store that it does not find.
const NO_STORE: &str = "Is there a repository";

/// Adds a hint if a node lacks the directory of a store, as after a move.
pub(super) fn explain_missing(failure: Failure, store: &BackupStore) -> Failure {
    if store.repository.starts_with('/') && failure.message.contains(NO_STORE) {
        failure.with_hint(
            "each node has its own directory, and it does not move with a volume; `goatctl volume backups NAME --node NODE` reads \
             that of another node, from which you can copy it",
        )
    } else {
        failure
    }
}

#[derive(Debug, Default)]
pub(super) struct Listings {
    /// The backups that each of the asked nodes has listed. One that has failed has none.
    by_node: Vec<(Node, Vec<Backup>)>,
    /// The names of the nodes that have failed, with their errors.
    failures: Vec<(String, Failure)>,
    /// The ids of backups that the store has, but that cannot be read.
    unreadable: BTreeSet<String>,
}

impl Listings {
    /// Says that the list may lack the backups in the directories of some nodes, or damaged ones.
    pub(super) fn note_failures(&self) {
        for (node, failure) in &self.failures {
            print_stderr(&format!("note: the list has nothing from {node}: {}", failure.message));
        }
        for id in &self.unreadable {
            print_stderr(&format!(
                "warning: the list lacks the backup {id}, which cannot be read and may be one of this volume; `restic check` examines \
                 the store"
            ));
        }
    }

    /// Returns each backup once, oldest first.
    pub(super) fn backups(&self) -> Vec<Backup> {
        let mut seen = BTreeSet::new();
        let all = self.by_node.iter().flat_map(|(_, backups)| backups);
        let mut backups: Vec<Backup> = all.filter(|it| seen.insert(&it.id)).cloned().collect();
        // The order of a node also allows for a clock that was wrong.
        if let Some((_, whole)) = self.by_node.iter().find(|(_, own)| own.len() == backups.len()) {
            return whole.clone();
        }
        backups.sort_by_key(|it| it.time.parse::<jiff::Timestamp>().ok());
        backups
    }

    /// Refuses a restore whose node may have only older backups than another one. An empty `target` is the managers' choice.
    pub(super) fn check_target_has_newest(&self, name: &str, target: &str) -> Result<(), Failure> {
        let Some(newest) = self.backups().pop() else { return Ok(()) };
        let may_be_target = |node: &Node| target.is_empty() || node.name == target || node.id.starts_with(target);
        // A node without any backup fails by itself.
        let is_behind = |own: &[Backup]| !own.is_empty() && own.iter().all(|it| it.id != newest.id);
        let Some((behind, _)) = self.by_node.iter().find(|(node, own)| may_be_target(node) && is_behind(own)) else {
            return Ok(());
        };
        let (having, _) = self.nodes_by_backup(&newest.id);
        let home = &having[0].name;
        let text = format!(
            "the newest backup of {name}, {:.8}, is in the directory of {home}, and {} has only older ones",
            newest.id, behind.name
        );
        Err(Failure::failed(text).with_hint(format!("use `--to {home}`, or choose an older one with --backup")))
    }

    /// Returns the nodes that have listed a backup, and those that have not.
    pub(super) fn nodes_by_backup(&self, id: &str) -> (Vec<&Node>, Vec<&Node>) {
        let nodes = |has_it: bool| {
            let fitting =
                self.by_node.iter().filter(move |(_, backups)| backups.iter().any(|it| it.id == id) == has_it);
            fitting.map(|(node, _)| node).collect()
        };
        (nodes(true), nodes(false))
    }
}

/// Fails if no node could read the store. `node` is the user's choice.
pub(super) async fn read(
    client: &Client,
    name: &str,
    node: Option<String>,
    store: BackupStore,
) -> Result<Listings, Failure> {
    let readers = match node {
        Some(id) => vec![Node { id, ..Node::default() }],
        None => readers_of(client, name, &store).await?,
    };
    let ask = |node: &Node| {
        let request = ListBackupsRequest { store: Some(store.clone()), node: node.id.clone(), volume: name.into() };
        client.operate(request, NodeOperationsClient::list_backups)
    };
    let mut answers = join_all(readers.iter().map(ask)).await;
    if answers.iter().all(Result::is_err) {
        let first = answers.drain(..).find_map(Result::err).map(|failure| explain_missing(failure, &store));
        return Err(first.unwrap_or_else(|| Failure::failed("no node with Docker is ready to read the store")));
    }
    let mut listings = Listings::default();
    for (node, answer) in readers.into_iter().zip(answers) {
        let list = answer.unwrap_or_else(|failure| {
            listings.failures.push((node.name.clone(), failure));
            Default::default()
        });
        listings.unreadable.extend(Some(list.unreadable_backup).filter(|id| !id.is_empty()));
        listings.by_node.push((node, list.backups));
    }
    Ok(listings)
}

/// Returns the node of a volume if it is ready. Otherwise any node can read a server, and several are needed for a directory.
async fn readers_of(client: &Client, name: &str, store: &BackupStore) -> Result<Vec<Node>, Failure> {
    let volumes = client.list_volumes().await?;
    let mut nodes = client.list_nodes(None).await?.nodes;
    nodes.retain(|node| node.state == "ready" && has_docker(node));
    let own = volumes.iter().find(|it| it.name == name && !it.is_spare && it.node_state == "ready");
    if let Some(node) = own.and_then(|copy| nodes.iter().find(|node| node.id == copy.node_id)) {
        return Ok(vec![node.clone()]);
    }
    let is_directory = goat_core::model::backup::BackupStore::from(store.clone()).is_directory();
    nodes.truncate(if is_directory { MAX_READERS } else { 1 });
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directories_of_two_nodes_give_one_list() {
        let listing = |node: &str, seconds: &[u8]| {
            let backup =
                |at: &u8| Backup { id: at.to_string(), time: format!("1970-01-01T00:00:0{at}Z"), ..Backup::default() };
            (Node { name: node.into(), ..Node::default() }, seconds.iter().map(backup).collect())
        };
        let listings = Listings { by_node: vec![listing("a", &[1, 3]), listing("b", &[1, 2])], ..Listings::default() };
        assert_eq!(Vec::from_iter(listings.backups().into_iter().map(|it| it.id)), ["1", "2", "3"]);
        let is_allowed = |target| listings.check_target_has_newest("data", target).is_ok();
        assert_eq!(["", "a", "b"].map(is_allowed), [false, true, false]);
        let (having, lacking) = listings.nodes_by_backup("3");
        assert_eq!(
            [having, lacking].map(|nodes| Vec::from_iter(nodes.iter().map(|it| it.name.as_str()))),
            [["a"], ["b"]]
        );
    }
}
