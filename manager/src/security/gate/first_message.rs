//! Keeps the beginning of a request's first message, from which its rule names the request in the audit log.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use parking_lot::Mutex;
use tonic::body::Body;

/// A larger request is named by the fields within this size.
const MAX_BYTES: usize = 128 << 10;
const TIMEOUT: Duration = Duration::from_secs(1);
/// gRPC's flag and length in front of a message.
const PREFIX_BYTES: usize = 5;

/// The bytes that have arrived. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct FirstMessage(Arc<Mutex<Vec<u8>>>);

impl FirstMessage {
    /// Reads the body of a request that does not get to its method. A stream need not end.
    pub async fn read(&self, mut body: Body) {
        let read = async {
            while let Some(Ok(frame)) = body.frame().await {
                if frame.data_ref().is_some_and(|data| self.add(data)) {
                    break;
                }
            }
        };
        let _ = tokio::time::timeout(TIMEOUT, read).await;
    }

    /// Returns the same body, whose first message is copied while its method reads it.
    pub fn watch(&self, body: Body) -> Body {
        let copy = self.clone();
        Body::new(body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                copy.add(data);
            }
            frame
        }))
    }

    /// Returns the encoded message, which may be cut off.
    pub fn bytes(&self) -> Vec<u8> {
        self.0.lock().get(PREFIX_BYTES..).unwrap_or_default().to_vec()
    }

    /// Returns whether no more bytes are wanted.
    fn add(&self, data: &[u8]) -> bool {
        let mut kept = self.0.lock();
        let room = wanted_bytes(&kept).saturating_sub(kept.len());
        kept.extend_from_slice(&data[..data.len().min(room)]);
        // The prefix may have arrived only now.
        let wanted = wanted_bytes(&kept);
        kept.truncate(wanted);
        kept.len() == wanted
    }
}

fn wanted_bytes(kept: &[u8]) -> usize {
    match kept.first_chunk::<PREFIX_BYTES>() {
        Some(&[_, a, b, c, d]) => PREFIX_BYTES + (u32::from_be_bytes([a, b, c, d]) as usize).min(MAX_BYTES),
        None => MAX_BYTES,
    }
}
