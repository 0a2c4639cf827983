//! Turns restic's error output into plain text. With `--json`, later versions write their errors as JSON, too.

use serde_json::Value;

/// The beginning of a line that is kept. It may name a long path twice.
const MAX_LINE_BYTES: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct MessageDecoder {
    line: Vec<u8>,
}

impl MessageDecoder {
    /// Returns the lines that these bytes complete. An empty slice is the end of the output.
    pub fn decode(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut text = Vec::new();
        for byte in bytes {
            if *byte == b'\n' {
                let line = self.take_line();
                let line = String::from_utf8_lossy(&line);
                // A message in JSON may have several lines.
                for part in line.split('\n').filter(|part| !is_stack_frame(part)) {
                    text.extend(part.bytes());
                    text.push(b'\n');
                }
            } else if self.line.len() < MAX_LINE_BYTES {
                self.line.push(*byte);
            }
        }
        if bytes.is_empty() { self.take_line() } else { text }
    }

    fn take_line(&mut self) -> Vec<u8> {
        let line = std::mem::take(&mut self.line);
        message_in(&line).map_or(line, String::into_bytes)
    }
}

/// Whether a line is a function or a position in a stack trace of Go. A trace would displace the error before it.
fn is_stack_frame(line: &str) -> bool {
    let is_function = ["github.com/", "golang.org/", "main.", "runtime."].iter().any(|start| line.starts_with(*start));
    let is_position = line.starts_with('\t') && (line.contains(".go:") || line.contains(".s:"));
    (is_function || is_position) && !line.contains(' ')
}

fn message_in(line: &[u8]) -> Option<String> {
    let json: Value = serde_json::from_slice(line).ok()?;
    if let Some(message) = json["message"].as_str() {
        return Some(message.to_owned());
    }
    let message = json["error"]["message"].as_str()?;
    match json["item"].as_str() {
        Some(item) if !message.contains(item) => Some(format!("error: {item}: {message}")),
        _ => Some(format!("error: {message}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_plain_text_in_any_pieces() {
        let lines = [
            r#"{"message_type":"error","error":{"message":"denied"},"during":"archival","item":"/db"}"#,
            "plain",
            r#"{"message_type":"exit_error","code":1,"message":"Fatal: \u003cdata\u003e"}"#,
        ];
        let mut decoder = MessageDecoder::default();
        let mut text: Vec<u8> = lines.join("\n").as_bytes().chunks(7).flat_map(|piece| decoder.decode(piece)).collect();
        text.extend(decoder.decode(&[]));
        assert_eq!(String::from_utf8_lossy(&text), "error: /db: denied\nplain\nFatal: <data>");
    }

    #[test]
    fn a_stack_trace_is_left_out() {
        let output = b"main.db: denied\nmain.deleteFiles.func2\n\t/src/delete.go:47\nruntime.goexit\n\truntime/asm_amd64.s:1594\n";
        assert_eq!(MessageDecoder::default().decode(output), b"main.db: denied\n");
    }
}
