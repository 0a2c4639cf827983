//! The endpoints, the versions of the API, and the permissions. Each endpoint needs the role of the RPC that does the same.

use futures::FutureExt;
use futures::future::BoxFuture;
use goat_core::model::audit::{AuditRecord, words};
use goat_proto::rules::{self, Rule};
use goat_tls::Caller;
use http::HeaderValue;
use hyper::body::Incoming;
use tonic::Status;

use super::request::Call;
use super::response::{self, Reply, Response};
use super::{
    Backend, containers, events, exec, files, images, keys, logins, logs, networks, nodes, services, swarm, tasks,
    usage, volumes,
};
use crate::security::gate;
use crate::security::requester::RequestContext;
use goat_core::model::FileKind::{Config, Secret};

type Handler = fn(Call) -> BoxFuture<'static, Reply>;

/// Method and path, the RPC whose roles apply, and the handler. `*` stands for a name or an id.
pub struct Route(pub &'static str, Rights, Handler);

struct Rights {
    rule: &'static Rule,
    /// Returns the audit's words for a refusal, if they depend on a value of the request.
    words: Option<fn(&Call) -> String>,
}

const fn like(rule: &'static Rule) -> Rights {
    Rights { rule, words: None }
}

const fn named(rule: &'static Rule, words: fn(&Call) -> String) -> Rights {
    Rights { rule, words: Some(words) }
}

impl std::fmt::Debug for Route {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

/// The first match applies.
pub const ROUTES: &[Route] = &[
    Route("GET /_ping", like(&rules::Control::GetStatus), |call| swarm::ping(call).boxed()),
    Route("HEAD /_ping", like(&rules::Control::GetStatus), |call| swarm::ping(call).boxed()),
    Route("GET /version", like(&rules::Control::GetStatus), |call| swarm::version(call).boxed()),
    Route("GET /info", like(&rules::Control::GetStatus), |call| swarm::info(call).boxed()),
    Route("POST /auth", like(&rules::Control::CheckLogin), |call| logins::check(call).boxed()),
    Route("GET /events", like(&rules::Control::WatchEvents), |call| events::watch(call).boxed()),
    Route("GET /swarm", like(&rules::Control::GetStatus), |call| swarm::inspect(call).boxed()),
    Route("POST /swarm/update", named(&rules::Identity::GetJoinToken, swarm::update_words), |call| {
        swarm::update(call).boxed()
    }),
    Route("GET /swarm/unlockkey", named(&rules::Files::RotateKey, |_| keys::READ_WORDS.into()), |call| {
        keys::read(call).boxed()
    }),
    Route("POST /swarm/unlock", like(&rules::Files::Unlock), |call| keys::unlock(call).boxed()),
    Route("GET /system/df", like(&rules::Control::ListVolumes), |call| volumes::disk_usage(call).boxed()),
    Route("GET /nodes", like(&rules::Control::ListNodes), |call| nodes::list(call).boxed()),
    Route("GET /nodes/*", like(&rules::Control::GetNode), |call| nodes::inspect(call).boxed()),
    Route("POST /nodes/*/update", named(&rules::Control::SetNodeAvailability, nodes::update_words), |call| {
        nodes::update(call).boxed()
    }),
    Route("DELETE /nodes/*", like(&rules::Control::RemoveNode), |call| nodes::remove(call).boxed()),
    Route("GET /services", like(&rules::Control::ListServices), |call| services::list(call).boxed()),
    Route("POST /services/create", like(&rules::Control::CreateService), |call| services::create(call).boxed()),
    Route("GET /services/*/logs", like(&rules::Control::TaskLogs), |call| logs::of_service(call).boxed()),
    Route("GET /services/*", like(&rules::Control::GetService), |call| services::inspect(call).boxed()),
    Route("POST /services/*/update", named(&rules::Control::UpdateService, services::update_words), |call| {
        services::update(call).boxed()
    }),
    Route("DELETE /services/*", like(&rules::Control::RemoveService), |call| services::remove(call).boxed()),
    Route("GET /distribution/*/json", like(&rules::Control::ResolveImage), |call| {
        services::resolve_image(call).boxed()
    }),
    Route("GET /tasks", like(&rules::Control::ListTasks), |call| tasks::list(call).boxed()),
    Route("GET /tasks/*/logs", like(&rules::Control::TaskLogs), |call| logs::of_task(call).boxed()),
    Route("GET /tasks/*", like(&rules::Control::GetTask), |call| tasks::inspect(call).boxed()),
    Route("GET /secrets", like(&rules::Files::ListFiles), |call| files::list(call, Secret).boxed()),
    Route("POST /secrets/create", named(&rules::Files::CreateFile, |_| words::of_file_creation(Secret)), |call| {
        files::create(call, Secret).boxed()
    }),
    Route("GET /secrets/*", like(&rules::Files::ListFiles), |call| files::inspect(call, Secret).boxed()),
    Route("POST /secrets/*/update", named(&rules::Files::CreateFile, |_| words::of_file_labels(Secret)), |call| {
        files::update(call, Secret).boxed()
    }),
    Route("DELETE /secrets/*", named(&rules::Files::RemoveFile, |_| words::of_file_removal(Secret)), |call| {
        files::remove(call, Secret).boxed()
    }),
    Route("GET /configs", like(&rules::Files::ListFiles), |call| files::list(call, Config).boxed()),
    Route("POST /configs/create", named(&rules::Files::CreateFile, |_| words::of_file_creation(Config)), |call| {
        files::create(call, Config).boxed()
    }),
    Route("GET /configs/*", like(&rules::Files::ListFiles), |call| files::inspect(call, Config).boxed()),
    Route("POST /configs/*/update", named(&rules::Files::CreateFile, |_| words::of_file_labels(Config)), |call| {
        files::update(call, Config).boxed()
    }),
    Route("DELETE /configs/*", named(&rules::Files::RemoveFile, |_| words::of_file_removal(Config)), |call| {
        files::remove(call, Config).boxed()
    }),
    Route("GET /networks", like(&rules::Networks::ListNetworks), |call| networks::list(call).boxed()),
    Route("POST /networks/create", like(&rules::Networks::CreateNetwork), |call| networks::create(call).boxed()),
    Route("GET /networks/*", like(&rules::Networks::GetNetwork), |call| networks::inspect(call).boxed()),
    Route("DELETE /networks/*", like(&rules::Networks::RemoveNetwork), |call| networks::remove(call).boxed()),
    Route("GET /volumes", like(&rules::Control::ListVolumes), |call| volumes::list(call).boxed()),
    Route("GET /volumes/*", like(&rules::Control::ListVolumes), |call| volumes::inspect(call).boxed()),
    Route("GET /images/json", like(&rules::Control::ListNodes), |call| images::list(call).boxed()),
    Route("GET /containers/json", like(&rules::Control::ListTasks), |call| containers::list(call).boxed()),
    Route("GET /containers/*/json", like(&rules::Control::GetTask), |call| containers::inspect(call).boxed()),
    Route("POST /containers/*/wait", like(&rules::Control::GetTask), |call| containers::wait(call).boxed()),
    Route("DELETE /containers/*", like(&rules::Control::GetTask), |call| containers::remove(call).boxed()),
    Route("GET /containers/*/logs", like(&rules::Control::TaskLogs), |call| logs::of_container(call).boxed()),
    Route("GET /containers/*/stats", like(&rules::Exec::RunCommand), |call| usage::stats(call).boxed()),
    Route("GET /containers/*/top", like(&rules::Exec::RunCommand), |call| usage::top(call).boxed()),
    Route("POST /containers/*/exec", like(&rules::Exec::RunCommand), |call| exec::create(call).boxed()),
    Route("POST /exec/*/start", like(&rules::Exec::RunCommand), |call| exec::start(call).boxed()),
    Route("POST /exec/*/resize", like(&rules::Exec::RunCommand), |call| exec::resize(call).boxed()),
    Route("GET /exec/*/json", like(&rules::Exec::RunCommand), |call| exec::inspect(call).boxed()),
];

/// Endpoints that GOAT does not have, by the beginning of their paths, with the remedy.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("/swarm/leave", "use `goatctl cluster leave` for a worker, and `goatctl manager rm` for a manager"),
    ("/containers", "containers belong to tasks; use `docker service`, `goatctl task` or `goatctl cp`"),
    ("/images", "images are on the workers; use a registry"),
    ("/build", "images are on the workers; use a registry"),
    ("/volumes", "nodes create the volumes that services mount, and `goatctl volume rm` removes them"),
    ("/networks", "only services join networks"),
    ("/plugins", "plugins belong to the Docker daemon of each worker"),
];

/// Splits `/v1.41/services` into the minor version and the rest.
pub fn split_version(path: &str) -> Result<(u32, &str), Status> {
    let (min, max) = (*swarm::API_VERSIONS.start(), *swarm::API_VERSIONS.end());
    let is_version = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    let parts = path.strip_prefix("/v").and_then(|rest| rest.find('/').map(|at| rest.split_at(at)));
    let Some((version, rest)) = parts.filter(|(version, _)| is_version(version)) else { return Ok((max, path)) };
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(u32::MAX));
    match (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) {
        (1, minor) if (min..=max).contains(&minor) => Ok((minor, rest)),
        older if older < (1, min) => Err(Status::invalid_argument(format!(
            "client version {version:.20} is too old. Minimum supported API version is 1.{min}, please upgrade your \
             client to a newer version"
        ))),
        _ => Err(Status::invalid_argument(format!(
            "client version {version:.20} is too new. Maximum supported API version is 1.{max}"
        ))),
    }
}

/// Returns the route of a request, and the text that its `*` stands for.
pub fn find(method: &str, path: &str) -> Result<(&'static Route, String), Status> {
    let line = format!("{method} {}", percent_encoding::percent_decode_str(path).decode_utf8_lossy());
    let reference = |route: &Route| match route.0.split_once('*') {
        Some((start, end)) => line.strip_prefix(start)?.strip_suffix(end).filter(|text| !text.is_empty()),
        None => (route.0 == line).then_some(""),
    };
    ROUTES.iter().find_map(|route| Some((route, reference(route)?.to_owned()))).ok_or_else(|| unsupported(method, path))
}

fn unsupported(method: &str, path: &str) -> Status {
    if matches!(path, "/swarm/init" | "/swarm/join") {
        // Scripts recognize the first sentence.
        return Status::unavailable(
            "This node is already part of a swarm. It is a manager of GOAT: `goat-manager init` creates a cluster, and \
             `goatctl cluster join-token` shows how a machine joins this one",
        );
    }
    match UNSUPPORTED.iter().find(|(start, _)| path.starts_with(start)) {
        // `docker inspect` tries each kind of object until one is found.
        Some((start @ ("/images" | "/plugins"), remedy)) if method == "GET" && path.matches('/').count() > 2 => {
            Status::not_found(format!("not found in {start}: {remedy}"))
        }
        Some((_, remedy)) => Status::unimplemented(format!("{method} {path:.200} is not supported by GOAT: {remedy}")),
        None => Status::not_found("page not found"),
    }
}

pub(super) async fn answer(backend: Backend, caller: Caller, request: http::Request<Incoming>) -> Response {
    let mut response = dispatch(backend, caller, request).await.unwrap_or_else(|status| response::error(&status));
    let version =
        HeaderValue::try_from(format!("1.{}", swarm::API_VERSIONS.end())).expect("digits are valid in headers");
    let headers = response.headers_mut();
    headers.insert("api-version", version);
    headers.insert("ostype", HeaderValue::from_static("linux"));
    headers.insert("docker-experimental", HeaderValue::from_static("false"));
    headers.insert("server", HeaderValue::from_static(concat!("GOAT/", env!("CARGO_PKG_VERSION"), " (linux)")));
    response
}

async fn dispatch(backend: Backend, caller: Caller, request: http::Request<Incoming>) -> Reply {
    let (version, path) = split_version(request.uri().path())?;
    let (Route(_, Rights { rule, words }, handler), reference) = find(request.method().as_str(), path)?;
    let caller = gate::docker_caller(&caller, &backend.group_cell);
    let context = RequestContext::new(&caller, backend.group_cell.clone()).for_docker_api();
    let gate = backend.gate.clone();
    let target = reference.clone();
    let mut own_words = None;
    let reply = context.clone().scope(async {
        let admitted = gate.admit(rule.path, &caller, &context).await;
        // The body of a denied request is read only for the words of its entry.
        if words.is_none() || !context.needs_record() {
            admitted.clone()?;
        }
        let call = Call::read(backend, caller.clone(), (version, reference), request).await;
        if let (Some(words), Ok(call)) = (words, &call) {
            own_words = Some(words(call));
        }
        admitted?;
        handler(call?).await
    });
    let reply = reply.await;
    match reply {
        Ok(response) => Ok(response::while_allowed(response, &context)),
        Err(status) => {
            let describe = || AuditRecord::new(own_words.unwrap_or_else(|| rule.describe(&[]).action), target);
            gate.record_refusal(rule.path, &context, describe, &status).await;
            Err(status)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_outside_the_range_are_refused_with_the_words_of_docker() {
        let split = |path| split_version(path).map_err(|status| status.message().to_owned());
        assert_eq!(split("/v1.24/nodes"), Ok((24, "/nodes")));
        assert_eq!(split("/volumes/a"), Ok((53, "/volumes/a")));
        assert!(split("/v1.23/nodes").is_err_and(|text| text.starts_with("client version 1.23 is too old")));
        for path in ["/v1.54/nodes", "/v2/nodes", "/v1.99999999999999999999/nodes"] {
            assert!(split(path).is_err_and(|text| text.ends_with("Maximum supported API version is 1.53")), "{path}");
        }
    }

    #[test]
    fn each_endpoint_has_the_roles_of_clients() {
        for Route(line, rights, _) in ROUTES {
            assert!(matches!(rights.rule.callers, rules::Callers::Clients(_)), "{line}");
        }
    }

    #[test]
    fn no_route_hides_another() {
        for route in ROUTES {
            let line = route.0.replace('*', "a%2Fb");
            let (method, path) = line.split_once(' ').expect("a method and a path");
            let (found, reference) = find(method, path).expect(&line);
            assert_eq!((found.0, reference.as_str()), (route.0, if route.0.contains('*') { "a/b" } else { "" }));
        }
    }
}
