//! Requests to the Docker Engine API of a docker context. `docker system dial-stdio` makes the connection, so that sockets, TLS
//! and SSH all work as they do for `docker`.

use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use serde_json::Value;

use crate::exit::Failure;

const TIMEOUT: Duration = Duration::from_secs(90);
const MAX_RESPONSE_BYTES: u64 = 256 << 20;

/// The name of a context.
#[derive(Debug)]
pub(super) struct Engine<'a>(pub &'a str);

impl Engine<'_> {
    pub fn get(&self, path: &str) -> Result<Value, Failure> {
        self.request("GET", path, "").map_err(|problem| Failure::failed(format!("context {}: {problem}", self.0)))
    }

    pub fn list(&self, path: &str) -> Result<Vec<Value>, Failure> {
        serde_json::from_value(self.get(path)?)
            .map_err(|_| Failure::failed(format!("context {}: {path} is not a list", self.0)))
    }

    pub fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        self.request("POST", path, &body.to_string())
    }

    /// With HTTP/1.0, the body of the response ends with the connection.
    fn request(&self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        let headers = format!("Host: docker\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        let response = self.exchange(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}"))?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or("the response is not HTTP")?;
        let is_success = head.split(' ').nth(1).is_some_and(|code| code.starts_with('2'));
        match serde_json::from_str::<Value>(if body.is_empty() { "null" } else { body }) {
            Ok(reply) if is_success => Ok(reply),
            Ok(reply) => Err(reply["message"].as_str().unwrap_or(head).to_owned()),
            Err(error) => Err(format!("the response is not JSON: {error}")),
        }
    }

    fn exchange(&self, request: String) -> Result<String, String> {
        let mut command = Command::new("docker");
        command.args(["--context", self.0, "system", "dial-stdio"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(|error| format!("cannot run docker: {error}"))?;
        let (mut input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let (sender, response) = mpsc::channel();
        // The input stays open: a server takes its end for a disconnect.
        std::thread::spawn(move || {
            let mut text = String::new();
            let read = input
                .write_all(request.as_bytes())
                .and_then(|()| output.take(MAX_RESPONSE_BYTES).read_to_string(&mut text));
            sender.send(read.map(|_| text))
        });
        let response = response.recv_timeout(TIMEOUT);
        let _ = (child.kill(), child.wait());
        match response {
            Ok(Ok(text)) if !text.is_empty() => Ok(text),
            Ok(_) => Err("cannot connect; see `docker context ls`".into()),
            Err(_) => Err(format!("no answer within {} s", TIMEOUT.as_secs())),
        }
    }
}
