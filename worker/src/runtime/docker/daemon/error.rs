//! Maps the daemon's errors to this project's failure reasons. The daemon describes errors in prose, so this is a table
//! of phrases; each was observed with Docker 20.10 or later.

use std::time::Duration;

use goat_core::model::FailureReason;
use goat_system::error_chain;

use super::api_version;
use crate::runtime::Error;

/// An error of a call to the daemon.
#[derive(Debug)]
pub(crate) enum DockerError {
    Response {
        status: u16,
        message: String,
    },
    NoResponse {
        problem: String,
    },
    /// The error has been classified already.
    Classified(Error),
}

impl From<bollard::errors::Error> for DockerError {
    fn from(error: bollard::errors::Error) -> Self {
        use bollard::errors::Error as Docker;
        match error {
            Docker::DockerResponseServerError { status_code, message }
                if api_version::is_version_refused(status_code, message.trim()) =>
            {
                Self::NoResponse { problem: message.trim().to_owned() }
            }
            Docker::DockerResponseServerError { status_code, message } => {
                Self::Response { status: status_code, message: message.trim().to_owned() }
            }
            // Sent in the body of a response that started successfully.
            Docker::DockerStreamError { error } => Self::Response { status: 500, message: error },
            other => Self::NoResponse { problem: error_chain::error_chain(&other) },
        }
    }
}

impl DockerError {
    pub(crate) fn timed_out(limit: Duration) -> Self {
        Self::NoResponse { problem: format!("no answer within {} s", limit.as_secs()) }
    }

    pub(crate) fn status(&self) -> Option<u16> {
        match self {
            Self::Response { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Whether the object does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        self.status() == Some(404)
    }

    fn classify(self, table: &[(&[&str], FailureReason)], otherwise: FailureReason) -> Error {
        match self {
            Self::Classified(error) => error,
            Self::NoResponse { problem } => Error::Unreachable { problem },
            Self::Response { message, .. } => {
                let lower = message.to_lowercase();
                let matches = |phrases: &&[&str]| phrases.iter().any(|phrase| lower.contains(phrase));
                let reason = match table.iter().find(|(phrases, _)| matches(phrases)) {
                    // Docker has the same words for a missing program and for the missing device of a volume.
                    Some((_, FailureReason::CommandNotFound)) if lower.contains("failed to mount local volume") => {
                        FailureReason::MountMissing
                    }
                    Some((_, reason)) => *reason,
                    None => otherwise,
                };
                Error::failed(reason, message)
            }
        }
    }

    /// Converts the error of a call that says nothing about a task: an error response is treated like no response.
    pub(crate) fn into_unreachable(self) -> Error {
        match self {
            Self::Classified(error) => error,
            Self::NoResponse { problem } => Error::Unreachable { problem },
            Self::Response { status, message } => Error::Unreachable { problem: format!("status {status}: {message}") },
        }
    }

    /// The image is the only object that a container needs to exist before: missing volumes are created.
    pub(crate) fn into_create_error(self) -> Error {
        match &self {
            Self::Response { status: 404, .. } => Error::ImageMissing,
            Self::Response { status: 409, message } => Error::failed(FailureReason::NameTaken, message.clone()),
            _ => self.classify(START_REASONS, FailureReason::CreateFailed),
        }
    }

    /// For a container of the agent's own, whose name was freed just before. If that is taken, Docker is still creating one for a task
    /// that was cancelled, and shows it to nobody yet. The next attempt removes it.
    pub(crate) fn into_helper_error(self) -> Error {
        if self.status() == Some(409) { self.into_unreachable() } else { self.into_create_error() }
    }

    pub(crate) fn into_start_error(self) -> Error {
        // `docker container prune` may be deleting it just now.
        if self.is_not_found()
            || matches!(&self, Self::Response { message, .. } if message.contains("marked for removal"))
        {
            return Error::ContainerMissing;
        }
        self.classify(START_REASONS, FailureReason::StartFailed)
    }

    /// `image` is the requested name. The daemon repeats it, and a name may contain one of the phrases.
    pub(crate) fn into_pull_error(self, image: &str) -> Error {
        let Self::Response { status, message } = self else {
            // Without a response, errors of the registry cannot be distinguished from errors of the daemon.
            return self.classify(PULL_REASONS, FailureReason::ImagePullFailed);
        };
        let text = strip_image_name(&message, image);
        match (Self::Response { status, message: text }).classify(PULL_REASONS, FailureReason::ImagePullFailed) {
            Error::Failed { reason: FailureReason::ImagePullFailed, .. } if status == 404 => {
                Error::failed(FailureReason::ImageNotFound, message)
            }
            Error::Failed { reason, .. } => Error::failed(reason, message),
            other => other,
        }
    }
}

/// Removes the requested name from the message: a repository called `denied` is not a failure reason.
fn strip_image_name(message: &str, image: &str) -> String {
    let name = image.split('@').next().unwrap_or(image);
    let path = name.split_once('/').map_or(name, |(_, path)| path);
    let (repository, tag) = path.rsplit_once(':').unwrap_or((path, "latest"));
    let mut text = message.replace(&format!("/v2/{repository}/"), "/v2/_/").replace(&format!("/manifests/{tag}"), "");
    // A name without '/' may also be a word of the daemon's message.
    for name in [name, name.strip_suffix(&format!(":{tag}")).unwrap_or(name)] {
        if name.contains('/') {
            text = text.replace(name, "_");
        }
    }
    text
}

const DISK_FULL: &[&str] = &["no space left on device", "disk quota exceeded"];

const START_REASONS: &[(&[&str], FailureReason)] = &[
    (DISK_FULL, FailureReason::DiskFull),
    (&["port is already allocated", "address already in use"], FailureReason::PortTaken),
    (&["cannot assign requested address"], FailureReason::AddressNotHere),
    (&["executable file not found", "no command specified"], FailureReason::CommandNotFound),
    (&["bind source path does not exist", "invalid mount config", "adding custom device"], FailureReason::MountMissing),
    (&["permission denied"], FailureReason::PermissionDenied),
    (&["no such file or directory"], FailureReason::CommandNotFound),
];

const PULL_REASONS: &[(&[&str], FailureReason)] = &[
    (DISK_FULL, FailureReason::DiskFull),
    (
        &["denied", "unauthorized", "authentication required", "no basic auth credentials", "http 403", "forbidden"],
        FailureReason::PullDenied,
    ),
    // The second one is from the containerd image store.
    (&["no matching manifest", "no match for platform"], FailureReason::WrongPlatform),
    (&["not found", "manifest unknown", "name unknown", "invalid reference", "http 404"], FailureReason::ImageNotFound),
    (
        &[
            "connection refused",
            "no such host",
            "timeout",
            "deadline exceeded",
            "unreachable",
            "connection reset",
            "server misbehaving",
            "gave http response to https client",
            "tls",
            "x509",
            "eof",
            "temporary failure",
            "bad gateway",
            "service unavailable",
            "received unexpected http status",
            "request canceled",
            "toomanyrequests",
            "too many requests",
            "http 429",
        ],
        FailureReason::RegistryUnreachable,
    ),
];

/// Converts an error: an error response is caused by the command or its container, a missing response says nothing.
pub(crate) fn into_exec_error(error: DockerError) -> Error {
    match error {
        DockerError::Response { message, .. } => Error::failed(FailureReason::ExecFailed, message),
        other => other.into_unreachable(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, message: &str) -> DockerError {
        DockerError::Response { status, message: message.into() }
    }

    fn reason(error: Error) -> &'static str {
        match error {
            Error::Failed { reason, .. } => reason.as_str(),
            Error::ImageMissing => "missing",
            Error::ContainerMissing => "container missing",
            Error::Unreachable { .. } => "unreachable",
            Error::Unsupported { .. } => "unsupported",
        }
    }

    #[test]
    fn start_errors_are_classified() {
        let cases = [
            (
                "driver failed programming external connectivity on endpoint x: Bind for 127.0.0.1:80 failed: port is \
                 already allocated",
                "port-taken",
            ),
            ("Error starting userland proxy: listen tcp4 127.0.0.1:80: bind: address already in use", "port-taken"),
            ("while adding custom device \"/dev/x\": no such file or directory", "mount-missing"),
            (
                "OCI runtime create failed: exec: \"/nope\": stat /nope: no such file or directory: unknown",
                "command-not-found",
            ),
            (
                "OCI runtime create failed: exec: \"nope\": executable file not found in $PATH: unknown",
                "command-not-found",
            ),
            ("mkdir /var/lib/docker/overlay2/x: no space left on device", "disk-full"),
            (
                "failed to mount local volume: mount /x:/v/_data, flags: 0x1000: no such file or directory",
                "mount-missing",
            ),
            (
                "failed to mount local volume: mount :/x:/v/_data, data: addr=192.0.2.1: connection refused",
                "start-failed",
            ),
            ("something new", "start-failed"),
        ];
        for (message, expected) in cases {
            assert_eq!(reason(response(500, message).into_start_error()), expected, "{message}");
        }
        assert_eq!(reason(DockerError::timed_out(Duration::from_secs(1)).into_start_error()), "unreachable");
        assert_eq!(reason(response(404, "No such container: c").into_start_error()), "container missing");
    }

    #[test]
    fn pull_errors_are_classified() {
        let cases = [
            (404, "manifest for a:1 not found: manifest unknown: manifest unknown", "image-not-found"),
            (404, "pull access denied for a, repository does not exist or may require 'docker login'", "pull-denied"),
            (500, "Head \"http://127.0.0.1:5000/v2/a/manifests/1\": no basic auth credentials", "pull-denied"),
            (500, "error parsing HTTP 403 response body: invalid character 'h' looking for beginning", "pull-denied"),
            (500, "error parsing HTTP 404 response body: invalid character 'h' looking for", "image-not-found"),
            (500, "error parsing HTTP 429 response body: invalid character 'h' looking for", "registry-unreachable"),
            (500, "received unexpected HTTP status: 503 Service Unavailable", "registry-unreachable"),
            (404, "manifest for r.example/denied-tls/eof:1 not found: manifest unknown", "image-not-found"),
            (404, "no such thing as r.example/denied-tls/eof", "image-not-found"),
            (500, "what is r.example/denied-tls/eof", "image-pull-failed"),
            (500, "Get \"https://r.example/v2/denied-tls/eof/manifests/1\": what is this", "image-pull-failed"),
            (
                500,
                "Get \"http://127.0.0.1:1/v2/\": dial tcp 127.0.0.1:1: connect: connection refused",
                "registry-unreachable",
            ),
            (500, "Get \"https://r.example/v2/\": dial tcp: lookup r.example: no such host", "registry-unreachable"),
            (500, "failed to register layer: write /x: no space left on device", "disk-full"),
            (500, "unauthorized: authentication required", "pull-denied"),
            (404, "no matching manifest for linux/amd64 in the manifest list entries", "wrong-platform"),
            (500, "what is this", "image-pull-failed"),
        ];
        for (status, message, expected) in cases {
            assert_eq!(
                reason(response(status, message).into_pull_error("r.example/denied-tls/eof:1")),
                expected,
                "{message}"
            );
        }
    }

    #[test]
    fn the_taken_name_of_a_helper_fails_no_task() {
        let taken = response(409, "Conflict. The container name \"/goat-files-n-v\" is already in use");
        assert!(matches!(taken.into_helper_error(), Error::Unreachable { .. }), "the start is tried again");
        assert_eq!(reason(response(404, "No such image: a:1").into_helper_error()), "missing");
    }

    /// The texts of the containerd image store, which new installations of Docker 29 use.
    #[test]
    fn errors_of_the_containerd_image_store_are_classified() {
        let cases = [
            (404, "no match for platform in manifest: not found", "wrong-platform"),
            (500, "no match for platform in manifest sha256:00: not found", "wrong-platform"),
            (404, "failed to resolve reference \"docker.io/library/a:1\": not found", "image-not-found"),
        ];
        for (status, message, expected) in cases {
            assert_eq!(reason(response(status, message).into_pull_error("a:1")), expected, "{message}");
        }
        for message in ["No such image: a:1", "image \"docker.io/library/a:1\": not found"] {
            assert_eq!(reason(response(404, message).into_create_error()), "missing", "{message}");
        }
    }
}
