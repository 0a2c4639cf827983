//! Tells the user what `volume backup` takes from the stored options, and what it changes in them without being asked.

use goat_proto::convert::DEFAULT_TIME_ZONE;
use goat_proto::v1::BackupSettings;

use crate::exit::print_stderr;

/// Returns a stored `--keep` option. The retention of one store must not delete the backups in another.
pub(super) fn count_in_store(period: &str, count: u32, is_same_store: bool) -> u32 {
    if !is_same_store && count > 0 {
        print_stderr(&format!("note: --keep-{period} {count} does not apply to another store, unless you repeat it"));
    }
    if is_same_store { count } else { 0 }
}

/// Names the method of a schedule that begins, unless the user has chosen one, and the time zone that ends with a schedule.
pub(super) fn describe_schedule(earlier: &BackupSettings, new: &BackupSettings, has_chosen_method: bool) {
    if earlier.schedule.is_empty() && !new.schedule.is_empty() && !has_chosen_method {
        print_stderr(&format!("note: the schedule takes the stored method, {}", method_flags(new)));
    }
    if new.schedule.is_empty() && !["", DEFAULT_TIME_ZONE].contains(&&*earlier.time_zone) {
        print_stderr(&format!(
            "note: the time zone ends with the schedule; give a later one --time-zone {} again",
            earlier.time_zone
        ));
    }
}

/// Warns if the method that a backup by hand has `used` has replaced the `earlier` one.
pub(super) fn warn_of_other_method(
    name: &str,
    earlier: &BackupSettings,
    used: &BackupSettings,
    stored: &BackupSettings,
) {
    let [before, own, now] = [earlier, used, stored].map(|it| (&it.method, &it.dump_command, &it.dump_service));
    if !earlier.method.is_empty() && before != own && now == own {
        print_stderr(&format!(
            "warning: {name} has no schedule, so this method is now the stored one, also for a later schedule; the earlier one was {}",
            method_flags(earlier)
        ));
    }
}

/// Returns the options that choose the method of these settings.
fn method_flags(settings: &BackupSettings) -> String {
    let quoted = |flag: &str, words: &[String]| {
        let line = shlex::try_join(words.iter().map(String::as_str)).unwrap_or_default();
        (!words.is_empty()).then(|| format!("--{flag} {}", shlex::try_quote(&line).unwrap_or_default()))
    };
    let service = Some(&settings.dump_service).filter(|name| !name.is_empty()).map(|name| format!("--service {name}"));
    let dump = quoted("dump", &settings.dump_command).unwrap_or_else(|| format!("--{}", settings.method));
    Vec::from_iter([Some(dump), service, quoted("load", &settings.load_command)].into_iter().flatten()).join(" ")
}
