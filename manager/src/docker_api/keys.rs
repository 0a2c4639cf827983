//! Autolock: `docker swarm update --autolock`, `unlock-key` and `unlock`.
//!
//! Docker's clients do not choose the unlock key: they read it after the change. A client that may read it could as well replace it.

use goat_core::model::Secret;
use goat_core::model::audit::AuditRecord;
use goat_proto::v1;
use goat_proto::v1::files_server::Files as _;
use http::StatusCode;
use serde_json::json;
use tonic::Status;
use tracing::info;

use super::new_request_id;
use super::request::Call;
use super::response::{self, Reply};
use crate::raft::Group;
use crate::security::requester;

/// The audit's words for [`read`].
pub(super) const READ_WORDS: &str = "cluster unlock-key";

/// Whether this manager lacks the unlock key.
pub(super) fn is_locked(group: &Group) -> bool {
    let keys = group.view().read().key_ring().cloned();
    group.view().unlock_key().is_missing(keys.as_ref())
}

/// Returns the unlock key; `None` without autolock. A locked manager stays so until a person acts, so the error is not temporary.
fn unlock_key(group: &Group) -> Result<Option<Secret>, Status> {
    let Some(keys) = group.view().read().key_ring().cloned() else { return Ok(None) };
    let locked =
        |_| Status::failed_precondition("this manager is locked; run `docker swarm unlock`, or use another one");
    group.view().unlock_key().of(&keys).map_err(locked)
}

/// Switches autolock off, or on with a new key.
pub(super) async fn set_autolock(call: &Call, is_on: bool) -> Result<(), Status> {
    unlock_key(&call.backend.local_group()?)?;
    let key = is_on.then(goat_tls::new_sealing_key).transpose().map_err(|error| Status::internal(error.to_string()))?;
    let request = v1::RotateKeyRequest { request_id: new_request_id(), unlock_key: Some(key.unwrap_or_default()) };
    call.rpc(request, |request| call.backend.files.rotate_key(request)).await.map(drop)
}

pub(super) async fn read(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let key = unlock_key(&group)?;
    if key.is_some() {
        requester::record_for_admin(&group, AuditRecord::new(READ_WORDS, "")).await?;
        info!(client = call.client(), "a Docker client reads the unlock key");
    }
    response::ok(&json!({ "UnlockKey": key.as_ref().map_or("", Secret::expose) }))
}

pub(super) async fn unlock(call: Call) -> Reply {
    #[derive(serde::Deserialize)]
    struct Body {
        #[serde(rename = "UnlockKey")]
        key: String,
    }
    // The parser's error might repeat the key.
    let invalid = |_| Status::invalid_argument("expected JSON with the field UnlockKey");
    let unlock_key = call.json::<Body>(&[]).map_err(invalid)?.key.trim().to_owned();
    let request = v1::UnlockRequest { unlock_key, is_forwarded: false };
    call.rpc(request, |request| call.backend.files.unlock(request)).await?;
    response::empty(StatusCode::OK)
}
