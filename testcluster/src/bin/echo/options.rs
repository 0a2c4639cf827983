//! The command line and the environment variables of echo.

pub const HELP: &str = "\
echo: returns the body of POST requests, and simulates faults on request

Usage: echo [OPTIONS]

Options (each can also be set as an environment variable, e.g. ECHO_WAIT_FOR for --wait-for):
  --host HOST            listen address [default: GOAT_HOST, else 127.0.0.1]
  --port PORT            listen port, 0 for any free port [default: GOAT_PORT, else 0]
  --wait-for HOST:PORT   answer 503 until this address accepts a connection; retries after 100 ms, 200 ms, ... 5 s
  --crash-at-start CODE  exit with CODE instead of starting
  --crash-after N        exit with code 1 on the N-th request (/healthz does not count)
  --crash-after-ms MS    exit with code 1 after MS milliseconds
  --hang-after N         stop answering from the N-th request on (/healthz does not count)
  --eat-memory MIB       allocate this much memory at start and keep it
  --linger-ms MS         keep serving for MS milliseconds after SIGTERM
  --append-to FILE       append \"TASK up\" to FILE every 50 ms, TASK being GOAT_TASK_ID
  --complete-after-ms MS append \"TASK ok\" after MS milliseconds, and exit with code 0; needs --append-to
  --terminate PID        send SIGTERM to the process PID and exit
  -h, --help             print this help

Requests:
  POST /                 200, the same body and content type
  GET  /healthz          200; 503 while waiting
  GET  /whoami           200, JSON: task, slot, node, service, client, pid
  POST /exit?code=N      exit with code N
  POST /crash            abort with SIGABRT
  POST /hang             stop answering on all paths
  POST /eat?mib=N        allocate N MiB of memory and keep them

Exit codes: 0 after SIGTERM or SIGINT, 1 cannot listen or complete, 2 invalid options
";

#[derive(Debug)]
pub struct Options {
    pub host: String,
    pub port: u16,
    pub wait_for: Option<String>,
    pub crash_at_start: Option<u8>,
    pub crash_after: Option<u64>,
    pub crash_after_ms: Option<u64>,
    pub hang_after: Option<u64>,
    pub linger_ms: u64,
    pub allocate_mib: Option<usize>,
    pub append_to: Option<String>,
    pub complete_after_ms: Option<u64>,
    /// A process to terminate instead of serving requests.
    pub terminate: Option<i32>,
}

impl Options {
    pub fn parse(mut args: impl Iterator<Item = String>) -> Result<Option<Self>, String> {
        let mut given = std::collections::HashMap::new();
        while let Some(arg) = args.next() {
            if arg == "-h" || arg == "--help" {
                return Ok(None);
            }
            let name = arg.strip_prefix("--").ok_or_else(|| format!("{arg:?} is not an option"))?;
            let (name, value) = match name.split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (name.to_owned(), None),
            };
            if !is_option(&name) {
                return Err(format!("there is no option --{name}"));
            }
            let value = value.or_else(|| args.next()).ok_or_else(|| format!("--{name} needs a value"))?;
            given.insert(name, value);
        }
        let get = |name: &str| {
            let variable = format!("ECHO_{}", name.replace('-', "_").to_uppercase());
            given.get(name).cloned().or_else(|| std::env::var(variable).ok()).filter(|value| !value.is_empty())
        };
        if get("complete-after-ms").is_some() && get("append-to").is_none() {
            return Err("--complete-after-ms needs --append-to".into());
        }
        let env = |name: &str| std::env::var(name).ok();
        Ok(Some(Self {
            host: get("host").or_else(|| env("GOAT_HOST")).unwrap_or_else(|| "127.0.0.1".into()),
            port: number("port", get("port").or_else(|| env("GOAT_PORT")))?.unwrap_or(0),
            wait_for: get("wait-for"),
            crash_at_start: number("crash-at-start", get("crash-at-start"))?,
            crash_after: number("crash-after", get("crash-after"))?,
            crash_after_ms: number("crash-after-ms", get("crash-after-ms"))?,
            hang_after: number("hang-after", get("hang-after"))?,
            linger_ms: number("linger-ms", get("linger-ms"))?.unwrap_or(0),
            allocate_mib: number("eat-memory", get("eat-memory"))?,
            append_to: get("append-to"),
            complete_after_ms: number("complete-after-ms", get("complete-after-ms"))?,
            terminate: number("terminate", get("terminate"))?,
        }))
    }
}

/// Whether the help lists an option of that name.
fn is_option(name: &str) -> bool {
    HELP.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next()).any(|listed| listed == name)
}

fn number<T: std::str::FromStr>(name: &str, value: Option<String>) -> Result<Option<T>, String> {
    value.map(|text| text.parse().map_err(|_| format!("--{name}: {text:?} is not a valid number"))).transpose()
}
