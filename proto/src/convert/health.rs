//! Health checks. Missing values get their defaults here. An explicit zero is not replaced, so that `validate` can
//! refuse it.

use goat_core::model::{HealthCheck, HealthProbe, ProbeRequest};

use super::{Error, port};
use crate::v1;

/// The interval of a health check that sets none.
pub const DEFAULT_HEALTH_INTERVAL_MS: u64 = 10_000;
const DEFAULT_HEALTH_TIMEOUT_MS: u64 = 5_000;
const DEFAULT_HEALTH_RETRIES: u32 = 3;

impl TryFrom<v1::HealthCheck> for HealthCheck {
    type Error = Error;

    fn try_from(wire: v1::HealthCheck) -> Result<Self, Error> {
        use v1::health_check::Probe;
        let probe = match wire.probe {
            None => return Err(Error::new("health.probe", "one of http, tcp, grpc, command or image is required")),
            Some(Probe::Http(http)) => HealthProbe::Http {
                port: port("health.http.port", http.port)?,
                path: if http.path.is_empty() { "/".into() } else { http.path },
            },
            Some(Probe::Image(_)) => HealthProbe::Image,
            Some(Probe::Grpc(grpc)) => {
                HealthProbe::Grpc { port: port("health.grpc.port", grpc.port)?, service: grpc.service }
            }
            Some(Probe::Tcp(tcp)) => HealthProbe::Tcp { port: port("health.tcp.port", tcp.port)? },
            Some(Probe::Command(command)) => HealthProbe::Command { argv: command.argv },
        };
        let interval_ms = wire.interval_ms.unwrap_or(DEFAULT_HEALTH_INTERVAL_MS);
        Ok(Self {
            probe,
            interval_ms,
            // Never above the interval, so that the default does not make a short interval invalid.
            timeout_ms: wire.timeout_ms.unwrap_or(DEFAULT_HEALTH_TIMEOUT_MS.min(interval_ms)),
            start_period_ms: wire.start_period_ms.unwrap_or(0),
            retries: wire.retries.unwrap_or(DEFAULT_HEALTH_RETRIES),
            start_interval_ms: wire.start_interval_ms,
            request: ProbeRequest { tls: wire.tls, method: wire.method, headers: wire.headers.into_iter().collect() },
        })
    }
}

impl From<&HealthCheck> for v1::HealthCheck {
    fn from(core: &HealthCheck) -> Self {
        use v1::health_check::Probe;
        let probe = match &core.probe {
            HealthProbe::Http { port, path } => {
                Probe::Http(v1::HttpProbe { port: u32::from(*port), path: path.clone() })
            }
            HealthProbe::Image => Probe::Image(v1::ImageProbe {}),
            HealthProbe::Grpc { port, service } => {
                Probe::Grpc(v1::GrpcProbe { port: u32::from(*port), service: service.clone() })
            }
            HealthProbe::Tcp { port } => Probe::Tcp(v1::TcpProbe { port: u32::from(*port) }),
            HealthProbe::Command { argv } => Probe::Command(v1::CommandProbe { argv: argv.clone() }),
        };
        Self {
            probe: Some(probe),
            interval_ms: Some(core.interval_ms),
            timeout_ms: Some(core.timeout_ms),
            start_period_ms: Some(core.start_period_ms),
            retries: Some(core.retries),
            start_interval_ms: core.start_interval_ms,
            tls: core.request.tls,
            method: core.request.method.clone(),
            headers: core.request.headers.clone().into_iter().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::{ServiceSpec, validate};

    use super::*;

    #[test]
    fn a_minimal_health_check_gets_valid_defaults() {
        let probe = Some(v1::health_check::Probe::Http(v1::HttpProbe { port: 80, path: String::new() }));
        let wire = v1::HealthCheck { probe, ..Default::default() };
        let read = |wire: v1::HealthCheck| {
            let health = Some(HealthCheck::try_from(wire).expect("the health check is valid"));
            let spec = ServiceSpec { name: "web".into(), image: "echo:1".into(), health, ..ServiceSpec::default() };
            validate::validate(&spec).map_err(|invalid| invalid.field)
        };
        assert_eq!(read(wire.clone()), Ok(()));
        assert_eq!(read(v1::HealthCheck { interval_ms: Some(2_000), ..wire.clone() }), Ok(()));
        assert_eq!(read(v1::HealthCheck { interval_ms: Some(0), ..wire.clone() }), Err("health.interval_ms"));
        assert_eq!(read(v1::HealthCheck { timeout_ms: Some(0), ..wire.clone() }), Err("health.timeout_ms"));
        assert_eq!(read(v1::HealthCheck { retries: Some(0), ..wire }), Err("health.retries"));
    }
}
