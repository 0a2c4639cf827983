//! `TaskTemplate.ContainerSpec`, without mounts, secrets and configs, and the options that the table of container options
//! declares to be the same in Docker.

use bollard_stubs::models::{
    self as docker, TaskSpecContainerSpec as ContainerSpec, TaskSpecContainerSpecIsolationEnum as Isolation,
    TaskSpecContainerSpecPrivileges as Privileges, TaskSpecContainerSpecPrivilegesAppArmorModeEnum as AppArmor,
    TaskSpecContainerSpecPrivilegesSeccompModeEnum as Seccomp,
};
use goat_core::model::container::{CONTAINER_OPTIONS, DockerField};
use goat_core::model::image::{ImageReference, canonical_reference};
use goat_core::model::pushed_image::spec_digest;
use goat_core::model::{ContainerOptions, HealthCheck, HealthProbe, ServiceSpec, Ulimit};
use goat_proto::convert::{DEFAULT_STOP_GRACE_MS, image_text};
use serde_json::Value;
use tonic::Status;

use super::{Reader, millis, nanos, number, or_empty, refuse, set, sorted};

/// Docker's default for the interval and the timeout of a health check.
const DEFAULT_HEALTH_MS: u64 = 30_000;
const DEFAULT_HEALTH_RETRIES: u32 = 3;
const SHELL: [&str; 2] = ["/bin/sh", "-c"];

pub(super) fn read(reader: &mut Reader<'_>, from: &mut ContainerSpec, spec: &mut ServiceSpec) -> Result<(), Status> {
    let image = or_empty(&from.image);
    (spec.image, spec.image_digest) = match (ImageReference::split(&image).tag, image.split_once('@')) {
        (Some(_), Some((tagged, digest))) => {
            let pushed = digest.strip_prefix("sha256:").and_then(|hex| reader.state.pushed_image(hex));
            (tagged.to_owned(), Some(pushed.map_or_else(|| digest.to_owned(), |image| spec_digest(&image.digest))))
        }
        _ => (image.clone(), None),
    };
    (spec.command, spec.args, spec.init) = (or_empty(&from.command), or_empty(&from.args), or_empty(&from.init));
    for (key, value) in sorted(&from.labels) {
        let own = spec.labels.entry(key.clone()).or_insert(value.clone());
        if *own != value {
            reader.warnings.push(format!("containers get the service's value of the label {key:.80}"));
        }
    }
    for variable in from.env.iter().flatten() {
        match variable.split_once('=') {
            Some((key, value)) => drop(spec.env.insert(key.into(), value.into())),
            None => reader.warnings.push(format!("the variable {variable:.80} has no value and is ignored")),
        }
    }
    spec.stop_grace_ms = match from.stop_grace_period {
        None => DEFAULT_STOP_GRACE_MS,
        period => millis("StopGracePeriod", period)?.unwrap_or(0),
    };
    if matches!(from.isolation, Some(Isolation::PROCESS | Isolation::HYPERV)) {
        return Err(refuse("Isolation", "exists only on Windows; remove it"));
    }
    read_converted_options(from, &mut spec.container)?;
    let has_test = from.healthcheck.iter().flat_map(|check| &check.test).any(|test| !test.is_empty());
    match reader.current.and_then(|current| current.health.as_ref()).filter(|check| is_hidden(check) && !has_test) {
        Some(hidden) => {
            // Without its probe, the check must not appear in the spec that clients read back.
            spec.health = Some(with_times(hidden, &from.healthcheck.take().unwrap_or_default())?);
            Ok(())
        }
        None => from.healthcheck.as_ref().map_or(Ok(()), |check| read_health(reader, check, spec)),
    }
}

/// Whether Docker does not have the check's kind of probe.
const fn is_hidden(check: &HealthCheck) -> bool {
    !matches!(check.probe, HealthProbe::Command { .. } | HealthProbe::Image)
}

/// Returns a check with the times and retries that `from` sets.
fn with_times(check: &HealthCheck, from: &docker::HealthConfig) -> Result<HealthCheck, Status> {
    let interval_ms = millis("Healthcheck.Interval", from.interval)?.unwrap_or(check.interval_ms);
    let timeout_ms = millis("Healthcheck.Timeout", from.timeout)?.unwrap_or(check.timeout_ms.min(interval_ms));
    Ok(HealthCheck {
        interval_ms: interval_ms.max(timeout_ms),
        timeout_ms,
        start_period_ms: millis("Healthcheck.StartPeriod", from.start_period)?.unwrap_or(check.start_period_ms),
        retries: set(&number("Healthcheck.Retries", from.retries)?).unwrap_or(check.retries),
        start_interval_ms: millis("Healthcheck.StartInterval", from.start_interval)?.or(check.start_interval_ms),
        ..check.clone()
    })
}

/// Reads the options that are [`DockerField::Same`] from a `TaskTemplate`.
pub(super) fn read_same_options(task: &Value, options: &mut ContainerOptions) -> Result<(), Status> {
    for option in CONTAINER_OPTIONS {
        let DockerField::Same(path) = option.docker else { continue };
        let Some(value) = path.split('.').try_fold(task, |parent, name| parent.get(name)) else { continue };
        // The value has the right type, since it comes from Docker's struct.
        let field = path.trim_start_matches("ContainerSpec.");
        (option.set_json)(options, value).map_err(|_| refuse(field, format_args!("{value} is out of range")))?;
    }
    Ok(())
}

/// Adds the options that are [`DockerField::Same`] to a `TaskTemplate`.
pub(super) fn write_same_options(options: &ContainerOptions, task: &mut Value) {
    for option in options.set_options() {
        let DockerField::Same(path) = option.docker else { continue };
        *path.split('.').fold(&mut *task, |parent, name| &mut parent[name]) = (option.to_json)(options);
    }
}

fn read_converted_options(from: &ContainerSpec, options: &mut ContainerOptions) -> Result<(), Status> {
    let ulimit = |limit: &docker::ResourcesUlimits| Ulimit {
        name: or_empty(&limit.name),
        soft: or_empty(&limit.soft),
        hard: or_empty(&limit.hard),
    };
    options.security_opts = read_privileges(&or_empty(&from.privileges))?;
    options.ulimits = from.ulimits.iter().flatten().map(ulimit).collect();
    options.hosts = read_hosts(from.hosts.as_deref().unwrap_or_default())?;
    Ok(())
}

/// Converts lines of /etc/hosts to `NAME:IP`.
fn read_hosts(lines: &[String]) -> Result<Vec<String>, Status> {
    const MAX_NAMES: usize = 32;
    let mut hosts = Vec::new();
    for line in lines {
        match &line.split_whitespace().collect::<Vec<_>>()[..] {
            [address, names @ ..] if (1..=MAX_NAMES).contains(&names.len()) && address.len() <= 64 => {
                hosts.extend(names.iter().map(|name| format!("{name}:{address}")));
            }
            _ => {
                return Err(refuse(
                    "Hosts",
                    format_args!("\"{line:.80}\" is not an IP address with 1 to {MAX_NAMES} names"),
                ));
            }
        }
    }
    Ok(hosts)
}

fn read_privileges(from: &Privileges) -> Result<Vec<String>, Status> {
    if from.credential_spec.as_ref().and_then(set).is_some() {
        return Err(refuse("Privileges.CredentialSpec", "exists only on Windows; remove it"));
    }
    let (labels, seccomp) = (or_empty(&from.se_linux_context), or_empty(&from.seccomp));
    let switches = [
        (labels.disable == Some(true), "label=disable"),
        (from.no_new_privileges == Some(true), "no-new-privileges"),
        (or_empty(&from.app_armor).mode == Some(AppArmor::DISABLED), "apparmor=unconfined"),
        (seccomp.mode == Some(Seccomp::UNCONFINED), "seccomp=unconfined"),
    ];
    let mut options: Vec<_> = switches.iter().filter(|(is_on, _)| *is_on).map(|(_, text)| (*text).to_owned()).collect();
    for (part, value) in [("user", labels.user), ("role", labels.role), ("type", labels.typ), ("level", labels.level)] {
        options.extend(value.filter(|value| !value.is_empty()).map(|value| format!("label={part}:{value}")));
    }
    if seccomp.mode == Some(Seccomp::CUSTOM) {
        let profile = data_encoding::BASE64.decode(or_empty(&seccomp.profile).as_bytes()).ok();
        let profile = profile.and_then(|bytes| String::from_utf8(bytes).ok()).filter(|text| !text.is_empty());
        let profile = profile.ok_or_else(|| refuse("Privileges.Seccomp.Profile", "expected JSON in base64"))?;
        options.push(format!("seccomp={profile}"));
    }
    Ok(options)
}

/// Leaves out the options that Docker's spec does not have.
fn write_privileges(options: &[String]) -> Privileges {
    let mut to = Privileges::default();
    for option in options {
        match option.as_str() {
            "label=disable" => to.se_linux_context.get_or_insert_default().disable = Some(true),
            "no-new-privileges" => to.no_new_privileges = Some(true),
            "apparmor=unconfined" => to.app_armor.get_or_insert_default().mode = Some(AppArmor::DISABLED),
            "seccomp=unconfined" => to.seccomp.get_or_insert_default().mode = Some(Seccomp::UNCONFINED),
            _ => {}
        }
    }
    to
}

fn read_health(reader: &mut Reader<'_>, from: &docker::HealthConfig, spec: &mut ServiceSpec) -> Result<(), Status> {
    let probe = match from.test.as_deref().unwrap_or_default().split_first() {
        None if set(from).is_none() => return Ok(()),
        None => HealthProbe::Image,
        Some((kind, _)) if kind == "NONE" => {
            spec.container.no_healthcheck = true;
            return Ok(());
        }
        Some((kind, argv)) if kind == "CMD" => HealthProbe::Command { argv: argv.to_vec() },
        Some((kind, line)) if kind == "CMD-SHELL" => {
            HealthProbe::Command { argv: [&SHELL.map(String::from), line].concat() }
        }
        Some(_) => return Err(refuse("Healthcheck.Test", "must begin with NONE, CMD or CMD-SHELL")),
    };
    let interval_ms = millis("Healthcheck.Interval", from.interval)?.unwrap_or(DEFAULT_HEALTH_MS);
    let timeout_ms = millis("Healthcheck.Timeout", from.timeout)?.unwrap_or(interval_ms.min(DEFAULT_HEALTH_MS));
    if timeout_ms > interval_ms {
        reader.warnings.push(format!("the interval of the health check is raised to its timeout of {timeout_ms} ms"));
    }
    spec.health = Some(HealthCheck {
        probe,
        interval_ms: interval_ms.max(timeout_ms),
        timeout_ms,
        start_period_ms: millis("Healthcheck.StartPeriod", from.start_period)?.unwrap_or(0),
        retries: set(&number("Healthcheck.Retries", from.retries)?).unwrap_or(DEFAULT_HEALTH_RETRIES),
        start_interval_ms: millis("Healthcheck.StartInterval", from.start_interval)?,
        request: Default::default(),
    });
    Ok(())
}

/// Returns `None` for probes that Docker does not have.
fn write_health(spec: &ServiceSpec) -> Option<docker::HealthConfig> {
    let Some(check) = &spec.health else {
        let disabled = docker::HealthConfig { test: Some(vec!["NONE".into()]), ..Default::default() };
        return spec.container.no_healthcheck.then_some(disabled);
    };
    let test = match &check.probe {
        HealthProbe::Command { argv } => Some(match argv.split_at_checked(SHELL.len()) {
            Some((shell, line @ [_])) if shell == SHELL => [&["CMD-SHELL".to_owned()], line].concat(),
            _ => [&["CMD".to_owned()], &argv[..]].concat(),
        }),
        HealthProbe::Image => None,
        HealthProbe::Http { .. } | HealthProbe::Tcp { .. } | HealthProbe::Grpc { .. } => return None,
    };
    Some(docker::HealthConfig {
        test,
        interval: Some(nanos(check.interval_ms)),
        timeout: Some(nanos(check.timeout_ms)),
        retries: Some(check.retries.into()),
        start_period: set(&nanos(check.start_period_ms)),
        start_interval: check.start_interval_ms.map(nanos),
    })
}

pub(super) fn write(spec: &ServiceSpec, has_defaults: bool) -> ContainerSpec {
    let options = &spec.container;
    let ulimit =
        |Ulimit { name, soft, hard }| docker::ResourcesUlimits { name: Some(name), soft: Some(soft), hard: Some(hard) };
    let hosts = options.hosts.iter().filter_map(|host| host.split_once(':'));
    ContainerSpec {
        // Clients accept only digests of registries.
        image: Some(match spec.pushed_digest() {
            Some(digest) => format!("{}@sha256:{digest}", canonical_reference(&spec.image)),
            None => image_text(spec),
        }),
        command: set(&spec.command),
        args: set(&spec.args),
        env: set(&spec.env.iter().map(|(key, value)| format!("{key}={value}")).collect()),
        privileges: set(&write_privileges(&options.security_opts)),
        stop_grace_period: (has_defaults || spec.stop_grace_ms != DEFAULT_STOP_GRACE_MS)
            .then(|| nanos(spec.stop_grace_ms)),
        healthcheck: write_health(spec),
        hosts: set(&hosts.map(|(name, address)| format!("{address} {name}")).collect()),
        init: set(&spec.init),
        ulimits: set(&options.ulimits.iter().cloned().map(ulimit).collect()),
        ..ContainerSpec::default()
    }
}
