//! Questions to the user. They are asked only on a terminal, so that no script waits for an answer.

use std::io::{BufRead, IsTerminal};

use crate::exit::{Failure, print_stderr};

pub fn can_ask() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Returns the answer in lower case; empty at the end of the input.
pub fn ask(question: &str) -> Result<String, Failure> {
    print_stderr(question);
    let mut line = String::new();
    let read = std::io::stdin().lock().read_line(&mut line);
    read.map_err(|error| Failure::failed(format!("cannot read the answer: {error}")))?;
    Ok(line.trim().to_lowercase())
}

/// Asks for yes or no. Any other answer means no.
pub fn agrees(question: &str) -> Result<bool, Failure> {
    Ok(matches!(ask(&format!("{question} [y/N]"))?.as_str(), "y" | "yes"))
}

/// Whether a person says no. A script is not asked, and goes on.
pub fn declines(question: &str) -> Result<bool, Failure> {
    Ok(can_ask() && !agrees(question)?)
}

/// Returns the failure of a command that a person has declined.
pub fn refusal() -> Failure {
    Failure::failed("nothing was changed: not confirmed")
}

/// Fails if a person says no.
pub fn confirm(question: &str) -> Result<(), Failure> {
    if declines(question)? { Err(refusal()) } else { Ok(()) }
}
