//! Operations on a data directory while no manager runs on it.
//!
//! ```text
//! check    reads everything, reports the contents and any damage
//! recover  forms a group of the one manager that is left
//! restore  forms a group from a saved snapshot if no manager is left
//! ```

pub mod check;
pub mod data_dir_copy;
pub mod recover;
pub mod restore;

use goat_core::codec;
use goat_core::state::command::Command;
use goat_core::state::{LogPosition, State};
use goat_raft_store::{LogSummary, Meta, OfflineStore};

/// The state of a data directory: the applied rows, plus the effect of the rest of the log.
#[derive(Debug)]
pub struct OfflineState {
    pub meta: Meta,
    pub log: LogSummary,
    /// The state with every entry of the log applied, including entries that no majority may have.
    pub state: State,
    /// Number of entries that were applied to the rows.
    pub replayed: u64,
}

/// Reads the rows and the log. Blocks.
///
/// # Errors
/// If something cannot be read, or the rows do not form a state.
pub fn replay(store: &OfflineStore) -> anyhow::Result<OfflineState> {
    let meta = store.meta()?;
    let mut failed = None;
    let rows = store.rows().map_while(|row| row.map_err(|error| failed = Some(error)).ok());
    let state = State::from_rows(rows);
    // If a read failed, that is the cause of any error in the rows.
    if let Some(error) = failed {
        return Err(error.into());
    }
    let mut state = state?;
    let applied = meta.applied.map_or(0, |id| id.index + 1);
    let (mut replayed, mut unreadable) = (0, None);
    let log = store.visit_log(&mut |id, command| {
        let Some(command) = command.filter(|_| unreadable.is_none()) else { return };
        match codec::decode::<Command>("command", command) {
            Ok(command) if id.index >= applied => {
                state.apply(LogPosition { index: id.index, term: id.term }, &command, &mut Vec::new());
                replayed += 1;
                unreadable = codec::check_released(state.format()).err().map(anyhow::Error::new);
            }
            Ok(_) => {}
            Err(error) => unreadable = Some(anyhow::Error::new(error).context(format!("log entry {id}"))),
        }
    })?;
    unreadable.map_or(Ok(()), Err)?;
    Ok(OfflineState { meta, log, state, replayed })
}

/// Formats a number of bytes for users.
fn size(bytes: u64) -> String {
    match bytes {
        0..1_024 => format!("{bytes} B"),
        1_024..1_048_576 => format!("{} KiB", bytes >> 10),
        _ => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
    }
}
