//! Reads the options of pg_restore in a load command. It is no shell, so it misses what a variable or a script file hides.

/// The short options that take a value.
const VALUE_OPTIONS: &str = "dfFhIjLnNpPStTU";
const LONG_OPTIONS: [(&str, &str); 11] = [
    ("c", "clean"),
    ("C", "create"),
    ("e", "exit-on-error"),
    ("f", "file"),
    ("I", "index"),
    ("l", "list"),
    ("n", "schema"),
    ("P", "function"),
    ("s", "schema-only"),
    ("t", "table"),
    ("T", "trigger"),
];

/// One call of pg_restore.
#[derive(Debug)]
pub struct Call {
    /// The word that ends with `pg_restore`. It may name a script of the user.
    pub program: String,
    /// The long name of each option, and the text after it.
    options: Vec<(String, String)>,
}

impl Call {
    fn parse(program: &str, arguments: &[&str]) -> Self {
        let own = without_inner_commands(&arguments.join(" "));
        let words: Vec<&str> = own.split_whitespace().collect();
        let mut options = Vec::new();
        for (index, word) in words.iter().enumerate() {
            let next = words.get(index + 1).copied().unwrap_or_default();
            if let Some(option) = word.strip_prefix("--") {
                options.push(option.split_once('=').unwrap_or((option, next)));
            } else if let Some(mut letters) = word.strip_prefix('-') {
                while let Some((letter, rest)) = letters.split_at_checked(1) {
                    if let Some((_, name)) = LONG_OPTIONS.into_iter().find(|(short, _)| *short == letter) {
                        options.push((name, if rest.is_empty() { next } else { rest }));
                    }
                    letters = if VALUE_OPTIONS.contains(letter) { "" } else { rest };
                }
            }
        }
        let options = options.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { program: program.to_owned(), options }
    }

    /// Whether the call has the option with this long name.
    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|(name, _)| name == option)
    }

    /// Whether the call has a selecting option, but not with this value.
    fn leaves_out(&self, option: &str, wanted: &str) -> bool {
        self.has(option) && !self.options.iter().any(|(name, value)| name == option && value == wanted)
    }

    /// `-n`, `-N` and `-L` do not count: whole loads use them to skip extensions.
    fn is_partial(&self) -> bool {
        ["table", "schema-only", "index", "function", "trigger"].into_iter().any(|option| self.has(option))
            || self.leaves_out("section", "data")
    }
}

/// Removes what is in parentheses or backticks: the options in `$(ls -t)` belong to another program.
fn without_inner_commands(arguments: &str) -> String {
    let mut own = String::new();
    let mut depth = 0_usize;
    for letter in arguments.split('`').step_by(2).flat_map(str::chars) {
        match letter {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ if depth == 0 => own.push(letter),
            _ => {}
        }
    }
    own
}

/// Returns the calls of pg_restore in a command or its script.
pub fn calls(command: &[String]) -> Vec<Call> {
    let line = command.join(" ").replace("\\\n", " ").replace(['"', '\''], "");
    let call = |part: &str| {
        let words: Vec<&str> = part.split_whitespace().skip_while(|word| !word.ends_with("pg_restore")).collect();
        words.split_first().map(|(program, arguments)| Call::parse(program, arguments))
    };
    line.split(['|', '&', ';', '\n']).filter_map(call).collect()
}

/// Whether a command evidently loads only a part of its dump's rows.
pub fn is_partial_load(command: &[String]) -> bool {
    let found = calls(command);
    !found.is_empty() && found.iter().all(Call::is_partial)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_partial_if_each_call_selects_a_part() {
        for (line, expected) in [
            ("sh -c pg_restore -a -n public -t \"$0\" -f rows && psql -f rows", true),
            ("/usr/bin/pg_restore -d app \\\n --table=pages", true),
            ("pg_restore -ctpages", true),
            ("pg_restore --schema-only", true),
            ("pg_restore -n app", false),
            ("pg_restore --section pre-data", true),
            ("pg_restore -Upostgres -dtest --clean --if-exists --single-transaction", false),
            ("pg_restore -n audit --schema='public' --data-only", false),
            ("pg_restore -s dump; pg_restore --section=data dump", false),
            ("timeout -s KILL 60 pg_restore -f - | psql -t", false),
            ("pg_restore -h $(hostname -s) -d `ls -t`", false),
            ("out=$(pg_restore -h $(hostname) -t pages)", true),
            ("mysql -t", false),
            ("", false),
        ] {
            assert_eq!(is_partial_load(&[line.to_owned()]), expected, "{line}");
        }
    }
}
