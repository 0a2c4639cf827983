//! Runs one probe of a task: an HTTP request, a TCP connection, or a command next to the task.

mod request;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::{HealthCheck, HealthProbe};
use nix::errno::Errno;
use procfs::FromRead;
use procfs::process::Io;

use super::ProbeOutcome;
use crate::runtime::docker::processes_of;
use crate::runtime::relay::TaskAddress;
use crate::runtime::{Error, ExecOutput, Runtime, init_scripts};
use crate::task::TaskMeta;

/// Maximum length of an error text; the beginning is kept.
const MAX_PROBLEM_CHARS: usize = 200;

/// The probed task.
#[derive(Debug)]
pub(super) struct ProbeTarget {
    runtime: Arc<dyn Runtime>,
    meta: TaskMeta,
    /// Looked up again after a failure.
    address: Option<TaskAddress>,
}

impl ProbeTarget {
    pub(super) fn new(runtime: Arc<dyn Runtime>, meta: TaskMeta) -> Self {
        Self { runtime, meta, address: None }
    }

    pub(super) fn meta(&self) -> &TaskMeta {
        &self.meta
    }

    /// Whether a backup has paused the task, or a load runs in it.
    pub(super) fn is_in_transfer(&self) -> bool {
        self.runtime
            .volume_data()
            .is_some_and(|data| data.has_paused(self.meta.task) || data.is_loading(self.meta.task))
    }

    /// Whether the entrypoint of a database runs its init scripts. Their temporary server accepts no connection over TCP.
    pub(super) async fn is_initializing(&self) -> bool {
        self.examine_processes(|processes| processes.iter().any(|it| init_scripts::is_initializing(it))).await
    }

    /// Returns the bytes that its processes have read, also from the kernel's cache.
    pub(super) async fn read_bytes(&self) -> u64 {
        let read_by = |process: &PathBuf| Some(Io::from_file(process.join("io")).ok()?.rchar);
        self.examine_processes(move |processes| processes.iter().filter_map(read_by).sum()).await
    }

    /// Passes their directories in `/proc` to a function that blocks. There are none if the agent cannot see them.
    async fn examine_processes<T: Default + Send + 'static>(
        &self,
        examine: impl FnOnce(&[PathBuf]) -> T + Send + 'static,
    ) -> T {
        let Some(data) = self.runtime.volume_data() else { return T::default() };
        let containers = data.task_containers().await.unwrap_or_default();
        let Some(own) = containers.into_iter().find(|it| it.task == Some(self.meta.task)) else { return T::default() };
        let examined =
            tokio::task::spawn_blocking(move || examine(&processes_of(&own.container_id).unwrap_or_default()));
        examined.await.unwrap_or_default()
    }

    pub(super) async fn probe(&mut self, check: &HealthCheck) -> ProbeOutcome {
        let limit = Duration::from_millis(check.timeout_ms);
        let port = match &check.probe {
            HealthProbe::Command { argv } => {
                return exec_outcome(self.runtime.exec(&self.meta, argv, limit).await, limit);
            }
            // The runtime has replaced it if there is an image with a check.
            HealthProbe::Image => return ProbeOutcome::Passed,
            HealthProbe::Grpc { port, .. } | HealthProbe::Http { port, .. } | HealthProbe::Tcp { port } => *port,
        };
        let address = match self.address().await {
            Ok(address) => address,
            Err(outcome) => return outcome,
        };
        let (target, options) = (SocketAddr::new(address.ip, port), &check.request);
        let outcome = match &check.probe {
            HealthProbe::Http { path, .. } => {
                let request = format!("{} {}://{target}{path}", options.effective_method(), request::scheme(options));
                with_timeout(limit, &request, request::http(&address, port, path, options)).await
            }
            HealthProbe::Grpc { service, .. } => {
                with_timeout(limit, &format!("gRPC check of {target}"), request::grpc(&address, port, service, options))
                    .await
            }
            _ => with_timeout(limit, &format!("connecting to {target}"), connect(&address, port)).await,
        };
        if outcome != ProbeOutcome::Passed {
            self.address = None;
        }
        outcome
    }

    async fn address(&mut self) -> Result<TaskAddress, ProbeOutcome> {
        if let Some(address) = &self.address {
            return Ok(address.clone());
        }
        let address = self.runtime.address_of(&self.meta).await.map_err(runtime_error_outcome)?;
        Ok(self.address.insert(address).clone())
    }
}

/// If the runtime does not answer, the task is not at fault.
fn runtime_error_outcome(error: Error) -> ProbeOutcome {
    let text = truncate_line(&error.to_string());
    if matches!(error, Error::Unreachable { .. }) { ProbeOutcome::Unknown(text) } else { ProbeOutcome::Failed(text) }
}

fn exec_outcome(result: Result<ExecOutput, Error>, limit: Duration) -> ProbeOutcome {
    match result {
        Ok(ExecOutput { code: Some(0), .. }) => ProbeOutcome::Passed,
        Ok(ExecOutput { code, output }) => {
            let how = match code {
                Some(code) => format!("the command ended with exit code {code}"),
                None => format!("the command did not end within {} ms", limit.as_millis()),
            };
            let output = truncate_line(output.trim());
            ProbeOutcome::Failed(if output.is_empty() { how } else { format!("{how}: {output}") })
        }
        Err(error) => runtime_error_outcome(error),
    }
}

async fn with_timeout(
    limit: Duration,
    what: &str,
    work: impl Future<Output = Result<(), ProbeFailure>>,
) -> ProbeOutcome {
    match tokio::time::timeout(limit, work).await {
        Ok(Ok(())) => ProbeOutcome::Passed,
        Ok(Err(ProbeFailure::Task(problem))) => ProbeOutcome::Failed(format!("{what}: {problem}")),
        Ok(Err(ProbeFailure::Worker(problem))) => ProbeOutcome::Unknown(format!("{what}: {problem}")),
        Err(_) => ProbeOutcome::Failed(format!("{what}: no answer within {} ms", limit.as_millis())),
    }
}

/// Why a probe failed.
enum ProbeFailure {
    Task(String),
    /// This worker lacks a resource that the connection needs.
    Worker(String),
}

impl From<io::Error> for ProbeFailure {
    fn from(error: io::Error) -> Self {
        let is_local = error.raw_os_error().is_some_and(|number| {
            // EAGAIN: no further process can be started, for a relay.
            let lacking =
                [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::ENOBUFS, Errno::EADDRNOTAVAIL, Errno::EAGAIN];
            lacking.contains(&Errno::from_raw(number))
        });
        if is_local { Self::Worker(error.to_string()) } else { Self::Task(error.to_string()) }
    }
}

impl From<hyper::Error> for ProbeFailure {
    fn from(error: hyper::Error) -> Self {
        Self::Task(error.to_string())
    }
}

async fn connect(address: &TaskAddress, port: u16) -> Result<(), ProbeFailure> {
    address.connect(port).await?;
    Ok(())
}

/// Joins the text into one line and truncates it.
fn truncate_line(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.chars().count() <= MAX_PROBLEM_CHARS {
        return line;
    }
    line.chars().take(MAX_PROBLEM_CHARS - 1).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use goat_core::model::FailureReason;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn get(address: &TaskAddress, port: u16, path: &str) -> Result<(), ProbeFailure> {
        request::http(address, port, path, &Default::default()).await
    }

    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    async fn listener() -> (TcpListener, TaskAddress, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("bound");
        (listener, address.ip().into(), address.port())
    }

    /// Probes a server that sends `answer`, and returns the outcome and the request.
    async fn probe_with_response(answer: &str) -> (ProbeOutcome, String) {
        let (listener, address, port) = listener().await;
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("a request");
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.expect("a complete request"));
            }
            // The client may have closed the connection after the status line.
            let _ = stream.write_all(answer.as_bytes()).await;
            String::from_utf8(head).expect("the request is text")
        };
        tokio::join!(with_timeout(LONG_TIMEOUT, "asked", get(&address, port, "/healthz?full=1")), serve)
    }

    #[tokio::test]
    async fn a_status_from_200_to_399_passes() {
        for status in ["200 OK", "204 No Content", "301 Moved", "399 Whatever"] {
            let (outcome, request) =
                probe_with_response(&format!("HTTP/1.1 {status}\r\nlocation: /there\r\n\r\n")).await;
            assert_eq!(outcome, ProbeOutcome::Passed, "{status}");
            assert!(request.starts_with("GET /healthz?full=1 HTTP/1.1\r\n"), "{request}");
            assert!(request.contains("\r\nhost: 127.0.0.1:"), "{request}");
        }
        let kept_open = "HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\nthe beginning";
        assert_eq!(
            probe_with_response(kept_open).await.0,
            ProbeOutcome::Passed,
            "the probe does not wait for the body"
        );
        assert_eq!(probe_with_response("HTTP/1.0 200 OK\r\n\r\nok").await.0, ProbeOutcome::Passed);
    }

    #[tokio::test]
    async fn other_statuses_and_invalid_responses_fail_with_the_response() {
        let failed = async |answer: &str| match probe_with_response(answer).await.0 {
            ProbeOutcome::Failed(problem) => problem,
            other => panic!("{answer:?}: {other:?}"),
        };
        let busy = failed("HTTP/1.1 503 Service Unavailable\r\n\r\n").await;
        assert_eq!(busy, "asked: status 503 Service Unavailable");
        assert_eq!(failed("HTTP/1.1 404 Not Found\r\n\r\n").await, "asked: status 404 Not Found");
        assert!(failed("SSH-2.0-OpenSSH\r\n\r\n").await.starts_with("asked: "));
        assert!(failed("").await.starts_with("asked: "));
    }

    #[tokio::test]
    async fn a_tcp_probe_needs_a_listening_port_and_an_http_probe_an_answer() {
        let (listener, address, port) = listener().await;
        assert_eq!(with_timeout(LONG_TIMEOUT, "there", connect(&address, port)).await, ProbeOutcome::Passed);
        let limit = Duration::from_millis(50);
        let silent = with_timeout(limit, "there", get(&address, port, "/")).await;
        assert_eq!(silent, ProbeOutcome::Failed("there: no answer within 50 ms".into()));
        // A process that another test is starting may have a copy of the socket.
        let socket = std::os::fd::OwnedFd::from(listener.into_std().expect("it is open"));
        std::net::TcpStream::from(socket).shutdown(std::net::Shutdown::Both).expect("it listens");
        assert!(matches!(with_timeout(LONG_TIMEOUT, "there", connect(&address, port)).await, ProbeOutcome::Failed(_)));
    }

    #[test]
    fn a_lack_of_local_resources_does_not_count_as_a_failure() {
        let lacking = |errno: Errno| matches!(ProbeFailure::from(io::Error::from(errno)), ProbeFailure::Worker(_));
        assert!(lacking(Errno::EMFILE) && lacking(Errno::EADDRNOTAVAIL));
        assert!(!lacking(Errno::ECONNREFUSED) && !lacking(Errno::EHOSTUNREACH));
        assert!(matches!(
            runtime_error_outcome(Error::Unreachable { problem: "away".into() }),
            ProbeOutcome::Unknown(_)
        ));
        assert!(matches!(
            runtime_error_outcome(Error::failed(FailureReason::CommandNotFound, "no")),
            ProbeOutcome::Failed(_)
        ));
    }

    #[test]
    fn a_command_passes_with_exit_code_zero_and_otherwise_reports_its_result() {
        let outcome =
            |code, output: &str| exec_outcome(Ok(ExecOutput { code, output: output.into() }), Duration::from_millis(5));
        assert_eq!(outcome(Some(0), "all is well"), ProbeOutcome::Passed);
        let failed = |text: &str| ProbeOutcome::Failed(text.into());
        assert_eq!(outcome(Some(1), " no\n disk \n"), failed("the command ended with exit code 1: no disk"));
        assert_eq!(outcome(None, ""), failed("the command did not end within 5 ms"));
        let ProbeOutcome::Failed(long) = outcome(Some(1), &"é".repeat(5_000)) else { panic!("failed") };
        assert!(long.ends_with('…') && long.chars().count() < 300);
    }
}
