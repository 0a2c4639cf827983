//! Lets workers ask registries for the digests of tags, and check logins. Managers need no access to registries.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::image::{is_digest, listed_reference};
use goat_core::model::node::RUNTIME_DOWN;
use goat_core::model::{Driver, Node, NodeId};
use goat_proto::v1::{self, manager_message};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tonic::Status;

use super::LeaderSessions;
use super::session_handle::SessionHandle;

/// Timeout of a worker's answer. The worker waits for the registry for up to 5 s.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// Queries that wait for an answer at the same time.
const MAX_QUERIES: usize = 64;

/// The queries that wait for an answer.
#[derive(Debug, Clone, Default)]
pub(super) struct ImageQueries(Arc<Mutex<Waiting>>);

#[derive(Debug, Default)]
struct Waiting {
    last_id: u64,
    by_id: HashMap<u64, (NodeId, oneshot::Sender<v1::ImageAnswer>)>,
}

/// A query, which is removed when it is dropped.
struct Query {
    id: u64,
    queries: ImageQueries,
}

impl Drop for Query {
    fn drop(&mut self) {
        self.queries.0.lock().by_id.remove(&self.id);
    }
}

impl ImageQueries {
    fn begin(&self, node: NodeId) -> Result<(Query, oneshot::Receiver<v1::ImageAnswer>), Status> {
        let mut waiting = self.0.lock();
        if waiting.by_id.len() >= MAX_QUERIES {
            return Err(Status::resource_exhausted(format!(
                "{MAX_QUERIES} images are being resolved, which is the limit: try again"
            )));
        }
        waiting.last_id += 1;
        let (id, (sender, answer)) = (waiting.last_id, oneshot::channel());
        waiting.by_id.insert(id, (node, sender));
        Ok((Query { id, queries: self.clone() }, answer))
    }

    /// Passes on a worker's answer. Ignored if the worker was not asked, or too late.
    pub(super) fn answer(&self, node: NodeId, answer: v1::ImageAnswer) {
        let mut waiting = self.0.lock();
        if waiting.by_id.get(&answer.id).is_some_and(|(asked, _)| *asked == node)
            && let Some((_, sender)) = waiting.by_id.remove(&answer.id)
        {
            // The receiver is gone if the client has disconnected.
            let _ = sender.send(answer);
        }
    }
}

/// Asks one worker, preferably one that has the image.
pub(super) async fn resolve_image(
    active: &LeaderSessions,
    image: &str,
    login: Option<v1::RegistryLogin>,
) -> Result<v1::ResolveImageReply, Status> {
    let unresolved = |problem: String| v1::ResolveImageReply { problem, ..Default::default() };
    let listed = listed_reference(image);
    let has_image = |node: &Node| node.inventory.images.iter().any(|other| other.reference == listed);
    let Some(session) = worker_for(active, has_image).or_else(|| worker_for(active, |_| true)) else {
        return Ok(unresolved("no worker with Docker is connected".into()));
    };
    let query = v1::ImageQuery { image: image.to_owned(), login, ..Default::default() };
    Ok(match ask(active, &session, query).await? {
        Ok(answer) if is_digest(&answer.digest) => {
            v1::ResolveImageReply { digest: answer.digest, ..Default::default() }
        }
        Ok(answer) if answer.error.is_empty() => unresolved("the registry returned no valid digest".into()),
        Ok(answer) => v1::ResolveImageReply {
            is_missing: answer.is_missing && !is_on_a_node(active, image),
            is_local: answer.is_local,
            ..unresolved(answer.error)
        },
        Err(problem) => unresolved(problem),
    })
}

pub(super) async fn check_login(
    active: &LeaderSessions,
    request: v1::CheckLoginRequest,
) -> Result<v1::CheckLoginReply, Status> {
    let failed = |problem: String| v1::CheckLoginReply { problem, is_denied: false };
    let Some(session) = worker_for(active, Node::has_current_agent) else {
        let problem = "no worker of this version with Docker is connected; start one, or log in with a Docker daemon";
        return Ok(failed(problem.into()));
    };
    let query = v1::ImageQuery { registry: Some(request.registry), login: request.login, ..Default::default() };
    Ok(match ask(active, &session, query).await? {
        Ok(answer) if answer.is_login_valid == Some(true) => v1::CheckLoginReply::default(),
        Ok(answer) => v1::CheckLoginReply {
            is_denied: answer.is_login_valid.is_some(),
            problem: format!("the login has failed: {}", answer.error),
        },
        Err(problem) => failed(problem),
    })
}

/// Returns the answer of a worker, or the reason why there is none.
async fn ask(
    active: &LeaderSessions,
    session: &SessionHandle,
    message: v1::ImageQuery,
) -> Result<Result<v1::ImageAnswer, String>, Status> {
    let (query, answer) = active.image_queries.begin(session.node)?;
    let message = active.message(manager_message::Message::Image(v1::ImageQuery { id: query.id, ..message }));
    let asked = async {
        session.to_worker.send(Ok(message)).await.ok()?;
        answer.await.ok()
    };
    Ok(match tokio::time::timeout(ANSWER_TIMEOUT, asked).await {
        Ok(answer) => answer.ok_or_else(|| "the worker that was asked has disconnected".into()),
        Err(_) => Err(format!("the worker did not answer within {} s", ANSWER_TIMEOUT.as_secs())),
    })
}

/// Also counts nodes that are not connected.
fn is_on_a_node(active: &LeaderSessions, image: &str) -> bool {
    active.group.view().read().image_bytes(&listed_reference(image)).is_some()
}

/// Returns a connected worker with Docker that meets `condition`.
fn worker_for(active: &LeaderSessions, condition: impl Fn(&Node) -> bool) -> Option<Arc<SessionHandle>> {
    let sessions = active.sessions();
    let state = active.group.view().read();
    let is_usable = |node: &Node| {
        let inventory = &node.inventory;
        inventory.drivers.contains(&Driver::Docker) && !inventory.conditions.contains(RUNTIME_DOWN) && condition(node)
    };
    sessions
        .into_iter()
        .find(|session| session.agent.answers_image_queries && state.node(session.node).is_some_and(is_usable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_worker_that_was_asked_can_answer() {
        let (queries, asked, other) = (ImageQueries::default(), NodeId::from_bits(1), NodeId::from_bits(2));
        let (query, mut answer) = queries.begin(asked).expect("there is room");
        let message = v1::ImageAnswer { id: query.id, digest: "sha256:00".into(), ..Default::default() };
        queries.answer(other, message.clone());
        assert!(answer.try_recv().is_err(), "another worker knows nothing of the query");
        queries.answer(asked, message.clone());
        assert_eq!(answer.await, Ok(message));
    }

    #[tokio::test]
    async fn the_number_of_queries_is_limited_and_abandoned_ones_do_not_count() {
        let (queries, node) = (ImageQueries::default(), NodeId::from_bits(1));
        let waiting: Vec<_> = (0..MAX_QUERIES).map(|_| queries.begin(node).expect("there is room")).collect();
        assert!(queries.begin(node).is_err());
        drop(waiting);
        assert!(queries.begin(node).is_ok());
    }
}
