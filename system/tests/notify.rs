//! Tests the messages that systemd receives from a program that stops responding. The test runs itself as that program.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use goat_system::notify;

const TEST: &str = "a_program_that_does_not_respond_sends_no_watchdog_messages";
/// Path of a file; the program responds while it exists.
const ANSWERS: &str = "GOAT_NOTIFY_CHILD_ANSWERS";
const INTERVAL: Duration = Duration::from_millis(400);
const DEADLINE: Duration = Duration::from_secs(30);

fn child(answers: &Path) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(notify::run(|| async { answers.exists().then(|| "well".to_owned()) }));
}

/// Receives messages until one contains the line. Returns `false` if no message arrives for `silence`.
fn receives(receiver: &UnixDatagram, line: &str, silence: Duration) -> bool {
    receiver.set_read_timeout(Some(silence)).expect("the timeout is not zero");
    let deadline = Instant::now() + DEADLINE;
    let mut message = [0; 4_096];
    while let Ok(length) = receiver.recv(&mut message) {
        let text = String::from_utf8_lossy(&message[..length]);
        if text.lines().any(|received| received == line) {
            return true;
        }
        assert!(Instant::now() < deadline, "no message contains {line}; last message: {text}");
    }
    false
}

#[test]
fn a_program_that_does_not_respond_sends_no_watchdog_messages() {
    if let Some(answers) = std::env::var_os(ANSWERS) {
        return child(answers.as_ref());
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (socket, answers) = (dir.path().join("notify"), dir.path().join("answers"));
    let receiver = UnixDatagram::bind(&socket).expect("bound");
    let mut program = Command::new(std::env::current_exe().expect("a test has a path"))
        .args([TEST, "--exact", "--nocapture"])
        .env("NOTIFY_SOCKET", &socket)
        .env("WATCHDOG_USEC", INTERVAL.as_micros().to_string())
        .env(ANSWERS, &answers)
        .spawn()
        .expect("it starts");
    let never_ready = receives(&receiver, "READY=1", INTERVAL * 4);
    std::fs::write(&answers, "").expect("written");
    let is_ready = receives(&receiver, "READY=1", DEADLINE);
    let beats = receives(&receiver, "WATCHDOG=1", DEADLINE) && receives(&receiver, "WATCHDOG=1", DEADLINE);
    std::fs::remove_file(&answers).expect("removed");
    // One more message may be in transit.
    let deadline = Instant::now() + DEADLINE;
    while receives(&receiver, "WATCHDOG=1", INTERVAL * 2) && Instant::now() < deadline {}
    let is_silent = Instant::now() < deadline;
    std::fs::write(&answers, "").expect("written");
    let beats_again = receives(&receiver, "WATCHDOG=1", DEADLINE);
    program.kill().expect("the child is running");
    program.wait().expect("the child was started");
    assert_eq!((never_ready, is_ready, beats, is_silent, beats_again), (false, true, true, true, true));
}
