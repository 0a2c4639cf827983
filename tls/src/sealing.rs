//! Encryption of data for storage, with AES-256-GCM. Keys and sealed data are texts in base64.

use data_encoding::BASE64;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

const KEY_BYTES: usize = 32;

/// The data cannot be encrypted or decrypted with this key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the data was encrypted with another key, or was changed")]
pub struct SealingError;

/// Returns a new random key.
pub fn new_sealing_key() -> Result<String, SealingError> {
    random::<KEY_BYTES>().map(|key| BASE64.encode(&key))
}

/// Encrypts `data`. `context` says what the data is; [`open`] needs the same text, so that sealed data cannot stand for
/// other data.
pub fn seal(key: &str, context: &str, data: &[u8]) -> Result<String, SealingError> {
    // Random nonces do not collide before billions of messages.
    let nonce = random::<NONCE_LEN>()?;
    let mut sealed = data.to_vec();
    let tag = cipher(key)?
        .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut sealed)
        .map_err(|_| SealingError)?;
    Ok(BASE64.encode(&[&nonce, &sealed[..], tag.as_ref()].concat()))
}

/// Decrypts data of [`seal`].
pub fn open(key: &str, context: &str, sealed: &str) -> Result<Vec<u8>, SealingError> {
    let mut data = BASE64.decode(sealed.as_bytes()).map_err(|_| SealingError)?;
    let nonce = data.first_chunk::<NONCE_LEN>().copied().ok_or(SealingError)?;
    let length = cipher(key)?
        .open_within(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut data, NONCE_LEN..)
        .map_err(|_| SealingError)?
        .len();
    data.truncate(length);
    Ok(data)
}

/// Keeps the memory of this process and its children out of core dumps, since it may contain keys and decrypted data.
pub fn exclude_memory_from_core_dumps() {
    // A kernel that writes no core dumps lacks the file.
    let _ = std::fs::write("/proc/self/coredump_filter", "0");
}

fn cipher(key: &str) -> Result<LessSafeKey, SealingError> {
    let key = BASE64.decode(key.as_bytes()).map_err(|_| SealingError)?;
    UnboundKey::new(&AES_256_GCM, &key).map(LessSafeKey::new).map_err(|_| SealingError)
}

fn random<const N: usize>() -> Result<[u8; N], SealingError> {
    crate::authority::random().map_err(|_| SealingError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_data_opens_only_with_its_key_and_context() {
        let (key, other) = (new_sealing_key().expect("random"), new_sealing_key().expect("random"));
        for data in [&b""[..], b"swordfish", &[0; 5_000]] {
            let sealed = seal(&key, "secret db", data).expect("the key is valid");
            assert_eq!(open(&key, "secret db", &sealed).as_deref(), Ok(data));
            assert_eq!(open(&other, "secret db", &sealed), Err(SealingError));
            assert_eq!(open(&key, "secret web", &sealed), Err(SealingError));
            let mut changed = sealed.clone().into_bytes();
            changed[3] = if changed[3] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).expect("base64");
            assert_eq!(open(&key, "secret db", &changed), Err(SealingError));
            assert_ne!(seal(&key, "secret db", data), Ok(sealed), "equal data looks different");
        }
        assert_eq!(open(&key, "", ""), Err(SealingError));
        assert_eq!(seal("", "", b""), Err(SealingError));
    }
}
