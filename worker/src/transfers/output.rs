//! The error output of a program, and whether it reports a failure.
//!
//! An exit code of 0 proves little: psql goes on after errors, and a pipe in a shell has the code of its last program.

use goat_core::model::transfer::COMMAND_FAILURE;

use super::error::Error;

/// The length of the end that is kept, and of the first report of an error.
const MAX_TAIL_BYTES: usize = 700;
const MAX_LINE_BYTES: usize = 200;
/// Parts of a line, in lower case, with which programs report a failure.
const FAILURES: [&str; 11] = [
    "error:",
    "failed:",
    ": error ",
    ": couldn't execute",
    "fatal:",
    "panic:",
    "error near ",
    ": not found",
    ": command not found",
    ": no such file or directory",
    ": no space left on device",
];
/// The word for an error in PostgreSQL's translations, in lower case. A colon and two blanks follow it.
const TRANSLATED_ERRORS: [&str; 9] =
    ["fehler", "erreur", "errore", "fel", "ошибка", "помилка", "შეცდომა", "오류", "错误"];
/// The beginnings of lines with which psql after `2>&1`, mysql and redis-cli report a failure on their standard output.
const STANDARD_FAILURES: [&str; 5] = ["ERROR:", "ERROR ", "psql:", "ERR ", "(error) "];
/// The beginnings and ends of errors after which all data is there. Each load of `pg_dumpall` has some of the first three, and
/// `mysqldump` has the last one for a user who is not root.
const HARMLESS: [(&str, &str); 4] = [
    ("error:  role \"", "\" already exists"),
    ("error:  database \"", "\" already exists"),
    ("error:  current user cannot be dropped", ""),
    ("mysqldump: error: 'access denied", "when trying to dump tablespaces"),
];

#[derive(Debug, Default)]
pub(super) struct ErrorOutput {
    tail: Vec<u8>,
    /// The beginning of the line that is being read.
    line: Vec<u8>,
    first_failure: Option<String>,
    failures: u64,
    /// Standard output may have rows and results, so only the beginnings of its lines count.
    is_standard_output: bool,
}

fn reports_failure(line: &str) -> bool {
    let line = line.trim().to_lowercase();
    if HARMLESS.iter().any(|(start, end)| line.contains(start) && line.ends_with(end)) {
        return false;
    }
    // A name such as `last_error:` is no report.
    let is_word = |(at, found): (usize, &str)| {
        found.starts_with(':') || !line[..at].ends_with(|c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '"'))
    };
    // A shell says so of a program in a pipe that has got SIGKILL, as for lack of memory.
    let is_killed = line == "killed" || line.contains(" killed    ");
    let begins_as_error = ["error ", "err ", "(error) "].iter().any(|start| line.starts_with(start));
    let severity = line.split_once(":  ").and_then(|(before, _)| before.rsplit(' ').next());
    let is_translated = severity.is_some_and(|word| TRANSLATED_ERRORS.contains(&word));
    is_killed || is_translated || begins_as_error || FAILURES.iter().any(|text| line.match_indices(text).any(is_word))
}

impl ErrorOutput {
    pub fn of_standard_output() -> Self {
        Self { is_standard_output: true, ..Self::default() }
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        self.tail.drain(..self.tail.len().saturating_sub(MAX_TAIL_BYTES));
        for byte in bytes {
            if *byte == b'\n' {
                self.end_line();
            } else if self.line.len() < MAX_LINE_BYTES {
                self.line.push(*byte);
            }
        }
    }

    fn end_line(&mut self) {
        let line = String::from_utf8_lossy(&std::mem::take(&mut self.line)).into_owned();
        let may_report = !self.is_standard_output || STANDARD_FAILURES.iter().any(|start| line.starts_with(start));
        if may_report && reports_failure(&line) {
            self.failures += 1;
            self.first_failure.get_or_insert(line);
        }
    }

    /// Returns the end of the output, with its lines.
    pub fn tail(&self) -> String {
        String::from_utf8_lossy(&self.tail).trim_end().to_owned()
    }

    /// Returns the end of the output as one line.
    pub fn text(&self) -> String {
        self.tail().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Fails unless a command of a user has ended with 0, and has reported no failure.
    pub fn check(&mut self, what: &str, code: i32) -> Result<(), Error> {
        self.end_line();
        if code != 0 {
            return Err(Error::permanent(format!("the {what} {COMMAND_FAILURE}{code}: {}", self.text())));
        }
        let Some(first) = &self.first_failure else { return Ok(()) };
        let errors =
            if self.failures == 1 { "an error".into() } else { format!("{} errors, the first", self.failures) };
        Err(Error::permanent(format!("the {what} {COMMAND_FAILURE}0, but has reported {errors}: {first}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(output: &str) -> Result<(), String> {
        let mut errors = ErrorOutput::default();
        // Lines arrive in any pieces.
        output.as_bytes().chunks(7).for_each(|piece| errors.add(piece));
        errors.check("load", 0).map_err(|error| error.text)
    }

    #[test]
    fn the_errors_of_common_programs_are_failures_after_exit_code_0() {
        for line in [
            "ERROR:  relation \"orders\" already exists",
            "psql:<stdin>:41: ERROR:  duplicate key value violates unique constraint \"orders_pkey\"",
            "pg_dumpall: error: connection to server on socket failed",
            "ERROR 1062 (23000) at line 7: Duplicate entry '1' for key 'PRIMARY'",
            "Parse error near line 3: table orders already exists",
            "sh: 1: pg_dump: not found",
            "mysqldump: Error 2013: Lost connection to MySQL server during query when dumping table `t` at row: 1000",
            "mysqldump: Couldn't execute 'show create table `v`': SHOW VIEW command denied",
            "2027-01-01T03:00:00.000+0000\tFailed: error writing data for collection `a.b` to disk",
            "Killed",
            "FEHLER:  Relation »orders« existiert bereits",
            "psql:<stdin>:41: ОШИБКА:  отношение уже существует",
        ] {
            assert!(verdict(line).is_err_and(|text| text.ends_with(line)), "{line}");
        }
    }

    #[test]
    fn warnings_names_and_errors_without_an_effect_on_the_data_are_none() {
        for line in [
            "ERROR:  role \"postgres\" already exists\nERROR:  database \"app\" already exists",
            "NOTICE:  table \"orders\" does not exist, skipping",
            "pg_restore: creating TABLE \"public.error\"\npg_dump: dumping contents of public.last_error: 3 rows",
            "mysqldump: [Warning] Using a password on the command line interface can be insecure.",
            "1+0 records in",
        ] {
            assert_eq!(verdict(line), Ok(()), "{line}");
        }
    }

    #[test]
    fn standard_output_fails_a_load_only_by_the_beginning_of_a_line() {
        let is_failure = |line: &str| {
            let mut output = ErrorOutput::of_standard_output();
            output.add(line.as_bytes());
            output.check("load", 0).is_err()
        };
        assert!(
            ["ERROR:  no such table", "psql:<stdin>:4: ERROR:  no such table", "ERR unknown command"]
                .into_iter()
                .all(is_failure)
        );
        assert!(
            !["1 | error: a row of a log", "psql:<stdin>:4: NOTICE:  skipping", "errors: 0, replies: 9"]
                .into_iter()
                .any(is_failure)
        );
    }

    #[test]
    fn the_first_error_is_named_however_much_follows() {
        let text = verdict(&format!("ERROR: first\n{}", "ERROR: later\n".repeat(400))).expect_err("it has failed");
        assert!(text.ends_with("401 errors, the first: ERROR: first"), "{text}");
    }
}
