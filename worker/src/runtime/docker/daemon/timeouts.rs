//! Time limits of the calls to the daemon. They are generous, since a busy daemon is slow and an abandoned call is
//! often executed all the same, but short enough to notice a dead daemon.

use std::future::Future;
use std::time::Duration;

use super::error::DockerError;
use crate::runtime::Error;

/// A ping does not wait for anything inside the daemon: if it takes this long, the daemon hangs.
pub(crate) const PING: Duration = Duration::from_secs(4);
pub(crate) const INSPECT: Duration = Duration::from_secs(15);
pub(crate) const LIST: Duration = Duration::from_secs(30);
pub(crate) const START: Duration = Duration::from_secs(120);
pub(crate) const KILL: Duration = Duration::from_secs(15);
pub(crate) const REMOVE: Duration = Duration::from_secs(60);
/// Maximum time without progress during a pull. There is no limit on the total time.
pub(crate) const PULL_STALL: Duration = Duration::from_secs(120);
/// How long the daemon may leave pings unanswered before a pull or the creation of a container is given up. Both may
/// take any time otherwise.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);
/// A registry's answer to a query about a tag. The leader waits for up to 8 s.
pub(crate) const REGISTRY: Duration = Duration::from_secs(5);
pub(crate) const UNLIMITED: Duration = Duration::MAX;

/// Returns the call's result. A call that exceeds the limit counts as unanswered.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, bollard::errors::Error>>,
) -> Result<T, DockerError> {
    match tokio::time::timeout(limit, call).await {
        Ok(result) => result.map_err(DockerError::from),
        Err(_) => Err(DockerError::timed_out(limit)),
    }
}

/// Like [`with_timeout`], for a call that says nothing about a task: every error counts as `Unreachable`.
pub(crate) async fn call_daemon<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, bollard::errors::Error>>,
) -> Result<T, Error> {
    with_timeout(limit, call).await.map_err(DockerError::into_unreachable)
}

/// Like [`call_daemon`], but returns `None` if the call's object does not exist.
pub(crate) async fn call_if_exists<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, bollard::errors::Error>>,
) -> Result<Option<T>, Error> {
    match with_timeout(limit, call).await {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some).map_err(DockerError::into_unreachable),
    }
}
