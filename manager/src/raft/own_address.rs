//! Checks whether the other managers reach this one at its recorded address.
//!
//! A manager that restarts at another address can be elected there: it reaches the voters, while the voters, the workers
//! and goatctl still use the old address. Only the others can tell which address works, since this manager may be behind
//! a proxy or address translation.
//!
//! ```text
//! leader ── FindCaller [recorded address, listen address] ──► each other manager
//!                                                               └─ Progress ──► each of the addresses
//! ```

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use goat_proto::v1::FindCallerRequest;

use super::Group;
use super::transport::peers;

/// The recorded address and the listen address.
const MAX_ADDRESSES: usize = 2;
/// Longer than [`group_cell::fetch_progress`] takes; the called manager tries both addresses at the same time.
const FIND_TIMEOUT: Duration = Duration::from_secs(4);

/// The result of asking the other managers at which address they reach this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressCheck {
    /// At least one manager reaches it at the recorded address.
    Recorded,
    /// No manager reaches it at the recorded address, and at least one at this address.
    Moved(String),
    /// Managers replied, but none of them reaches it.
    Unreachable,
    /// No manager replied.
    NoReply,
}

impl AddressCheck {
    /// `found`: for each reply, the address at which that manager reaches this one.
    fn new(recorded: &str, found: &[Option<String>]) -> Self {
        let mut addresses = found.iter().flatten();
        if addresses.clone().any(|address| address == recorded) {
            return Self::Recorded;
        }
        match addresses.next() {
            Some(address) => Self::Moved(address.clone()),
            None if found.is_empty() => Self::NoReply,
            None => Self::Unreachable,
        }
    }
}

/// Replaces an unspecified IP address by that of `source`, from which the manager's call came. `None` if the result would
/// be reachable only from this machine.
fn resolve(address: &str, source: Option<SocketAddr>) -> Option<String> {
    let Ok(listen) = address.parse::<SocketAddr>() else { return Some(address.to_owned()) };
    if !listen.ip().is_unspecified() {
        return Some(address.to_owned());
    }
    let ip = source.map(|source| source.ip().to_canonical()).filter(|ip| !ip.is_loopback())?;
    Some(SocketAddr::new(ip, listen.port()).to_string())
}

/// Asks the other managers at which address they reach this one. Asks nobody if this manager listens on its recorded
/// address. `listen`: the address that this manager listens on.
pub async fn check_own_address(group: &Group, listen: SocketAddr) -> AddressCheck {
    let recorded = group.view().directory().address(group.id()).map(str::to_owned);
    let listen = listen.to_string();
    let Some(recorded) = recorded.filter(|recorded| *recorded != listen) else { return AddressCheck::Recorded };
    let request = FindCallerRequest { from: group.id(), addresses: vec![recorded.clone(), listen] };
    let others = group.members().into_iter().filter(|member| member.id != group.id());
    let replies = others.map(|other| {
        let request = request.clone();
        async move {
            let mut client = group.peers().raft(&other.address).ok()?;
            let reply = tokio::time::timeout(FIND_TIMEOUT, client.find_caller(request)).await.ok()?.ok()?;
            Some(Some(reply.into_inner().address).filter(|address| !address.is_empty()))
        }
    });
    let found: Vec<_> = join_all(replies).await.into_iter().flatten().collect();
    AddressCheck::new(&recorded, &found)
}

/// Returns the first of `addresses` at which manager `id` of this cluster answers. `source`: the address from which
/// the manager called.
pub(super) async fn find_manager(
    group: &Group,
    id: u64,
    addresses: &[String],
    source: Option<SocketAddr>,
) -> Option<String> {
    let cluster = group.cluster_id().to_string();
    let candidates = addresses.iter().take(MAX_ADDRESSES).filter_map(|address| resolve(address, source));
    let probes = candidates.map(|address| async {
        let reply = peers::fetch_progress(group.peers(), group.id(), &address).await?;
        (reply.id == id && reply.cluster_id == cluster).then_some(address)
    });
    join_all(probes).await.into_iter().flatten().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_manager_that_reaches_the_recorded_address_confirms_it() {
        let check = |found: &[&str]| {
            let found = found.iter().map(|address| Some((*address).to_owned()).filter(|address| !address.is_empty()));
            AddressCheck::new("a:1", &found.collect::<Vec<_>>())
        };
        assert_eq!(check(&["b:1", "a:1"]), AddressCheck::Recorded);
        assert_eq!(check(&["", "b:1"]), AddressCheck::Moved("b:1".into()));
        assert_eq!(check(&["", ""]), AddressCheck::Unreachable);
        assert_eq!(check(&[]), AddressCheck::NoReply);
    }

    #[test]
    fn an_unspecified_address_is_replaced_by_the_source_of_the_call() {
        let source = |text: &str| Some(text.parse().expect("the address is valid"));
        assert_eq!(resolve("10.0.0.1:7700", source("10.0.0.9:999")).as_deref(), Some("10.0.0.1:7700"));
        assert_eq!(resolve("m1.example:7700", None).as_deref(), Some("m1.example:7700"));
        assert_eq!(resolve("0.0.0.0:7700", source("10.0.0.9:999")).as_deref(), Some("10.0.0.9:7700"));
        assert_eq!(resolve("[::]:7700", source("[::ffff:10.0.0.9]:999")).as_deref(), Some("10.0.0.9:7700"));
        assert_eq!(resolve("0.0.0.0:7700", source("127.0.0.1:999")), None);
        assert_eq!(resolve("0.0.0.0:7700", None), None);
    }
}
