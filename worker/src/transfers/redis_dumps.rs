//! The dumps that running servers of Redis had before a transfer stopped them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::SystemTime;

use goat_core::model::text::rough_duration;
use parking_lot::Mutex;

/// The dump of a running server.
#[derive(Debug, Clone)]
pub(super) struct Dump {
    pub container: String,
    pub dir: PathBuf,
    /// `None` if it has never saved.
    pub saved_at: Option<SystemTime>,
}

impl Dump {
    /// Describes the keys that it lacks.
    pub fn missing_keys(&self) -> String {
        let age = self.saved_at.map(|at| at.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX));
        age.map_or_else(
            || "all its keys".into(),
            |ms| format!("any write since its dump of {} ago", rough_duration(ms)),
        )
    }
}

/// The dumps that the stop for a transfer should replace, by the name of the volume that is copied.
#[derive(Debug, Default)]
pub(super) struct DumpsBeforeStop(Mutex<BTreeMap<String, Vec<Dump>>>);

impl DumpsBeforeStop {
    pub fn set(&self, name: &str, dumps: Vec<Dump>) {
        if dumps.is_empty() {
            self.0.lock().remove(name);
        } else {
            self.0.lock().insert(name.to_owned(), dumps);
        }
    }

    pub fn get(&self, name: &str) -> Vec<Dump> {
        self.0.lock().get(name).cloned().unwrap_or_default()
    }
}
