//! The manager's pages over plain HTTP (`goat_observe::http`), and its readiness check.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use goat_observe::{HttpEndpoints, Readiness, http};
use goat_system::task_set::TaskSet;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::duty::Duty;
use crate::raft::group_cell::GroupCell;
use crate::raft::proposer::Error;
use crate::raft::{Group, reads};

/// Monitoring repeats the request, and does not wait long.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a result is reused, so that frequent requests cause no more work than this.
const CACHE_TTL: Duration = Duration::from_millis(250);

/// Listens before it returns; the pages are served until `tasks` is stopped.
pub async fn serve(
    at: SocketAddr,
    group_cell: GroupCell,
    registry: Arc<Registry>,
    tasks: &TaskSet,
) -> anyhow::Result<()> {
    let listener = TcpListener::bind(at).await.with_context(|| {
        format!("cannot listen on {at} for HTTP: change `http_listen`, or stop the program that uses this address")
    })?;
    let readiness = Arc::new(Ready { group_cell, last: Mutex::default() });
    let endpoints = HttpEndpoints { program: "goat-manager", version: env!("CARGO_PKG_VERSION"), readiness, registry };
    tasks.spawn_duty(Duty::Http, http::serve(listener, endpoints));
    Ok(())
}

/// A manager is ready if it could answer a read now: a majority has confirmed the leader, and everything committed by
/// then is applied here.
#[derive(Debug)]
struct Ready {
    group_cell: GroupCell,
    /// Held during a check, so that concurrent requests share its result.
    last: Mutex<Option<(Instant, Result<String, String>)>>,
}

#[async_trait]
impl Readiness for Ready {
    async fn ready(&self) -> Result<String, String> {
        let mut last = self.last.lock().await;
        if let Some((at, answer)) = &*last
            && at.elapsed() < CACHE_TTL
        {
            return answer.clone();
        }
        let answer = check_readiness(self.group_cell.group()).await;
        *last = Some((Instant::now(), answer.clone()));
        answer
    }
}

async fn check_readiness(group: Option<Group>) -> Result<String, String> {
    let group = group.ok_or("this manager is starting: Raft does not run yet")?;
    if let Some(reason) = group.fatal_error() {
        return Err(format!("Raft has stopped here: {reason}"));
    }
    if !group.has_members() {
        return Err("this manager has joined, but has not received a message from a leader yet".into());
    }
    match tokio::time::timeout(READY_TIMEOUT, reads::linearize(&group)).await {
        Ok(Ok(())) => return Ok(describe(&group)),
        Ok(Err(Error::Stopped(reason))) => return Err(format!("Raft has stopped here: {reason}")),
        // There is no majority, whichever way that was detected.
        Ok(Err(_)) | Err(_) => {}
    }
    let problem = match group.leader() {
        None => "no manager leads at present: there is no quorum, or an election is in progress".to_owned(),
        Some(leader) => {
            format!("no majority has confirmed within a second that {} leads: there is no quorum", leader.name)
        }
    };
    Err(format!("{problem}{}", group.unreachable_text()))
}

fn describe(group: &Group) -> String {
    let (own, applied) = (group.name(), *group.view().applied().borrow());
    match group.leader() {
        Some(leader) if leader.is_self => format!("{own} leads in term {}, applied up to {applied}", leader.term),
        Some(leader) => format!("{own} follows {} in term {}, applied up to {applied}", leader.name, leader.term),
        None => format!("{own}, applied up to {applied}"),
    }
}
