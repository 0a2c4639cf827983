//! Rotates the data key of files, and unlocks managers ([`crate::autolock`]).
//!
//! A rotation replaces the key ring with one command, and then each content with a command of its own. If it is interrupted, all
//! contents stay readable, because the ring keeps each earlier key for as long as a file needs it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use goat_core::model::{KeyRing, RequestId, Secret};
use goat_core::state::command::{Action, FileChange, Outcome};
use goat_proto::convert;
use goat_proto::v1::{LockStatus, Peer, RotateKeyRequest, UnlockRequest};
use tonic::Status;
use tracing::info;

use crate::api::{propose_as, refusal_status};
use crate::autolock::wrap_key;
use crate::raft::Group;
use crate::security::data_keys::{decrypt, encrypt, key_ring, new_key, require_format};
use crate::security::requester::forwarded;

/// A new connection and a linearizable read, at a round trip of 300 ms.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn propose(group: &Group, request: Option<RequestId>, change: FileChange) -> Result<(), Status> {
    propose_as(group, request, Action::ChangeFiles(change)).await.map(drop)
}

pub(super) async fn rotate(group: &Group, request: RotateKeyRequest) -> Result<LockStatus, Status> {
    let request_id = convert::parse("request_id", &request.request_id)?;
    require_format(group)?;
    let (keys, own) = (key_ring(group).await?, group.view().unlock_key());
    let unlock_key = match request.unlock_key {
        None => own.of(&keys)?,
        Some(key) => (!key.is_empty()).then(|| Secret::new(key)),
    };
    // An earlier attempt of this request may have replaced the ring through another manager.
    if let Some(key) = &unlock_key {
        own.try_set(&keys, key);
    }
    let keys = next_ring(group, &keys, unlock_key.as_ref())?;
    propose(group, Some(request_id), FileChange::RotateKey { keys }).await?;
    let keys = key_ring(group).await?;
    info!(generation = keys.generation, autolock = keys.autolock, "rotated the key of secrets");
    let status = match unlock_key {
        Some(key) => unlock(group, UnlockRequest { unlock_key: key.expose().into(), is_forwarded: false }).await?,
        None => LockStatus { autolock: keys.autolock, key_generation: keys.generation, ..Default::default() },
    };
    let outdated: Vec<_> =
        group.view().read().all_files().filter(|file| file.key_generation < keys.generation).cloned().collect();
    for file in outdated {
        let file = encrypt(group, &keys, (*file).clone(), &decrypt(group, &keys, &file)?)?;
        // A part of the rotation, which the audit log has once.
        let applied = group.propose(None, Action::ChangeFiles(FileChange::Reencrypt { file })).await;
        if let Outcome::Refused(refusal) = applied.map_err(|error| error.into_status(group))?.outcome {
            return Err(refusal_status(&refusal));
        }
    }
    Ok(status)
}

/// Needs only the keys of existing files. A cluster whose unlock key is lost can therefore start again once those are removed.
fn next_ring(group: &Group, keys: &KeyRing, unlock_key: Option<&Secret>) -> Result<KeyRing, Status> {
    let mut needed: BTreeSet<_> = group.view().read().all_files().map(|file| file.key_generation).collect();
    // After a concurrent rotation, the state refuses this ring.
    needed.retain(|generation| *generation <= keys.generation);
    let rewrap = |generation| {
        let key = group.view().unlock_key().data_key(keys, generation)?;
        Ok((generation, wrap_key(unlock_key, generation, key)?))
    };
    let previous = needed.into_iter().map(rewrap).collect::<Result<_, Status>>()?;
    let generation = keys.generation.saturating_add(1);
    Ok(KeyRing {
        key: wrap_key(unlock_key, generation, new_key()?)?,
        generation,
        previous,
        autolock: unlock_key.is_some(),
    })
}

pub(super) async fn unlock(group: &Group, request: UnlockRequest) -> Result<LockStatus, Status> {
    let keys = group.view().read().key_ring().filter(|keys| keys.autolock).cloned();
    let keys = keys.ok_or_else(|| Status::failed_precondition("autolock is off, so no manager needs an unlock key"))?;
    if !group.view().unlock_key().try_set(&keys, &Secret::new(request.unlock_key.clone())) {
        return Err(Status::failed_precondition(
            "the unlock key is wrong; use that of the last `goatctl cluster autolock on`",
        ));
    }
    let others = group.members().into_iter().filter(|member| member.id != group.id() && !request.is_forwarded);
    let forwards = others.map(|member| {
        let request = UnlockRequest { is_forwarded: true, ..request.clone() };
        async move {
            let forward = async { group.peers().files(&member.address).ok()?.unlock(forwarded(request)).await.ok() };
            let reply = tokio::time::timeout(FORWARD_TIMEOUT, forward).await.ok().flatten();
            reply.is_none().then_some(member.name)
        }
    });
    let unconfirmed_managers = join_all(forwards).await.into_iter().flatten().collect();
    Ok(LockStatus { autolock: true, key_generation: keys.generation, unconfirmed_managers })
}

/// Returns the warning of `goatctl status` about managers without the unlock key.
pub(crate) fn lock_warning(managers: &[Peer]) -> Option<String> {
    let locked: Vec<_> = managers.iter().filter(|peer| peer.is_locked).map(|peer| peer.name.as_str()).collect();
    (!locked.is_empty()).then(|| format!("locked managers: {}. Tasks with secrets start only while a manager is unlocked; run `goatctl cluster unlock`", locked.join(", ")))
}
