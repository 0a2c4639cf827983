//! A backup as restic lists it, and its [tags](super).

use goat_core::model::{LifeId, NodeId, TransferId};
use goat_core::volumes::catalogue::{Catalogue, StoredBackup};
use goat_proto::convert::DUMP_METHOD;
use goat_proto::v1::Backup;
use serde::Deserialize;

use crate::transfers::error::Error;

pub(super) const TAG: &str = "goat";
pub(in crate::transfers) const DOUBTFUL_TAG: &str = "doubtful";
pub(super) const SIZE_TAG: &str = "bytes=";
const CLUSTER_TAG: &str = "cluster=";
const METHOD_TAG: &str = "method=";
const LIFE_TAG: &str = "life=";
const TRANSFER_TAG: &str = "transfer=";
const NODE_TAG: &str = "node=";
const COPY_TAG: &str = "copy=";
const COUNT_TAG: &str = "count=";
const FORMER_COPY_TAG: &str = "replaces=";
const USE_TAG: &str = "use=";
const COMMAND_TAG: &str = "command=";
const TIME_TAG: &str = "at=";
const CONFIRMED_TAG: &str = "confirmed";
const EXTRA_TAG: &str = "extra";
const OTHER_COMMAND_TAG: &str = "other-command";
/// `restic rewrite` and `restic repair snapshots` add one of these if they keep the original.
const VARIANT_TAGS: [&str; 2] = ["rewrite", "repaired"];

#[derive(Debug, Deserialize)]
pub(in crate::transfers) struct Snapshot {
    pub id: String,
    /// Its id before its tags were changed.
    #[serde(default)]
    original: String,
    time: String,
    #[serde(default)]
    tags: Vec<String>,
    /// From restic 0.17 on.
    summary: Option<Summary>,
    /// A size that the store does not have.
    #[serde(skip)]
    pub measured_bytes: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Summary {
    total_bytes_processed: Option<u64>,
}

/// The facts about a new backup that become its tags.
#[derive(Debug)]
pub(in crate::transfers) struct Origin<'a> {
    pub cluster: String,
    pub method: &'a str,
    pub life: LifeId,
    pub transfer: TransferId,
    pub node: NodeId,
    /// By the replicated clock; 0 if the leader is too old to send it.
    pub started_at_ms: u64,
    pub is_confirmed: bool,
    pub is_extra: bool,
    pub has_other_command: bool,
    pub command_checksum: Option<u32>,
}

impl Origin<'_> {
    pub fn tags(&self) -> String {
        let Self { cluster, method, life, transfer, node, started_at_ms, is_confirmed, is_extra, .. } = self;
        let mut tags = vec![format!(
            "{TAG},{CLUSTER_TAG}{cluster},{METHOD_TAG}{method},{LIFE_TAG}{life},{TRANSFER_TAG}{transfer},{NODE_TAG}{node}"
        )];
        tags.extend((*started_at_ms > 0).then(|| format!("{TIME_TAG}{started_at_ms}")));
        tags.extend(is_confirmed.then(|| CONFIRMED_TAG.into()));
        tags.extend(is_extra.then(|| EXTRA_TAG.into()));
        tags.extend(self.command_checksum.map(|sum| format!("{COMMAND_TAG}{sum}")));
        tags.extend(self.has_other_command.then(|| OTHER_COMMAND_TAG.into()));
        tags.join(",")
    }
}

/// Returns the tags that [`Snapshot::is_ahead_of`] reads.
pub(in crate::transfers) fn copy_tags(id: &str, backups: u64, former_ids: &[String]) -> Vec<String> {
    let mut tags = vec![format!("{COPY_TAG}{id}"), format!("{COUNT_TAG}{backups}")];
    tags.extend(former_ids.iter().map(|former| format!("{FORMER_COPY_TAG}{former}")));
    tags
}

/// Returns the tag that [`Snapshot::was_used_after`] reads.
pub(in crate::transfers) fn use_tag(fencing_token: u64) -> String {
    format!("{USE_TAG}{fencing_token}")
}

impl Snapshot {
    /// Returns the backups of a list, oldest first. A variant comes before its original, and so is restored only if it is named.
    pub(super) fn parse(list: &str) -> Result<Vec<Self>, Error> {
        let parsed: Result<Option<Vec<Self>>, _> = serde_json::from_str(list);
        let parsed = parsed.map_err(|error| Error::permanent(format!("restic's list of backups: {error}")))?;
        let mut snapshots = parsed.unwrap_or_default();
        snapshots.sort_by_key(|it| (it.at_ms(), !it.is_variant()));
        Ok(snapshots)
    }

    /// restic's time is that of the node. One backup from a clock that was ahead would stay the newest.
    pub fn at_ms(&self) -> u64 {
        let of_node = || self.time.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok();
        self.value(TIME_TAG).parse().ok().or_else(of_node).unwrap_or(0)
    }

    /// Whether this is the backup with that beginning of an id, or was made from it.
    pub fn has_id(&self, id: &str) -> bool {
        self.id.starts_with(id) || self.original.starts_with(id)
    }

    /// Whether a repair may have cut this backup, whose size only a later restic can read.
    pub fn may_be_cut(&self) -> bool {
        !self.original.is_empty() && self.has_life() && self.recorded_bytes().is_none()
    }

    /// Whether a user has made it from another backup. It has the time and the tags of that one, but may lack files.
    pub fn is_variant(&self) -> bool {
        VARIANT_TAGS.iter().any(|tag| self.has_tag(tag))
    }

    fn value(&self, key: &str) -> &str {
        self.tags.iter().find_map(|tag| tag.strip_prefix(key)).unwrap_or_default()
    }

    fn has_tag(&self, wanted: &str) -> bool {
        self.tags.iter().any(|tag| tag == wanted)
    }

    pub fn is_of(&self, transfer: TransferId) -> bool {
        self.value(TRANSFER_TAG).parse() == Ok(transfer)
    }

    /// Whether one transfer has made both backups.
    pub fn has_transfer_of(&self, other: &Self) -> bool {
        other.value(TRANSFER_TAG).parse().is_ok_and(|id| self.is_of(id))
    }

    pub fn is_of_any(&self, transfers: &[String]) -> bool {
        transfers.iter().any(|id| id.parse().is_ok_and(|id| self.is_of(id)))
    }

    pub fn is_of_other_node(&self, own: NodeId) -> bool {
        self.value(NODE_TAG).parse::<NodeId>().is_ok_and(|node| node != own)
    }

    /// A backup of an earlier release names no copy.
    pub fn is_of_other_copy(&self, own: &str) -> bool {
        !["", own].contains(&self.value(COPY_TAG))
    }

    /// Whether a new backup has the same life and cluster.
    pub fn is_continued_by(&self, origin: &Origin<'_>) -> bool {
        let stored = self.stored();
        stored.life == origin.life && stored.cluster == origin.cluster
    }

    /// Whether this backup is of a later state of the copy that has this id and this number of backups.
    pub fn is_ahead_of(&self, copy: &str, backups: u64) -> bool {
        let has_higher_count = self.value(COUNT_TAG).parse::<u64>().is_ok_and(|count| count > backups);
        let is_replaced = self.tags.iter().any(|tag| tag.strip_prefix(FORMER_COPY_TAG) == Some(copy));
        is_replaced || (self.value(COPY_TAG) == copy && has_higher_count)
    }

    /// Whether a later task than the one with this token had used the saved copy.
    pub fn was_used_after(&self, fencing_token: u64) -> bool {
        self.value(USE_TAG).parse::<u64>().is_ok_and(|token| token > fencing_token)
    }

    pub fn recorded_bytes(&self) -> Option<u64> {
        self.value(SIZE_TAG).parse().ok().or(self.summary.as_ref().and_then(|summary| summary.total_bytes_processed))
    }

    /// Released agents have recorded neither a life nor a size.
    pub fn has_life(&self) -> bool {
        !self.value(LIFE_TAG).is_empty()
    }

    pub fn size_bytes(&self) -> Option<u64> {
        self.recorded_bytes().or(self.measured_bytes)
    }

    pub fn stored(&self) -> StoredBackup {
        StoredBackup {
            id: self.id.clone(),
            time: self.time.clone(),
            cluster: self.value(CLUSTER_TAG).into(),
            life: self.value(LIFE_TAG).parse().unwrap_or(LifeId::ADOPTED),
            is_dump: self.value(METHOD_TAG) == DUMP_METHOD,
            size_bytes: self.size_bytes(),
            is_confirmed: self.has_tag(CONFIRMED_TAG),
            is_extra: self.has_tag(EXTRA_TAG),
            is_doubtful: self.has_tag(DOUBTFUL_TAG) && !self.has_tag(CONFIRMED_TAG),
            has_other_command: self.has_tag(OTHER_COMMAND_TAG),
            command_checksum: self.value(COMMAND_TAG).parse().ok(),
        }
    }
}

pub(in crate::transfers) fn catalogue(snapshots: &[Snapshot]) -> Catalogue {
    Catalogue(snapshots.iter().map(Snapshot::stored).collect())
}

/// Returns the backups as clients see them.
pub(in crate::transfers) fn describe(snapshots: &[Snapshot]) -> Vec<Backup> {
    let catalogue = catalogue(snapshots);
    let describe = |(snapshot, stored): (&Snapshot, &StoredBackup)| Backup {
        id: stored.id.clone(),
        time: stored.time.clone(),
        method: snapshot.value(METHOD_TAG).into(),
        cluster_id: stored.cluster.clone(),
        life: stored.life.to_string(),
        size_bytes: stored.size_bytes,
        has_other_command: stored.has_other_command,
        command_checksum: stored.command_checksum,
        is_doubtful: stored.is_doubtful,
        is_small: catalogue.larger_before(stored).is_some(),
    };
    snapshots.iter().zip(&catalogue.0).map(describe).collect()
}
