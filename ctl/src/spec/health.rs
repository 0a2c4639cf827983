//! The health check options. Only their syntax is checked here; the managers validate the resulting health check.

use std::time::Duration;

use clap::Args;
use goat_proto::v1;
use goat_proto::v1::health_check::Probe;

use crate::exit::Failure;
use crate::values::{self, duration_ms};

const PROBES: [&str; 4] = ["health_http", "health_tcp", "health_cmd", "health_grpc"];

#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Health check options")]
pub struct HealthFlags {
    /// Healthy if a GET request to this port of the task returns a status from 200 to 399
    #[arg(long, value_name = "PORT[/PATH]", value_parser = http, conflicts_with_all = &PROBES[1..])]
    pub health_http: Option<v1::HttpProbe>,
    /// Healthy if this port of the task accepts connections
    #[arg(long, value_name = "PORT", value_parser = tcp, conflicts_with_all = &PROBES[2..])]
    pub health_tcp: Option<v1::TcpProbe>,
    /// Healthy if this command exits with code 0; runs in the task's environment, in a shell if it uses $ or operators
    #[arg(long, value_name = "COMMAND", value_parser = command, allow_hyphen_values = true)]
    pub health_cmd: Option<v1::CommandProbe>,
    /// Healthy if gRPC's standard health service on this port of the task reports SERVING
    #[arg(long, value_name = "PORT[/SERVICE]", value_parser = grpc, conflicts_with = "health_cmd")]
    pub health_grpc: Option<v1::GrpcProbe>,
    /// Use TLS 1.3 for an HTTP or gRPC check; the certificate is not verified
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub health_tls: Option<bool>,
    /// Method of an HTTP check [default: GET]
    #[arg(long, value_name = "METHOD")]
    pub health_method: Option<String>,
    /// Header of an HTTP or gRPC check, as in Host=shop.example; an empty value removes it; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::key_value)]
    pub health_header: Vec<(String, String)>,
    /// Time between two probes until the first success [default: 50ms, doubled up to 5s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub health_start_interval: Option<Duration>,
    /// Time between two probes [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub health_interval: Option<Duration>,
    /// Maximum duration of a probe [default: 5s, or the interval if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub health_timeout: Option<Duration>,
    /// Time after the start during which failures are ignored, until the first success [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub health_start_period: Option<Duration>,
    /// Consecutive failures after which the task is stopped and counts as failed [default: 3]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub health_retries: Option<u32>,
    /// Remove the health check, and ignore that of the image; --no-health=false uses that of the image again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(alias = "no-healthcheck", conflicts_with_all = PROBES)]
    pub no_health: Option<bool>,
}

impl HealthFlags {
    /// Applies the given options to a health check; others keep their value.
    pub fn apply(self, health: &mut Option<v1::HealthCheck>) -> Result<(), Failure> {
        let has_options = self != Self { no_health: self.no_health, ..Self::default() };
        if self.no_health == Some(true) && has_options {
            return Err(Failure::usage("--no-health leaves no health check that other options could change"));
        }
        health.take_if(|_| self.no_health.is_some());
        if !has_options {
            return Ok(());
        }
        let health = health.get_or_insert_default();
        if self.health_tcp.is_some() || self.health_cmd.is_some() {
            (health.tls, health.method, health.headers) = Default::default();
        }
        let request = self.health_http.map(Probe::Http).or(self.health_grpc.map(Probe::Grpc));
        let probe = request.or(self.health_tcp.map(Probe::Tcp)).or(self.health_cmd.map(Probe::Command));
        health.probe = probe.or(health.probe.take()).or(Some(Probe::Image(v1::ImageProbe {})));
        super::set(&mut health.tls, self.health_tls);
        super::set(&mut health.method, self.health_method);
        health.headers.extend(self.health_header);
        health.headers.retain(|_, value| !value.is_empty());
        health.start_interval_ms = self.health_start_interval.map(duration_ms).or(health.start_interval_ms);
        let [interval, timeout, start_period] =
            [self.health_interval, self.health_timeout, self.health_start_period].map(|time| time.map(duration_ms));
        if let Some(interval) = interval.filter(|_| timeout.is_none()) {
            // Lower the previous timeout instead of failing, since it was probably the default.
            health.timeout_ms = health.timeout_ms.map(|most| most.min(interval));
        }
        health.interval_ms = interval.or(health.interval_ms);
        health.timeout_ms = timeout.or(health.timeout_ms);
        health.start_period_ms = start_period.or(health.start_period_ms);
        health.retries = self.health_retries.or(health.retries);
        Ok(())
    }
}

fn port(text: &str) -> Option<u32> {
    text.parse::<u16>().ok().filter(|port| *port > 0).map(u32::from)
}

fn http(text: &str) -> Result<v1::HttpProbe, String> {
    let (before, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    let wrong = || "expected PORT[/PATH] with a port from 1 to 65535, as in 8080/healthz".to_owned();
    Ok(v1::HttpProbe { port: port(before).ok_or_else(wrong)?, path: path.to_owned() })
}

fn grpc(text: &str) -> Result<v1::GrpcProbe, String> {
    let (port, service) = text.split_once('/').unwrap_or((text, ""));
    Ok(v1::GrpcProbe { port: tcp(port)?.port, service: service.into() })
}

fn tcp(text: &str) -> Result<v1::TcpProbe, String> {
    let wrong = || "expected a port from 1 to 65535, as in 8080".to_owned();
    Ok(v1::TcpProbe { port: port(text).ok_or_else(wrong)? })
}

/// Splits a command into its arguments. Uses a shell only if the command needs one, since not every image has one.
fn command(text: &str) -> Result<v1::CommandProbe, String> {
    let argv = values::words(text)
        .ok()
        .map(|words| words.0)
        .filter(|argv| argv.first().is_some_and(|program| !program.is_empty()));
    let argv = argv.ok_or("expected a program and its arguments with balanced quotes, as in 'pg_isready -U app'")?;
    let needs_shell = text.contains(['$', '`', '&', '|', ';', '<', '>']) && argv.get(1).is_none_or(|word| word != "-c");
    Ok(v1::CommandProbe { argv: if needs_shell { vec!["/bin/sh".into(), "-c".into(), text.into()] } else { argv } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_are_parsed() {
        let read = |text: &str| http(text).map(|probe| (probe.port, probe.path));
        assert_eq!(read("8080/healthz?a=/b"), Ok((8080, "/healthz?a=/b".into())));
        assert_eq!(read("80"), Ok((80, String::new())));
        assert!(
            read("/healthz").is_err() && read("0/").is_err() && read("70000").is_err() && read("http://a").is_err()
        );
        assert_eq!(tcp("5432").map(|probe| probe.port), Ok(5432));
        assert!(tcp("0").is_err() && tcp("80/").is_err());
        let words = |text: &str| command(text).map(|probe| probe.argv.join("|"));
        assert_eq!(words("pg_isready -U 'my app'"), Ok("pg_isready|-U|my app".into()));
        assert_eq!(words("pg_isready \\\n  -U app"), Ok("pg_isready|-U|app".into()));
        assert_eq!(words("sh -c 'a && b'"), Ok("sh|-c|a && b".into()));
        assert!(words("").is_err() && words("a 'b").is_err() && words("''").is_err());
        assert_eq!(words("a && $b"), Ok("/bin/sh|-c|a && $b".into()));
    }

    #[test]
    fn a_health_check_can_be_created_changed_and_removed() {
        let mut health = None;
        HealthFlags { health_interval: Some(Duration::from_secs(9)), ..HealthFlags::default() }
            .apply(&mut health)
            .expect("the options are valid");
        assert!(matches!(health.take().and_then(|health| health.probe), Some(Probe::Image(_))));
        HealthFlags::default().apply(&mut health).expect("nothing was asked for");
        assert_eq!(health, None);
        let probe = HealthFlags { health_tcp: tcp("80").ok(), ..HealthFlags::default() };
        probe.apply(&mut health).expect("the options are valid");
        let made = health.clone().expect("the health check was created");
        assert_eq!((made.probe.is_some(), made.interval_ms, made.retries), (true, None, None));

        health.get_or_insert_default().timeout_ms = Some(5_000);
        let zero = HealthFlags { health_interval: Some(Duration::ZERO), ..HealthFlags::default() };
        zero.clone().apply(&mut health).expect("the manager refuses it");
        assert_eq!(health.as_ref().and_then(|health| health.interval_ms), Some(0));
        let sooner = HealthFlags { health_interval: Some(Duration::from_secs(1)), health_retries: Some(1), ..zero };
        HealthFlags { health_http: http("81/a").ok(), ..sooner }.apply(&mut health).expect("the options are valid");
        let changed = health.clone().expect("the health check exists");
        assert!(matches!(changed.probe, Some(Probe::Http(ref http)) if http.port == 81));
        assert_eq!((changed.interval_ms, changed.timeout_ms, changed.retries), (Some(1_000), Some(0), Some(1)));

        HealthFlags { no_health: Some(true), ..HealthFlags::default() }
            .apply(&mut health)
            .expect("the options are valid");
        assert_eq!(health, None);
    }
}
