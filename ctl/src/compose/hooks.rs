//! `pre_start` of a service. Each step is a service that runs once for each change of its spec, with the mounts, networks and
//! variables of its owner. The managers start the next step, and finally the owner, when it has completed.

use goat_core::model::template::for_service;
use goat_proto::v1;

use super::field::Field;
use super::service::{PartialService, set_image};
use super::{Context, DependencyCondition, environment};
use crate::spec::is_global_mode;

/// Returns the steps of a service, and makes it wait for them.
pub fn read<'a>(owner: &mut PartialService<'a>, context: &Context<'_>) -> Vec<PartialService<'a>> {
    let mut steps = Vec::new();
    for (number, field) in (1..).zip(owner.field.get("pre_start").iter().flat_map(Field::items)) {
        let mut step = PartialService { field, has_replicas: true, ..owner.clone() };
        step.spec = template(&owner.spec, number, &context.target.stack);
        read_step(&mut step, context);
        owner.spec.after.push(step.spec.name.clone());
        owner.dependencies.insert(step.spec.name.clone(), DependencyCondition::Created);
        steps.push(step);
    }
    steps
}

/// Returns the names of a service and of its steps, without checking their keys.
pub fn names_with_steps(owner: String, service: &Field<'_>) -> Vec<String> {
    let steps = service.node.get("pre_start").into_iter().flat_map(|list| list.items());
    let mut names: Vec<String> = (1..).zip(steps).map(|(number, _)| step_name(&owner, number)).collect();
    names.push(owner);
    names
}

fn step_name(owner: &str, number: u32) -> String {
    super::service_name(owner, &format!("pre-start-{number}"))
}

fn template(owner: &v1::ServiceSpec, number: u32, stack: &str) -> v1::ServiceSpec {
    let mut container = owner.container.clone().unwrap_or_default();
    let name = step_name(&owner.name, number);
    // Like any service, the step has its key as its only alias.
    let key = name.strip_prefix(&format!("{stack}-")).unwrap_or(&name);
    for network in container.networks.iter_mut().filter(|network| !network.aliases.is_empty()) {
        network.aliases = vec![key.to_owned()];
    }
    container.hostname.clear();
    container.no_healthcheck = true;
    let is_global = is_global_mode(&owner.mode);
    let of_owner = |mount: &v1::Mount| v1::Mount { source: for_service(&mount.source, &owner.name), ..mount.clone() };
    v1::ServiceSpec {
        name,
        mounts: owner.mounts.iter().map(of_owner).collect(),
        replicas: u32::from(!is_global),
        mode: if is_global { "global".into() } else { String::new() },
        restart: Some(v1::RestartPolicy { condition: "no".into(), ..Default::default() }),
        container: Some(container),
        // A proxy must not find the step by the labels of its owner.
        labels: owner.labels.clone().into_iter().filter(|(key, _)| key == super::STACK_LABEL).collect(),
        command: Vec::new(),
        args: Vec::new(),
        ports: Vec::new(),
        routes: Vec::new(),
        health: None,
        job: None,
        update: None,
        rollback: None,
        // The owner's tasks have these while it is updated.
        generic_resources: Default::default(),
        reservations: None,
        ..owner.clone()
    }
}

fn read_step(step: &mut PartialService<'_>, context: &Context<'_>) {
    environment::add_variables(&step.field, context, &mut step.spec.env);
    for (key, field) in step.field.options() {
        let container = step.spec.container.get_or_insert_default();
        container.nvidia_gpus = false;
        match key {
            "command" => step.spec.args = environment::command(&field, context.target.rules),
            "user" => container.user = field.text().unwrap_or_default(),
            "working_dir" => container.workdir = field.text().unwrap_or_default(),
            "privileged" => container.privileged = field.boolean().unwrap_or_default(),
            "image" => {
                step.build = None;
                set_image(&field, &mut step.spec);
            }
            "per_replica" if field.boolean() == Some(true) => {
                field.error("is not supported: a step runs once for all replicas; move it into the entrypoint");
            }
            "environment" | "per_replica" => {}
            _ => field.unsupported(),
        }
    }
}
