//! Warns of a script that goes on after its database's client has failed. It then has the exit code of a later command.

use crate::exit::print_stderr;

const CLIENTS: [&str; 10] = [
    "pg_dump",
    "pg_dumpall",
    "pg_restore",
    "psql",
    "mysqldump",
    "mysql",
    "mariadb-dump",
    "mariadb",
    "mongodump",
    "mongorestore",
];

/// `what` is "dump" or "load".
pub(super) fn warn_of_lost_exit_code(what: &str, volume: &str, command: &[String]) {
    if let Some(client) = unchecked_client(command) {
        print_stderr(&format!(
            "warning: the {what} of {volume} goes on after {client} has failed, and may then count as a success; join its commands \
             with `&&`, or begin with `set -e`"
        ));
    }
}

fn unchecked_client(command: &[String]) -> Option<&'static str> {
    let at = command.iter().position(|word| word.starts_with('-') && word.ends_with('c'))?;
    let (options, script) = (&command[..=at], command.get(at + 1)?);
    let is_strict = |word: &str| word == "errexit" || (word.starts_with('-') && word.len() <= 4 && word.contains('e'));
    let has_shell = options.iter().any(|word| word.ends_with("sh"));
    if !has_shell || options.iter().any(|word| is_strict(word)) || script.contains("$?") {
        return None;
    }
    let script = without_quotes(script).replace("\\\n", " ").replace("&&\n", "&& ").replace("|\n", "| ");
    let mut parts = Vec::from_iter(script.split([';', '\n']).filter(|part| !part.trim().is_empty()));
    parts.pop();
    let mut found = None;
    for part in parts {
        let words = Vec::from_iter(part.split_whitespace());
        // In a block, the next command may be no more than its end.
        let is_block = ["if", "for", "while", "until", "case", "{"].contains(&words[0]);
        if is_block || (words[0] == "set" && words.iter().any(|word| is_strict(word))) {
            break;
        }
        let mut programs = words.iter().filter_map(|word| CLIENTS.into_iter().find(|name| name == word));
        found = found.or_else(|| programs.next().filter(|_| !part.contains("||")));
    }
    found
}

fn without_quotes(script: &str) -> String {
    let mut open = None;
    let is_outside = |letter: &char| {
        let was_outside = open.is_none();
        match open {
            None if matches!(letter, '"' | '\'') => open = Some(*letter),
            Some(quote) if quote == *letter => open = None,
            _ => {}
        }
        was_outside
    };
    script.chars().filter(is_outside).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_before_a_later_command_is_unchecked() {
        for (line, expected) in [
            ("sh -c 'timeout 600 pg_dump -f d app; cat d; rm d'", Some("pg_dump")),
            ("bash -o pipefail -c 'cat >d\npg_restore d\nrm d'", Some("pg_restore")),
            ("sh -ec 'pg_dump -f d; cat d'", None),
            ("sh -c 'set -eu; pg_dump -f d; cat d'", None),
            ("sh -c 'pg_dump -f d || exit; cat d'", None),
            ("sh -c 'pg_restore d; code=$?; rm d; exit $code'", None),
            ("sh -c 'pg_dump -f d &&\n cat d;'", None),
            ("sh -c 'cd /tmp; psql -c \"BEGIN; END\"'", None),
            ("sh -c 'until psql -l; do sleep 1; done; psql'", None),
            ("psql -c 'psql; x'", None),
        ] {
            assert_eq!(unchecked_client(&shlex::split(line).expect("its quotes are closed")), expected, "{line}");
        }
    }
}
