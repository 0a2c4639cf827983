//! A port of the host follows its task to another node, and so gets another address.

use goat_core::model::text::list;
use goat_proto::v1::{ListTasksRequest, Transfer};

use crate::cmd::restore::current_services;
use crate::command_context::CommandContext;
use crate::exit::print_stderr;

/// Warns as a transfer to another node begins. That goes on without goatctl, so a failed read does not end the command.
pub(super) async fn warn(context: &CommandContext, transfer: &Transfer) {
    let services = current_services(context).await.unwrap_or_default();
    for spec in services.iter().map(|it| &it.spec).filter(|spec| transfer.services.contains(&spec.name)) {
        let ports = match spec.ports.as_slice() {
            [] if spec.container.networks.iter().any(|network| network.name == "host") => "its ports".into(),
            [] => continue,
            ports => format!("its port {}", list(ports.iter().map(|port| port.host_port.to_string()))),
        };
        let request = ListTasksRequest { service: spec.name.clone(), all: true, ..ListTasksRequest::default() };
        let tasks = context.client.find_tasks(request).await.ok().flatten().unwrap_or_default().tasks;
        // That of a lost node has ended.
        let last = tasks
            .iter()
            .filter(|task| !task.node.is_empty())
            .max_by_key(|task| (task.state == "running", task.created_at_ms));
        if last.is_some_and(|task| task.node != transfer.node) {
            print_stderr(&format!(
                "warning: {} will have {ports} on {} instead; point its clients there, or give it a route or a port with `mode: \
                 ingress`, which answer on every node",
                spec.name, transfer.node
            ));
        }
    }
}
