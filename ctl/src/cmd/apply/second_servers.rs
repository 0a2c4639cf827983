//! Tells a second server on the same files from another program that shares them on purpose.

use std::path::Path;

use goat_core::model::command_words::words;
use goat_core::model::image::ImageReference;
use goat_core::model::volume::{are_placed_apart, is_of_one_node};
use goat_core::model::{ServiceSpec, postgres, redis};
use goat_core::service_restore::CurrentService;

use super::findings::Findings;
use super::mounts::has_same_program;
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::second_writers::Rivals;
use crate::compose::Stack;
use crate::compose::plan::current_spec;

/// The programs of the official images, and the targets of their data.
const DATABASES: [&str; 4] = ["postgres", "mysqld", "mariadbd", "mongod"];
const DATABASE_DIRECTORIES: [&str; 3] = ["/var/lib/postgresql", "/var/lib/mysql", "/data/db"];
/// The last parts of the names of images that start such a server. Those of backup agents often only contain one of them.
const DATABASE_IMAGES: [&str; 12] = [
    "postgres",
    "postgresql",
    "postgis",
    "pgvector",
    "timescaledb",
    "timescaledb-ha",
    "mysql",
    "mysql-server",
    "mariadb",
    "percona",
    "percona-server",
    "mongo",
];

/// Refuses a second server of the file on the data of a database, as one for tests that `extends` the real one.
pub(super) fn check(stack: &Stack, current: &[CurrentService], spec: &ServiceSpec, findings: &mut Findings) {
    // The real server starts only after an awaited one has ended, but it does not stop for the next run of that.
    let is_awaited = spec.is_marked_as_awaited();
    let can_meet = |other: &ServiceSpec| match is_awaited {
        true => current_spec(current, &other.name).is_some_and(has_tasks),
        false => has_tasks(other),
    };
    let others =
        stack.services.iter().map(|it| &it.spec).filter(|it| it.name != spec.name && !it.is_marked_as_awaited());
    // Another constraint can bring a server to the node on which its path has another one.
    let before = current_spec(current, &spec.name)
        .filter(|it| !is_awaited && it.placement.constraints == spec.placement.constraints);
    let rivals = others.filter(|other| can_meet(other)).filter_map(|other| Rivals::between(before, spec, other));
    let are_apart = |it: &Rivals<'_>| is_data_of_node(it) && are_placed_apart(it.spec, it.other);
    let suspects = rivals.filter(|it| is_suspect(it) && !are_apart(it));
    let are_servers = |it: &Rivals<'_>| is_variant(it) && are_databases(it);
    match suspects.min_by_key(|it| !are_servers(it) || have_own_constraints(it)) {
        Some(rivals) if have_own_constraints(&rivals) => findings.warn(format!(
            "{rivals} if they run on one node, and two servers damage one database; give them constraints that exclude each other"
        )),
        Some(rivals) if are_servers(&rivals) && is_awaited => findings.refuse(
            rivals.to_string(),
            format!("two servers damage one database; first run `goatctl service scale {} 0`, and scale it up afterwards", rivals.other.name),
        ),
        Some(rivals) if are_servers(&rivals) => {
            findings.refuse(rivals.to_string(), "two servers damage one database; give each a volume of its own".into());
        }
        Some(rivals) => findings.warn(format!(
            "{rivals}; if both start a server, they damage the database, and if one only reads it, mount it there with `:ro`"
        )),
        None => {}
    }
}

/// Whether the same mount is other data on another node.
fn is_data_of_node(rivals: &Rivals<'_>) -> bool {
    rivals.directory().is_some() || is_of_one_node(rivals.own)
}

/// Whether each has a constraint that the other lacks, such as a label of its node, so that their paths may be other data.
fn have_own_constraints(rivals: &Rivals<'_>) -> bool {
    let [own, its] = [rivals.spec, rivals.other].map(|spec| &spec.placement.constraints);
    is_data_of_node(rivals) && own.iter().any(|it| !its.contains(it)) && its.iter().any(|it| !own.contains(it))
}

/// Whether both services have the same role, and the same files at the same place.
pub(super) fn is_variant(rivals: &Rivals<'_>) -> bool {
    let Rivals { spec, other, .. } = *rivals;
    let are_servers = are_databases(rivals) && starts_database(spec) && starts_database(other);
    have_same_files(rivals) && (are_servers || has_same_role(spec, other))
}

/// Whether both may start a server on one database. A script of the same image can do that without showing it.
fn is_suspect(rivals: &Rivals<'_>) -> bool {
    let run_on = !rivals.spec.runs_once() && !rivals.other.runs_once();
    is_database_directory(rivals)
        && (is_variant(rivals) || (run_on && are_databases(rivals) && have_same_files(rivals)))
}

fn have_same_files(Rivals { spec, own, other, its }: &Rivals<'_>) -> bool {
    (&own.target, &own.subpath) == (&its.target, &its.subpath) && has_same_directory(spec, other)
}

/// Whether both write the directory of a database, and their images do not suggest that one is its backup agent.
fn are_databases(rivals: &Rivals<'_>) -> bool {
    let has_server = |spec: &ServiceSpec| {
        ImageReference::split(&spec.image).name.rsplit('/').next().is_some_and(|name| DATABASE_IMAGES.contains(&name))
    };
    is_database_directory(rivals)
        && (has_same_program(rivals.spec, rivals.other) || (has_server(rivals.spec) && has_server(rivals.other)))
}

pub(super) fn is_database_directory(rivals: &Rivals<'_>) -> bool {
    let target = Path::new(&rivals.own.target);
    DATABASE_DIRECTORIES.iter().any(|dir| target.starts_with(dir))
        || chosen_directory(rivals.spec).is_some_and(|dir| dir.starts_with(target))
}

fn chosen_directory(spec: &ServiceSpec) -> Option<&Path> {
    spec.env.get(postgres::DIRECTORY_VARIABLE).map(Path::new)
}

/// A `PGDATA` that only one service has may repeat the value of an official image.
fn has_same_directory(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    match (chosen_directory(one), chosen_directory(other)) {
        (Some(dir), None) | (None, Some(dir)) => {
            dir.strip_prefix(DATABASE_DIRECTORIES[0]).is_ok_and(|rest| rest == "data" || rest.ends_with("docker"))
        }
        (own, its) => own == its,
    }
}

/// Whether a service with the image of a database starts its server, whatever its restart policy is.
fn starts_database(spec: &ServiceSpec) -> bool {
    let words = words(spec);
    let is_server = |word: &str| DATABASES.iter().any(|name| Path::new(word).ends_with(name));
    // Elsewhere, `postgres` can be the name of a user or of a database.
    let is_started = |at: usize| match words[..at] {
        [] | [.., "exec" | "-c" | "-ec" | "&&"] | [.., "gosu" | "su-exec", _] => is_server(words[at]),
        [.., before] => before.ends_with("entrypoint.sh") && (is_server(words[at]) || words[at].starts_with('-')),
    };
    let is_default = spec.command.is_empty() && spec.args.first().is_none_or(|word| word.starts_with('-'));
    is_default || (0..words.len()).any(is_started)
}

/// Whether two services run the same command, or the server of their images with any options.
fn has_same_role(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let is_server = |word: &str| word.starts_with('-') || DATABASES.contains(&word) || redis::PROGRAMS.contains(&word);
    let runs_server = |spec: &ServiceSpec| spec.args.first().is_none_or(|word| is_server(word));
    let has_same_args = one.args == other.args || (runs_server(one) && runs_server(other));
    one.command == other.command && has_same_args && !one.runs_once() && !other.runs_once()
}
