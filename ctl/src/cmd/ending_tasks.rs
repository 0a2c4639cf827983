//! Warns when a command ends tasks that have data in a volume which only their image declares.

use goat_core::model::ServiceSpec;
use goat_proto::v1::{GetServiceRequest, Node, Service};

use super::changed_mounts::has_tasks;
use super::image_data::lost_paths;
use crate::client::{Client, Control};
use crate::exit::print_stderr;
use crate::rows::{name_of, spec_of};

/// Warns about the [`lost_paths`] of a service of which some or all tasks will end.
pub fn warn_about_lost_paths(nodes: &[Node], spec: &ServiceSpec) {
    let name = &spec.name;
    for path in lost_paths(nodes, spec) {
        print_stderr(&format!(
            "warning: each task of {name} that ends loses its data in {path:?}, where only its image declares a volume"
        ));
    }
}

/// Warns about the data that ends with surplus tasks. The change that follows reports failures of the managers.
pub async fn warn_about_scale_down(client: &Client, before: &ServiceSpec, replicas: u32) {
    if replicas < before.replicas()
        && let Ok(reply) = client.list_nodes(None).await
    {
        warn_about_lost_paths(&reply.nodes, before);
    }
}

/// Warns about the data that ends with a task whose stop the managers have accepted.
pub async fn warn_about_stop(client: &Client, service_id: &str) {
    let request = GetServiceRequest { read: None, reference: service_id.to_owned() };
    if let Ok(service) = client.unary(request, Control::get_service).await
        && let Ok(spec) = spec_of(service.spec.as_ref())
        && !spec.runs_once()
        && let Ok(reply) = client.list_nodes(None).await
    {
        warn_about_lost_paths(&reply.nodes, &spec);
    }
}

/// Warns about the data that ends with these services. The removals that follow report failures of the managers.
pub async fn warn_about_removals(client: &Client, references: &[String]) {
    let Ok(listed) = client.list_services(None).await else { return };
    let is_named =
        |service: &&Service| references.iter().any(|it| service.id.starts_with(it) || it == name_of(service));
    let specs = listed.services.iter().filter(is_named).filter_map(|service| spec_of(service.spec.as_ref()).ok());
    let specs: Vec<_> = specs.filter(|spec| has_tasks(spec) && !spec.runs_once()).collect();
    if !specs.is_empty()
        && let Ok(reply) = client.list_nodes(None).await
    {
        specs.iter().for_each(|spec| warn_about_lost_paths(&reply.nodes, spec));
    }
}
