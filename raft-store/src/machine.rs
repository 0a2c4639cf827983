//! openraft's state machine store: applies commands to a [`StateMachine`] and stores its rows.
//!
//! ```text
//! available entries ─► apply, one by one ─► rows + applied + membership in one batch ─► publish ─► replies
//! ```
//! A reply is sent only after the rows are in the write-ahead log, so a caller that has the reply can read the result.
//!
//! Installing a snapshot replaces all rows, in several batches. First the file gets its final name; then `installing`
//! records that name, synced; the last batch removes `installing` and updates `applied`. After a crash in between,
//! the next start repeats the installation from the file. openraft purges the log up to the snapshot afterwards, or at
//! the next start, if it finds `applied` beyond the end of the log.

use std::io;
use std::sync::Arc;

use futures::{FutureExt, Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;

use crate::db::{self, Db};
use crate::durability_mark;
use crate::engine::{Batch, Family};
use crate::error::Error;
use crate::identity::IdentityFile;
use crate::snapshot::{SnapshotBuilder, SnapshotDir, SnapshotFile};
use crate::types::{Entry, EntryId, LogId, Reply, SnapshotMeta, StoredMembership, TypeConfig};
use crate::types::{RowChanges, StateMachine};

/// Maximum number of entries that are applied before their replies are sent.
const MAX_BATCH_ENTRIES: usize = 1_024;
/// Size of one batch of rows when a snapshot is installed.
const INSTALL_BATCH_BYTES: usize = 4 << 20;

type Responder = openraft::storage::ApplyResponder<TypeConfig>;

/// The applied state of one manager. Cheap to clone; all clones share the same state.
pub struct StateMachineStore<S> {
    inner: Arc<Inner<S>>,
}

struct Inner<S> {
    db: Arc<Db>,
    identity: Arc<IdentityFile>,
    snapshots: Arc<SnapshotDir>,
    machine: Mutex<AppliedState<S>>,
}

struct AppliedState<S> {
    state: S,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl<S> Clone for StateMachineStore<S> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<S> std::fmt::Debug for StateMachineStore<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MachineStore").field("db", &self.inner.db).finish_non_exhaustive()
    }
}

impl<S: StateMachine> StateMachineStore<S> {
    pub(crate) fn open(
        db: Arc<Db>,
        identity: Arc<IdentityFile>,
        snapshots: Arc<SnapshotDir>,
        state: S,
    ) -> Result<Self, Error> {
        let machine = Mutex::new(AppliedState { state, applied: None, membership: StoredMembership::default() });
        let inner = Inner { db, identity, snapshots, machine };
        if let Some(name) = inner.db.installing()? {
            tracing::info!(snapshot = name, "finishing the installation of a snapshot");
            let snapshot = inner.snapshots.open_named(&name)?;
            inner.replace_rows(&snapshot)?;
        }
        inner.load(&mut inner.machine.lock())?;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The last entry that is applied and whose rows are written.
    pub fn applied(&self) -> Option<EntryId> {
        self.inner.machine.lock().applied.as_ref().map(EntryId::of)
    }
}

impl<S: StateMachine> Inner<S> {
    /// Restores the state machine from the database.
    fn load(&self, machine: &mut AppliedState<S>) -> Result<(), Error> {
        let mut failed = None;
        let scan = self.db.engine().scan(Family::Rows, &[], None);
        let mut rows = scan.map_while(|row| row.map_err(|error| failed = Some(error)).ok());
        let restored = machine.state.restore(&mut rows);
        // If reading failed, the error of the state machine is only a consequence.
        if let Some(error) = failed {
            return Err(error);
        }
        let last = restored.map_err(|source| Error::Restore { path: self.db.path().to_path_buf(), source })?;
        machine.applied = self.db.meta(db::APPLIED)?;
        durability_mark::verify_rows_cover_log(&self.db, last, machine.applied.as_ref())?;
        machine.membership = self.db.meta(db::MEMBERSHIP)?.unwrap_or_default();
        if let Some(applied) = &machine.applied {
            machine.state.publish(EntryId::of(applied));
        }
        Ok(())
    }

    fn apply(&self, entries: Vec<EntryResponder<TypeConfig>>) -> Result<(), Error> {
        let mut machine = self.machine.lock();
        let mut rows = RowChanges::default();
        let mut replies: Vec<(Responder, Reply)> = Vec::with_capacity(entries.len());
        let membership_before = *machine.membership.log_id();
        for (entry, responder) in entries {
            let reply = machine.apply(entry, &mut rows);
            replies.extend(responder.map(|responder| (responder, reply)));
        }
        let Some(applied) = machine.applied else { return Ok(()) };
        let mut batch = Batch::default();
        for (key, value) in rows.into_final() {
            match value {
                Some(value) => batch.put(Family::Rows, key, value),
                None => batch.delete(Family::Rows, key),
            }
        }
        db::put_meta(&mut batch, db::APPLIED, &applied);
        if *machine.membership.log_id() != membership_before {
            db::put_meta(&mut batch, db::MEMBERSHIP, &machine.membership);
        }
        self.db.engine().write(batch, false)?;
        machine.state.publish(EntryId::of(&applied));
        drop(machine);
        for (responder, reply) in replies {
            responder.send(reply);
        }
        Ok(())
    }

    fn install(&self, meta: &SnapshotMeta, snapshot: &SnapshotFile) -> Result<(), Error> {
        let path = snapshot.path();
        if snapshot.meta() != meta {
            return Err(Error::snapshot(&path, format!("it covers {} instead of {meta}", snapshot.meta())));
        }
        self.identity.check_cluster(&path, snapshot.cluster_id())?;
        let mut machine = self.machine.lock();
        let snapshot = self.snapshots.finalize(snapshot)?;
        let mut begin = Batch::default();
        begin.put(Family::Meta, db::INSTALLING, SnapshotDir::name_of(meta));
        self.db.engine().write(begin, true)?;
        self.replace_rows(&snapshot)?;
        self.load(&mut machine)
    }

    /// Replaces all rows, `applied` and `membership`. Can be repeated.
    fn replace_rows(&self, snapshot: &SnapshotFile) -> Result<(), Error> {
        let mut batch = Batch::default();
        if let Some((last, _)) = self.db.engine().last(Family::Rows)? {
            // The end of a range is exclusive, so the last row is deleted separately.
            batch.delete_range(Family::Rows, [], &*last);
            batch.delete(Family::Rows, last);
        }
        snapshot.visit_rows(|key, value| {
            batch.put(Family::Rows, key, value);
            if batch.size_bytes() >= INSTALL_BATCH_BYTES {
                self.db.engine().write(std::mem::take(&mut batch), false)?;
            }
            Ok(())
        })?;
        match &snapshot.meta().last_log_id {
            Some(last) => db::put_meta(&mut batch, db::APPLIED, last),
            None => batch.delete(Family::Meta, db::APPLIED),
        }
        db::put_meta(&mut batch, db::MEMBERSHIP, &snapshot.meta().last_membership);
        batch.delete(Family::Meta, db::INSTALLING);
        self.db.engine().write(batch, true)
    }
}

impl<S: StateMachine> AppliedState<S> {
    fn apply(&mut self, entry: Entry, rows: &mut RowChanges) -> Reply {
        let log_id = entry.log_id;
        self.applied = Some(log_id);
        match entry.payload {
            EntryPayload::Blank => Reply::default(),
            EntryPayload::Normal(command) => self.state.apply(EntryId::of(&log_id), &command.0, rows),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership);
                Reply::default()
            }
        }
    }
}

impl<S: StateMachine> RaftStateMachine<TypeConfig> for StateMachineStore<S> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let machine = self.inner.machine.lock();
        Ok((machine.applied, machine.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(first) = entries.next().await {
            let mut batch = vec![first?];
            while batch.len() < MAX_BATCH_ENTRIES {
                // Entries that are available now share a write; the batch does not wait for more.
                let Some(Some(entry)) = entries.next().now_or_never() else {
                    break;
                };
                batch.push(entry?);
            }
            let inner = Arc::clone(&self.inner);
            self.inner.db.offload(move || inner.apply(batch)).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let inner = &self.inner;
        let cluster_id = inner.identity.get().cluster_id;
        SnapshotBuilder::take(Arc::clone(&inner.db), Arc::clone(&inner.snapshots), cluster_id).await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let (inner, meta) = (Arc::clone(&self.inner), meta.clone());
        Ok(self.inner.db.offload(move || inner.install(&meta, &snapshot)).await?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>, io::Error> {
        let current = self.inner.snapshots.current();
        Ok(current.map(|file| SnapshotOf::<TypeConfig, _> { meta: file.meta().clone(), snapshot: file }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotFile>, io::Error> {
        let file = self.build().await?;
        Ok(SnapshotOf::<TypeConfig, _> { meta: file.meta().clone(), snapshot: file })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Payload;
    use crate::{Options, RestoreResult};

    /// Stores no state. For each command it writes a row with the command as key and value.
    #[derive(Default)]
    struct Echo {
        restored: Vec<Vec<u8>>,
    }

    impl StateMachine for Echo {
        fn restore(&mut self, rows: &mut dyn Iterator<Item = (Box<[u8]>, Box<[u8]>)>) -> RestoreResult {
            self.restored = rows.map(|(key, _)| key.into_vec()).collect();
            Ok(None)
        }

        fn apply(&mut self, _: EntryId, command: &[u8], rows: &mut RowChanges) -> Reply {
            rows.put(command, command);
            Reply::default()
        }

        fn publish(&mut self, _: EntryId) {}
    }

    fn try_open(dir: &std::path::Path) -> Result<StateMachineStore<Echo>, Error> {
        let options = Options { dir: dir.to_path_buf(), ..Options::default() };
        crate::open(options, Echo::default()).map(|(_, machine)| machine)
    }

    fn open(dir: &std::path::Path) -> StateMachineStore<Echo> {
        try_open(dir).expect("the store opens")
    }

    async fn apply(store: &mut StateMachineStore<Echo>, index: u64, key: &str) {
        let entry = Entry {
            log_id: openraft::testing::log_id::<TypeConfig>(1, 1, index),
            payload: EntryPayload::Normal(Payload(key.to_owned().into())),
        };
        store.apply(futures::stream::iter([Ok((entry, None))])).await.expect("a healthy disk");
    }

    #[tokio::test]
    async fn an_interrupted_installation_is_finished_at_the_next_start() {
        let dir = tempfile::TempDir::new().unwrap();
        let name = {
            let mut store = open(dir.path());
            for (index, key) in ["a", "b", "c"].into_iter().enumerate() {
                apply(&mut store, index as u64, key).await;
            }
            let snapshot = store.get_snapshot_builder().await.build().await.unwrap();
            // The state after a crash: some old rows are deleted, some new ones are written, `installing` is set.
            apply(&mut store, 3, "stale").await;
            let db = &store.inner.db;
            let mut batch = Batch::default();
            batch.delete(Family::Rows, "a");
            batch.put(Family::Meta, db::INSTALLING, SnapshotDir::name_of(snapshot.meta()));
            db.engine().write(batch, true).unwrap();
            SnapshotDir::name_of(snapshot.meta())
        };
        let store = open(dir.path());
        assert_eq!(store.inner.machine.lock().state.restored, [b"a", b"b", b"c"]);
        assert_eq!(store.applied(), Some(EntryId { term: 1, index: 2 }));
        assert_eq!(store.inner.db.installing().unwrap(), None);
        drop(store);
        // The same without the file: the store must not open with an incomplete state.
        {
            let store = open(dir.path());
            let mut batch = Batch::default();
            batch.put(Family::Meta, db::INSTALLING, name.as_str());
            store.inner.db.engine().write(batch, true).unwrap();
        }
        std::fs::remove_file(dir.path().join("snapshots").join(&name)).unwrap();
        let error = try_open(dir.path()).map(drop).expect_err("refused");
        assert!(error.to_string().contains(&name), "{error}");
    }
}
