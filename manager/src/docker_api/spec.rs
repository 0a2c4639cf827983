//! Translates between Docker's service spec and GOAT's, so that neither side loses anything.
//!
//! | has no place in | is kept by |
//! | --- | --- |
//! | GOAT's spec: the order of constraints, nanoseconds, `ForceUpdate`, which labels are the container's | annotations of the spec (`kept`) |
//! | Docker's spec: HTTP checks, devices, canaries, `on-disconnect` | an update, which changes only the fields that the client has changed (`merge`) |
//!
//! A value that GOAT cannot apply is refused, or causes a warning if the service works without it.

mod container;
mod kept;
mod merge;
mod mounts;
pub(super) mod network;
mod placement;
mod policies;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use bollard_stubs::models as docker;
use goat_core::codec;
use goat_core::model::docker_names::NAME_ANNOTATION as NAME;
use goat_core::model::validate::MAX_SPEC_BYTES;
use goat_core::model::{Job, Mode, ServiceSpec};
use goat_core::state::State;
use serde_json::Value;
use tonic::Status;

use super::json;
use super::response::{NS_PER_MS, value};

pub(super) use goat_core::model::docker_names::own_name;
pub(super) use mounts::{TEMPLATE_LABEL, file_id};

/// The annotation with the differences between the submitted spec and the translation of GOAT's.
const DIFFERENCES: &str = "docker.spec";

/// A spec that a client has submitted.
#[derive(Debug)]
pub struct Translation {
    pub spec: ServiceSpec,
    /// Whether Docker would replace the tasks for a reason that GOAT's spec does not contain.
    pub replaces_tasks: bool,
    pub warnings: Vec<String>,
}

/// The state in which references are looked up, and the warnings so far.
struct Reader<'a> {
    state: &'a State,
    current: Option<&'a ServiceSpec>,
    warnings: Vec<String>,
}

/// Translates a spec that creates a service, or that replaces the `current` one. Does not validate the result.
pub fn read(
    state: &State,
    mut submitted: docker::ServiceSpec,
    current: Option<&ServiceSpec>,
) -> Result<Translation, Status> {
    let name = read_name(submitted.name.take(), current)?;
    submitted.name = Some(name.clone());
    let mut reader = Reader { state, current, warnings: Vec::new() };
    let (mut spec, mut replaces_tasks) = (read_fields(&mut reader, &mut submitted)?, false);
    // The state is locked, and the following steps take longer for a larger spec.
    let bytes = codec::encode(&spec).len();
    if bytes > MAX_SPEC_BYTES {
        return Err(refuse("spec", format_args!("{bytes} bytes are over the limit of {MAX_SPEC_BYTES}; use configs")));
    }
    let submitted = value(&submitted);
    if let Some(current) = current {
        let visible = write(state, current);
        let differs = |path| {
            let [now, before] = [&submitted, &visible]
                .map(|spec| spec.pointer(path).filter(|found| **found != value(&HashMap::<(), ()>::new())));
            now != before
        };
        replaces_tasks = differs("/TaskTemplate/ForceUpdate") || differs("/TaskTemplate/ContainerSpec/Labels");
        let base = read_fields(&mut Reader { warnings: Vec::new(), ..reader }, &mut json::from_value(visible)?.0)?;
        spec = merge::apply_changes(current, &base, &spec)?;
    }
    spec.annotations.retain(|key, _| key != NAME && key != DIFFERENCES);
    spec.annotations.extend((name != spec.name).then(|| (NAME.to_owned(), name)));
    let differences = kept::differences(&submitted, &write(state, &spec));
    spec.annotations.extend(differences.map(|text| (DIFFERENCES.to_owned(), text)));
    Ok(Translation { spec, replaces_tasks, warnings: reader.warnings })
}

fn read_name(name: Option<String>, current: Option<&ServiceSpec>) -> Result<String, Status> {
    match (name.filter(|name| !name.is_empty()), current.map(ServiceSpec::docker_name)) {
        (Some(name), Some(before)) if name != before => Err(refuse("Name", "renaming services is not supported")),
        (name, before) => name.or(before.map(str::to_owned)).ok_or_else(|| refuse("Name", "is missing")),
    }
}

/// Returns a spec as Docker's clients see it.
pub fn write(state: &State, spec: &ServiceSpec) -> Value {
    let mut written = value(&write_fields(state, spec, false));
    container::write_same_options(&spec.container, &mut written["TaskTemplate"]);
    if let Some(differences) = spec.annotations.get(DIFFERENCES) {
        kept::restore(&mut written, differences);
    }
    written
}

/// Like [`write()`], with the values that apply to fields which are not set.
pub(super) fn write_with_defaults(state: &State, spec: &ServiceSpec) -> Value {
    let mut written = write(state, spec);
    let defaults = value(&write_fields(state, spec, true));
    let paths = [
        "/UpdateConfig",
        "/RollbackConfig",
        "/TaskTemplate/RestartPolicy",
        "/TaskTemplate/ContainerSpec/StopGracePeriod",
    ];
    paths.iter().for_each(|path| kept::fill(&mut written, &defaults, path));
    written
}

/// Also adds to `submitted` what Docker adds to a spec when it stores it.
fn read_fields(reader: &mut Reader<'_>, submitted: &mut docker::ServiceSpec) -> Result<ServiceSpec, Status> {
    let name = own_name(submitted.name.as_deref().unwrap_or_default());
    let mut spec = ServiceSpec { name, labels: sorted(&submitted.labels), ..ServiceSpec::default() };
    read_mode(submitted.mode.get_or_insert_default(), &mut spec)?;
    policies::read_updates(submitted, &mut spec)?;
    let task = submitted.task_template.get_or_insert_default();
    task.force_update.get_or_insert(0);
    let runtime = task.runtime.take().filter(|runtime| !runtime.is_empty()).unwrap_or("container".into());
    if runtime != "container" || task.plugin_spec.is_some() || task.network_attachment_spec.is_some() {
        return Err(refuse("TaskTemplate.Runtime", "only containers are supported"));
    }
    task.runtime = Some(runtime);
    let program = task.container_spec.as_mut().ok_or_else(|| refuse("TaskTemplate.ContainerSpec", "is missing"))?;
    container::read(reader, program, &mut spec)?;
    mounts::read(reader, program, &mut spec)?;
    reader.current.into_iter().for_each(|current| merge::find_variables(current, &mut spec));
    container::read_same_options(&value(&*task), &mut spec.container)?;
    policies::read_restart(reader, &task.restart_policy.clone().unwrap_or_default(), &mut spec)?;
    placement::read_resources(reader, &task.resources.clone().unwrap_or_default(), &mut spec)?;
    placement::read(reader, &task.placement.clone().unwrap_or_default(), &mut spec)?;
    network::read(reader, submitted, &mut spec)?;
    Ok(spec)
}

fn write_fields(state: &State, spec: &ServiceSpec, has_defaults: bool) -> docker::ServiceSpec {
    let (update_config, rollback_config) = policies::write_updates(spec, has_defaults);
    let task = docker::TaskSpec {
        container_spec: Some(mounts::write(state, spec, container::write(spec, has_defaults))),
        resources: set(&placement::write_resources(spec)),
        restart_policy: policies::write_restart(spec, has_defaults),
        placement: set(&placement::write(spec)),
        force_update: Some(0),
        runtime: Some("container".into()),
        networks: set(&network::write_attachments(state, spec)),
        ..Default::default()
    };
    docker::ServiceSpec {
        name: Some(spec.docker_name().to_owned()),
        labels: Some(map(&spec.labels).unwrap_or_default()),
        task_template: Some(task),
        mode: Some(write_mode(spec)),
        update_config,
        rollback_config,
        networks: None,
        endpoint_spec: Some(network::write_endpoint(spec)),
    }
}

fn read_mode(mode: &mut docker::ServiceSpecMode, spec: &mut ServiceSpec) -> Result<(), Status> {
    match (&mut mode.replicated, &mode.global, &mut mode.replicated_job, &mode.global_job) {
        (replicated, None, None, None) => {
            let replicas = *replicated.get_or_insert_default().replicas.get_or_insert(1);
            spec.mode = Mode::Replicated { replicas: number("Mode.Replicated.Replicas", Some(replicas))? };
        }
        (None, Some(_), None, None) => spec.mode = Mode::Global,
        (None, None, Some(job), None) => {
            let concurrent = *job.max_concurrent.get_or_insert(1);
            let total = *job.total_completions.get_or_insert(concurrent);
            spec.mode = Mode::Replicated { replicas: number("Mode.ReplicatedJob.TotalCompletions", Some(total))? };
            let max_concurrent = number("Mode.ReplicatedJob.MaxConcurrent", Some(concurrent))?;
            spec.job = Some(Job { max_concurrent, ..Job::default() });
        }
        (None, None, None, Some(_)) => (spec.mode, spec.job) = (Mode::Global, Some(Job::default())),
        _ => return Err(refuse("Mode", "must specify only one service mode")),
    }
    Ok(())
}

fn write_mode(spec: &ServiceSpec) -> docker::ServiceSpecMode {
    let (mut mode, replicas) = (docker::ServiceSpecMode::default(), Some(spec.replicas().into()));
    match (spec.mode, &spec.job) {
        (Mode::Replicated { .. }, None) => mode.replicated = Some(docker::ServiceSpecModeReplicated { replicas }),
        (Mode::Replicated { .. }, Some(job)) => {
            let max_concurrent = nonzero(job.max_concurrent).or(replicas);
            mode.replicated_job =
                Some(docker::ServiceSpecModeReplicatedJob { max_concurrent, total_completions: replicas });
        }
        (Mode::Global, None) => mode.global = Some(HashMap::new()),
        (Mode::Global, Some(_)) => mode.global_job = Some(HashMap::new()),
    }
    mode
}

fn refuse(field: &str, problem: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("{field}: {problem}"))
}

/// Converts a number that is 0 if it is missing.
fn number<T: TryFrom<i64>>(field: &str, value: Option<i64>) -> Result<T, Status> {
    let value = value.unwrap_or(0);
    T::try_from(value).map_err(|_| refuse(field, format_args!("{value} is out of range")))
}

/// Converts nanoseconds to milliseconds; `None` if they are missing or 0.
fn millis(field: &str, value_ns: Option<i64>) -> Result<Option<u64>, Status> {
    Ok(Some(number::<u64>(field, value_ns)?.div_ceil(NS_PER_MS)).filter(|value_ms| *value_ms > 0))
}

/// Converts milliseconds to nanoseconds, or thousandths of a CPU to billionths.
fn nanos(value_ms: u64) -> i64 {
    value_ms.saturating_mul(NS_PER_MS).try_into().unwrap_or(i64::MAX)
}

fn nonzero(value: impl TryInto<i64>) -> Option<i64> {
    Some(value.try_into().unwrap_or(i64::MAX)).filter(|value| *value != 0)
}

/// Returns `None` for an empty value, which Docker leaves out.
fn set<T: Default + PartialEq + Clone>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}

fn or_empty<T: Default + Clone>(value: &Option<T>) -> T {
    value.clone().unwrap_or_default()
}

fn sorted(map: &Option<HashMap<String, String>>) -> BTreeMap<String, String> {
    or_empty(map).into_iter().collect()
}

fn map(sorted: &BTreeMap<String, String>) -> Option<HashMap<String, String>> {
    set(sorted).map(|sorted| sorted.into_iter().collect())
}
