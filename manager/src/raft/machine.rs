//! The replicated state as this manager has applied it, and the change sets that all other parts react to.
//!
//! ```text
//! openraft ─► MachineStore ─► Machine::apply ─► State (memory) + rows (RocksDB)
//!                                  └─ published ─► changes (broadcast), applied (watch)
//! ```
//! Readers take a short read lock; only [`Machine`] writes. Raft's message path, which must not wait for a reader or a
//! large command, reads the [`Directory`] instead: a copy of the few facts that it needs.

pub mod directory;
pub mod replicated_clock;
pub mod trace_links;

use std::ops::Deref;
use std::sync::Arc;

use goat_core::codec;
use goat_core::state::change::ChangeSet;
use goat_core::state::command::Command;
use goat_core::state::{LogPosition, State};
use goat_raft_store::{EntryId, Reply, RestoreError, RestoreResult, RowChanges, StateMachine};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use crate::autolock::UnlockKey;
use crate::locks::HeldLock;
use directory::Directory;
use replicated_clock::ReplicatedClock;
use trace_links::TraceLinks;

/// Number of change sets that a slow reader may fall behind before it has to read the whole state again.
const CHANGE_QUEUE: usize = 4_096;

/// Waits for a change set that `concerns` accepts, or for a gap that may have contained one. `None` if the state was
/// closed. Cancel-safe.
pub async fn wait_for_change(
    changes: &mut broadcast::Receiver<Arc<ChangeSet>>,
    concerns: impl Fn(&ChangeSet) -> bool,
) -> Option<()> {
    loop {
        match changes.recv().await {
            Ok(change) if !concerns(&change) => {}
            Ok(_) | Err(RecvError::Lagged(_)) => return Some(()),
            Err(RecvError::Closed) => return None,
        }
    }
}

/// Read access to the applied state. Cheap to clone.
#[derive(Debug, Clone)]
pub struct View {
    inner: Arc<Inner>,
}

/// A read guard of the state. [`crate::locks`] has the rule for its use.
#[derive(Debug)]
#[clippy::has_significant_drop]
pub struct StateGuard<'a> {
    // Dropped first: fields are dropped in this order.
    state: RwLockReadGuard<'a, State>,
    _held: HeldLock,
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

const STATE: &str = "the state";

#[derive(Debug)]
struct Inner {
    state: RwLock<State>,
    /// Locked only for as long as it takes to clone or replace the pointer.
    directory: RwLock<Arc<Directory>>,
    clock: ReplicatedClock,
    trace_links: TraceLinks,
    unlock_key: UnlockKey,
    changes: broadcast::Sender<Arc<ChangeSet>>,
    applied: watch::Sender<u64>,
    /// Counts how often the whole state was replaced (at the start, or by a Raft snapshot).
    replacements: watch::Sender<u64>,
}

impl View {
    /// A view of an empty state.
    pub fn new() -> Self {
        let state = State::new();
        let directory = Arc::new(Directory::of(&state));
        Self {
            inner: Arc::new(Inner {
                state: RwLock::new(state),
                directory: RwLock::new(directory),
                clock: ReplicatedClock::default(),
                trace_links: TraceLinks::default(),
                unlock_key: UnlockKey::default(),
                changes: broadcast::Sender::new(CHANGE_QUEUE),
                applied: watch::Sender::new(0),
                replacements: watch::Sender::new(0),
            }),
        }
    }

    /// Locks the state for reading. Use the guard for computation only: never hold it over an await, and take no other
    /// lock.
    #[track_caller]
    pub fn read(&self) -> StateGuard<'_> {
        let held = HeldLock::enter(STATE);
        StateGuard { state: self.inner.state.read(), _held: held }
    }

    /// Runs `work` while the state is locked for writing.
    pub(crate) fn write_locked(&self, work: impl FnOnce()) {
        let _held = HeldLock::enter(STATE);
        let _state = self.inner.state.write();
        work();
    }

    /// The facts that Raft's message path needs. Never waits for a reader or the writer of the state.
    pub fn directory(&self) -> Arc<Directory> {
        self.inner.directory.read().clone()
    }

    /// The present replicated time (Unix ms), for comparison with times in the state. Takes no lock. It is not behind
    /// the clock of a state that was locked before.
    pub fn now_ms(&self) -> u64 {
        self.inner.clock.now_ms()
    }

    /// Change sets from now on. A receiver that lags, or that sees [`View::replacements`] change, must read the whole
    /// state again.
    pub fn changes(&self) -> broadcast::Receiver<Arc<ChangeSet>> {
        self.inner.changes.subscribe()
    }

    /// The index up to which commands are applied and their rows are written.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.applied.subscribe()
    }

    /// Changes whenever the whole state was replaced.
    pub fn replacements(&self) -> watch::Receiver<u64> {
        self.inner.replacements.subscribe()
    }

    /// Updates the directory after a command. Only `Machine` calls this, so nothing is applied in the meantime.
    fn update_directory(&self, changes: &ChangeSet, format: u8) {
        let now = self.directory();
        if now.is_affected_by(changes, format) {
            let new = Arc::new(Directory::of(&self.read()));
            *self.inner.directory.write() = new;
        }
    }

    /// The key with which this manager reads the secrets in the state.
    pub fn unlock_key(&self) -> &UnlockKey {
        &self.inner.unlock_key
    }

    /// The traces of applied commands that this manager proposed recently.
    pub fn trace_links(&self) -> &TraceLinks {
        &self.inner.trace_links
    }
}

impl Default for View {
    fn default() -> Self {
        Self::new()
    }
}

/// The state machine that the Raft store drives.
#[derive(Debug)]
pub struct Machine {
    view: View,
    unpublished: Vec<Arc<ChangeSet>>,
}

impl Machine {
    /// Creates the writer of `view`; there must be only one.
    pub fn new(view: View) -> Self {
        Self { view, unpublished: Vec::new() }
    }
}

impl StateMachine for Machine {
    fn restore(&mut self, rows: &mut dyn Iterator<Item = (Box<[u8]>, Box<[u8]>)>) -> RestoreResult {
        let state = State::from_rows(rows).map_err(|error| -> RestoreError { Box::new(error) })?;
        let applied = state.applied_index();
        self.view.inner.clock.observe(state.clock_ms());
        let directory = Arc::new(Directory::of(&state));
        let old = {
            let _held = HeldLock::enter(STATE);
            std::mem::replace(&mut *self.view.inner.state.write(), state)
        };
        *self.view.inner.directory.write() = directory;
        // Dropping a large state takes a while, and no reader should wait for it.
        drop(old);
        self.unpublished.clear();
        self.view.inner.applied.send_replace(applied);
        self.view.inner.replacements.send_modify(|count| *count += 1);
        Ok(Some(applied))
    }

    fn apply(&mut self, at: EntryId, command: &[u8], rows: &mut RowChanges) -> Reply {
        // The proposer has encoded or decoded the command before. A command that this build cannot read was written by
        // a newer build, and skipping it would make this manager's state differ from the others' permanently.
        let command: Command =
            codec::decode("command", command).expect("a command that this build cannot read: upgrade this manager");
        let mut changed = Vec::new();
        let (outcome, changes, format) = {
            let _held = HeldLock::enter(STATE);
            let mut state = self.view.inner.state.write();
            let (outcome, changes) =
                state.apply(LogPosition { index: at.index, term: at.term }, &command, &mut changed);
            self.view.inner.clock.observe(state.clock_ms());
            (outcome, changes, state.format())
        };
        self.view.update_directory(&changes, format);
        assert!(
            format <= codec::newest_format(),
            "the cluster now uses format {format}, but this build reads at most format {}: upgrade this manager",
            codec::newest_format()
        );
        // Before the rows are written, so that a build that has this format can continue from here.
        if let Err(error) = codec::check_released(format) {
            panic!("{error}");
        }
        for row in changed {
            match row.value {
                Some(value) => rows.put(row.key, value),
                None => rows.delete(row.key),
            }
        }
        if !changes.is_empty() {
            self.unpublished.push(Arc::new(changes));
        }
        Reply(codec::encode(&outcome).into())
    }

    fn publish(&mut self, at: EntryId) {
        for changes in self.unpublished.drain(..) {
            // An error means that there is no receiver.
            let _ = self.view.inner.changes.send(changes);
        }
        self.view.inner.applied.send_replace(at.index);
    }
}
