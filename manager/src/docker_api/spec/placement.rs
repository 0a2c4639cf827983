//! The placement and the resources of tasks.

use bollard_stubs::models as docker;
use goat_core::model::image::architecture;
use goat_core::model::{Comparison, Constraint, MANAGER_LABEL, Node, OPERATOR_LABEL_PREFIX, Resources, ServiceSpec};
use tonic::Status;

use super::{Reader, millis, nanos, nonzero, number, or_empty, refuse, set};

const OS: &str = "node.platform.os";
const ARCH: &str = "node.platform.arch";
/// The smallest limit with which a container starts.
const MIN_CPU_MILLIS: u64 = 10;

pub(super) fn read(
    reader: &mut Reader<'_>,
    from: &docker::TaskSpecPlacement,
    spec: &mut ServiceSpec,
) -> Result<(), Status> {
    let placement = &mut spec.placement;
    placement.constraints =
        from.constraints.iter().flatten().map(|text| read_constraint(text)).collect::<Result<_, _>>()?;
    let has_manager_role = |node: &Node| node.labels.contains_key(MANAGER_LABEL);
    if placement.constraints.iter().any(requires_manager) && !reader.state.nodes().any(has_manager_role) {
        let remedy =
            "run a worker on a manager's machine, and `docker node update --label-add goat.manager=MANAGER WORKER`";
        reader.warnings.push(format!("no node with the role manager runs tasks: {remedy}"));
    }
    let platforms = from.platforms.as_deref().unwrap_or_default();
    let systems = platforms.iter().map(|platform| or_empty(&platform.os)).collect();
    let machines =
        platforms.iter().map(|platform| architecture(&or_empty(&platform.architecture)).to_owned()).collect();
    for constraint in [one_of(OS, systems), one_of(ARCH, machines)].into_iter().flatten() {
        if !placement.constraints.contains(&constraint) {
            placement.constraints.push(constraint);
        }
    }
    for preference in from.preferences.iter().flatten() {
        placement.spread_over.push(read_label(&or_empty(&or_empty(&preference.spread).spread_descriptor)));
    }
    placement.max_per_node = number("Placement.MaxReplicas", from.max_replicas)?;
    Ok(())
}

fn requires_manager(on: &Constraint) -> bool {
    on.label == "node.role" && on.comparison == Comparison::Equal && (on.value == "manager") == on.equal
}

/// Returns the constraint that a label has one of the values. An empty value allows all nodes.
fn one_of(label: &str, values: std::collections::BTreeSet<String>) -> Option<Constraint> {
    let value = Vec::from_iter(values.iter().map(String::as_str)).join("|");
    let constraint = Constraint { comparison: Comparison::Matches, ..Constraint::equality(label, true, value) };
    (!values.is_empty() && !values.contains("")).then_some(constraint)
}

/// Accepts GOAT's further operators, too.
fn read_constraint(text: &str) -> Result<Constraint, Status> {
    let refuse = |problem: &str| refuse("Placement.Constraints", format_args!("\"{text:.200}\": {problem}"));
    let found = Comparison::OPERATORS.into_iter().filter_map(|operator| Some((text.split_once(operator.0)?, operator)));
    let ((label, value), (_, comparison, equal)) =
        found.min_by_key(|((label, _), _)| label.len()).ok_or_else(|| refuse("expected KEY==VALUE or KEY!=VALUE"))?;
    let (label, value) = (label.trim(), value.trim());
    let is_known = ["node.id", "node.hostname", "node.role", OS, ARCH].contains(&label);
    if !is_known && !label.starts_with("node.labels.") && !label.starts_with("engine.labels.") {
        return Err(refuse("use node.id, node.hostname, node.role, node.platform.*, node.labels.* or engine.labels.*"));
    }
    let value = if label == ARCH { architecture(value) } else { value };
    Ok(Constraint { label: read_label(label), equal, value: value.into(), comparison })
}

fn read_label(label: &str) -> String {
    match label.strip_prefix("node.labels.") {
        Some(key) => format!("{OPERATOR_LABEL_PREFIX}{key}"),
        None if label == "node.hostname" => "node.name".into(),
        None => label.strip_prefix("engine.labels.").unwrap_or(label).into(),
    }
}

fn write_label(label: &str) -> String {
    match (label.strip_prefix(OPERATOR_LABEL_PREFIX), label) {
        (Some(key), _) => format!("node.labels.{key}"),
        (None, "node.name") => "node.hostname".into(),
        (None, "node.id" | "node.role" | OS | ARCH) => label.into(),
        (None, _) => format!("engine.labels.{label}"),
    }
}

pub(super) fn write(spec: &ServiceSpec) -> docker::TaskSpecPlacement {
    let constraint = |on: &Constraint| format!("{}{}{}", write_label(&on.label), on.operator(), on.value);
    let preference = |label: &String| docker::TaskSpecPlacementPreferences {
        spread: Some(docker::TaskSpecPlacementSpread { spread_descriptor: Some(write_label(label)) }),
    };
    docker::TaskSpecPlacement {
        constraints: set(&spec.placement.constraints.iter().map(constraint).collect()),
        preferences: set(&spec.placement.spread_over.iter().map(preference).collect()),
        max_replicas: nonzero(spec.placement.max_per_node),
        platforms: None,
    }
}

/// Returns the kind and the number of units.
fn read_generic_resource(
    reader: &mut Reader<'_>,
    from: &docker::GenericResourcesInner,
) -> Result<(String, u32), Status> {
    match (&from.discrete_resource_spec, &from.named_resource_spec) {
        (Some(units), None) => Ok((or_empty(&units.kind), number("GenericResources.Value", units.value)?)),
        (None, Some(unit)) => {
            let (kind, name) = (or_empty(&unit.kind), or_empty(&unit.value));
            reader.warnings.push(format!("the node chooses the unit of {kind:.80}; it may be another than {name:.80}"));
            Ok((kind, 1))
        }
        _ => Err(refuse("GenericResources", "expected either DiscreteResourceSpec or NamedResourceSpec")),
    }
}

pub(super) fn read_resources(
    reader: &mut Reader<'_>,
    from: &docker::TaskSpecResources,
    spec: &mut ServiceSpec,
) -> Result<(), Status> {
    let amounts = |field: &str, nano_cpus, memory_bytes| {
        let cpu_millis = millis(&format!("Resources.{field}.NanoCPUs"), nano_cpus)?.unwrap_or(0);
        let memory_bytes = number(&format!("Resources.{field}.MemoryBytes"), memory_bytes)?;
        Ok::<_, Status>(Resources { cpu_millis, memory_bytes, disk_bytes: 0 })
    };
    let (limits, reserved) = (or_empty(&from.limits), or_empty(&from.reservations));
    spec.limits = amounts("Limits", limits.nano_cpus, limits.memory_bytes)?;
    spec.reservations = amounts("Reservations", reserved.nano_cpus, reserved.memory_bytes)?;
    if (1..MIN_CPU_MILLIS).contains(&spec.limits.cpu_millis) {
        spec.limits.cpu_millis = MIN_CPU_MILLIS;
        reader.warnings.push("the CPU limit is raised to 0.01, the least that a container can start with".into());
    }
    spec.pids_limit =
        if limits.pids == Some(-1) { Some(0) } else { set(&number("Resources.Limits.Pids", limits.pids)?) };
    for resource in reserved.generic_resources.iter().flatten() {
        let (kind, count) = read_generic_resource(reader, resource)?;
        let total = spec.generic_resources.entry(kind).or_default();
        *total = total.saturating_add(count);
    }
    spec.container.memory_swap_bytes = match or_empty(&from.swap_bytes) {
        swap if swap > 0 => swap.saturating_add(or_empty(&limits.memory_bytes)),
        none_or_unlimited => none_or_unlimited,
    };
    let swappiness = from.memory_swappiness.filter(|value| *value != -1);
    spec.container.memory_swappiness = swappiness.map(|value| number("MemorySwappiness", Some(value))).transpose()?;
    Ok(())
}

pub(super) fn write_resources(spec: &ServiceSpec) -> docker::TaskSpecResources {
    let generic = |(kind, count): (&String, &u32)| docker::GenericResourcesInner {
        discrete_resource_spec: Some(docker::GenericResourcesInnerDiscreteResourceSpec {
            kind: Some(kind.clone()),
            value: Some((*count).into()),
        }),
        named_resource_spec: None,
    };
    let memory_bytes = nonzero(spec.limits.memory_bytes);
    let swap = set(&spec.container.memory_swap_bytes);
    docker::TaskSpecResources {
        limits: set(&docker::Limit {
            nano_cpus: set(&nanos(spec.limits.cpu_millis)),
            memory_bytes,
            pids: spec.pids_limit.map(|limit| nonzero(limit).unwrap_or(-1)),
        }),
        reservations: set(&docker::ResourceObject {
            nano_cpus: set(&nanos(spec.reservations.cpu_millis)),
            memory_bytes: nonzero(spec.reservations.memory_bytes),
            generic_resources: set(&spec.generic_resources.iter().map(generic).collect()),
        }),
        swap_bytes: swap.map(|total| if total < 0 { total } else { total.saturating_sub(or_empty(&memory_bytes)) }),
        memory_swappiness: spec.container.memory_swappiness.map(i64::from),
    }
}
