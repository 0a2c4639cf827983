//! Validation of specs submitted by clients: the rules for all specs, and rules that were added later.

use std::collections::BTreeSet;

use super::{Invalid, container, ensure, mounts, validate};
use crate::model::file::is_file_name;
use crate::model::node::MAX_UNITS;
use crate::model::{Driver, HealthProbe, ServiceSpec, UpdateOrder, validate, volume};

/// The kernel refuses a quota below 1 ms in Docker's period of 100 ms.
const MIN_CPU_LIMIT_MILLIS: u64 = 10;

/// Validates a spec submitted by a client. This includes [`validate`] and the rules that were added later. `apply` does
/// not check the later rules, so that managers of all versions apply a command alike; specs in the state may violate
/// them.
///
/// # Errors
/// [`Invalid`] for the first invalid field.
pub fn validate_submitted(spec: &ServiceSpec) -> Result<(), Invalid> {
    let spec = &mut spec.clone();
    spec.choose_ports(&mut BTreeSet::new());
    validate(spec)?;
    validate_combinations(spec)?;
    mounts::validate_sources(spec)?;
    validate::validate_schedule(spec)?;
    container::validate(spec)?;
    let limits = spec.limits;
    ensure(limits.cpu_millis == 0 || limits.cpu_millis >= MIN_CPU_LIMIT_MILLIS, "limits.cpu_millis", || {
        format!(
            "{} is below {MIN_CPU_LIMIT_MILLIS} (0.01 CPUs), the least that a container can start with",
            limits.cpu_millis
        )
    })
}

fn validate_combinations(spec: &ServiceSpec) -> Result<(), Invalid> {
    let starts_first = [spec.update, spec.rollback].iter().any(|policy| policy.order == UpdateOrder::StartFirst);
    ensure(!starts_first || !volume::has_slot_volumes(spec), "update.order", || {
        "start-first uses other slots, whose volumes would be empty; use stop-first".into()
    })?;
    ensure(spec.driver == Driver::Docker || spec.ports.iter().all(|port| port.host_ip.is_none()), "ports", || {
        "a process binds its ports itself; remove the address".into()
    })?;
    let uses_image = spec.health.as_ref().is_some_and(|health| health.probe == HealthProbe::Image);
    ensure(spec.driver == Driver::Docker || !uses_image, "health", || {
        "a process has no image with a health check; add a probe".into()
    })?;
    for (kind, count) in &spec.generic_resources {
        ensure(is_file_name(kind) && (1..=MAX_UNITS).contains(count), "generic_resources", || {
            format!("{kind}={count} is not a name with a number from 1 to {MAX_UNITS}, as in gpu=1")
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid() -> ServiceSpec {
        ServiceSpec { name: "web".into(), image: "alpine:3.20".into(), ..ServiceSpec::default() }
    }

    fn process(spec: &mut ServiceSpec) {
        (spec.driver, spec.image, spec.command) = (Driver::Process, String::new(), vec!["/bin/sleep".into()]);
    }

    #[test]
    fn limits_that_cannot_be_enforced_are_refused_when_submitted() {
        let submitted = |change: fn(&mut ServiceSpec)| {
            let mut spec = valid();
            change(&mut spec);
            assert_eq!(validate(&spec), Ok(()), "what is in the log already is applied as ever");
            validate_submitted(&spec).map_err(|invalid| invalid.to_string())
        };
        assert_eq!(submitted(|spec| spec.limits.cpu_millis = 10), Ok(()));
        assert_eq!(
            submitted(|spec| spec.limits.cpu_millis = 9).expect_err("refused"),
            "limits.cpu_millis: 9 is below 10 (0.01 CPUs), the least that a container can start with"
        );

        assert_eq!(submitted(process), Ok(()));
    }
}
