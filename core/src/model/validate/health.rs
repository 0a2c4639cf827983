//! Validation of health checks.

use super::{Invalid, ensure, ensure_within_a_day};
use crate::model::{HealthCheck, HealthProbe, ProbeRequest};

pub(super) fn validate(health: Option<&HealthCheck>) -> Result<(), Invalid> {
    let Some(health) = health else { return Ok(()) };
    let HealthCheck { interval_ms, timeout_ms, start_period_ms, .. } = *health;
    ensure(interval_ms > 0, "health.interval_ms", || "must be above 0".into())?;
    ensure_within_a_day("health.interval_ms", interval_ms)?;
    ensure(timeout_ms > 0, "health.timeout_ms", || "0 ms must be above 0".into())?;
    ensure_within_a_day("health.timeout_ms", timeout_ms)?;
    ensure_within_a_day("health.start_period_ms", start_period_ms)?;
    ensure(health.retries > 0, "health.retries", || "must be at least 1".into())?;
    ensure(health.start_interval_ms != Some(0), "health.start_interval_ms", || "must be above 0".into())?;
    validate_request(health)?;
    match &health.probe {
        HealthProbe::Image => Ok(()),
        HealthProbe::Grpc { port, .. } => ensure(*port > 0, "health.grpc.port", || "port 0 cannot be probed".into()),
        HealthProbe::Http { port, path } => {
            ensure(*port > 0, "health.http.port", || "port 0 cannot be probed".into())?;
            // The path is copied into the request unchanged.
            ensure(path.starts_with('/') && path.chars().all(|c| c.is_ascii_graphic()), "health.http.path", || {
                format!("{path:?} must start with /; write blanks and non-ASCII characters as %XX")
            })
        }
        HealthProbe::Tcp { port } => ensure(*port > 0, "health.tcp.port", || "port 0 cannot be probed".into()),
        HealthProbe::Command { argv } => {
            let has_program = argv.first().is_some_and(|program| !program.is_empty());
            ensure(has_program, "health.command", || "needs a program to run".into())?;
            ensure(!argv.iter().any(|word| word.contains('\0')), "health.command", || "contains a NUL byte".into())
        }
    }
}

fn validate_request(HealthCheck { probe, request, .. }: &HealthCheck) -> Result<(), Invalid> {
    let is_request = matches!(probe, HealthProbe::Http { .. } | HealthProbe::Grpc { .. });
    ensure(is_request || *request == ProbeRequest::default(), "health", || {
        "only HTTP and gRPC checks have TLS, a method and headers; remove them".into()
    })?;
    let is_token = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    ensure(is_token(&request.method), "health.method", || format!("{:?} is not a method, as in HEAD", request.method))?;
    request.headers.iter().try_for_each(|(name, value)| {
        ensure(!name.is_empty() && is_token(name) && !value.contains(char::is_control), "health.headers", || {
            format!("{name:?} is not a valid header: use letters, digits and - in its name, and one line as its value")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut HealthCheck)) -> String {
        let probe = HealthProbe::Http { port: 80, path: "/healthz?full=1".into() };
        let mut health = HealthCheck {
            probe,
            interval_ms: 1_000,
            timeout_ms: 1_000,
            start_period_ms: 5_000,
            retries: 1,
            request: Default::default(),
            start_interval_ms: None,
        };
        assert_eq!(validate(Some(&health)), Ok(()));
        change(&mut health);
        validate(Some(&health)).expect_err("it is wrong").to_string()
    }

    #[test]
    fn inconsistent_times_are_refused_with_their_field() {
        assert_eq!(refused(|health| health.interval_ms = 0), "health.interval_ms: must be above 0");
        let text = "health.timeout_ms: 86400001 ms is over the limit of one day";
        assert_eq!(refused(|health| health.timeout_ms = 86_400_001), text);
        assert!(refused(|health| health.timeout_ms = 0).starts_with("health.timeout_ms: 0 ms"));
        assert_eq!(refused(|health| health.retries = 0), "health.retries: must be at least 1");
        let text = "health.start_period_ms: 86400001 ms is over the limit of one day";
        assert_eq!(refused(|health| health.start_period_ms = 86_400_001), text);
    }

    #[test]
    fn invalid_probes_are_refused_with_their_field() {
        let probe = |probe| refused(|health| health.probe = probe);
        for path in ["", "healthz", "/a b", "/é", "/a\r\nX: y"] {
            let text = probe(HealthProbe::Http { port: 80, path: path.into() });
            assert!(text.starts_with("health.http.path: "), "{path:?}: {text}");
        }
        assert!(probe(HealthProbe::Http { port: 0, path: "/".into() }).starts_with("health.http.port: "));
        assert!(probe(HealthProbe::Tcp { port: 0 }).starts_with("health.tcp.port: "));
        for argv in [vec![], vec![""], vec!["a", "b\0"]] {
            let argv = argv.into_iter().map(Into::into).collect();
            assert!(probe(HealthProbe::Command { argv }).starts_with("health.command: "));
        }
    }
}
