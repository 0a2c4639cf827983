//! Conversions of transfers, and of the settings of backups.

use goat_core::model::Schedule;
use goat_core::model::backup::{BackupMethod, BackupSettings, BackupStore, Retention};
use goat_core::model::text::truncated;
use goat_core::model::transfer::{MAX_TRANSFER_TEXT_BYTES, TransferProgress};
use goat_core::volumes::transfers::TransferReport;

use super::fields::convert_fields;
use super::{DEFAULT_TIME_ZONE, Error, first_chars, non_empty, parse, parse_enum};
use crate::v1;

/// The values of [`v1::BackupSettings::method`].
pub const STOP_METHOD: &str = "stop";
pub const PAUSE_METHOD: &str = "pause";
pub const DUMP_METHOD: &str = "dump";
/// A part of the error of a restore that may have met damage in its store.
pub const UNREADABLE_BACKUP: &str = "cannot be read from the store";

convert_fields!(BackupStore = v1::BackupStore { same: repository, password_secret, credentials_secret; });

convert_fields! {
    TransferProgress = v1::TransferProgress { same: done_bytes, total_bytes, earlier_bytes, is_lost; }
    read(wire) {
        note: limited(wire.note),
        snapshot: limited(wire.snapshot),
        life: wire.life.parse().ok(),
        output: limited(wire.output),
        warning: limited(wire.warning),
    }
    write(core) {
        note: core.note,
        snapshot: core.snapshot,
        life: core.life.map(|life| life.to_string()).unwrap_or_default(),
        output: core.output,
        warning: core.warning,
    }
}

fn limited(text: String) -> String {
    truncated(text, MAX_TRANSFER_TEXT_BYTES)
}

impl TryFrom<v1::BackupSettings> for BackupSettings {
    type Error = Error;

    fn try_from(wire: v1::BackupSettings) -> Result<Self, Error> {
        let method = match wire.method.as_str() {
            STOP_METHOD => BackupMethod::Stop,
            PAUSE_METHOD => BackupMethod::Pause,
            DUMP_METHOD => BackupMethod::Dump { command: wire.dump_command, service: wire.dump_service },
            other => {
                let problem =
                    "choose stop, pause or dump, since a copy of files that are being written is not consistent";
                return Err(Error::new("method", format!("{:?} is not a method; {problem}", first_chars(other))));
            }
        };
        let time_zone = non_empty(wire.time_zone).unwrap_or_else(|| DEFAULT_TIME_ZONE.into());
        Ok(Self {
            store: wire.store.unwrap_or_default().into(),
            method,
            schedule: non_empty(wire.schedule).map(|cron| Schedule { cron, time_zone, ..Schedule::default() }),
            retention: Retention {
                last: wire.keep_last,
                daily: wire.keep_daily,
                weekly: wire.keep_weekly,
                monthly: wire.keep_monthly,
            },
            stack: wire.stack,
            load_command: wire.load_command,
        })
    }
}

impl From<BackupSettings> for v1::BackupSettings {
    fn from(BackupSettings { store, method, schedule, retention, stack, load_command }: BackupSettings) -> Self {
        let (method, dump_command, dump_service) = match method {
            BackupMethod::Stop => (STOP_METHOD, Vec::new(), String::new()),
            BackupMethod::Pause => (PAUSE_METHOD, Vec::new(), String::new()),
            BackupMethod::Dump { command, service } => (DUMP_METHOD, command, service),
        };
        let Schedule { cron, time_zone, .. } = schedule.unwrap_or_default();
        Self {
            store: Some(store.into()),
            method: method.into(),
            dump_command,
            dump_service,
            schedule: cron,
            time_zone,
            keep_last: retention.last,
            keep_daily: retention.daily,
            keep_weekly: retention.weekly,
            keep_monthly: retention.monthly,
            stack,
            load_command,
        }
    }
}

/// Truncates the texts.
impl TryFrom<v1::TransferReport> for TransferReport {
    type Error = Error;

    fn try_from(
        v1::TransferReport { id, phase, progress, is_complete, error }: v1::TransferReport,
    ) -> Result<Self, Error> {
        Ok(Self {
            id: parse("id", &id)?,
            phase: parse_enum("phase", &phase)?,
            progress: progress.unwrap_or_default().into(),
            result: non_empty(error).map(|error| Err(limited(error))).or(is_complete.then_some(Ok(()))),
        })
    }
}
