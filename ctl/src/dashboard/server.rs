//! The HTTP server: pages, their live updates as server-sent events, forms, and the embedded assets.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, LocalBoxStream};
use futures::{FutureExt, StreamExt};
use http::header::{self, HeaderValue};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Either, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::actions::Action;
use super::location::Location;
use super::pages;
use super::session::{Session, is_local};
use super::shared_state::Dashboard;

const MAX_CONNECTIONS: usize = 256;
const MAX_HEADER_BYTES: usize = 64 << 10;
const MAX_FORM_BYTES: usize = 16 << 10;
/// Time limit for the header or the form of a request, and so for an idle connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the first view of a page waits for its data. The rest follows live.
const FIRST_VIEW_TIMEOUT: Duration = Duration::from_millis(800);
/// The shortest and the longest time between two renderings of an open page. Ages change without the cluster.
const MIN_RENDER_INTERVAL: Duration = Duration::from_millis(30);
const MAX_RENDER_INTERVAL: Duration = Duration::from_secs(1);
/// Lengthens the shortest time for large pages, which also keep the browser busy.
const RENDER_PAUSE_PER_KIB: Duration = Duration::from_millis(1);

const HTML: &str = "text/html; charset=utf-8";
const ASSETS: [(&str, &str, &str); 3] = [
    ("style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("live.js", "text/javascript; charset=utf-8", include_str!("assets/live.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];
const HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
         base-uri 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

type Events = LocalBoxStream<'static, Result<Frame<Bytes>, Infallible>>;
type Response = http::Response<Either<Full<Bytes>, StreamBody<Events>>>;

pub async fn serve(listener: TcpListener, dashboard: Rc<Dashboard>, session: Rc<Session>) -> Infallible {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let permit = permits.clone().acquire_owned().await;
        let Ok((stream, _)) = listener.accept().await else {
            // As without free file descriptors.
            sleep(MAX_RENDER_INTERVAL).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let dashboard = dashboard.clone();
        let session = session.clone();
        let service =
            service_fn(move |request| answer(dashboard.clone(), session.clone(), request).map(Ok::<_, Infallible>));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        // Errors only mean that the browser has disconnected.
        tokio::task::spawn_local(connection.map(move |_| drop(permit)));
    }
}

fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = http::Response::new(Either::Left(Full::new(body.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn refuse(status: StatusCode, text: &str) -> Response {
    respond(status, "text/plain; charset=utf-8", format!("{text}\n"))
}

fn with_header(mut response: Response, name: header::HeaderName, value: String) -> Response {
    response.headers_mut().insert(name, HeaderValue::try_from(value).expect("secrets and locations are encoded"));
    response
}

fn redirect(to: String) -> Response {
    with_header(respond(StatusCode::SEE_OTHER, HTML, ""), header::LOCATION, to)
}

async fn answer(dashboard: Rc<Dashboard>, session: Rc<Session>, request: Request<Incoming>) -> Response {
    let mut response = route(dashboard, &session, request).await;
    response.headers_mut().extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

async fn route(dashboard: Rc<Dashboard>, session: &Session, request: Request<Incoming>) -> Response {
    let is_get = request.method() == Method::GET;
    if !is_local(request.headers(), !is_get) {
        return refuse(StatusCode::FORBIDDEN, "The dashboard answers only its own pages, at 127.0.0.1 or localhost.");
    }
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    if let Some(cookie) = target.strip_prefix("/?token=").filter(|_| is_get).and_then(|token| session.redeem(token)) {
        return with_header(redirect(session.root().into()), header::SET_COOKIE, cookie);
    }
    let Some(rest) = target.strip_prefix(session.root()).filter(|_| session.has_cookie(request.headers())) else {
        return refuse(StatusCode::FORBIDDEN, "Each link works once. Open the last one that `goatctl ui` has printed.");
    };
    dashboard.watch_managers();
    let location = Location::parse(rest);
    match (request.method(), location.page.as_str(), ASSETS.iter().find(|(name, ..)| *name == rest)) {
        (&Method::GET, _, Some((_, content_type, text))) => respond(StatusCode::OK, content_type, *text),
        (&Method::GET, "live", _) => {
            let events = live(dashboard, Location::parse(location.get("of")));
            respond(StatusCode::OK, "text/event-stream", "").map(|_| Either::Right(StreamBody::new(events)))
        }
        (&Method::GET, ..) => first_view(&dashboard, &location).await,
        (&Method::POST, "action", _) => act(dashboard, request.into_body()).await,
        _ => refuse(StatusCode::METHOD_NOT_ALLOWED, "There is no such request."),
    }
}

async fn first_view(dashboard: &Rc<Dashboard>, location: &Location) -> Response {
    let deadline = Instant::now() + FIRST_VIEW_TIMEOUT;
    let mut changes = dashboard.cache.changes();
    loop {
        let page = pages::render(dashboard, location);
        if page.is_complete || timeout_at(deadline, changes.changed()).await.is_err() || Instant::now() >= deadline {
            let status = if page.exists { StatusCode::OK } else { StatusCode::NOT_FOUND };
            return respond(status, HTML, page.into_document());
        }
    }
}

/// Sends the body of a page whenever it differs from the last one.
fn live(dashboard: Rc<Dashboard>, location: Location) -> Events {
    let start = (dashboard.cache.changes(), String::new(), Instant::now());
    let bodies = stream::unfold((dashboard, location, start), |(dashboard, location, state)| async move {
        let (mut changes, last, mut not_before) = state;
        loop {
            sleep_until(not_before).await;
            changes.mark_unchanged();
            let body = pages::render(&dashboard, &location).body;
            let pause = MIN_RENDER_INTERVAL + RENDER_PAUSE_PER_KIB * (body.len() >> 10) as u32;
            not_before = Instant::now() + pause.min(MAX_RENDER_INTERVAL);
            if body != last {
                let event = format!("data: {}\n\n", serde_json::Value::from(body.as_str()));
                return Some((Ok(Frame::data(event.into())), (dashboard, location, (changes, body, not_before))));
            }
            let _ = timeout(MAX_RENDER_INTERVAL, changes.changed()).await;
        }
    });
    bodies.boxed_local()
}

async fn act(dashboard: Rc<Dashboard>, body: Incoming) -> Response {
    let Ok(Ok(form)) = timeout(REQUEST_TIMEOUT, Limited::new(body, MAX_FORM_BYTES).collect()).await else {
        return refuse(
            StatusCode::BAD_REQUEST,
            &format!("The form is incomplete, or over the limit of {MAX_FORM_BYTES} bytes."),
        );
    };
    let form = Location::parse(&format!("?{}", String::from_utf8_lossy(&form.to_bytes())));
    let Some(action) = Action::parse(&form) else { return refuse(StatusCode::BAD_REQUEST, "There is no such action.") };
    // An action that has begun ends, also if the browser leaves the page.
    let notice =
        tokio::task::spawn_local(async move { dashboard.add_notice(action.line(), action.run(&dashboard).await) });
    redirect(Location::parse(form.get("back")).with("notice", notice.await.unwrap_or_default()).to_string())
}
