//! `volume backup` and `backups`.

use goat_core::model::backup::{empty_start_text, place_of};
use goat_core::volumes::pg_restore;
use goat_proto::convert::{DUMP_METHOD, PAUSE_METHOD, STOP_METHOD};
use goat_proto::v1::{BackUpVolumeRequest, Backup, BackupSettings, BackupStore, SetBackupsRequest, VolumeBackups};
use serde_json::json;

use super::{life_text, named, parts, scripts, store_secrets, stored_options, stores, transfer};
use crate::cli::{BackupArgs, StoreFlags};
use crate::client::{Client, TransfersClient, new_request_id};
use crate::cmd::file::report;
use crate::cmd::second_writers::present_specs;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::{age, format_bytes, local_time, or_dash, rfc3339, time_until};
use crate::rows::non_empty;

/// The programs of a load that only writes files.
const FILE_PROGRAMS: [&str; 18] = [
    "cat", "cd", "chmod", "chown", "cp", "dd", "gunzip", "gzip", "mkdir", "mv", "rm", "set", "sync", "tar", "tee",
    "xz", "zcat", "zstd",
];

pub(super) async fn stored(client: &Client, name: &str) -> Result<Option<VolumeBackups>, Failure> {
    Ok(client.list_backup_settings().await?.volumes.into_iter().find(|row| row.volume == name))
}

async fn stored_settings(client: &Client, name: &str) -> Result<BackupSettings, Failure> {
    Ok(stored(client, name).await?.and_then(|row| row.settings).unwrap_or_default())
}

/// The credentials of one store are not sent to another.
pub(super) fn store_of(flags: StoreFlags, known: Option<BackupStore>, name: &str) -> Result<BackupStore, Failure> {
    let known = known.unwrap_or_default();
    let repository = flags.repository.unwrap_or_else(|| known.repository.clone());
    let known_credentials =
        if place_of(&repository) == place_of(&known.repository) { known.credentials_secret } else { String::new() };
    let store = BackupStore {
        repository,
        password_secret: flags.password_secret.unwrap_or(known.password_secret),
        credentials_secret: flags.credentials_secret.unwrap_or(known_credentials),
    };
    if store.repository.is_empty() || store.password_secret.is_empty() {
        return Err(Failure::usage(format!("no store is known for the backups of {name}"))
            .with_hint("name one with --store and --password-secret; `goatctl secret create` stores the password"));
    }
    Ok(store)
}

/// `None` deletes the settings.
pub async fn set(
    client: &Client,
    volume: &str,
    settings: Option<BackupSettings>,
    dry_run: bool,
) -> Result<(), Failure> {
    let request = SetBackupsRequest {
        request_id: new_request_id(),
        volume: volume.into(),
        settings,
        dry_run,
        has_load_command: true,
    };
    client.unary(request, TransfersClient::set_backups).await.map(drop)
}

fn warn_about_kept_load(command: &[String]) {
    let line = shlex::try_join(command.iter().map(String::as_str)).unwrap_or_default();
    print_stderr(&format!("warning: the load command stays `{line}`; --load changes it"));
}

pub async fn back_up(context: &CommandContext, args: BackupArgs) -> Result<(), Failure> {
    let client = &context.client;
    let name = args.name.clone();
    let known = stored_settings(client, &name).await?;
    if args.forget {
        return forget(context, &args).await;
    }
    // A schedule may come before its volume.
    if known.method.is_empty() && args.schedule.is_none() {
        named(client.list_volumes().await?, &name, None)?;
    }
    let earlier = known.clone();
    let has_method = args.dump.is_some() || args.stop || args.pause;
    let has_new_dump = args.dump.as_ref().is_some_and(|command| command.0 != known.dump_command);
    args.load.iter().for_each(|command| warn_about_load(&name, &command.0));
    let (method, dump_command, dump_service) = match args.dump {
        Some(command) => (DUMP_METHOD.into(), command.0, args.service.unwrap_or(known.dump_service)),
        None if args.stop || args.pause => {
            (if args.stop { STOP_METHOD } else { PAUSE_METHOD }.into(), Vec::new(), String::new())
        }
        None if known.method.is_empty() => {
            return Err(Failure::usage("a copy of files that are being written is not consistent")
                .with_hint("choose --stop, --pause or --dump COMMAND"));
        }
        None => (known.method, known.dump_command, known.dump_service),
    };
    if args.load.is_none() && has_new_dump && !known.load_command.is_empty() {
        warn_about_kept_load(&known.load_command);
    }
    let known_load = if method == DUMP_METHOD { known.load_command } else { Vec::new() };
    let store = store_of(args.store, known.store.clone(), &name)?;
    let is_same = known.store.is_some_and(|known| place_of(&known.repository) == place_of(&store.repository));
    let kept = |period: &str, count: u32| stored_options::count_in_store(period, count, is_same);
    let settings = BackupSettings {
        method,
        dump_command,
        dump_service,
        load_command: args.load.map_or(known_load, |command| command.0),
        schedule: args.schedule.clone().unwrap_or(known.schedule),
        time_zone: args.time_zone.unwrap_or(known.time_zone),
        keep_last: args.keep_last.unwrap_or_else(|| kept("last", known.keep_last)),
        keep_daily: args.keep_daily.unwrap_or_else(|| kept("daily", known.keep_daily)),
        keep_weekly: args.keep_weekly.unwrap_or_else(|| kept("weekly", known.keep_weekly)),
        keep_monthly: args.keep_monthly.unwrap_or_else(|| kept("monthly", known.keep_monthly)),
        stack: known.stack,
        store: Some(store),
    };
    let specs = present_specs(client).await?;
    store_secrets::warn_if_superseded(specs.iter(), &name, &settings);
    if has_new_dump {
        warn_about_dump(&name, &settings.dump_command);
        parts::warn_about_dump(specs.iter(), &name);
    }
    super::databases::warn_if_other(&name, &settings.dump_command, &settings.load_command);
    if args.schedule.is_some() {
        stored_options::describe_schedule(&earlier, &settings, has_method);
        return schedule(context, &name, settings).await;
    }
    let request = BackUpVolumeRequest {
        request_id: new_request_id(),
        volume: name.clone(),
        settings: Some(settings.clone()),
        is_confirmed: args.confirm,
        has_load_command: true,
    };
    let started = client.unary(request, TransfersClient::back_up_volume).await?;
    transfer::finish(context, started, &args.wait).await.map_err(|it| with_needed_options(it, is_same))?;
    if args.wait.wait.detach { Ok(()) } else { warn_about_stored(client, &name, &earlier, &settings).await }
}

/// The commands in a node's error rely on stored options, which a failed backup does not leave.
fn with_needed_options(failure: Failure, is_store_known: bool) -> Failure {
    if is_store_known || !failure.message.contains("--confirm`") {
        return failure;
    }
    failure.with_hint(
        "those commands need your options again: give the restore the same --store, --password-secret and \
         --credentials-secret, and --load for a dump; to confirm, repeat this whole command with --confirm",
    )
}

async fn forget(context: &CommandContext, args: &BackupArgs) -> Result<(), Failure> {
    let has_count = [args.keep_last, args.keep_daily, args.keep_weekly, args.keep_monthly].iter().any(Option::is_some);
    if has_count || args.store.password_secret.is_some() || args.store.credentials_secret.is_some() {
        print_stderr("warning: --forget deletes all stored options, so the others that you have named are ignored");
    }
    set(&context.client, &args.name, None, false).await?;
    report(context, &args.name, "has no settings for backups")
}

/// A pipe has the exit code of its last program, such as gzip, whatever has happened to the dump.
fn has_unchecked_pipe(command: &[String]) -> bool {
    let has_pipe = command.iter().any(|word| word.replace("||", "").contains('|'));
    has_pipe && command.iter().all(|word| !word.contains("pipefail"))
}

/// Whether no program of a command could pass the data to a server.
fn only_writes_files(command: &[String]) -> bool {
    let script = match command {
        [shell, .., flag, script] if shell.ends_with("sh") && flag.ends_with('c') => script.replace(">&", ">"),
        _ => command.join(" "),
    };
    let mut programs = script.split(['|', '&', ';', '\n']).filter_map(|part| {
        let mut words = part.split([' ', '>', '<']).filter_map(|word| word.rsplit('/').next());
        words.find(|word| !["", "exec", "busybox"].contains(word))
    });
    !command.is_empty() && programs.all(|program| FILE_PROGRAMS.contains(&program))
}

/// Returns a word that a shell would take for an operator. It may be meant as an argument, as in `psql -F |`.
fn shell_operator(command: &[String]) -> Option<&String> {
    let is_operator = |word: &str| {
        ["|", "&&", ";", "<", ">", "2>"].iter().any(|operator| word.starts_with(operator)) || word.ends_with(';')
    };
    command.iter().find(|word| !word.contains(char::is_whitespace) && is_operator(word))
}

/// Returns the variable that a shell would set for the program.
fn leading_variable(command: &[String]) -> Option<&str> {
    command.first()?.split_once('=').map(|(variable, _)| variable).filter(|it| !it.contains('/'))
}

fn warn_about_operator(name: &str, command: &[String]) {
    if let Some(variable) = leading_variable(command) {
        print_stderr(&format!(
            "warning: the commands of {name} run without a shell, so one that begins with {variable:?} fails, and `goatctl status` \
             then shows its value; give the service that variable, or write `env` before it"
        ));
    }
    if let Some(word) = shell_operator(command) {
        print_stderr(&format!(
            "warning: the commands of {name} run without a shell, so {word:?} is only an argument; for an operator, write `sh -c '...'`"
        ));
    }
}

/// Returns the harm that `pg_restore -t` may do with exit code 0.
fn risks_of_table_load(command: &[String]) -> Vec<&'static str> {
    let mut calls = pg_restore::calls(command);
    calls.retain(|call| call.has("table"));
    let mut risks = Vec::new();
    if calls.iter().any(|call| call.has("clean")) {
        risks.push("with --clean, so the table loses its keys, indexes and triggers");
    }
    if calls.iter().any(|call| !call.has("strict-names")) {
        risks.push("without --strict-names, so a name that matches nothing, such as public.TABLE, counts as loaded");
    }
    risks
}

/// Warns of a load that may succeed without bringing the data back.
pub fn warn_about_load(name: &str, command: &[String]) {
    warn_about_operator(name, command);
    scripts::warn_of_lost_exit_code("load", name, command);
    if has_unchecked_pipe(command) {
        print_stderr(&format!(
            "warning: the load of {name} has a pipe, so one that breaks off may count as loaded; run it with `bash -o pipefail -c`"
        ));
    }
    for risk in risks_of_table_load(command) {
        print_stderr(&format!(
            "warning: the load of {name} has `pg_restore -t` {risk}; see \"Load one table\" in docs/backups.md"
        ));
    }
    if pg_restore::calls(command)
        .iter()
        .any(|call| call.has("schema") && !call.has("table") && !call.has("strict-names"))
    {
        print_stderr(&format!(
            "warning: the load of {name} has `pg_restore -n` without --strict-names, so a schema that the dump lacks counts as loaded"
        ));
    }
    if only_writes_files(command) {
        print_stderr(&format!(
            "warning: the load of {name} only writes files while its task runs; a server such as Redis ignores them, and \
             overwrites them when it stops; back up such a server with --stop"
        ));
    }
}

/// sqlite3 ends with 0 after damage, and reports it only in the last line of its dump.
fn hides_end_of_sqlite_dump(command: &[String]) -> bool {
    let line = command.join(" ").replace("||", "");
    line.split_once(".dump").is_some_and(|(before, after)| before.contains("sqlite") && after.contains('|'))
}

/// Whether a dump of MySQL or MariaDB leaves that to its default. `--skip-routines` says that it is meant.
fn omits_routines(command: &[String]) -> bool {
    let line = command.join(" ");
    let names_them =
        |word: &str| word.contains("-routines") || (word.starts_with('-') && word.len() <= 4 && word.contains('R'));
    (line.contains("mysqldump") || line.contains("mariadb-dump")) && !line.split(' ').any(names_them)
}

/// Whether a script sends messages to the standard output. After `>FILE`, they go into that file.
fn mixes_in_messages(command: &[String]) -> bool {
    let line = command.join(" ").replace("&&", ";");
    let mut parts = line.split([';', '|', '\n']).filter_map(|part| part.split_once("2>&1"));
    parts.any(|(before, _)| !before.contains(['>', '(', '`']))
}

pub fn warn_about_dump(name: &str, command: &[String]) {
    warn_about_operator(name, command);
    scripts::warn_of_lost_exit_code("dump", name, command);
    if mixes_in_messages(command) && shell_operator(command).is_none() {
        print_stderr(&format!(
            "warning: the dump of {name} has `2>&1`, so a message may land in it and spoil it; remove that"
        ));
    }
    if omits_routines(command) {
        print_stderr(&format!(
            "warning: the dump of {name} lacks stored functions, procedures and events; add --routines and --events"
        ));
    }
    if hides_end_of_sqlite_dump(command) {
        print_stderr(&format!(
            "warning: the pipe in the dump of {name} may hide SQLite's report of damage, also with pipefail, so an unusable dump \
             may displace good ones; leave out the compression, which restic does itself"
        ));
    } else if has_unchecked_pipe(command) {
        print_stderr(&format!(
            "warning: the dump of {name} has a pipe, so one that breaks off may be saved; run it with `bash -o pipefail -c`, or \
             leave out the compression, which restic does itself"
        ));
    }
}

/// Says so if the method of a backup by hand has replaced the `earlier` one, or if its options have not become the stored ones, as next
/// to a schedule or with an older manager.
async fn warn_about_stored(
    client: &Client,
    name: &str,
    earlier: &BackupSettings,
    used: &BackupSettings,
) -> Result<(), Failure> {
    let stored = stored_settings(client, name).await?;
    stored_options::warn_of_other_method(name, earlier, used, &stored);
    if let (Some(regular), Some(own)) = (&stored.store, &used.store)
        && place_of(&regular.repository) != place_of(&own.repository)
    {
        print_stderr(&format!("warning: a restore finds this backup only with --store {}", own.repository));
    }
    if stored != *used && !stored.stack.is_empty() && stored.schedule.is_empty() {
        print_stderr(&format!(
            "warning: these options were only for this backup; the file of the stack {} has the stored ones",
            stored.stack
        ));
    } else if stored != *used && !stored.schedule.is_empty() {
        print_stderr(&format!(
            "warning: these options were only for this backup; add --schedule '{}' to store them for the schedule",
            stored.schedule
        ));
    } else if stored.load_command != used.load_command {
        print_stderr("warning: the load command was not stored; pass it to `goatctl volume restore` with --load");
    }
    Ok(())
}

async fn schedule(context: &CommandContext, name: &str, settings: BackupSettings) -> Result<(), Failure> {
    if !settings.schedule.is_empty() && context.client.list_volumes().await?.iter().all(|volume| volume.name != name) {
        print_stderr(&format!("warning: there is no volume {name} yet, so its backups will fail"));
    }
    if !settings.stack.is_empty() {
        print_stderr(&format!(
            "warning: the next `apply` of the stack {} restores the settings of its file",
            settings.stack
        ));
    }
    set(&context.client, name, Some(settings), false).await?;
    let row = stored(&context.client, name).await?;
    if row.as_ref().is_some_and(|row| row.awaits_restore) {
        print_stderr(&format!("warning: {}", empty_start_text(name)));
    }
    let next = row.and_then(|row| time_until(row.next_at_ms));
    let text = next.map(|next| format!("will be saved {next}; `goatctl volume backup {name}` tries the store now"));
    report(context, name, text.as_deref().unwrap_or("has no schedule"))
}

pub async fn list(
    context: &CommandContext,
    name: &str,
    node: Option<String>,
    flags: StoreFlags,
) -> Result<(), Failure> {
    let known = stored_settings(&context.client, name).await?;
    let listings = stores::read(&context.client, name, node, store_of(flags, known.store, name)?).await?;
    listings.note_failures();
    let backups = listings.backups();
    if backups.is_empty() && known.method.is_empty() {
        let hint = "the store has no backup with that name either; the volume of a stack is named STACK_KEY";
        named(context.client.list_volumes().await?, name, None).map_err(|failure| failure.with_hint(hint))?;
    }
    let at_ms = |it: &Backup| {
        it.time.parse::<jiff::Timestamp>().ok().and_then(|at| at.as_millisecond().try_into().ok()).unwrap_or(0)
    };
    let to_json = |it: &Backup| {
        json!({
            "id": it.id,
            "time": rfc3339(at_ms(it)),
            "method": it.method,
            "cluster_id": it.cluster_id,
            "life": non_empty(&it.life),
            "size_bytes": it.size_bytes,
            "small": it.is_small,
            "doubtful": it.is_doubtful,
            "other_command": it.has_other_command,
        })
    };
    let size = |it: &Backup| it.size_bytes.map_or("-".into(), format_bytes) + if it.is_small { " (small)" } else { "" };
    let row = |it: &Backup| {
        vec![
            format!("{:.8}", it.id),
            local_time(at_ms(it)),
            age(at_ms(it)),
            or_dash(&it.method) + if it.is_doubtful { " (doubtful)" } else { "" },
            or_dash(&it.cluster_id),
            size(it),
            life_text(&it.life) + if it.has_other_command { " (other command)" } else { "" },
        ]
    };
    transfer::print_backup_warnings(context, &[name]).await;
    context.out.list(&backups, to_json, &["ID", "TIME", "AGE", "METHOD", "CLUSTER", "SIZE", "LIFE"], row)
}

fn retention(settings: &BackupSettings) -> [(&'static str, u32); 4] {
    [
        ("last", settings.keep_last),
        ("daily", settings.keep_daily),
        ("weekly", settings.keep_weekly),
        ("monthly", settings.keep_monthly),
    ]
}

fn to_json(row: &VolumeBackups) -> serde_json::Value {
    let settings = row.settings.clone().unwrap_or_default();
    let store = settings.store.clone().unwrap_or_default();
    json!({
        "volume": row.volume,
        "store": store.repository,
        "password_secret": store.password_secret,
        "credentials_secret": non_empty(&store.credentials_secret),
        "method": settings.method,
        "dump": settings.dump_command,
        "load": settings.load_command,
        "schedule": non_empty(&settings.schedule),
        "time_zone": non_empty(&settings.time_zone),
        "keep": std::collections::BTreeMap::from(retention(&settings)),
        "stack": non_empty(&settings.stack),
        "last_at": rfc3339(row.last_at_ms),
        "last_backup": non_empty(&row.last_snapshot),
        "last_size_bytes": row.last_size_bytes,
        "next_at": rfc3339(row.next_at_ms),
        "late": row.is_late,
        "life": non_empty(&row.life),
        "awaits_restore": row.awaits_restore,
        "last_is_of_other_life": row.is_last_of_other_life,
        "last_is_small": row.earlier_bytes > 0,
        "last_output": non_empty(&row.last_output),
        "error": non_empty(&row.error),
    })
}

fn problem(row: &VolumeBackups) -> String {
    if row.awaits_restore {
        "the volume has other data than its backups; see `goatctl status`".into()
    } else if row.is_late {
        format!("late {}", row.error)
    } else if row.error.is_empty() && row.is_last_of_other_life {
        "the last backup is of the data that a restore has replaced".into()
    } else if row.error.is_empty() && row.earlier_bytes > 0 {
        format!("an earlier backup has {}", format_bytes(row.earlier_bytes))
    } else {
        row.error.clone()
    }
}

/// Prints the settings and last results of all volumes.
pub async fn overview(context: &CommandContext, node: Option<String>, store: StoreFlags) -> Result<(), Failure> {
    if [node, store.repository, store.password_secret, store.credentials_secret].iter().any(Option::is_some) {
        print_stderr("warning: without the name of a volume, no store is read, and the options are ignored");
    }
    let rows = context.client.list_backup_settings().await?.volumes;
    let row = |row: &VolumeBackups| {
        let settings = row.settings.clone().unwrap_or_default();
        let kept = retention(&settings)
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .map(|(period, count)| format!("{count} {period}"));
        vec![
            row.volume.clone(),
            settings.store.clone().unwrap_or_default().repository,
            settings.method.clone(),
            or_dash(&settings.schedule),
            kept.reduce(|all, next| format!("{all}, {next}")).unwrap_or_else(|| "all".into()),
            age(row.last_at_ms),
            if row.last_at_ms == 0 { "-".into() } else { format_bytes(row.last_size_bytes) },
            or_dash(&time_until(row.next_at_ms).unwrap_or_default()),
            life_text(&row.life),
            problem(row),
        ]
    };
    transfer::print_backup_warnings(context, &Vec::from_iter(rows.iter().map(|row| row.volume.as_str()))).await;
    let header = ["VOLUME", "STORE", "METHOD", "SCHEDULE", "KEEP", "LAST", "SIZE", "NEXT", "LIFE", "PROBLEM"];
    context.out.list(&rows, to_json, &header, row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_word_sets_a_variable() {
        for (line, variable) in
            [("PGPASSWORD=a/b pg_dump", Some("PGPASSWORD")), ("env A=b pg_dump", None), ("/opt/v=1/dump", None)]
        {
            assert_eq!(leading_variable(&shlex::split(line).expect("its quotes are closed")), variable, "{line}");
        }
    }

    #[test]
    fn an_operator_is_found_only_outside_of_a_script() {
        let has_operator = |line| shell_operator(&shlex::split(line).expect("its quotes are closed")).is_some();
        assert!(["a && b", "a |b", "a; b", "a >f", "sh -c a 2>&1"].into_iter().all(has_operator));
        assert!(!["sh -c 'a && b;'", "a --where=id>5", "a db?b&c"].into_iter().any(has_operator));
    }

    #[test]
    fn the_ways_out_of_a_refused_first_backup_name_their_options() {
        let refusal = goat_core::model::backup::empty_start_text("data");
        let has_hint = |text: &str, is_known| {
            with_needed_options(Failure::failed(text.to_owned()), is_known).to_string().contains("--store")
        };
        assert!(has_hint(&refusal, false));
        assert!(!has_hint(&refusal, true) && !has_hint("wrong password", false));
    }

    #[test]
    fn the_load_of_a_table_must_keep_its_keys_and_check_its_name() {
        let risks = |options: &str| risks_of_table_load(&[format!("pg_restore {options}")]);
        assert!(matches!(risks("-c -t a --strict-names")[..], [risk] if risk.starts_with("with --clean")));
        assert!(matches!(risks("-a --table=a")[..], [risk] if risk.starts_with("without --strict-names")));
        assert!(risks("--clean").is_empty() && risks("-a --strict-names -t a -f b && psql -c c").is_empty());
    }

    #[test]
    fn messages_must_not_land_in_a_dump() {
        let mixes = |line: &str| mixes_in_messages(&[line.to_owned()]);
        assert!(mixes("ping >/dev/null && pg_dump 2>&1 | gzip") && !mixes("ping >/dev/null 2>&1 && pg_dump"));
    }

    #[test]
    fn a_dump_of_mysql_must_name_its_routines() {
        let omits = |line: &str| omits_routines(&[line.to_owned()]);
        assert!(omits("mariadb-dump -p$MARIADB_ROOT_PASSWORD app"));
        assert!(!["mysqldump -RE app", "mysqldump --skip-routines app", "pg_dump app"].into_iter().any(omits));
    }

    #[test]
    fn pipefail_does_not_protect_a_dump_of_sqlite() {
        let hides = |script: &str| hides_end_of_sqlite_dump(&["sh", "-o", "pipefail", "-c", script].map(String::from));
        assert!(hides("sqlite3 /data/db .dump | gzip"));
        assert!(!hides("sqlite3 /data/db .dump || exit") && !hides("cat db.dump | gzip"));
    }

    #[test]
    fn a_load_is_doubtful_with_an_unchecked_pipe_or_without_a_client() {
        for (line, expected) in [
            ("sh -c 'gunzip | psql'", (true, false)),
            ("bash -o pipefail -c 'gunzip | psql'", (false, false)),
            ("sh -c 'cat >/data/new 2>&1 && mv /data/new /data/dump.rdb'", (false, true)),
            ("/bin/busybox dd of=/data/dump.rdb", (false, true)),
            ("sh -c 'cat >/tmp/dump && pg_restore /tmp/dump || exit'", (false, false)),
            ("", (false, false)),
        ] {
            let command = shlex::split(line).expect("its quotes are closed");
            assert_eq!((has_unchecked_pipe(&command), only_writes_files(&command)), expected, "{line}");
        }
    }
}
