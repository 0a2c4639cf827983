//! Completes the specs of clients that do not know all fields (see [`goat_proto::known_fields`]).
//!
//! The current spec is at least as new as the version that the client has seen. If it is newer,
//! the command is refused as stale.

use goat_core::model::ServiceId;
use goat_proto::known_fields::KnownFields;
use goat_proto::{convert, v1};
use tonic::{Request, Status};

use super::{Control, lookup, services};
use crate::raft::Group;

/// Returns the request with the fields of the service that its sender does not know.
pub(super) async fn keep_in_update(
    control: &Control,
    request: Request<v1::UpdateServiceRequest>,
) -> Result<v1::UpdateServiceRequest, Status> {
    let (metadata, _, mut request) = request.into_parts();
    let Some(spec) = &mut request.spec else { return Ok(request) };
    let known = KnownFields::of_sender(&metadata, spec)?;
    if known.is_complete() {
        return Ok(request);
    }
    let group = control.group()?;
    let id = match lookup::service_at_version(&group, &request.reference, request.seen_version).await {
        Some((id, _)) => id,
        None => services::resolve_service(control, &request.request_id, &request.reference).await?.1,
    };
    keep(&group, id, &known, spec);
    Ok(request)
}

/// Like [`keep_in_update`], for `apply` and restores.
pub(super) async fn keep_in_changes(
    control: &Control,
    request: Request<v1::RestoreServicesRequest>,
) -> Result<v1::RestoreServicesRequest, Status> {
    let (metadata, _, mut request) = request.into_parts();
    let mut linearized = None;
    for change in request.changes.iter_mut().filter(|change| change.seen_version > 0) {
        let Some(spec) = &mut change.spec else { continue };
        let known = KnownFields::of_sender(&metadata, spec)?;
        if known.is_complete() {
            continue;
        }
        let group = match &linearized {
            Some(group) => group,
            None => linearized.insert(control.group_for_read(None).await?.0),
        };
        keep(group, convert::parse("id", &change.id)?, &known, spec);
    }
    Ok(request)
}

fn keep(group: &Group, id: ServiceId, known: &KnownFields, spec: &mut v1::ServiceSpec) {
    let current = group.view().read().service(id).map(|service| service.spec.clone());
    if let Some(current) = current {
        *spec = known.keep_unknown(&(&*current).into(), spec);
    }
}
