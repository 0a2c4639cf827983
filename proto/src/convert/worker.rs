//! Messages from workers: their inventory and the states of their tasks.

use goat_core::model::{Driver, ImageInfo, Inventory, TaskState};
use goat_core::state::command::{MAX_REPORT_ERROR_BYTES, TaskReport};

use super::fields::convert_fields;
use super::wire_enum::WireEnum;
use super::{non_empty, parse, parse_enum};
use crate::v1;

convert_fields!(ImageInfo = v1::ImageInfo { same: reference, size_bytes, volumes; });

convert_fields! {
    Inventory = v1::Inventory {
        same: disk_free_bytes, agent_version, agent_address, max_tasks;
        collections: images, conditions;
    }
    read(wire) {
        total: wire.total.unwrap_or_default().into(),
        // Drivers that this version does not know are ignored. No valid spec can request them, and refusing the inventory
        // would exclude all newer workers during an upgrade.
        drivers: wire.drivers.iter().filter_map(|text| parse_enum::<Driver>("drivers", text).ok()).collect(),
    }
    write(core) {
        total: Some(core.total.into()),
        drivers: core.drivers.iter().map(|driver| driver.wire_name().into()).collect(),
    }
}

convert_fields! {
    TaskReport = v1::TaskReport { same: exit_code, at_ms; }
    try_read(wire) {
        task: parse("task_id", &wire.task_id)?,
        state: parse_enum::<TaskState>("state", &wire.state)?,
        reason: non_empty(wire.reason),
        error: non_empty(truncate(wire.error, MAX_REPORT_ERROR_BYTES)),
        container_id: non_empty(wire.container_id),
    }
    write(core) {
        task_id: core.task.to_string(),
        state: core.state.wire_name().into(),
        reason: core.reason.unwrap_or_default(),
        error: core.error.unwrap_or_default(),
        container_id: core.container_id.unwrap_or_default(),
        confirmed_version: 0,
    }
}

/// Truncates a text to at most `most` bytes, for example a long error message of a runtime.
pub fn truncate(mut text: String, most: usize) -> String {
    const MARK: &str = "...";
    if text.len() > most {
        text.truncate(text.floor_char_boundary(most - MARK.len()));
        text.push_str(MARK);
    }
    text
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Resources, TaskId};

    use super::*;

    fn inventory() -> Inventory {
        Inventory {
            total: Resources { cpu_millis: 2_000, memory_bytes: 1 << 34, disk_bytes: 1 << 36 },
            drivers: [Driver::Docker, Driver::Process].into(),
            images: vec![ImageInfo { reference: "echo:1".into(), size_bytes: 5, volumes: Vec::new() }],
            disk_free_bytes: 64 << 20,
            agent_version: "0.1.0".into(),
            conditions: ["disk-pressure".into()].into(),
            agent_address: "10.0.0.7:7701".into(),
            max_tasks: 250,
        }
    }

    #[test]
    fn an_inventory_is_unchanged_after_a_round_trip() {
        assert_eq!(Inventory::from(v1::Inventory::from(&inventory())), inventory());
        assert_eq!(Inventory::from(v1::Inventory::default()), Inventory::default());
    }

    #[test]
    fn unknown_drivers_of_newer_workers_are_ignored() {
        let mut wire = v1::Inventory::from(&inventory());
        wire.drivers.push("wasm".into());
        assert_eq!(Inventory::from(wire), inventory());
    }

    #[test]
    fn a_report_is_unchanged_after_a_round_trip() {
        let full = TaskReport {
            task: TaskId::from_bits(7),
            state: TaskState::Failed,
            exit_code: Some(0),
            reason: Some("exit".into()),
            error: Some("gone".into()),
            container_id: Some("c".into()),
            at_ms: 9,
        };
        let bare = TaskReport { exit_code: None, reason: None, error: None, container_id: None, ..full.clone() };
        for report in [full, bare] {
            assert_eq!(TaskReport::try_from(v1::TaskReport::from(&report)), Ok(report));
        }
    }

    #[test]
    fn a_long_error_message_is_truncated() {
        let wire = |error: String| v1::TaskReport {
            task_id: TaskId::from_bits(7).to_string(),
            state: "failed".into(),
            error,
            ..Default::default()
        };
        let error = |text: String| {
            TaskReport::try_from(wire(text)).expect("the report is valid").error.expect("the report has an error")
        };
        let longest = "x".repeat(MAX_REPORT_ERROR_BYTES);
        assert_eq!(error(longest.clone()), longest);
        let cut = error("ä".repeat(MAX_REPORT_ERROR_BYTES));
        assert!(cut.len() <= MAX_REPORT_ERROR_BYTES && cut.ends_with("ä..."), "{} bytes", cut.len());
    }

    #[test]
    fn an_invalid_report_is_refused_with_the_field() {
        let wire = v1::TaskReport { task_id: TaskId::from_bits(7).to_string(), ..Default::default() };
        let refusal = |wire: v1::TaskReport| TaskReport::try_from(wire).expect_err("the input is invalid").field;
        assert_eq!(refusal(wire), "state");
        assert_eq!(refusal(v1::TaskReport { state: "running".into(), ..Default::default() }), "task_id");
    }
}
