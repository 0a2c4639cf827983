//! Translates spec fields in the managers' error messages to the command-line options that set them.

use goat_core::model::container::ContainerOption;

use crate::exit::{Exit, Failure};

/// Fields outside of the table of container options, and their options. If one field is a prefix of another, the longer one comes first.
const OPTIONS: &[(&str, &str)] = &[
    ("limits.memory_bytes", "--limit-memory"),
    ("limits.cpu_millis", "--limit-cpu"),
    ("limits", "--limit-cpu, --limit-memory"),
    ("reservations", "--cpu, --memory, --disk"),
    ("health.interval_ms", "--health-interval"),
    ("health.timeout_ms", "--health-timeout"),
    ("health.start_period_ms", "--health-start-period"),
    ("health.retries", "--health-retries"),
    ("health.http.port", "--health-http"),
    ("health.http.path", "--health-http"),
    ("health.tcp.port", "--health-tcp"),
    ("health.command", "--health-cmd"),
    ("restart.max_attempts", "--restart"),
    ("restart.max_delay_ms", "--restart-delay"),
    ("restart.delay_ms", "--restart-delay"),
    ("stop_grace_ms", "--stop-grace"),
    ("init", "--init"),
    ("pids_limit", "--pids-limit"),
    ("files", "--secret, --config"),
    ("template", "--env, --hostname, --mount"),
    ("update.parallelism", "--update-parallelism"),
    ("update.delay_ms", "--update-delay"),
    ("update.monitor_ms", "--update-monitor"),
    ("update.max_failure_ratio", "--update-max-failure-ratio"),
    ("update.order", "--update-order"),
    ("update.progress_deadline_ms", "--update-progress-deadline"),
    ("rollback.progress_deadline_ms", "--rollback-progress-deadline"),
    ("update.canary", "--canary"),
    ("rollback.parallelism", "--rollback-parallelism"),
    ("rollback.delay_ms", "--rollback-delay"),
    ("rollback.monitor_ms", "--rollback-monitor"),
    ("rollback.max_failure_ratio", "--rollback-max-failure-ratio"),
    ("rollback.failure_action", "--rollback-failure-action"),
    ("rollback.order", "--rollback-order"),
    ("restart.condition", "--restart"),
    ("schedule", "--schedule"),
    ("time_zone", "--time-zone"),
    ("start_deadline", "--start-deadline"),
    ("time_limit", "--time-limit"),
    ("overlap", "--overlap"),
    ("job", "--max-concurrent, --schedule"),
    ("max_per_node", "--max-per-node"),
    ("spread_over", "--placement-pref"),
    ("pull", "--pull"),
    ("mode", "--mode"),
    ("message", "--message"),
    ("constraints", "--constraint"),
    ("mounts", "--mount"),
    ("ports", "--publish"),
    ("routes", "--route"),
    ("endpoint_mode", "--endpoint-mode"),
    ("env", "--env"),
    ("name", "--name"),
    ("replicas", "--replicas"),
    ("command", "--command"),
];

/// Returns all fields with their options.
fn options() -> impl Iterator<Item = (&'static str, String)> {
    let declared = ContainerOption::with_flags().map(|option| (option.field, format!("--{}", option.flag.name)));
    OPTIONS.iter().map(|(field, flag)| (*field, (*flag).to_owned())).chain(declared)
}

/// Returns the option that sets a field.
pub fn option_of(field: &str) -> Option<String> {
    options().find(|(known, _)| *known == field).map(|(_, flag)| flag)
}

/// Replaces field names with options in a failure to create or update a service.
pub fn with_option_names(mut failure: Failure) -> Failure {
    if failure.exit == Exit::Usage {
        failure.message = replace_field_name(&failure.message);
    }
    failure
}

/// The error message with the option that the user has typed instead of the field name.
fn replace_field_name(refusal: &str) -> String {
    let Some((field, problem)) = refusal.split_once(": ") else { return refusal.to_owned() };
    let Some(flag) = option_of(field) else { return refusal.to_owned() };
    // The message may refer to a second field.
    let mut problem = problem.to_owned();
    for (other, flag) in options().filter(|(other, _)| other.contains(['.', '_'])) {
        problem = problem.replace(other, &flag);
    }
    format!("{flag}: {problem}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_option_instead_of_the_field() {
        assert_eq!(
            replace_field_name(
                "limits.memory_bytes: 1048576 is below 6291456, the least that a container can start with"
            ),
            "--limit-memory: 1048576 is below 6291456, the least that a container can start with"
        );
        assert_eq!(
            replace_field_name("health.timeout_ms: 20000 ms must be above 0 and at most health.interval_ms (10000 ms)"),
            "--health-timeout: 20000 ms must be above 0 and at most --health-interval (10000 ms)"
        );
        assert_eq!(replace_field_name("name: \"X\" is not a name"), "--name: \"X\" is not a name");
    }

    #[test]
    fn other_errors_are_unchanged() {
        for refusal in ["image: \"X\" is not an image reference", "more than one service: give more", "no colon"] {
            assert_eq!(replace_field_name(refusal), refusal);
        }
    }
}
