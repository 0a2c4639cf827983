//! Negotiates the version of Docker's API and names it in every request.
//!
//! ```text
//! daemon's oldest ── daemon's newest          from /version, which is requested without a version
//!        MIN ──────────────── MAX             supported by this runtime
//! result: the newest version that both support; if there is none, the daemon cannot be used, and the error says why
//! ```
//! bollard fixes the version of a client when it connects, which is not wanted here. It is given `MIN`, so that it assumes nothing
//! that an old daemon lacks, and each request then gets the real version. That is negotiated each time the runtime starts
//! to watch the daemon's events, and so whenever a daemon comes back as another release. Until then the daemon rejects
//! requests with an unsupported version, which is treated like a daemon that is down ([`is_version_refused`]).

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bollard::models::SystemVersion;
use bollard::{BollardRequest, ClientVersion, Docker};
use hyper::Uri;
use parking_lot::Mutex;

use crate::runtime::Error;

/// Upper limit for the start of any response; each request has a shorter limit of its own (`timeouts`).
const REQUEST_TIMEOUT_S: u64 = 180;

/// An API version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(usize, usize);

/// The oldest supported version, which has everything that is used here: Docker 20.10.
pub(crate) const MIN: Version = Version(1, 41);
/// The newest supported version: the one that bollard's types are generated from.
const MAX: Version = Version(bollard::API_DEFAULT_VERSION.major_version, bollard::API_DEFAULT_VERSION.minor_version);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl FromStr for Version {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (major, minor) = text.split_once('.').ok_or(())?;
        Ok(Self(major.parse().map_err(drop)?, minor.parse().map_err(drop)?))
    }
}

/// The version used with one daemon; `None` before the first negotiation.
#[derive(Debug, Clone, Default)]
pub(crate) struct NegotiatedVersion(Arc<Mutex<Option<Version>>>);

impl NegotiatedVersion {
    /// Chooses the newest version that both sides support. Returns the problem if there is none.
    pub(crate) fn negotiate(&self, daemon: &SystemVersion) -> Result<(), String> {
        let chosen = choose_version(daemon.api_version.as_deref(), daemon.min_api_version.as_deref())?;
        *self.0.lock() = Some(chosen);
        Ok(())
    }

    /// Returns a client whose requests name the negotiated version.
    pub(crate) fn client(&self, socket: &str) -> Result<Docker, Error> {
        let version = ClientVersion { major_version: MIN.0, minor_version: MIN.1 };
        let negotiated = self.clone();
        let client = Docker::connect_with_unix(socket, REQUEST_TIMEOUT_S, &version).map_err(Error::unreachable)?;
        Ok(client.with_request_modifier(move |request| with_version(request, *negotiated.0.lock())))
    }
}

fn choose_version(newest: Option<&str>, oldest: Option<&str>) -> Result<Version, String> {
    let text = newest.unwrap_or_default();
    let Ok(newest) = text.parse::<Version>() else {
        return Err(format!("reports {text:?} as its API version; {MIN} or newer is needed (Docker 20.10)"));
    };
    if newest < MIN {
        return Err(format!("has API {newest}; {MIN} or newer is needed (Docker 20.10)"));
    }
    // Older daemons do not report their oldest version.
    match oldest.and_then(|oldest| oldest.parse::<Version>().ok()) {
        Some(oldest) if oldest > MAX => {
            Err(format!("has API {oldest} and newer, but this worker supports {MIN} to {MAX}: upgrade the worker"))
        }
        _ => Ok(newest.min(MAX)),
    }
}

/// Puts the version into the request's path, or removes it: requests that determine the version must not name one.
fn with_version(mut request: BollardRequest, version: Option<Version>) -> BollardRequest {
    let mut parts = request.uri().clone().into_parts();
    let path = parts.path_and_query.as_ref().map_or("/", |path| path.as_str());
    if let Ok(path) = versioned_path(path, version).parse() {
        parts.path_and_query = Some(path);
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
    request
}

fn versioned_path(path: &str, version: Option<Version>) -> String {
    let bare = without_version(path);
    let asks_for_version = ["/version", "/_ping"].contains(&bare);
    match version.filter(|_| !asks_for_version) {
        Some(version) => format!("/v{version}{bare}"),
        None => bare.to_owned(),
    }
}

fn without_version(path: &str) -> &str {
    let is_version = |text: &str| text.strip_prefix('v').is_some_and(|text| text.parse::<Version>().is_ok());
    match path.strip_prefix('/').and_then(|path| path.split_once('/')) {
        Some((first, rest)) if is_version(first) => &path[path.len() - rest.len() - 1..],
        _ => path,
    }
}

/// Whether the daemon rejected the request's version: too old, or too new after a downgrade of the daemon. The phrases
/// are moby's (`daemon/server/middleware/version.go`). Such a request had no effect.
pub(crate) fn is_version_refused(status: u16, message: &str) -> bool {
    status == 400
        && message.starts_with("client version ")
        && (message.contains(" is too old. Minimum supported API version is ")
            || message.contains(" is too new. Maximum supported API version is "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_common_version_is_chosen() {
        let cases = [
            ("1.41", Some("1.12"), Ok(MIN)),
            ("1.52", Some("1.44"), Ok(Version(1, 52))),
            ("1.47", None, Ok(Version(1, 47))),
            ("1.99", Some("1.44"), Ok(MAX)),
            ("1.40", Some("1.12"), Err("has API 1.40; 1.41 or newer is needed")),
            ("1.99", Some("1.90"), Err("upgrade the worker")),
            ("2.0", Some("2.0"), Err("upgrade the worker")),
            ("", None, Err("reports \"\"")),
        ];
        for (newest, oldest, expected) in cases {
            match (choose_version(Some(newest), oldest), expected) {
                (Ok(chosen), Ok(expected)) => assert_eq!(chosen, expected, "{newest}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{newest}: {error}"),
                (chosen, expected) => panic!("{newest}: {chosen:?}, expected {expected:?}"),
            }
        }
    }

    #[test]
    fn every_request_but_those_that_determine_the_version_names_it_once() {
        let version = Some(Version(1, 44));
        assert_eq!(versioned_path("/containers/json?all=true", version), "/v1.44/containers/json?all=true");
        assert_eq!(
            versioned_path("/v1.41/containers/json", version),
            "/v1.44/containers/json",
            "a bollard that names one"
        );
        assert_eq!(versioned_path("/version", version), "/version");
        assert_eq!(versioned_path("/v1.53/version", version), "/version");
        assert_eq!(versioned_path("/_ping", version), "/_ping");
        assert_eq!(versioned_path("/v1.53/info", None), "/info");
        assert_eq!(versioned_path("/volumes/v1.5/x", version), "/v1.44/volumes/v1.5/x");
    }

    #[test]
    fn a_rejected_version_is_distinguished_from_other_errors() {
        let old = "client version 1.41 is too old. Minimum supported API version is 1.44, please upgrade your client \
         to a newer version";
        assert!(is_version_refused(400, old));
        assert!(is_version_refused(400, "client version 1.52 is too new. Maximum supported API version is 1.41"));
        assert!(!is_version_refused(500, old));
        assert!(!is_version_refused(400, "invalid reference format"));
    }
}
