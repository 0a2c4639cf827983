//! The error output of a program, and whether it reports a failure.
//!
//! An exit code of 0 proves little: psql goes on after errors, and a pipe in a shell has the code of its last program.

mod strict_clients;

use goat_core::model::transfer::COMMAND_FAILURE;

use self::strict_clients::StrictClients;
use super::error::Error;

/// The exit code after SIGKILL, as for lack of memory.
pub(super) const KILLED: i32 = 137;
/// The length of the end that is kept, and of the first report of an error.
const MAX_TAIL_BYTES: usize = 700;
const MAX_LINE_BYTES: usize = 200;
/// Parts of a line, in lower case, with which programs report a failure.
const FAILURES: [&str; 12] = [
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
    ": terminated by user",
];
/// The word for an error in PostgreSQL's translations, in lower case. A colon and two blanks follow it.
const TRANSLATED_ERRORS: [&str; 14] = [
    "fehler",
    "erreur",
    "errore",
    "erro",
    "fel",
    "błąd",
    "hata",
    "ошибка",
    "помилка",
    "შეცდომა",
    "오류",
    "错误",
    "錯誤",
    "エラー",
];
/// The beginnings of lines with which PostgreSQL's clients after `2>&1`, mysql and redis-cli report a failure on their standard output.
const STANDARD_FAILURES: [&str; 8] =
    ["ERROR:", "ERROR ", "psql:", "pg_restore:", "dropdb:", "createdb:", "ERR ", "(error) "];
/// The beginnings and ends of errors after which all data is there. Each load of `pg_dumpall` has some of the first three, and
/// `mysqldump` has the fourth for a user who is not root. bash has the last if the image lacks the locale in `LC_ALL`.
const HARMLESS: [(&str, &str); 5] = [
    ("error:  role \"", "\" already exists"),
    ("error:  database \"", "\" already exists"),
    ("error:  current user cannot be dropped", ""),
    ("mysqldump: error: 'access denied", "when trying to dump tablespaces"),
    ("warning: setlocale: ", ": no such file or directory"),
];
/// The beginnings of the replies, other than `ERR`, with which Redis rejects a command. A word such as `OOM` alone may be a user's.
const REDIS_REJECTIONS: [&str; 18] = [
    "NOAUTH Authentication",
    "WRONGPASS invalid",
    "NOPERM ",
    "WRONGTYPE Operation",
    "OOM command not allowed",
    "READONLY You can't",
    "MISCONF ",
    "BUSYKEY Target",
    "EXECABORT Transaction",
    "CLUSTERDOWN ",
    "CROSSSLOT Keys",
    "NOREPLICAS Not",
    "NOSCRIPT No",
    "MASTERDOWN Link",
    "READONLY Can not",
    "OOM allow-oom",
    // redis-cli itself skips a line that it cannot split, and reports the rejection of `--rdb`.
    "Invalid argument(s)",
    "SYNC with master failed",
];
/// The beginnings of lines with which redis-cli reports a server that takes no commands yet.
const REDIS_UNREADY: [&str; 6] = [
    "Could not connect to Redis",
    "Could not connect to Valkey",
    "LOADING Redis is",
    "LOADING Valkey is",
    "BUSY Redis is",
    "BUSY Valkey is",
];
/// The beginning of the line with which psql refuses an archive of `pg_dump -Fc`.
const ARCHIVE_FOR_PSQL: &str = "The input is a PostgreSQL custom-format dump";
/// Programs that unpack a dump. They also write statistics and harmless warnings after their name.
const DECODERS: [&str; 16] = [
    "gzip",
    "gunzip",
    "zcat",
    "pigz",
    "unpigz",
    "bzip2",
    "bunzip2",
    "bzcat",
    "xz",
    "unxz",
    "xzcat",
    "zstd",
    "unzstd",
    "zstdcat",
    "base64",
    "/*stdin*\\",
];
/// Parts of a line, in lower case, with which a decoder rejects its input.
const BAD_INPUT: [&str; 14] = [
    " not in gzip format",
    " not a bzip2 file",
    " format not recognized",
    " unsupported format",
    " unrecognized format",
    " invalid ",
    "xz magic",
    " unexpected end",
    " ends unexpectedly",
    " corrupted ",
    " truncated input",
    " short read",
    " crc error",
    " error ",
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
    /// Whether the command is known to have no branch or loop, in which it could try a format or wait for its server.
    is_unconditional: bool,
    strict_clients: StrictClients,
}

/// Whether the command itself calls a decoder, psql or a client of Redis. A script in the image may have any branch.
fn names_tool(command: &[String]) -> bool {
    let mut words =
        command.iter().flat_map(|word| word.split(|letter: char| !letter.is_alphanumeric() && letter != '-'));
    words.any(|word| DECODERS.contains(&word) || ["psql", "redis-cli", "valkey-cli"].contains(&word))
}

pub(super) fn is_redis_rejection(line: &str) -> bool {
    // A failed SAVE has no reason.
    line.trim_end() == "ERR" || REDIS_REJECTIONS.iter().any(|start| line.starts_with(start))
}

pub(super) fn is_redis_unready(line: &str) -> bool {
    REDIS_UNREADY.iter().any(|start| line.starts_with(start))
}

fn has_condition(command: &[String]) -> bool {
    let script = command.join(" ").replace("|| exit", "");
    let ends_block = |part: &str| matches!(part.split_whitespace().next(), Some("fi" | "done"));
    script.contains("||") || script.split([';', '\n']).any(ends_block)
}

/// Whether a line reports a failure that a script may expect, and handle.
fn reports_failed_attempt(line: &str) -> bool {
    let is_bad_input = line.split_once(':').is_some_and(|(program, message)| {
        let is_decoder = |name: &&str| {
            program.trim_end().strip_suffix(*name).is_some_and(|dir| dir.is_empty() || dir.ends_with('/'))
        };
        DECODERS.iter().any(is_decoder)
            && !message.contains("Broken pipe")
            && BAD_INPUT.iter().any(|text| message.to_lowercase().contains(text))
    });
    is_bad_input || is_redis_unready(line) || line.starts_with(ARCHIVE_FOR_PSQL)
}

/// Whether a shell has refused a redirection, in lower case. Programs also name harmless files that they may not open.
fn is_refused_redirection(line: &str) -> bool {
    let Some((program, message)) = line.split_once(": ") else { return false };
    let is_shell = ["sh", "ash", "bash", "dash"].contains(&program.rsplit('/').next().unwrap_or(program));
    let is_in_script =
        message.starts_with("line ") || message.contains("can't create ") || message.contains("cannot create ");
    is_shell && is_in_script && [": permission denied", ": read-only file system"].iter().any(|end| line.ends_with(end))
}

/// Whether a line begins with the class of an exception, as the last one of a failed program in Python, Java or JavaScript does.
fn names_exception(line: &str) -> bool {
    let class = line.split_once(": ").map_or("", |(class, _)| class);
    let is_name = class.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_'));
    let is_class = class.rsplit('.').next().is_some_and(|it| it.starts_with(|first: char| first.is_ascii_uppercase()));
    is_name && is_class && (class.ends_with("Error") || class.ends_with("Exception"))
}

fn reports_failure(line: &str) -> bool {
    if names_exception(line) {
        return true;
    }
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
    let begins_as_error =
        ["error ", "err ", "(error) ", "invalid command \\"].iter().any(|start| line.starts_with(start));
    let severity = line.split_once(":  ").and_then(|(before, _)| before.rsplit(' ').next());
    let is_translated = severity.is_some_and(|word| TRANSLATED_ERRORS.contains(&word));
    is_killed
        || is_translated
        || is_refused_redirection(&line)
        || begins_as_error
        || FAILURES.iter().any(|text| line.match_indices(text).any(is_word))
}

impl ErrorOutput {
    pub fn of_command(command: &[String]) -> Self {
        let is_unconditional = names_tool(command) && !has_condition(command);
        Self { is_unconditional, strict_clients: StrictClients::of(command), ..Self::default() }
    }

    pub fn of_standard_output(command: &[String]) -> Self {
        Self { is_standard_output: true, ..Self::of_command(command) }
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
        let begins_translated =
            line.split_once(":  ").is_some_and(|(word, _)| TRANSLATED_ERRORS.contains(&&*word.to_lowercase()));
        let may_report = !self.is_standard_output
            || begins_translated
            || STANDARD_FAILURES.iter().any(|start| line.starts_with(start));
        let is_rejection = is_redis_rejection(&line);
        if is_rejection
            || (may_report && (reports_failure(&line) || self.strict_clients.stop_at(&line)))
            || (self.is_unconditional && reports_failed_attempt(&line))
        {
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
        let text = self.tail().split_whitespace().collect::<Vec<_>>().join(" ");
        match text.split_once(' ').filter(|_| self.tail.len() == MAX_TAIL_BYTES) {
            Some((_, whole_words)) => format!("... {whole_words}"),
            None => text,
        }
    }

    /// Returns the end of the output. If that lacks the first error, the error replaces its beginning.
    fn reason(&self) -> String {
        let text = self.text();
        match &self.first_failure {
            Some(first) if !self.tail().contains(first.trim()) => {
                format!("{first} ... {}", text.chars().skip(first.chars().count()).collect::<String>())
            }
            _ if text.is_empty() => "it has printed no reason".into(),
            _ => text,
        }
    }

    /// Checks both outputs of a command, and quotes the one that has the reason.
    pub fn check_with(&mut self, standard: &mut Self, what: &str, code: i32) -> Result<(), Error> {
        let own = self.check(what, code);
        let other = standard.check(what, code);
        let has_reason = self.failures > 0 || (standard.failures == 0 && !self.tail().is_empty());
        if has_reason { own } else { other }
    }

    /// Fails unless a command of a user has ended with 0, and has reported no failure.
    pub fn check(&mut self, what: &str, code: i32) -> Result<(), Error> {
        self.end_line();
        if code != 0 {
            let cause = if code == KILLED { " (killed, as when its task stops or memory runs out)" } else { "" };
            return Err(Error::permanent(format!("the {what} {COMMAND_FAILURE}{code}{cause}: {}", self.reason())));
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
    fn a_killed_command_gets_its_likely_causes() {
        let text = |code| ErrorOutput::default().check("dump", code).expect_err("it has failed").text;
        assert!(text(KILLED).contains("137 (killed, as when its task stops or memory runs out): "));
        assert!(!text(1).contains("killed"));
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
            "CommandError: Unable to serialize database",
            "django.db.utils.OperationalError: no such table: orders",
            "java.io.IOException: Broken pipe",
            "pg_dump: terminated by user",
            "ERR",
            "sh: can't create /backup/db.sql: Permission denied",
            "/bin/sh: 1: cannot create /backup/db.sql: Read-only file system",
            "bash: line 1: /backup/db.sql: Permission denied",
            "Invalid argument(s)",
            "MASTERDOWN Link with MASTER is down",
            "invalid command \\N",
            "2027-01-01T03:00:00.000+0000\tcontinuing through error: E11000 duplicate key",
            "FEHLER:  Relation »orders« existiert bereits",
            "ERRO:  relação \"orders\" já existe",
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
            "lastError: none",
            "could not change directory to \"/root\": Permission denied",
            "bash: /srv/.bash_profile: Permission denied",
            "bash: warning: setlocale: LC_ALL: cannot change locale (en_US.UTF-8): No such file or directory",
        ] {
            assert_eq!(verdict(line), Ok(()), "{line}");
        }
    }

    #[test]
    fn standard_output_fails_a_load_only_by_the_beginning_of_a_line() {
        let is_failure = |line: &str| {
            let mut output = ErrorOutput::of_standard_output(&[]);
            output.add(line.as_bytes());
            output.check("load", 0).is_err()
        };
        assert!(
            [
                "ERROR:  no such table",
                "psql:<stdin>:4: ERROR:  no such table",
                "ERR unknown command",
                "pg_restore: error: could not execute query",
                "BŁĄD:  relacja"
            ]
            .into_iter()
            .all(is_failure)
        );
        assert!(
            ![
                "1 | error: a row of a log",
                "psql:<stdin>:4: NOTICE:  skipping",
                "errors: 0, replies: 9",
                "pg_restore: creating TABLE \"public.error\""
            ]
            .into_iter()
            .any(is_failure)
        );
    }

    fn fails(script: &str, line: &str) -> [bool; 2] {
        let command = ["sh", "-c", script].map(String::from);
        [ErrorOutput::of_command(&command), ErrorOutput::of_standard_output(&command)].map(|mut output| {
            output.add(line.as_bytes());
            output.check("load", 0).is_err()
        })
    }

    #[test]
    fn a_role_or_a_database_that_exists_fails_the_load_whose_client_stops_there() {
        let database = "pg_restore: error: could not execute query: ERROR:  database \"app\" already exists";
        let role = "ERROR:  role \"app\" already exists";
        for (script, line, is_failure) in [
            ("pg_restore --create --exit-on-error d; rm d", database, true),
            ("pg_restore -Ce d; rm d", database, true),
            ("pg_restore --create d; rm d", database, false),
            ("psql -v ON_ERROR_STOP=1 <d; rm d", role, true),
            ("psql -v ON_ERROR_STOP=1 -f d; rm d", &format!("psql:d:16: {role}"), true),
            ("psql -v ON_ERROR_STOP=0 <d", role, false),
            ("psql <roles; psql -v ON_ERROR_STOP=1 app", role, false),
            ("psql -v ON_ERROR_STOP=1 -c 'CREATE ROLE app'; pg_restore -e", role, false),
            ("createuser app; psql -v ON_ERROR_STOP=1", &format!("createuser: error: creation failed: {role}"), false),
        ] {
            assert_eq!(fails(script, line), [is_failure; 2], "{script}");
        }
    }

    #[test]
    fn input_that_a_decoder_or_redis_rejects_fails_a_load() {
        for line in [
            "gunzip: invalid magic",
            "gzip: stdin: not in gzip format",
            "gzip: stdin: unexpected end of file",
            "zcat: no gzip/bzip2/xz magic",
            "bunzip2: (stdin) is not a bzip2 file.",
            "/usr/bin/xz: (stdin): File format not recognized",
            "xz: corrupted data",
            "zstd: /*stdin*\\: unsupported format ",
            "/*stdin*\\ : Read error (39) : premature end ",
            "base64: invalid input",
            "NOAUTH Authentication required.",
            "Could not connect to Redis at 127.0.0.1:6379: Connection refused",
        ] {
            assert_eq!(fails("zcat | load --if-exists || exit 1; echo done", line), [true; 2], "{line}");
        }
    }

    #[test]
    fn an_archive_that_psql_refuses_fails_a_load_unless_the_script_tries_another_program() {
        let line = "The input is a PostgreSQL custom-format dump.";
        assert_eq!(fails("psql app; psql app -c ANALYZE", line), [true; 2]);
        assert_eq!(fails("cat >d; psql app <d || pg_restore -d app d", line), [false; 2]);
    }

    #[test]
    fn remarks_of_decoders_and_attempts_that_a_script_handles_fail_no_load() {
        for (script, line) in [
            ("gunzip | head", "gzip: stdout: Broken pipe"),
            ("gunzip | psql", "gzip: stdin: decompression OK, trailing garbage ignored"),
            ("unzstd -v | psql", "/*stdin*\\           : 48888 bytes"),
            ("/load.sh", "gzip: d: not in gzip format"),
            ("redis-cli", "LOADING the dump\nOOM score adjusted\nrows: 0 invalid of 9"),
            ("cat >d; (zcat d || cat d) | psql", "gzip: d: not in gzip format"),
            ("until redis-cli -e ping; do sleep 1; done; redis-cli", "LOADING Redis is loading the dataset in memory"),
        ] {
            assert_eq!(fails(script, line), [false; 2], "{line}");
        }
    }

    #[test]
    fn a_failed_load_has_its_reason_from_either_output() {
        let reason = |stderr: &str, stdout: &str, code| {
            let mut errors = ErrorOutput::default();
            let mut output = ErrorOutput::of_standard_output(&[]);
            errors.add(stderr.as_bytes());
            output.add(stdout.as_bytes());
            errors.check_with(&mut output, "load", code).expect_err("it has failed").text
        };
        assert!(reason("", "wrong format", 1).ends_with("1: wrong format"));
        assert!(reason("wrong format", "SET", 1).ends_with("1: wrong format"));
        assert!(reason("a warning", "ERR syntax", 0).ends_with(": ERR syntax"));
        assert!(reason("", "", 1).ends_with("1: it has printed no reason"));
        assert!(reason(&format!("ERROR: first\n{}", "detail\n".repeat(400)), "", 3).contains("3: ERROR: first ... "));
    }

    #[test]
    fn the_first_error_is_named_however_much_follows() {
        let text = verdict(&format!("ERROR: first\n{}", "ERROR: later\n".repeat(400))).expect_err("it has failed");
        assert!(text.ends_with("401 errors, the first: ERROR: first"), "{text}");
    }

    #[test]
    fn a_long_output_does_not_begin_in_a_word() {
        let mut errors = ErrorOutput::default();
        errors.add("removed ".repeat(MAX_TAIL_BYTES).as_bytes());
        assert!(errors.text().starts_with("... removed removed"), "{}", errors.text());
    }
}
