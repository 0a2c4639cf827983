//! echo, the example workload: returns the request body, and fails on request to simulate faults.
//!
//! Deliberately small: it uses only the standard library, and nix for SIGTERM (the first process of a container has no
//! default action for it). Linked statically, it is the only file of its image. It must not grow into a web server.
#![forbid(unsafe_code)]

mod http;
mod options;
mod records;

use std::io::{self, BufReader};
use std::net::{Shutdown, TcpListener, TcpStream, ToSocketAddrs};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;

use http::{Request, Response, read, respond};
use options::{HELP, Options};

const MAX_CONNECTIONS: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(Some(options)) => options,
        Ok(None) => {
            print!("{HELP}");
            return ExitCode::SUCCESS;
        }
        Err(problem) => {
            eprintln!("echo: {problem}; --help lists the options");
            return ExitCode::from(2);
        }
    };
    if let Some(pid) = options.terminate {
        return terminate(pid);
    }
    if let Some(code) = options.crash_at_start {
        eprintln!("echo: crashing at start with code {code} as configured");
        return ExitCode::from(code);
    }
    // Must happen before threads are started, since they inherit the signal mask.
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGTERM);
    signals.add(Signal::SIGINT);
    if let Err(error) = signals.thread_block() {
        eprintln!("echo: cannot block signals: {error}");
        return ExitCode::FAILURE;
    }
    std::thread::spawn(move || {
        eprintln!("echo: exiting on {}", signals.wait().map_or("a signal", Signal::as_str));
        std::thread::sleep(Duration::from_millis(options.linger_ms));
        std::process::exit(0);
    });
    match serve(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("echo: {error}");
            ExitCode::FAILURE
        }
    }
}

fn terminate(pid: i32) -> ExitCode {
    match kill(Pid::from_raw(pid), Signal::SIGTERM) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("echo: cannot send SIGTERM to process {pid}: {error}");
            ExitCode::FAILURE
        }
    }
}

#[derive(Debug)]
struct Echo {
    options: Options,
    is_waiting: AtomicBool,
    is_hanging: AtomicBool,
    requests: AtomicU64,
    connections: AtomicUsize,
}

fn serve(options: Options) -> io::Result<()> {
    let listener = TcpListener::bind((options.host.as_str(), options.port)).map_err(|error| {
        let hint = "stop the program that uses the port, or choose another --port";
        io::Error::new(error.kind(), format!("cannot listen on {}:{}: {error}; {hint}", options.host, options.port))
    })?;
    eprintln!("echo: listening on {}", listener.local_addr()?);
    allocate(options.allocate_mib.unwrap_or(0));
    options.crash_after_ms.map(|after_ms| std::thread::spawn(move || crash_after(after_ms)));
    if let Some(path) = options.append_to.clone() {
        std::thread::spawn(move || records::append(&path, options.complete_after_ms));
    }
    let echo = Arc::new(Echo {
        is_waiting: AtomicBool::new(options.wait_for.is_some()),
        options,
        is_hanging: AtomicBool::new(false),
        requests: AtomicU64::new(0),
        connections: AtomicUsize::new(0),
    });
    if echo.options.wait_for.is_some() {
        let echo = echo.clone();
        std::thread::spawn(move || wait_for(&echo));
    }
    loop {
        let Ok((mut stream, _)) = listener.accept() else {
            // Usually out of file descriptors: retry, since other connections will end.
            std::thread::sleep(Duration::from_millis(50));
            continue;
        };
        if echo.connections.fetch_add(1, Ordering::SeqCst) >= MAX_CONNECTIONS {
            echo.connections.fetch_sub(1, Ordering::SeqCst);
            let _ = stream.set_write_timeout(Some(CONNECT_TIMEOUT));
            let _ = respond(&mut stream, &Response::text(503, "too many connections\n"), false);
            continue;
        }
        let echo = echo.clone();
        std::thread::spawn(move || {
            let _ = serve_connection(&echo, &stream);
            let _ = stream.shutdown(Shutdown::Both);
            echo.connections.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

fn crash_after(after_ms: u64) {
    std::thread::sleep(Duration::from_millis(after_ms));
    eprintln!("echo: crashing after {after_ms} ms as configured");
    std::process::exit(1);
}

fn wait_for(echo: &Echo) {
    let Some(address) = &echo.options.wait_for else { return };
    let mut backoff = MIN_BACKOFF;
    loop {
        let reached = address.to_socket_addrs().and_then(|mut found| {
            let found = found.next().ok_or_else(|| io::Error::other("the name has no address"))?;
            TcpStream::connect_timeout(&found, CONNECT_TIMEOUT)
        });
        match reached {
            Ok(_) => {
                eprintln!("echo: {address} is available");
                echo.is_waiting.store(false, Ordering::SeqCst);
                return;
            }
            Err(error) => eprintln!("echo: waiting for {address}: {error}; next try in {} ms", backoff.as_millis()),
        }
        std::thread::sleep(backoff);
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

/// Allocates memory and writes to every page, so that it is resident.
fn allocate(mib: usize) {
    if mib > 0 {
        let bytes = std::hint::black_box(vec![1_u8; mib << 20]);
        eprintln!("echo: allocated {mib} MiB");
        std::mem::forget(bytes);
    }
}

fn serve_connection(echo: &Echo, stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    loop {
        let request = match read(&mut reader, stream)? {
            None => return Ok(()),
            Some(Ok(request)) => request,
            // The end of this request is unknown, so the connection cannot be used again.
            Some(Err(response)) => return respond(&mut &*stream, &response, false),
        };
        let response = echo.response(&request, stream);
        if echo.is_hanging.load(Ordering::SeqCst) {
            loop {
                std::thread::park();
            }
        }
        respond(&mut &*stream, &response, request.keep_alive)?;
        if !request.keep_alive {
            return Ok(());
        }
    }
}

impl Echo {
    fn response(&self, request: &Request, stream: &TcpStream) -> Response {
        let is_waiting = self.is_waiting.load(Ordering::SeqCst);
        if request.path == "/healthz" {
            return if is_waiting { Response::text(503, "waiting\n") } else { Response::text(200, "ok\n") };
        }
        let nth = self.requests.fetch_add(1, Ordering::SeqCst) + 1;
        if self.options.crash_after == Some(nth) {
            eprintln!("echo: crashing on request {nth} as configured");
            std::process::exit(1);
        }
        if self.options.hang_after.is_some_and(|after| nth >= after) {
            self.is_hanging.store(true, Ordering::SeqCst);
        }
        if is_waiting {
            return Response::text(503, "waiting for a dependency\n");
        }
        let Request { method, path, content_type, body, .. } = request;
        match (method.as_str(), path.as_str()) {
            ("POST", "/") => Response { status: 200, content_type: content_type.clone(), body: body.clone() },
            ("GET", "/") => Response::text(200, "POST a body here to get it back; echo --help lists the other paths\n"),
            ("GET", "/whoami") => {
                Response { status: 200, content_type: "application/json".into(), body: whoami(stream) }
            }
            ("POST", path) => self.simulate_fault(path, &request.query),
            (_, "/" | "/whoami" | "/exit" | "/crash" | "/hang" | "/eat") => Response::text(405, "method not allowed\n"),
            _ => Response::text(404, "unknown path; echo --help lists all paths\n"),
        }
    }

    fn simulate_fault(&self, path: &str, query: &str) -> Response {
        let value = |name: &str| {
            let pair = query.split('&').filter_map(|pair| pair.split_once('=')).find(|(key, _)| *key == name);
            pair.and_then(|(_, value)| value.parse::<usize>().ok())
        };
        match path {
            "/exit" => match value("code").unwrap_or(0) {
                code @ 0..=255 => {
                    eprintln!("echo: exiting with code {code} as requested");
                    std::process::exit(code as i32)
                }
                _ => Response::text(400, "code must be between 0 and 255\n"),
            },
            "/crash" => std::process::abort(),
            "/hang" => {
                self.is_hanging.store(true, Ordering::SeqCst);
                Response::text(200, "")
            }
            "/eat" => match value("mib") {
                Some(mib @ 1..=65_536) => {
                    allocate(mib);
                    Response::text(200, "allocated\n")
                }
                _ => Response::text(400, "mib must be between 1 and 65536, e.g. /eat?mib=64\n"),
            },
            _ => Response::text(404, "unknown path; echo --help lists all paths\n"),
        }
    }
}

fn whoami(stream: &TcpStream) -> Vec<u8> {
    let get = |name: &str| {
        let value = std::env::var(name).unwrap_or_default();
        value.replace(['"', '\\'], "_").replace(char::is_control, "_")
    };
    let (task, service, slot, node) = (get("GOAT_TASK_ID"), get("GOAT_SERVICE"), get("GOAT_SLOT"), get("GOAT_NODE"));
    let pid = std::process::id();
    let client = stream.peer_addr().map(|address| address.ip().to_string()).unwrap_or_default();
    let task = format!("\"task\":\"{task}\",\"service\":\"{service}\",\"slot\":\"{slot}\",\"node\":\"{node}\"");
    format!("{{{task},\"client\":\"{client}\",\"pid\":{pid}}}\n").into_bytes()
}
