//! Prints the results of the commands of the manager and the worker.

use std::fmt::Display;
use std::io::{self, Write};

/// Prints a text. A reader that has left, as `head` does, is no error: the command goes on, and keeps its exit code.
pub fn print(text: impl Display) -> io::Result<()> {
    match write!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Like [`print()`], and ends the line.
pub fn print_line(text: impl Display) -> io::Result<()> {
    print(format_args!("{text}\n"))
}
