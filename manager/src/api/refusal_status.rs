//! The status codes of refused commands.

use goat_core::state::command::Refusal;
use tonic::Status;

/// The gRPC status for a refused command.
pub(crate) fn refusal_status(refusal: &Refusal) -> Status {
    let text = refusal.to_string();
    match refusal {
        Refusal::NameTaken { .. }
        | Refusal::NameInRemoval { .. }
        | Refusal::ClusterExists { .. }
        | Refusal::NodeNameTaken { .. }
        | Refusal::ManagerNameTaken { .. }
        | Refusal::ManagerAddressTaken { .. } => Status::already_exists(text),
        Refusal::NoSuchService { .. } | Refusal::NoSuchNode { .. } | Refusal::NoSuchManager { .. } => {
            Status::not_found(text)
        }
        Refusal::Stale { .. } => Status::aborted(text),
        Refusal::Denied { .. } => Status::permission_denied(text),
        Refusal::Invalid { .. } => Status::invalid_argument(text),
        Refusal::ServiceRemoved { .. }
        | Refusal::NodeNotDown { .. }
        | Refusal::NodeRemoved { .. }
        | Refusal::ManagerRemoved { .. }
        | Refusal::LastManager { .. }
        | Refusal::Impossible { .. } => Status::failed_precondition(text),
    }
}
