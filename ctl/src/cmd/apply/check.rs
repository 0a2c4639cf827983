//! Lets a manager try all changes on a copy of the state, so that a stack is refused before anything is built or created.

use goat_core::state::command::{MAX_REQUEST_ITEMS_BYTES, split_into_parts};
use goat_proto::convert::WireEnum;
use goat_proto::known_fields::declare;
use goat_proto::v1::{CheckStackRequest, CreateNetworkRequest, PlannedFile, WhatIfRequest};
use tonic::Code;
use tonic::transport::Channel;

use super::versions::NewFile;
use crate::client::{Client, StacksClient};
use crate::cmd::restore::wire_change;
use crate::cmd::what_if::Preview;
use crate::compose::plan::PlannedService;
use crate::exit::Failure;

/// `with_preview`: also returns what the changes would do, if they fit into one request.
pub async fn check(
    client: &Client,
    planned: &[PlannedService],
    networks: &[CreateNetworkRequest],
    files: &[NewFile],
    with_preview: bool,
) -> Result<Preview, Failure> {
    let file = |NewFile { file, .. }: &NewFile| PlannedFile {
        kind: file.kind.wire_name().into(),
        name: file.name.clone(),
        size_bytes: file.data.len() as u64,
    };
    let changes = planned.iter().filter_map(|service| service.change.clone()).collect();
    let parts = split_into_parts(changes, MAX_REQUEST_ITEMS_BYTES);
    let with_preview = with_preview && parts.len() == 1;
    let mut stack = None;
    for part in parts {
        let changes = part.into_iter().map(wire_change).collect();
        let request =
            CheckStackRequest { networks: networks.to_vec(), files: files.iter().map(file).collect(), changes };
        stack = with_preview.then(|| request.clone());
        let call = async |stacks: &mut StacksClient<Channel>, request| stacks.check_stack(declare(request)).await;
        // An older manager cannot check. After another client's change, the real run plans again.
        client.unary_unless(&[Code::Unimplemented, Code::Aborted], request, call).await?;
    }
    if stack.is_none() {
        return Ok(Preview::default());
    }
    Preview::of(client, WhatIfRequest { stack, ..WhatIfRequest::default() }, false).await
}
