//! Following the output of a task while Docker rotates the task's log files, and commands of users next to a task.
//!
//! Docker 20.10.24 sends some lines again after each rotation, and skips lines if the program fills a file before the
//! last one was read. So the program here waits for its reader, and repeated lines are accepted.

use std::time::Duration;

use bollard::query_parameters as query;
use futures::StreamExt;
use goat_worker::runtime::{Access, LogOptions, LogStream, Runtime, TerminalSize, UserCommand};
use tokio::io::AsyncWriteExt;

use crate::daemon::IMAGE;
use crate::worker::{Job, ready};

const TIMEOUT: Duration = Duration::from_secs(90);
const BATCHES: usize = 20;
const BATCH_LINES: usize = 10_000;

/// Prints a batch of numbered lines, 1 MB, whenever it receives SIGUSR1. A log file is full after three batches.
const PRINT_BATCHES: &str = r#"
    trap 'go=1' USR1
    echo ready
    for batch in $(seq 0 19); do
        while [ -z "$go" ]; do sleep 0.05; done
        go=
        awk -v first=${batch}0000 'BEGIN { for (i = 0; i < 10000; i++) printf "%06d %092d\n", first + i, 0 }'
    done
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_misses_no_output_when_docker_rotates_the_log_files() {
    let Some((daemon, mut worker)) = ready().await else { return };
    let id = worker.run(Job::new(IMAGE, &["sh", "-c", PRINT_BATCHES])).await;
    let container = worker.until(&id, "running").await.container_id;
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let mut output = worker.runtime.logs(&worker.meta(&id), options).await.expect("readable");
    let client = daemon.client();
    let mut is_received = vec![false; BATCHES * BATCH_LINES];
    let mut next_batch = 0;
    // Docker sends each line as a message of its own.
    while let Some(line) = tokio::time::timeout(TIMEOUT, output.next()).await.expect("no output and no end") {
        let line = String::from_utf8(line.expect("readable").data.to_vec()).expect("text");
        if let Some(number) = line.split(' ').next().and_then(|number| number.parse::<usize>().ok()) {
            is_received[number] = true;
        }
        let is_batch_complete = next_batch == 0 || is_received[next_batch * BATCH_LINES - 1];
        if next_batch < BATCHES && is_batch_complete {
            let go = query::KillContainerOptionsBuilder::default().signal("SIGUSR1").build();
            client.kill_container(&container, Some(go)).await.expect("sent");
            next_batch += 1;
        }
    }
    let missing = is_received.iter().filter(|is_received| !**is_received).count();
    assert_eq!(missing, 0, "lines that were not received");
    worker.until(&id, "complete").await;
}

async fn text(mut output: LogStream) -> String {
    let mut bytes = Vec::new();
    while let Some(chunk) = tokio::time::timeout(TIMEOUT, output.next()).await.expect("no output and no end") {
        bytes.extend_from_slice(&chunk.expect("readable").data);
    }
    String::from_utf8(bytes).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_of_a_user_has_a_terminal_and_can_be_killed() {
    let Some((_daemon, mut worker)) = ready().await else { return };
    let (id, _) = worker.running(Job::endless(IMAGE)).await;
    let shell = |script: &str| ["/bin/busybox", "sh", "-c", script].map(str::to_owned).to_vec();

    let size = TerminalSize { columns: 91, rows: 17 };
    let argv = shell("read -r word; echo $word $A; stty size; tty; exit 3");
    let command = UserCommand { argv, env: vec!["A=b".into()], terminal: Some(size), ..Default::default() };
    let mut attached = worker.runtime.attach(&worker.meta(&id), &command).await.expect("started");
    attached.control.resize(size).await;
    attached.input.write_all(b"hello\n").await.expect("sent");
    let output = text(attached.output).await;
    for part in ["hello b\r\n", "17 91\r\n", "/dev/pts/"] {
        assert!(output.contains(part), "{part:?} in {output:?}");
    }
    assert_eq!(attached.control.exit_code().await, Ok(3));

    let command = UserCommand { argv: shell("sleep 1000"), ..Default::default() };
    let mut attached = worker.runtime.attach(&worker.meta(&id), &command).await.expect("started");
    attached.control.kill().await;
    assert_eq!(text(attached.output).await, "");
    assert_eq!(attached.control.exit_code().await, Ok(137));
}
