//! `deploy` of a service.

use std::collections::HashMap;

use goat_core::model::{FailureAction, Overlap, UpdateOrder};
use goat_proto::convert::ModeName;
use goat_proto::v1;
use goat_system::size::parse_bytes;

use super::field::Field;
use crate::spec::is_global_mode;
use crate::values::{constraint, cpu_millis, enum_value, permille, placement_pref};

/// Applies `deploy` to a spec. Returns whether it sets the number of replicas.
pub fn read(deploy: &Field<'_>, spec: &mut v1::ServiceSpec) -> bool {
    let mut has_replicas = false;
    for (key, field) in deploy.options() {
        match key {
            "mode" => {
                spec.mode = field.parsed(enum_value::<ModeName>).unwrap_or_default();
                if is_global_mode(&spec.mode) && !has_replicas {
                    spec.replicas = 0;
                }
            }
            "replicas" => {
                if let Some(replicas) = field.number() {
                    (spec.replicas, has_replicas) = (replicas, true);
                }
            }
            "labels" => spec.labels.extend(field.labels()),
            "resources" => read_resources(&field, spec),
            "restart_policy" => read_restart_policy(&field, spec.restart.get_or_insert_default()),
            "placement" => read_placement(&field, spec),
            "update_config" => read_update_policy(&field, spec.update.get_or_insert_default()),
            "rollback_config" => read_update_policy(&field, spec.rollback.get_or_insert_default()),
            "endpoint_mode" => spec.endpoint_mode = field.text().unwrap_or_default(),
            _ => field.error("is not a key of deploy"),
        }
    }
    has_replicas
}

fn read_resources(resources: &Field<'_>, spec: &mut v1::ServiceSpec) {
    for (kind, amounts) in resources.options() {
        let is_limit = match kind {
            "limits" => true,
            "reservations" => false,
            _ => {
                amounts.error("expected limits or reservations");
                continue;
            }
        };
        let target = if is_limit { &mut spec.limits } else { &mut spec.reservations };
        let target = target.get_or_insert_default();
        for (key, field) in amounts.options() {
            match key {
                "cpus" => target.cpu_millis = field.parsed(cpu_millis).unwrap_or_default(),
                "memory" => target.memory_bytes = field.parsed(parse_bytes).unwrap_or_default(),
                "generic_resources" if !is_limit => {
                    spec.generic_resources.extend(field.items().iter().filter_map(generic_resource))
                }
                "pids" if is_limit => spec.pids_limit = limit(&field),
                "devices" if !is_limit => {
                    field.items().iter().for_each(|request| add_gpus(request, &mut spec.generic_resources));
                    spec.container.get_or_insert_default().nvidia_gpus = spec.generic_resources.contains_key("gpu");
                }
                _ => field.unsupported(),
            }
        }
    }
}

/// Reads a limit, where -1 and 0 mean that there is none.
pub fn limit(field: &Field<'_>) -> Option<u32> {
    if field.node.text() == Some("-1") { Some(0) } else { field.number() }
}

/// Reserves the GPUs of a request for devices.
pub fn add_gpus(request: &Field<'_>, resources: &mut HashMap<String, u32>) {
    if request.get("driver").is_some_and(|driver| driver.node.text() != Some("nvidia")) {
        return request.error("only the driver nvidia is supported; list other devices under `devices` of the service");
    }
    let count = request.get("count").filter(|count| count.node.text() != Some("all")).and_then(|count| limit(&count));
    let count = count.filter(|count| *count > 0).unwrap_or_else(|| {
        let count = request.get("device_ids").map_or(1, |ids| ids.items().len() as u32);
        request.warn(format!(
            "reserves {count} of the GPUs that a node declares with its label resources.gpu; set `count`"
        ));
        count
    });
    *resources.entry("gpu".into()).or_default() += count;
}

fn generic_resource(item: &Field<'_>) -> Option<(String, u32)> {
    let entries: Vec<_> = item
        .options()
        .iter()
        .filter(|(key, _)| *key == "discrete_resource_spec")
        .flat_map(|(_, spec)| spec.options())
        .collect();
    match &entries[..] {
        [("kind", kind), ("value", count)] | [("value", count), ("kind", kind)] => kind.text().zip(count.number()),
        _ => item.reject("expected discrete_resource_spec with kind and value"),
    }
}

fn read_restart_policy(policy: &Field<'_>, restart: &mut v1::RestartPolicy) {
    for (key, field) in policy.options() {
        match key {
            "condition" => match field.text().as_deref() {
                Some("none") => restart.condition = "no".into(),
                Some("on-failure") => restart.condition = "on-failure".into(),
                Some("any") => restart.condition = "always".into(),
                Some(_) => field.error("expected none, on-failure or any"),
                None => {}
            },
            "delay" => restart.delay_ms = field.milliseconds(),
            "max_attempts" => restart.max_attempts = field.number(),
            "window" => restart.stable_after_ms = field.milliseconds(),
            _ => field.error("is not a key of a restart policy"),
        }
    }
    if restart.condition.is_empty() && restart.max_attempts.is_some() {
        restart.condition = "on-failure".into();
    }
}

fn read_placement(placement: &Field<'_>, spec: &mut v1::ServiceSpec) {
    for (key, field) in placement.options() {
        match key {
            "constraints" => {
                let items = field.items().into_iter().filter(|item| !is_always_met(item));
                spec.constraints = items.filter_map(|item| item.parsed(constraint)).collect();
            }
            "max_replicas_per_node" => spec.max_per_node = field.number().unwrap_or_default(),
            "preferences" => {
                let preferences = field.items().into_iter().flat_map(|item| item.options());
                let label =
                    |(key, label): (&str, Field<'_>)| label.parsed(|text| placement_pref(&format!("{key}={text}")));
                spec.spread_over = preferences.filter_map(label).collect();
            }
            _ => field.error("is not a key of placement"),
        }
    }
}

/// Whether every node meets the constraint: all of them run Linux.
fn is_always_met(constraint: &Field<'_>) -> bool {
    constraint.text().unwrap_or_default().replace(' ', "") == "node.platform.os==linux"
}

fn read_update_policy(config: &Field<'_>, policy: &mut v1::UpdatePolicy) {
    for (key, field) in config.options() {
        match key {
            "parallelism" => policy.parallelism = field.number(),
            "delay" => policy.delay_ms = field.milliseconds().unwrap_or_default(),
            "monitor" => policy.monitor_ms = field.milliseconds(),
            "x-progress_deadline" => policy.progress_deadline_ms = field.milliseconds(),
            "max_failure_ratio" => policy.max_failure_permille = field.parsed(permille).unwrap_or_default(),
            "failure_action" => policy.failure_action = field.parsed(enum_value::<FailureAction>).unwrap_or_default(),
            "order" => policy.order = field.parsed(enum_value::<UpdateOrder>).unwrap_or_default(),
            _ => field.error("is not a key of an update configuration"),
        }
    }
}

/// Reads the settings of a job, whose mode is given in `deploy`.
pub fn read_job(settings: &Field<'_>, job: &mut v1::Job) {
    for (key, field) in settings.options() {
        match key {
            "max_concurrent" => job.max_concurrent = field.number().unwrap_or_default(),
            "schedule" => job.schedule.get_or_insert_default().cron = field.text().unwrap_or_default(),
            "time_zone" => job.schedule.get_or_insert_default().time_zone = field.text().unwrap_or_default(),
            "overlap" => {
                job.schedule.get_or_insert_default().overlap = field.parsed(enum_value::<Overlap>).unwrap_or_default()
            }
            "start_deadline" => job.schedule.get_or_insert_default().start_deadline_ms = field.milliseconds(),
            "time_limit" => job.time_limit_ms = field.milliseconds().unwrap_or_default(),
            _ => field.error("expected max_concurrent, time_limit, schedule, time_zone, overlap or start_deadline"),
        }
    }
}
