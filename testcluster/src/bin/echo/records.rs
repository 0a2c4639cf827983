//! The records that echo appends to a file, from which tests learn which tasks have written to a volume, and when.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(50);

/// Appends records until the process ends. With `complete_after_ms`, ends the process after a last record.
pub fn append(path: &str, complete_after_ms: Option<u64>) {
    let end = complete_after_ms.map(|after_ms| Instant::now() + Duration::from_millis(after_ms));
    while end.is_none_or(|end| Instant::now() < end) {
        // A service outlives a full disk.
        let _ = append_record(path, "up");
        std::thread::sleep(INTERVAL);
    }
    if let Err(error) = append_record(path, "ok") {
        eprintln!("echo: cannot append to {path}: {error}");
        std::process::exit(1);
    }
    std::process::exit(0);
}

/// A record has 16 bytes, which divide a page, so that a full disk leaves no partial record.
fn append_record(path: &str, mark: &str) -> io::Result<()> {
    let task = std::env::var("GOAT_TASK_ID").unwrap_or_default();
    let mut file = OpenOptions::new().append(true).create(true).open(path)?;
    file.write_all(format!("{task:<12.12} {mark}\n").as_bytes())
}
