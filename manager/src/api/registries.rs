//! Questions to image registries, which the leader passes on to a worker.

use std::time::Duration;

use goat_core::model::pushed_image::spec_digest;
use goat_core::model::validate::node::MAX_IMAGE_REFERENCE_BYTES;
use goat_proto::v1;
use goat_proto::v1::control_client::ControlClient;
use prost::Message as _;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::Control;
use crate::raft::{Group, Leader, proposer};

/// Timeout of the leader's answer. The leader waits for a worker for up to 8 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// A registry's address with a login. The tokens of cloud providers have a few KiB.
pub const MAX_LOGIN_BYTES: usize = 16 << 10;

pub(super) async fn resolve_image(
    control: &Control,
    request: v1::ResolveImageRequest,
) -> Result<v1::ResolveImageReply, Status> {
    let bytes = request.image.len();
    if bytes > MAX_IMAGE_REFERENCE_BYTES {
        return Err(Status::invalid_argument(format!(
            "image: {bytes} bytes are over the limit of {MAX_IMAGE_REFERENCE_BYTES}; use a shorter reference"
        )));
    }
    let group = control.group()?;
    if group.view().read().has_first_format() {
        let problem = "the cluster uses an older data format; run `goatctl cluster upgrade`".to_owned();
        return Ok(v1::ResolveImageReply { problem, ..Default::default() });
    }
    let leader = group.leader().ok_or_else(|| proposer::Error::NoLeader.into_status(&group))?;
    if leader.is_self {
        let pushed = group.view().read().tagged_image(&request.image).map(|image| spec_digest(&image.digest));
        if let Some(digest) = pushed {
            return Ok(v1::ResolveImageReply { digest, ..Default::default() });
        }
        return match crate::security::credentials::login_for(&group, &request.image) {
            Ok(login) => control.sessions.resolve_image(&request.image, login).await,
            Err(status) => Ok(v1::ResolveImageReply { problem: status.message().into(), ..Default::default() }),
        };
    }
    ask_leader(&group, &leader, async |mut client| client.resolve_image(request).await).await
}

pub(super) async fn check_login(
    control: &Control,
    request: v1::CheckLoginRequest,
) -> Result<v1::CheckLoginReply, Status> {
    let bytes = request.encoded_len();
    if bytes > MAX_LOGIN_BYTES {
        return Err(Status::invalid_argument(format!(
            "login: {bytes} bytes are over the limit of {MAX_LOGIN_BYTES}; pass only the password or token"
        )));
    }
    let group = control.group()?;
    let leader = group.leader().ok_or_else(|| proposer::Error::NoLeader.into_status(&group))?;
    if leader.is_self {
        return control.sessions.check_login(request).await;
    }
    ask_leader(&group, &leader, async |mut client| client.check_login(request).await).await
}

async fn ask_leader<T>(
    group: &Group,
    leader: &Leader,
    call: impl AsyncFnOnce(ControlClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let client = group.peers().control(&leader.address)?;
    let reply = tokio::time::timeout(LEADER_TIMEOUT, call(client)).await;
    Ok(reply.map_err(|_| Status::unavailable("the leader does not answer"))??.into_inner())
}
