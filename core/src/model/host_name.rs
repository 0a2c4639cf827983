//! Finds the services whose data has a host name that can change. The official image of RabbitMQ keeps it in `mnesia/rabbit@HOST`.

use super::image::ImageReference;
use super::template::{self, Placeholder};
use super::{Mode, ServiceSpec};

fn names_its_data(spec: &ServiceSpec) -> bool {
    let repository = ImageReference::split(&spec.image).short_name();
    let is_rabbitmq = repository == "rabbitmq" || repository.ends_with("/library/rabbitmq");
    is_rabbitmq && !spec.env.get("RABBITMQ_NODENAME").is_some_and(|name| name.contains('@'))
}

fn depends_on(spec: &ServiceSpec, placeholders: [Placeholder; 2]) -> bool {
    template::placeholders(&spec.container.hostname).any(|found| placeholders.contains(&found))
}

/// Whether each new task would start empty. Without a host name, Docker makes one up for each container.
pub fn changes_with_task(spec: &ServiceSpec) -> bool {
    names_its_data(spec)
        && (spec.container.hostname.is_empty() || depends_on(spec, [Placeholder::TaskId, Placeholder::TaskName]))
}

/// Whether a task would start empty with the same files on another node. The volumes of a global service stay on their nodes.
pub fn changes_with_node(spec: &ServiceSpec) -> bool {
    names_its_data(spec)
        && spec.mode != Mode::Global
        && depends_on(spec, [Placeholder::NodeId, Placeholder::NodeHostname])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_of_the_task_or_the_node_changes() {
        for (image, hostname, expected) in [
            ("rabbitmq:4", "", (true, false)),
            ("rabbitmq:4", "{{.Task.ID}}", (true, false)),
            ("rabbitmq:4", "mq-{{.Node.Hostname}}", (false, true)),
            ("rabbitmq:4", "mq-{{.Task.Slot}}", (false, false)),
            ("nginx:1", "{{.Node.Hostname}}", (false, false)),
        ] {
            let mut spec = ServiceSpec { image: image.into(), ..ServiceSpec::default() };
            spec.container.hostname = hostname.into();
            assert_eq!((changes_with_task(&spec), changes_with_node(&spec)), expected, "{image} {hostname}");
        }
    }
}
