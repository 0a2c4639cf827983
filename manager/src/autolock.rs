//! The unlock key, which encrypts the data keys of secrets if autolock is on. A manager has it only in memory.
//!
//! ```text
//! unlock key ─ encrypts ─► data keys (replicated) ─ encrypt ─► contents (replicated)
//! ```
//! A manager without the key votes, leads and schedules as usual. It only cannot read or create secrets.

use goat_core::model::{KeyRing, Secret};
use goat_tls::{open, seal};
use parking_lot::Mutex;
use tonic::Status;

/// The last unlock key that was found to be right.
#[derive(Debug, Default)]
pub struct UnlockKey(Mutex<Option<Secret>>);

impl UnlockKey {
    /// Keeps the key if it decrypts the ring. Returns whether it does.
    pub fn try_set(&self, keys: &KeyRing, unlock_key: &Secret) -> bool {
        let is_right = unwrap_key(unlock_key, keys.generation, &keys.key).is_some();
        if is_right {
            *self.0.lock() = Some(unlock_key.clone());
        }
        is_right
    }

    /// Returns the unlock key of the ring; `None` without autolock. The error makes callers try another manager.
    pub fn of(&self, keys: &KeyRing) -> Result<Option<Secret>, Status> {
        if !keys.autolock {
            return Ok(None);
        }
        let known = self.0.lock().clone().filter(|key| unwrap_key(key, keys.generation, &keys.key).is_some());
        known.map(Some).ok_or_else(|| {
            let mut status = Status::unavailable("the manager is locked; run `goatctl cluster unlock`");
            status.metadata_mut().insert(goat_proto::LOCKED, tonic::metadata::MetadataValue::from_static("1"));
            status
        })
    }

    /// Whether this manager is locked.
    pub fn is_missing(&self, keys: Option<&KeyRing>) -> bool {
        keys.is_some_and(|keys| self.of(keys).is_err())
    }

    /// Returns the decrypted data key of a generation.
    pub fn data_key(&self, keys: &KeyRing, generation: u32) -> Result<Secret, Status> {
        let key = match self.of(keys)? {
            Some(unlock_key) => keys.get(generation).and_then(|key| unwrap_key(&unlock_key, generation, key)),
            None => keys.get(generation).cloned(),
        };
        key.ok_or_else(|| Status::data_loss(format!("data key {generation} is missing or damaged")))
    }
}

/// Returns a data key as it is replicated: encrypted, if there is an unlock key.
pub fn wrap_key(unlock_key: Option<&Secret>, generation: u32, key: Secret) -> Result<Secret, Status> {
    let Some(unlock_key) = unlock_key else { return Ok(key) };
    let sealed = seal(unlock_key.expose(), &KeyRing::sealing_context(generation), key.expose().as_bytes());
    sealed.map(Secret::new).map_err(|_| Status::invalid_argument("unlock_key: expected 32 bytes in base64"))
}

fn unwrap_key(unlock_key: &Secret, generation: u32, key: &Secret) -> Option<Secret> {
    let key = open(unlock_key.expose(), &KeyRing::sealing_context(generation), key.expose()).ok()?;
    String::from_utf8(key).ok().map(Secret::new)
}
