//! Exit codes and error messages. The codes are stable, since scripts rely on them.
//!
//! No other module selects an exit code.

use std::fmt;
use std::io::Write;
use std::process::ExitCode;

use tonic::{Code, Status};

use crate::terminal::printable;

const UNSUPPORTED: &str = "the manager does not support this request";

/// The meaning of an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Failed = 1,
    Usage = 2,
    CannotBePlaced = 3,
    TimedOut = 4,
    Unreachable = 5,
    /// The change was accepted, but its tasks keep failing.
    TasksFail = 6,
    /// `what-if` has found a loss that the cluster would not survive.
    AtRisk = 7,
}

/// Why a command has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    /// Error message without the `error:` prefix.
    pub message: String,
    /// How to solve the problem.
    pub hint: Option<String>,
    /// The exit code of a failure that is not reported: 0 if the pipe at standard output was closed, or the code of the
    /// command that `exec` has run.
    silent_code: Option<u8>,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), hint: None, silent_code: None }
    }

    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, message)
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// The command that `exec` has run ended with this code, which goatctl passes on without a message.
    pub fn of_command(code: i32) -> Self {
        let code = u8::try_from(code).unwrap_or(u8::MAX);
        Self { silent_code: Some(code), ..Self::failed(format!("the command ended with exit code {code}")) }
    }

    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Appends lines to the message. Each must start with a newline.
    pub fn with_detail(self, lines: &str) -> Self {
        Self { message: self.message + lines, ..self }
    }

    /// Adds a hint that the change was accepted despite the failure; `what` identifies it.
    pub fn after_acceptance(self, what: &str) -> Self {
        self.with_hint(format!("the change was accepted ({what})"))
    }

    /// Converts the error status of a manager.
    pub fn from_status(status: &Status) -> Self {
        let message = match status.message() {
            "" => format!("the manager returned {:?} without a message", status.code()),
            text => text.to_owned(),
        };
        match status.code() {
            Code::InvalidArgument => Self::usage(message),
            Code::Unavailable => Self::new(Exit::Unreachable, message),
            Code::DeadlineExceeded => Self::new(Exit::TimedOut, message),
            Code::Unimplemented => Self::failed(format!("{UNSUPPORTED} ({message})"))
                .with_hint("it may be older than this goatctl; `goatctl version` shows all versions"),
            Code::OutOfRange => Self::failed(message)
                .with_hint("the answer exceeds the size limit: filter by service or node, or omit the history"),
            _ => Self::failed(message),
        }
    }

    /// Whether the manager is too old for the request.
    pub fn is_unsupported(&self) -> bool {
        self.message.starts_with(UNSUPPORTED)
    }

    /// Prints the failure to standard error and returns the exit code.
    pub fn report(&self) -> ExitCode {
        if let Some(code) = self.silent_code {
            return ExitCode::from(code);
        }
        print_stderr(&self.to_string());
        ExitCode::from(self.exit as u8)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "\nhint: {hint}"),
            None => Ok(()),
        }
    }
}

impl From<std::io::Error> for Failure {
    /// Only used for writes to standard output.
    fn from(error: std::io::Error) -> Self {
        let silent_code = (error.kind() == std::io::ErrorKind::BrokenPipe).then_some(0);
        Self { silent_code, ..Self::failed(format!("cannot write the output: {error}")) }
    }
}

/// Returns the last of several failures, and prints the others.
pub fn fail_with_last(mut failures: Vec<Failure>) -> Result<(), Failure> {
    let last = failures.pop();
    failures.iter().for_each(|failure| print_stderr(&failure.to_string()));
    last.map_or(Ok(()), Err)
}

/// Prints a line to standard error, with its control characters escaped. Ignores errors, since there is nowhere to report them.
pub fn print_stderr(line: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{}", printable(line));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_codes_map_to_exit_codes() {
        let exit = |code| Failure::from_status(&Status::new(code, "why")).exit;
        assert_eq!(exit(Code::InvalidArgument), Exit::Usage);
        assert_eq!(exit(Code::Unavailable), Exit::Unreachable);
        assert_eq!(exit(Code::DeadlineExceeded), Exit::TimedOut);
        for code in [Code::NotFound, Code::AlreadyExists, Code::FailedPrecondition, Code::Aborted, Code::Internal] {
            assert_eq!(exit(code), Exit::Failed);
        }
    }

    #[test]
    fn failures_are_shown_with_their_hint() {
        let failure = Failure::failed("no service web").with_hint("goatctl service ls");
        assert_eq!(failure.to_string(), "error: no service web\nhint: goatctl service ls");
    }
}
