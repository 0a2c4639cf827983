//! Turns a manager of a lost group into a group with a single member, by changing its data directory while it is
//! stopped.
//!
//! All changes are one synced batch, so an interruption leaves either none or all of them. The batch appends to the log
//! and keeps all existing entries, including those that no majority had: in the new membership this manager alone is
//! the majority, so its entries are committed.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use openraft::alias::{EntryPayloadOf, LogIdOf};
use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership};

use crate::db::{self, Db};
use crate::engine::{Batch, Family};
use crate::error::Error;
use crate::log::disk;
use crate::offline::read_identity;
use crate::rocks::DirLock;
use crate::types::{Entry, EntryId, LogId, Member, Payload, TypeConfig, Vote};

type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;

/// Describes the entries to append.
#[derive(Debug, Clone)]
pub struct SingleNodeRecovery {
    /// The last entry of the directory when it was read; the recovery is refused if it has changed.
    pub expected_last: Option<EntryId>,
    /// The term of the appended entries. It must be higher than any term that the lost managers can have reached.
    pub term: u64,
    /// This manager.
    pub member: Member,
    /// Commands to append after the new membership.
    pub commands: Vec<Bytes>,
}

/// Appends a membership with this manager as the only member, and the commands, all as committed entries. Returns the
/// last entry. Blocks.
///
/// # Errors
/// As when a store is opened; [`Error::DirChanged`] if the directory has changed since it was read.
pub fn force_single_node(dir: &Path, recovery: SingleNodeRecovery) -> Result<EntryId, Error> {
    let identity = read_identity(dir)?;
    let lock = DirLock::take(dir)?;
    let db = Db::open(dir.join(crate::DB_DIR), lock)?;
    let last = disk::last_id(&db)?;
    if last.as_ref().map(EntryId::of) != recovery.expected_last {
        return Err(Error::DirChanged { dir: dir.to_path_buf() });
    }
    let next = last.map_or(0, |id| id.index() + 1);
    let own = identity.node_id;
    let membership = EntryPayload::Membership(single_member(own, recovery.member)?);
    let commands = recovery.commands.into_iter().map(|command| EntryPayload::Normal(Payload(command)));
    let mut batch = Batch::default();
    let payloads = std::iter::once(membership).chain(commands);
    let end = append_committed(&mut batch, (recovery.term, own), payloads.zip(next..))?;
    db.engine().write(batch, true)?;
    Ok(end)
}

/// A membership with a single voter.
pub(crate) fn single_member(id: u64, member: Member) -> Result<Membership<u64, Member>, Error> {
    let members = BTreeMap::from([(id, member)]);
    Membership::new(vec![[id].into()], members).map_err(|error| Error::Background(error.to_string()))
}

/// Adds committed entries of the given leader to the batch, and returns the last entry.
pub(crate) fn append_committed(
    batch: &mut Batch,
    (term, leader): (u64, u64),
    payloads: impl Iterator<Item = (EntryPayloadOf<TypeConfig>, u64)>,
) -> Result<EntryId, Error> {
    let mut end = None;
    for (payload, index) in payloads {
        let id = log_id(EntryId { term, index }, leader);
        let entry = Entry::new(id, payload);
        batch.put(Family::Log, disk::key(index), db::encode(&entry));
        end = Some(id);
    }
    let end = end.ok_or_else(|| Error::Background("nothing was appended".into()))?;
    db::put_meta(batch, db::VOTE, &Vote::new(term, leader));
    // The entries are applied before Raft contacts any other manager, so that the lost managers are never treated as
    // members.
    db::put_meta(batch, db::COMMITTED, &end);
    Ok(EntryId::of(&end))
}

pub(crate) fn log_id(id: EntryId, leader: u64) -> LogId {
    LogIdOf::<TypeConfig>::new(LeaderId::new(id.term, leader).to_committed(), id.index)
}
