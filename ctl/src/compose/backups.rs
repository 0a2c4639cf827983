//! `x-goat.backup` of a volume.

use std::collections::BTreeSet;

use goat_core::model::backup::BackupSettings;
use goat_core::model::validate::transfers::validate_backup_settings;
use goat_core::model::volume::is_volume_name;
use goat_proto::convert::{DUMP_METHOD, PAUSE_METHOD, STOP_METHOD};
use goat_proto::v1;

use super::field::Field;
use crate::values;

/// The `backup` of a volume in a file.
#[derive(Debug, Clone, PartialEq)]
pub enum DeclaredBackup {
    /// `backup: false`
    Off,
    On {
        settings: Box<v1::BackupSettings>,
        /// The keys that the file has. The other options keep their stored values.
        keys: BTreeSet<String>,
    },
}

/// Reads the `x-goat` of the volume with this name.
pub fn read(extension: &Field<'_>, name: &str, stack: &str) -> Option<DeclaredBackup> {
    extension
        .options()
        .iter()
        .filter(|(key, _)| *key != "backup")
        .for_each(|(_, field)| field.error("expected backup"));
    let backup = extension.get("backup")?;
    if !backup.is_mapping() {
        let is_off = backup.node.text().is_some_and(|text| text.eq_ignore_ascii_case("false"));
        return if is_off { Some(DeclaredBackup::Off) } else { backup.reject("expected a mapping, or false") };
    }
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
                settings.dump_command = command(&field);
                methods.push(key);
            }
            "load" => settings.load_command = command(&field),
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
    if let Some(service) = backup.get("service").filter(|_| method != DUMP_METHOD) {
        service.warn("has no effect without `dump`");
    }
    let keys = backup.options().into_iter().map(|(key, _)| key.to_owned()).collect();
    let settings = v1::BackupSettings { method: method.into(), store: Some(store), ..settings };
    match BackupSettings::try_from(settings.clone()).as_ref().map(validate_backup_settings) {
        _ if backup.has_errors_inside() => {}
        _ if !is_volume_name(name) => {
            backup.error("needs a volume whose name has no placeholder; use `goatctl volume backup` for each")
        }
        Ok(Err(invalid)) => backup.error(format!("{}: {}", invalid.field, invalid.problem)),
        Ok(Ok(())) => return Some(DeclaredBackup::On { settings: Box::new(settings), keys }),
        Err(error) => backup.error(error),
    }
    None
}

fn command(field: &Field<'_>) -> Vec<String> {
    match field.is_list() {
        true => field.texts(),
        false => field.parsed(values::words).map(|words| words.0).unwrap_or_default(),
    }
}

/// The declaration of a volume is read only if a service mounts it. `read` has the keys of those with `x-goat.backup`.
pub fn warn_about_unread(root: &Field<'_>, read: &BTreeSet<String>) {
    // If a volume has settings, this place may hold their anchor.
    if let Some(misplaced) = root.get("x-goat").and_then(|it| it.get("backup")).filter(|_| read.is_empty()) {
        misplaced.warn("has no effect here; put it under the name of a volume");
    }
    for (key, volume) in root.get("volumes").iter().flat_map(Field::entries) {
        if key == "x-goat" {
            volume.warn("has no effect here; indent it below the name of a volume");
        }
        let Some(backup) = volume.get("x-goat").and_then(|extension| extension.get("backup")) else { continue };
        if !read.contains(key) {
            backup.warn("has no effect, since no enabled service mounts the volume; stored settings stay as they are");
        }
    }
}
