//! The dispatcher's tonic servers, one for each method, because their messages have different limits. Messages of
//! sessions have their own codec ([`super::session_codec`]).

use std::convert::Infallible;
use std::task::{Context, Poll};

use goat_proto::rules::Dispatcher::{FindOrphans, PushLogs, Session};
use goat_proto::v1::dispatcher_server::DispatcherServer;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::server::NamedService;
use tonic::{Request, Status};
use tower_service::Service;

use super::session_codec::{self, FromWorker};
use crate::leader::dispatcher::Dispatcher;
use crate::leader::dispatcher::limits::permit;
use crate::leader::dispatcher::orphans::REQUEST_TIMEOUT;

const SESSION: &str = Session.path;
const FIND_ORPHANS: &str = FindOrphans.path;

/// The servers of the dispatcher.
#[derive(Debug, Clone)]
pub struct DispatcherServers {
    dispatcher: Dispatcher,
    orphans: DispatcherServer<Dispatcher>,
    logs: DispatcherServer<Dispatcher>,
}

impl DispatcherServers {
    pub fn new(dispatcher: Dispatcher) -> Self {
        let with_limit = |bytes| DispatcherServer::new(dispatcher.clone()).max_decoding_message_size(bytes);
        let orphans = with_limit(FindOrphans.max_request_bytes);
        let logs = with_limit(PushLogs.max_request_bytes);
        Self { dispatcher, orphans, logs }
    }

    /// Opens a session.
    async fn session(self, request: http::Request<Body>) -> http::Response<Body> {
        let opened = self.dispatcher.open_session(Request::from_http(request).map(FromWorker::new)).await;
        opened.map_or_else(Status::into_http, session_codec::encode)
    }

    /// Answers a request about orphans. The server reads the whole message before it calls the method, so the quota and
    /// the timeout apply here: otherwise a worker could make the manager keep many incomplete messages.
    async fn find_orphans(mut self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let quota = &self.dispatcher.quotas.orphan_requests;
        let _permit = permit(quota, request.extensions(), "requests for orphaned containers")?;
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, self.orphans.call(request)).await;
        let answer = answer.map_err(|_| Status::deadline_exceeded("the request was not complete in time"))?;
        Ok(answer.unwrap_or_else(|never| match never {}))
    }
}

impl NamedService for DispatcherServers {
    const NAME: &'static str = <DispatcherServer<Dispatcher> as NamedService>::NAME;
}

impl Service<http::Request<Body>> for DispatcherServers {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let servers = self.clone();
        match request.uri().path() {
            SESSION => Box::pin(async move { Ok(servers.session(request).await) }),
            FIND_ORPHANS => {
                Box::pin(async move { Ok(servers.find_orphans(request).await.unwrap_or_else(Status::into_http)) })
            }
            _ => self.logs.call(request),
        }
    }
}
