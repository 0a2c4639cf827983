//! A backup as restic lists it, and its [tags](super).

use goat_core::model::{LifeId, TransferId};
use goat_core::volumes::catalogue::{Catalogue, StoredBackup};
use goat_proto::convert::DUMP_METHOD;
use goat_proto::v1::Backup;
use serde::Deserialize;

use crate::transfers::error::Error;

pub(super) const TAG: &str = "goat";
pub(super) const SIZE_TAG: &str = "bytes=";
const CLUSTER_TAG: &str = "cluster=";
const METHOD_TAG: &str = "method=";
const LIFE_TAG: &str = "life=";
const TRANSFER_TAG: &str = "transfer=";
const CONFIRMED_TAG: &str = "confirmed";

#[derive(Debug, Deserialize)]
pub(in crate::transfers) struct Snapshot {
    pub id: String,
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
    pub is_confirmed: bool,
}

impl Origin<'_> {
    pub fn tags(&self) -> String {
        let Self { cluster, method, life, transfer, is_confirmed } = self;
        let tags =
            format!("{TAG},{CLUSTER_TAG}{cluster},{METHOD_TAG}{method},{LIFE_TAG}{life},{TRANSFER_TAG}{transfer}");
        if *is_confirmed { format!("{tags},{CONFIRMED_TAG}") } else { tags }
    }
}

impl Snapshot {
    pub(super) fn parse(list: &str) -> Result<Vec<Self>, Error> {
        let parsed: Result<Option<Vec<Self>>, _> = serde_json::from_str(list);
        parsed
            .map(Option::unwrap_or_default)
            .map_err(|error| Error::permanent(format!("restic's list of backups: {error}")))
    }

    fn value(&self, key: &str) -> &str {
        self.tags.iter().find_map(|tag| tag.strip_prefix(key)).unwrap_or_default()
    }

    pub fn is_of(&self, transfer: TransferId) -> bool {
        self.value(TRANSFER_TAG).parse() == Ok(transfer)
    }

    pub fn recorded_bytes(&self) -> Option<u64> {
        self.value(SIZE_TAG).parse().ok().or(self.summary.as_ref().and_then(|summary| summary.total_bytes_processed))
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
            is_confirmed: self.tags.iter().any(|tag| tag == CONFIRMED_TAG),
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
        is_small: catalogue.larger_before(stored).is_some(),
    };
    snapshots.iter().zip(&catalogue.0).map(describe).collect()
}
