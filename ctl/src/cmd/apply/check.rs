//! Lets a manager try all changes on a copy of the state, so that a stack is refused before anything is built or created.

use goat_core::state::command::{MAX_REQUEST_ITEMS_BYTES, split_into_parts};
use goat_proto::convert::WireEnum;
use goat_proto::known_fields::declare;
use goat_proto::v1::{CheckStackReply, CheckStackRequest, CreateNetworkRequest, PlannedFile};
use tonic::{Code, Response};

use super::versions::NewFile;
use crate::client::Client;
use crate::cmd::restore::wire_change;
use crate::compose::plan::PlannedService;
use crate::exit::Failure;

pub async fn check(
    client: &Client,
    planned: &[PlannedService],
    networks: &[CreateNetworkRequest],
    files: &[NewFile],
) -> Result<(), Failure> {
    let file = |NewFile { file, .. }: &NewFile| PlannedFile {
        kind: file.kind.wire_name().into(),
        name: file.name.clone(),
        size_bytes: file.data.len() as u64,
    };
    let changes = planned.iter().filter_map(|service| service.change.clone()).collect();
    for part in split_into_parts(changes, MAX_REQUEST_ITEMS_BYTES) {
        let changes = part.into_iter().map(wire_change).collect();
        let request =
            CheckStackRequest { networks: networks.to_vec(), files: files.iter().map(file).collect(), changes };
        let checked =
            client.stacks(request, async |stacks, request| match stacks.check_stack(declare(request)).await {
                // An older manager cannot check. After another client's change, the real run plans again.
                Err(status) if matches!(status.code(), Code::Unimplemented | Code::Aborted) => {
                    Ok(Response::new(CheckStackReply {}))
                }
                reply => reply,
            });
        checked.await?;
    }
    Ok(())
}
