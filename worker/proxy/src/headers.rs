//! Checks the head of a request, and changes the headers of both directions (RFC 9110, section 7.6).

use std::net::IpAddr;

use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, EXPECT, HOST, HeaderName, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, Version};

/// Largest head of a request.
pub(crate) const MAX_HEAD_BYTES: usize = 64 << 10;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The status and the text of a response that the proxy gives itself.
pub(crate) type Refusal = (StatusCode, &'static str);

/// The other end of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    pub address: IpAddr,
    /// The address as a text.
    header: HeaderValue,
    pub is_tls: bool,
}

impl Peer {
    pub fn new(address: IpAddr, is_tls: bool) -> Self {
        let header = HeaderValue::try_from(address.to_string()).expect("an address is ASCII");
        Self { address, header, is_tls }
    }
}

/// Returns the one host of a request, with its port; `None` if it names none.
pub(crate) fn authority(head: &Parts) -> Result<Option<Authority>, Refusal> {
    const AMBIGUOUS: Refusal = (StatusCode::BAD_REQUEST, "the request must name one valid host\n");
    let mut headers = head.headers.get_all(HOST).into_iter();
    let header =
        headers.next().map(|value| Authority::try_from(value.as_bytes())).transpose().map_err(|_| AMBIGUOUS)?;
    let found = match (head.uri.authority(), header) {
        (Some(own), Some(header)) if !own.host().eq_ignore_ascii_case(header.host()) => return Err(AMBIGUOUS),
        (own, header) => own.cloned().or(header),
    };
    let has_odd_part = |found: &Authority| {
        let port = found.as_str().strip_prefix(found.host()).map(|rest| rest.strip_prefix(':').unwrap_or(rest));
        port.is_none_or(|port| !port.bytes().all(|byte| byte.is_ascii_digit()))
    };
    if headers.next().is_some() || found.as_ref().is_some_and(has_odd_part) { Err(AMBIGUOUS) } else { Ok(found) }
}

/// Refuses a request whose end a task might see at another place than the proxy.
pub(crate) fn check_framing(head: &Parts, had_content_length: bool) -> Result<(), Refusal> {
    if head.method == Method::CONNECT {
        return Err((StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported\n"));
    }
    let mut encodings = head.headers.get_all(TRANSFER_ENCODING).into_iter();
    match encodings.next() {
        None => Ok(()),
        Some(_) if had_content_length => {
            Err((StatusCode::BAD_REQUEST, "the request has both Content-Length and Transfer-Encoding\n"))
        }
        Some(only) if only.as_bytes().eq_ignore_ascii_case(b"chunked") && encodings.next().is_none() => Ok(()),
        Some(_) => Err((StatusCode::BAD_REQUEST, "the only supported Transfer-Encoding is chunked\n")),
    }
}

fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|list| list.split(','))
        .map(str::trim)
}

fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    tokens(headers, name).any(|found| found.eq_ignore_ascii_case(token))
}

/// Other upgrades are ignored: one to `h2c` would carry requests that the proxy does not see.
pub(crate) fn is_websocket(head: &Parts) -> bool {
    head.version == Version::HTTP_11
        && has_token(&head.headers, UPGRADE, "websocket")
        && has_token(&head.headers, CONNECTION, "upgrade")
}

pub(crate) fn is_grpc(head: &Parts) -> bool {
    let subtype = head.headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    head.version == Version::HTTP_2 && subtype.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Whether a trusted proxy has received the request over HTTPS.
pub(crate) fn was_https(headers: &HeaderMap) -> bool {
    tokens(headers, FORWARDED_PROTO).next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"))
}

/// Whether the header says something about the client. Some servers read `_` as `-`.
fn describes_client(name: &str) -> bool {
    let begins_with = |prefix: &str| {
        let is_same = |(own, other): (u8, u8)| own == other || (own, other) == (b'_', b'-');
        name.len() >= prefix.len() && name.bytes().zip(prefix.bytes()).all(is_same)
    };
    name == "forwarded" || begins_with("x-forwarded-") || begins_with("x-real-ip")
}

/// Removes the headers of one connection, and those for which `is_unwanted` holds.
fn remove_headers(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let has_list = headers.contains_key(CONNECTION);
    let is_removed = |name: &&HeaderName| match name.as_str() {
        "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade" => true,
        name => is_unwanted(name) || (has_list && has_token(headers, CONNECTION, name)),
    };
    for name in headers.keys().filter(is_removed).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

fn set_websocket(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

/// Replaces all values of a header with one.
fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    if headers.get_all(&name).into_iter().nth(1).is_some() {
        let joined = headers.get_all(&name).into_iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(separator);
        headers.insert(name, HeaderValue::try_from(joined).expect("its parts are valid values"));
    }
}

/// Turns a client's head into that for a task: with HTTP/2 for gRPC, otherwise with HTTP/1.1.
pub(crate) fn prepare_request(head: &mut Parts, authority: &Authority, peer: &Peer, is_trusted: bool, has_body: bool) {
    let is_websocket = is_websocket(head);
    let is_grpc = is_grpc(head);
    let headers = &mut head.headers;
    let accepts_trailers = has_token(headers, TE, "trailers");
    // CGI turns `Proxy` into the variable HTTP_PROXY (CVE-2016-5385).
    remove_headers(headers, |name| name == EXPECT || name == "proxy" || (!is_trusted && describes_client(name)));
    let host = HeaderValue::from_str(authority.as_str()).expect("an authority is ASCII");
    headers.append(FORWARDED_FOR, peer.header.clone());
    join(headers, FORWARDED_FOR, b", ");
    headers.entry(REAL_IP).or_insert_with(|| peer.header.clone());
    headers.entry(FORWARDED_HOST).or_insert_with(|| host.clone());
    headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(if peer.is_tls { "https" } else { "http" }));
    if is_websocket {
        set_websocket(headers);
    }
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if is_grpc {
        headers.remove(HOST);
        return;
    }
    headers.insert(HOST, host);
    // HTTP/2 may send each cookie on its own.
    join(headers, COOKIE, b"; ");
    if has_body && !headers.contains_key(CONTENT_LENGTH) {
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    head.version = Version::HTTP_11;
    if head.uri.authority().is_some() {
        head.uri = head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    }
}

pub(crate) fn prepare_response(head: &mut http::response::Parts) {
    remove_headers(&mut head.headers, |_| false);
    head.version = Version::HTTP_11;
    if head.status == StatusCode::SWITCHING_PROTOCOLS {
        set_websocket(&mut head.headers);
    }
}
