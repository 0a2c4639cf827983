//! The database's column families in memory.

use std::collections::BTreeMap;
use std::ops::Bound;

use goat_raft_store::Error;
use goat_raft_store::engine::{Batch, Change, Family, KeyValue, KeyValues, Read};

use crate::invariants::digest;

/// The contents of a disk.
#[derive(Debug, Clone, Default)]
pub(super) struct Tables {
    pub(super) log: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(super) meta: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(super) rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Digest of all rows, independent of their order.
    pub(super) digest: u64,
}

impl Tables {
    const fn table(&self, family: Family) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        match family {
            Family::Log => &self.log,
            Family::Meta => &self.meta,
            Family::Rows => &self.rows,
        }
    }

    fn put(&mut self, family: Family, key: &[u8], value: Option<&[u8]>) {
        let table = match family {
            Family::Log => &mut self.log,
            Family::Meta => &mut self.meta,
            Family::Rows => &mut self.rows,
        };
        let before = match value {
            Some(value) => table.insert(key.to_vec(), value.to_vec()),
            None => table.remove(key),
        };
        if family == Family::Rows {
            self.digest ^=
                before.map_or(0, |before| digest((key, &before[..]))) ^ value.map_or(0, |value| digest((key, value)));
        }
    }

    pub(super) fn apply(&mut self, batch: &Batch) {
        for change in batch.changes() {
            match change {
                Change::Put(family, key, value) => self.put(*family, key, Some(value)),
                Change::Delete(family, key) => self.put(*family, key, None),
                Change::DeleteRange(family, from, until) => {
                    let range = (Bound::Included(from.clone()), Bound::Excluded(until.clone()));
                    let keys: Vec<_> = self.table(*family).range(range).map(|(key, _)| key.clone()).collect();
                    keys.iter().for_each(|key| self.put(*family, key, None));
                }
            }
        }
    }
}

impl Read for Tables {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.table(family).get(key).cloned())
    }

    fn scan<'a>(&'a self, family: Family, from: &[u8], until: Option<&[u8]>) -> KeyValues<'a> {
        let until = until.map_or(Bound::Unbounded, |until| Bound::Excluded(until.to_vec()));
        let found = self.table(family).range((Bound::Included(from.to_vec()), until));
        Box::new(found.map(|(key, value)| Ok((key.as_slice().into(), value.as_slice().into()))))
    }

    fn last(&self, family: Family) -> Result<Option<KeyValue>, Error> {
        Ok(self.table(family).last_key_value().map(|(key, value)| (key.as_slice().into(), value.as_slice().into())))
    }
}
