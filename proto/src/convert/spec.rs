//! Service specs. All defaults are applied here, so that they are the same for every client.

use std::collections::HashMap;

use goat_core::model::{
    Constraint, ContainerOptions, Driver, HealthCheck, Mode, Mount, Placement, PullPolicy, RestartCondition,
    ServiceFile, ServiceSpec, Strategy,
};

use super::policies::read;
use super::wire_enum::{ModeName, WireEnum};
use super::{Error, job, network, non_empty, parse_enum, parse_enum_or};
use crate::v1;

/// Default time between the stop signal and the kill signal.
pub const DEFAULT_STOP_GRACE_MS: u64 = 10_000;

impl TryFrom<v1::ServiceSpec> for ServiceSpec {
    type Error = Error;

    fn try_from(mut wire: v1::ServiceSpec) -> Result<Self, Error> {
        let (ports, routing) = network::read_ports(&wire)?;
        let placement = take_placement(&mut wire)?;
        let (mode, is_job) = read_mode(&wire.mode, wire.replicas)?;
        let mut restart = wire.restart.unwrap_or_default();
        if is_job && restart.condition.is_empty() {
            restart.condition = RestartCondition::OnFailure.wire_name().into();
        }
        Ok(Self {
            name: wire.name,
            driver: parse_enum_or("driver", &wire.driver, Driver::default())?,
            image: wire.image,
            image_digest: non_empty(wire.image_digest),
            pull: parse_enum_or("pull", &wire.pull, PullPolicy::default())?,
            command: wire.command,
            args: wire.args,
            env: wire.env.into_iter().collect(),
            labels: wire.labels.into_iter().collect(),
            annotations: wire.annotations.into_iter().collect(),
            mode,
            job: job::read(is_job, wire.job)?,
            reservations: wire.reservations.unwrap_or_default().into(),
            limits: wire.limits.unwrap_or_default().into(),
            ports,
            routing,
            mounts: wire.mounts.into_iter().map(Mount::from).collect(),
            restart: restart.try_into()?,
            placement,
            on_disconnect: non_empty(wire.on_disconnect).map(|text| parse_enum("on_disconnect", &text)).transpose()?,
            health: wire.health.map(HealthCheck::try_from).transpose()?,
            stop_grace_ms: wire.stop_grace_ms.unwrap_or(DEFAULT_STOP_GRACE_MS),
            init: wire.init,
            generic_resources: wire.generic_resources.into_iter().collect(),
            pids_limit: wire.pids_limit,
            files: wire.files.into_iter().map(ServiceFile::try_from).collect::<Result<_, _>>()?,
            container: wire.container.map(ContainerOptions::from).unwrap_or_default(),
            update: read("update", wire.update)?,
            rollback: read("rollback", wire.rollback)?,
        })
    }
}

fn take_placement(wire: &mut v1::ServiceSpec) -> Result<Placement, Error> {
    Ok(Placement {
        strategy: parse_enum_or("strategy", &wire.strategy, Strategy::default())?,
        constraints: std::mem::take(&mut wire.constraints)
            .into_iter()
            .map(Constraint::try_from)
            .collect::<Result<_, _>>()?,
        affinities: wire.affinities.drain(..).map(Constraint::try_from).collect::<Result<_, _>>()?,
        max_per_node: wire.max_per_node,
        spread_over: std::mem::take(&mut wire.spread_over),
        auto_rebalance: wire.auto_rebalance,
        allow_empty_volumes: wire.allow_empty_volumes,
        after: std::mem::take(&mut wire.after),
        near_volumes: std::mem::take(&mut wire.near_volumes),
    })
}

impl From<&ServiceSpec> for v1::ServiceSpec {
    fn from(core: &ServiceSpec) -> Self {
        Self {
            name: core.name.clone(),
            driver: core.driver.wire_name().into(),
            image: core.image.clone(),
            image_digest: core.image_digest.clone().unwrap_or_default(),
            pull: core.pull.wire_name().into(),
            command: core.command.clone(),
            args: core.args.clone(),
            env: cloned(&core.env),
            labels: cloned(&core.labels),
            annotations: cloned(&core.annotations),
            replicas: core.replicas(),
            mode: mode_name(core).wire_name().into(),
            job: core.job.as_ref().map(v1::Job::from),
            reservations: Some(core.reservations.into()),
            limits: Some(core.limits.into()),
            ports: network::ports(core),
            endpoint_mode: network::endpoint_mode(core),
            routes: core.routing.routes.iter().map(Into::into).collect(),
            mounts: core.mounts.iter().map(v1::Mount::from).collect(),
            restart: Some((&core.restart).into()),
            strategy: core.placement.strategy.wire_name().into(),
            constraints: core.placement.constraints.iter().map(v1::Constraint::from).collect(),
            max_per_node: core.placement.max_per_node,
            affinities: core.placement.affinities.iter().map(v1::Constraint::from).collect(),
            spread_over: core.placement.spread_over.clone(),
            auto_rebalance: core.placement.auto_rebalance,
            on_disconnect: core.on_disconnect.map(WireEnum::wire_name).unwrap_or_default().into(),
            health: core.health.as_ref().map(v1::HealthCheck::from),
            stop_grace_ms: Some(core.stop_grace_ms),
            init: core.init,
            generic_resources: core.generic_resources.clone().into_iter().collect(),
            allow_empty_volumes: core.placement.allow_empty_volumes,
            after: core.placement.after.clone(),
            near_volumes: core.placement.near_volumes.clone(),
            pids_limit: core.pids_limit,
            files: core.files.iter().map(v1::ServiceFile::from).collect(),
            container: (core.container != ContainerOptions::default()).then(|| (&core.container).into()),
            update: Some(core.update.into()),
            rollback: Some(core.rollback.into()),
        }
    }
}

impl From<ServiceSpec> for v1::ServiceSpec {
    fn from(core: ServiceSpec) -> Self {
        (&core).into()
    }
}

fn cloned<'a>(map: impl IntoIterator<Item = (&'a String, &'a String)>) -> HashMap<String, String> {
    map.into_iter().map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Returns the mode, and whether the service is a job.
pub(super) fn read_mode(name: &str, replicas: u32) -> Result<(Mode, bool), Error> {
    let name = parse_enum_or("mode", name, ModeName::default())?;
    let is_job = matches!(name, ModeName::ReplicatedJob | ModeName::GlobalJob);
    match name {
        ModeName::Replicated | ModeName::ReplicatedJob => Ok((Mode::Replicated { replicas }, is_job)),
        ModeName::Global | ModeName::GlobalJob if replicas == 0 => Ok((Mode::Global, is_job)),
        ModeName::Global | ModeName::GlobalJob => {
            let problem =
                "a global service runs once on each node; remove the number of replicas, or use the mode replicated";
            Err(Error::new("replicas", problem))
        }
    }
}

/// Returns the name of a spec's mode.
pub const fn mode_name(spec: &ServiceSpec) -> ModeName {
    match (spec.mode, &spec.job) {
        (Mode::Replicated { .. }, None) => ModeName::Replicated,
        (Mode::Replicated { .. }, Some(_)) => ModeName::ReplicatedJob,
        (Mode::Global, None) => ModeName::Global,
        (Mode::Global, Some(_)) => ModeName::GlobalJob,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use goat_core::model::{HealthProbe, OnDisconnect, RestartPolicy, validate};

    fn full() -> ServiceSpec {
        serde_json::from_str(include_str!("../../../core/tests/core/full_spec.json")).expect("the spec is valid")
    }

    fn through_the_wire(spec: &ServiceSpec) -> Result<ServiceSpec, Error> {
        v1::ServiceSpec::from(spec).try_into()
    }

    #[test]
    fn a_spec_is_unchanged_after_a_round_trip() {
        assert_eq!(through_the_wire(&full()), Ok(full()));
        for probe in [HealthProbe::Tcp { port: 1 }, HealthProbe::Command { argv: vec!["true".into()] }] {
            let mut spec = full();
            spec.health.as_mut().expect("the spec has a health check").probe = probe;
            assert_eq!(through_the_wire(&spec), Ok(spec));
        }
        let global = ServiceSpec { mode: Mode::Global, job: None, ..full() };
        assert_eq!(through_the_wire(&global), Ok(global));
        // For these fields, 0 is not the default.
        let mut zeros = ServiceSpec { stop_grace_ms: 0, pids_limit: Some(0), job: None, ..full() };
        zeros.restart.delay_ms = 0;
        zeros.update.parallelism = 0;
        zeros.update.monitor_ms = 0;
        assert_eq!(through_the_wire(&zeros), Ok(zeros));
        let plain = ServiceSpec { on_disconnect: None, ..ServiceSpec::default() };
        assert_eq!(through_the_wire(&plain), Ok(plain));
    }

    #[test]
    fn a_minimal_spec_gets_valid_defaults() {
        let wire = v1::ServiceSpec { name: "web".into(), image: "echo:1".into(), replicas: 2, ..Default::default() };
        let spec = ServiceSpec::try_from(wire).expect("the input is valid");
        assert_eq!(validate::validate(&spec), Ok(()));
        assert_eq!(spec.replicas(), 2);
        assert_eq!(spec.restart, RestartPolicy::default());
        assert_eq!(spec.stop_grace_ms, DEFAULT_STOP_GRACE_MS);
        assert_eq!(spec.driver, Driver::Docker);
        assert_eq!(spec.on_disconnect(), OnDisconnect::Keep);
    }

    #[test]
    fn missing_replicas_mean_zero() {
        assert_eq!(ServiceSpec::try_from(v1::ServiceSpec::default()).map(|spec| spec.replicas()), Ok(0));
    }

    #[test]
    fn errors_name_the_field_and_the_allowed_values() {
        let refused = |change: fn(&mut v1::ServiceSpec)| {
            let mut wire = v1::ServiceSpec::from(full());
            change(&mut wire);
            ServiceSpec::try_from(wire).expect_err("the input is invalid").to_string()
        };
        assert_eq!(refused(|spec| spec.driver = "podman".into()), "driver: \"podman\" is not one of docker, process");
        assert_eq!(
            refused(|spec| spec.mode = "job".into()),
            "mode: \"job\" is not one of replicated, global, replicated-job, global-job"
        );
        assert!(refused(|spec| spec.mode = "global".into()).starts_with("replicas: a global service runs once"));
        assert_eq!(refused(|spec| spec.strategy = "x".into()), "strategy: \"x\" is not one of spread, binpack, epvm");
        assert_eq!(
            refused(|spec| spec.ports[0].host_port = 70_000),
            "ports[0].host_port: port 70000 is above the maximum of 65535"
        );
        assert_eq!(
            refused(|spec| spec.restart = Some(v1::RestartPolicy { condition: "never".into(), ..Default::default() })),
            "restart.condition: \"never\" is not one of no, on-failure, always, unless-stopped"
        );
        assert_eq!(
            refused(|spec| spec.on_disconnect = "x".into()),
            "on_disconnect: \"x\" is not one of keep, stop, stop-if-isolated"
        );
        assert_eq!(
            refused(|spec| spec.health = Some(v1::HealthCheck::default())),
            "health.probe: one of http, tcp, grpc, command or image is required"
        );
    }

    #[test]
    fn a_restart_delay_above_the_default_maximum_raises_the_maximum() {
        let wire = v1::RestartPolicy { delay_ms: Some(300_000), ..Default::default() };
        let restart = RestartPolicy::try_from(wire).expect("the input is valid");
        assert_eq!((restart.delay_ms, restart.max_delay_ms), (300_000, 300_000));
    }
}
