//! A role or a database that exists already is harmless, unless the client stops at its first error. It has loaded nothing then.

use goat_core::volumes::pg_restore;

/// The clients of a command that stop at an error.
#[derive(Debug, Default)]
pub(super) struct StrictClients {
    pg_restore: bool,
    psql: bool,
}

impl StrictClients {
    pub(super) fn of(command: &[String]) -> Self {
        let script = command.join(" ").to_lowercase();
        let strict_calls: usize =
            ["1", "on", "true"].iter().map(|on| script.matches(&format!("on_error_stop={on}")).count()).sum();
        // The error does not say which call of psql has had it, and one that only prepares the load may fail.
        let prepares = ["create role", "create user", "create database"].iter().any(|sql| script.contains(sql));
        Self {
            pg_restore: pg_restore::calls(command).iter().any(|call| call.has("exit-on-error")),
            psql: !prepares && strict_calls >= script.matches("psql").count().max(1),
        }
    }

    pub(super) fn stop_at(&self, line: &str) -> bool {
        let is_strict = (self.pg_restore && line.starts_with("pg_restore:"))
            || (self.psql && (line.starts_with("psql:") || line.starts_with("ERROR:")));
        is_strict && line.contains("ERROR:  ") && line.trim_end().ends_with("\" already exists")
    }
}
