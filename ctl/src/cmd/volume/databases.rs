//! Compares the database that pg_dump reads with the one that the load writes. It is no shell, so it is silent about variables.

use crate::exit::print_stderr;

/// The options of pg_dump whose value is the next word, as far as a last word could be taken for the database.
const VALUE_OPTIONS: [&str; 26] = [
    "-e",
    "-E",
    "-f",
    "-F",
    "-h",
    "-j",
    "-n",
    "-N",
    "-p",
    "-S",
    "-t",
    "-T",
    "-U",
    "-Z",
    "--compress",
    "--encoding",
    "--exclude-schema",
    "--exclude-table",
    "--exclude-table-data",
    "--format",
    "--host",
    "--port",
    "--role",
    "--schema",
    "--table",
    "--username",
];

/// Warns if the rows would arrive in another database, with exit code 0.
pub fn warn_if_other(volume: &str, dump: &[String], load: &[String]) {
    if let Some(database) = missed_database(dump, load) {
        print_stderr(&format!(
            "warning: the dump of {volume} is of the database {database}, which its load does not name, so the rows may arrive in \
             another one; add `-d {database}` to the load"
        ));
    } else if let Some(database) = undumped_database(dump, load) {
        print_stderr(&format!(
            "warning: the load of {volume} is for the database {database}, which its dump does not name; unless the task sets \
             PGDATABASE, pg_dump saves that of its user's name, so add `{database}` to the dump"
        ));
    }
}

fn missed_database<'a>(dump: &'a [String], load: &[String]) -> Option<&'a str> {
    let database = database_of(dump)?;
    let line = load.join(" ");
    let words: Vec<&str> = line.split(|letter: char| !is_name_part(letter)).collect();
    let is_client = words.contains(&"psql") || words.contains(&"pg_restore");
    let is_chosen_elsewhere = line.contains('$') || creates_database(dump, load);
    // Without a database, the clients take that of the user's name.
    let has_database = words.iter().any(|word| word.starts_with("-d") || *word == "--dbname");
    let is_user = |before: &str| has_database && matches!(before, "-U" | "--username");
    let is_named = words
        .windows(2)
        .any(|pair| (pair[1] == database && !is_user(pair[0])) || pair[1].strip_prefix("-d") == Some(database));
    (is_client && !is_chosen_elsewhere && !is_named).then_some(database)
}

/// Returns the database of a load whose dump names none, and has a user with another name.
fn undumped_database<'a>(dump: &[String], load: &'a [String]) -> Option<&'a str> {
    let arguments = arguments_of_dump(dump)?;
    let user = value_of(arguments, ["-U", "--username"])?;
    let is_attached = |word: &String| word.starts_with("-d");
    let creates = creates_database(dump, load);
    let lacks_database = named_database(arguments).is_none() && !arguments.iter().any(is_attached);
    value_of(load, ["-d", "--dbname"])
        .filter(|name| lacks_database && !creates && *name != user && name.chars().all(is_name_part))
}

/// Whether the dump decides the database. pg_restore needs its own `--create` for that: pg_dump ignores the option for an archive.
fn creates_database(dump: &[String], load: &[String]) -> bool {
    let creates = |line: &String| {
        let is_short = |word: &str| !word.starts_with("--") && word.starts_with('-') && word.contains('C');
        line.split(|letter| !is_name_part(letter)).any(|word| word == "--create" || is_short(word))
    };
    let is_archive = load.iter().any(|word| word.contains("pg_restore"));
    load.iter().any(creates) || (!is_archive && dump.iter().any(creates))
}

fn value_of<'a>(words: &'a [String], names: [&str; 2]) -> Option<&'a str> {
    words.windows(2).find(|pair| names.contains(&pair[0].as_str())).map(|pair| pair[1].as_str())
}

fn arguments_of_dump(dump: &[String]) -> Option<&[String]> {
    dump.split_first().filter(|(program, _)| program.ends_with("pg_dump")).map(|(_, arguments)| arguments)
}

/// Returns the database that a call of pg_dump names by a plain word.
fn database_of(dump: &[String]) -> Option<&str> {
    named_database(arguments_of_dump(dump)?).filter(|name| name.chars().all(is_name_part))
}

fn named_database(arguments: &[String]) -> Option<&str> {
    let mut words = arguments.iter().map(String::as_str);
    let mut database = None;
    while let Some(word) = words.next() {
        if word == "-d" || word == "--dbname" {
            database = words.next();
        } else if let Some(value) = word.strip_prefix("--dbname=") {
            database = Some(value);
        } else if VALUE_OPTIONS.contains(&word) {
            words.next();
        } else if !word.starts_with('-') {
            database = Some(word);
        }
    }
    database
}

fn is_name_part(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn a_dump_that_does_not_name_the_database_of_its_load_is_found() {
        for (dump, load, expected) in [
            ("pg_dump -U postgres -Ft", "pg_restore -U postgres -d app", Some("app")),
            ("pg_dump -U app -Ft", "pg_restore -U app -d app", None),
            ("pg_dump -U postgres -dapp", "pg_restore -d app", None),
            ("pg_dump -U postgres postgres://db/app", "pg_restore -d app", None),
            ("pg_dump -U app", "pg_restore -d postgres --create", None),
            ("pg_dump -U postgres -Fc -C", "pg_restore -d app", Some("app")),
            ("pg_dumpall -U postgres", "psql -d app", None),
        ] {
            assert_eq!(undumped_database(&words(dump), &words(load)), expected, "{dump}; {load}");
        }
    }

    #[test]
    fn a_load_that_does_not_name_the_database_of_its_dump_is_found() {
        for (dump, load, expected) in [
            ("pg_dump -U postgres app", "psql -U postgres", Some("app")),
            ("pg_dump -d app -Fc -U postgres", "pg_restore -U postgres -d postgres --clean", Some("app")),
            ("pg_dump --dbname=app", "psql app2", Some("app")),
            ("pg_dump -U app app", "pg_restore -U app -d postgres", Some("app")),
            ("pg_dump -U app app", "psql --username=app --dbname=postgres", Some("app")),
            ("pg_dump -U app app", "psql -U app", None),
            ("pg_dump -U app app", "pg_restore -U app -d app", None),
            ("pg_dump -U postgres -Fc app", "pg_restore -U postgres -dapp", None),
            ("pg_dump -U postgres -Fc app", "pg_restore -d postgres --create", None),
            ("pg_dump -C app", "psql", None),
            ("pg_dump -Fc --create app", "pg_restore -d postgres", Some("app")),
            ("pg_dump app", "psql --dbname=app", None),
            ("pg_dump app", "sh -c psql $POSTGRES_DB", None),
            ("pg_dump app", "/load.sh", None),
            ("pg_dump -U app", "psql", None),
            ("pg_dumpall -U postgres", "psql", None),
        ] {
            assert_eq!(missed_database(&words(dump), &words(load)), expected, "{dump}; {load}");
        }
    }
}
