//! Reads the name of the object from a request that is denied before its method has decoded it.

use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::body::Body;

/// A larger request is recorded without its target.
const MAX_BYTES: usize = 128 << 10;
const TIMEOUT: Duration = Duration::from_secs(1);
/// gRPC's flag and length in front of a message.
const PREFIX_BYTES: usize = 5;

/// Returns the text to which the field numbers lead; empty if there is none.
pub(super) async fn read(body: Body, numbers: &[u32]) -> String {
    if numbers.is_empty() {
        return String::new();
    }
    let collected = tokio::time::timeout(TIMEOUT, Limited::new(body, MAX_BYTES).collect()).await;
    let bytes = collected.ok().and_then(Result::ok).map(|body| body.to_bytes()).unwrap_or_default();
    let found = bytes
        .get(PREFIX_BYTES..)
        .and_then(|message| numbers.iter().try_fold(message, |inner, number| field(inner, *number)));
    String::from_utf8_lossy(found.unwrap_or_default()).into_owned()
}

fn field(mut message: &[u8], wanted: u32) -> Option<&[u8]> {
    loop {
        let (number, kind) = decode_key(&mut message).ok()?;
        if number == wanted && kind == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            return message.get(..length);
        }
        skip_field(kind, number, &mut message, DecodeContext::default()).ok()?;
    }
}
