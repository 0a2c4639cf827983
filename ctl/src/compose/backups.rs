//! `x-goat.backup` of a volume.

use goat_core::model::backup::BackupSettings;
use goat_core::model::validate::transfers::validate_backup_settings;
use goat_core::model::volume::is_volume_name;
use goat_proto::convert::{DUMP_METHOD, PAUSE_METHOD, STOP_METHOD};
use goat_proto::v1;

use super::field::Field;
use crate::values;

/// Reads the `x-goat` of the volume with this name.
pub fn read(extension: &Field<'_>, name: &str, stack: &str) -> Option<v1::BackupSettings> {
    extension
        .options()
        .iter()
        .filter(|(key, _)| *key != "backup")
        .for_each(|(_, field)| field.error("expected backup"));
    let backup = extension.get("backup")?;
    let mut settings = v1::BackupSettings { stack: stack.into(), ..Default::default() };
    let mut store = v1::BackupStore::default();
    let mut methods = Vec::new();
    for (key, field) in backup.options() {
        let text = || field.text().unwrap_or_default();
        match key {
            "store" => store.repository = text(),
            "password_secret" => store.password_secret = text(),
            "credentials_secret" => store.credentials_secret = text(),
            STOP_METHOD | PAUSE_METHOD => methods.extend(field.boolean().unwrap_or_default().then_some(key)),
            DUMP_METHOD => {
                let words = || field.parsed(values::words).map(|words| words.0).unwrap_or_default();
                settings.dump_command = if field.is_list() { field.texts() } else { words() };
                methods.push(key);
            }
            "service" => settings.dump_service = super::service_name(stack, &text()),
            "schedule" => settings.schedule = text(),
            "time_zone" => settings.time_zone = text(),
            "keep_last" => settings.keep_last = field.number().unwrap_or_default(),
            "keep_daily" => settings.keep_daily = field.number().unwrap_or_default(),
            "keep_weekly" => settings.keep_weekly = field.number().unwrap_or_default(),
            "keep_monthly" => settings.keep_monthly = field.number().unwrap_or_default(),
            _ => field.unsupported(),
        }
    }
    let [method] = methods[..] else {
        return backup.reject("needs one of `stop: true`, `pause: true` and `dump: COMMAND`; files that are being written are not consistent");
    };
    let settings = v1::BackupSettings { method: method.into(), store: Some(store), ..settings };
    match BackupSettings::try_from(settings.clone()).as_ref().map(validate_backup_settings) {
        _ if backup.has_errors_inside() => {}
        _ if !is_volume_name(name) => {
            backup.error("needs a volume whose name has no placeholder; use `goatctl volume backup` for each")
        }
        Ok(Err(invalid)) => backup.error(format!("{}: {}", invalid.field, invalid.problem)),
        Ok(Ok(())) => return Some(settings),
        Err(error) => backup.error(error),
    }
    None
}
