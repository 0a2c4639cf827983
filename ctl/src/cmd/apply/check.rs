//! Lets a manager try all changes on a copy of the state, so that a stack is refused before anything is built or created.

use goat_core::state::command::{MAX_REQUEST_ITEMS_BYTES, split_into_parts};
use goat_proto::convert::WireEnum;
use goat_proto::known_fields::declare;
use goat_proto::v1::{CheckStackRequest, CreateNetworkRequest, PlannedFile, WhatIfRequest};
use tonic::transport::Channel;
use tonic::{Code, Request, Response};

use super::versions::NewFile;
use crate::client::{Client, StacksClient, retry_reason};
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

/// Returns why this client has no right to make the changes; `None` if it has. Other refusals do not count.
pub async fn find_denial(client: &Client, planned: &[PlannedService]) -> Result<Option<String>, Failure> {
    let changes = planned.iter().filter_map(|service| service.change.clone()).map(wire_change).collect();
    let request = CheckStackRequest { changes, ..CheckStackRequest::default() };
    let call = async |stacks: &mut StacksClient<Channel>, request: Request<CheckStackRequest>| match stacks
        .check_stack(declare(request))
        .await
    {
        Err(status) if status.code() == Code::PermissionDenied => Ok(Response::new(Some(status.message().to_owned()))),
        Err(status) if retry_reason(&status).is_some() => Err(status),
        _ => Ok(Response::new(None)),
    };
    client.unary(request, call).await
}
