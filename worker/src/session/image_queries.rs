//! Answers the leader's questions to registries, which the local Docker daemon asks.

use goat_core::model::{Driver, FailureReason};
use goat_core::state::command::MAX_REPORT_ERROR_BYTES;
use goat_proto::convert::truncate;
use goat_proto::v1::{ImageAnswer, ImageQuery, WorkerMessage, worker_message};
use tokio::sync::mpsc;

use crate::runtime::{Error, Runtimes};

pub(super) async fn answer(query: ImageQuery, runtimes: Runtimes, to_leader: mpsc::Sender<WorkerMessage>) {
    let id = query.id;
    let is_about_login = query.registry.is_some();
    let answer = ask(query, &runtimes).await.unwrap_or_else(|error| {
        let has_reason = |wanted| matches!(error, Error::Failed { reason, .. } if reason == wanted);
        let is_local = error == Error::local_image();
        ImageAnswer {
            is_local,
            is_missing: !is_local && has_reason(FailureReason::ImageNotFound),
            is_login_valid: (is_about_login && has_reason(FailureReason::PullDenied)).then_some(false),
            error: truncate(error.to_string(), MAX_REPORT_ERROR_BYTES),
            ..ImageAnswer::default()
        }
    });
    let message = worker_message::Message::Image(ImageAnswer { id, ..answer });
    // Without a session, nobody waits for the answer.
    let _ = super::send(&to_leader, message).await;
}

async fn ask(query: ImageQuery, runtimes: &Runtimes) -> Result<ImageAnswer, Error> {
    let docker = runtimes.get(Driver::Docker);
    let docker = docker.ok_or_else(|| Error::Unsupported { problem: "the worker has no Docker runtime".into() })?;
    Ok(match query.registry {
        Some(registry) => {
            docker.check_login(&registry, query.login.unwrap_or_default()).await?;
            ImageAnswer { is_login_valid: Some(true), ..ImageAnswer::default() }
        }
        None => {
            ImageAnswer { digest: docker.resolve_image(&query.image, query.login).await?, ..ImageAnswer::default() }
        }
    })
}
