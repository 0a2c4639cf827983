//! The names that services, tasks and networks have for Docker's tools, which are those that Swarm would give them.

use std::collections::BTreeMap;

use super::template::{self, Placeholder, Values};
use super::{Mode, Network, NodeId, ServiceSpec, TaskId};

/// The annotation with the name that Docker's clients gave a service, if that is not a name in GOAT.
pub const NAME_ANNOTATION: &str = "docker.name";
/// The same for a network, as a label.
pub const NAME_LABEL: &str = "io.goat.docker-name";
/// The label with the stack of a service or network.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// Marks a service whose completion another one of its stack awaits, if the rest of its spec looks like that of a server.
pub const AWAITED_LABEL: &str = "goat.awaited";

/// Returns GOAT's name of a service or network. As in `goatctl apply`, `shop_web` becomes `shop-web`.
pub fn own_name(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', "-")
}

impl Network {
    pub fn docker_name(&self) -> &str {
        self.labels.get(NAME_LABEL).filter(|name| own_name(name) == self.name).unwrap_or(&self.name)
    }
}

impl ServiceSpec {
    /// Returns the stack to which the service belongs.
    pub fn stack(&self) -> Option<&str> {
        self.labels.get(STACK_LABEL).map(String::as_str)
    }

    pub fn docker_name(&self) -> &str {
        self.annotations.get(NAME_ANNOTATION).filter(|name| own_name(name) == self.name).unwrap_or(&self.name)
    }

    /// Returns Swarm's number of a slot, which counts from 0 in a job. Tasks of global services have none.
    pub fn docker_slot(&self, slot: u32) -> Option<u32> {
        (self.mode != Mode::Global).then(|| slot.saturating_sub(self.job.is_some().into()))
    }

    /// Returns the name of a task and its container: `SERVICE.SLOT.ID`, or `SERVICE.NODE.ID`.
    pub fn docker_task_name(&self, slot: u32, node: Option<NodeId>, task: TaskId) -> String {
        let node = || node.map(|node| node.to_string()).unwrap_or_default();
        let place = self.docker_slot(slot).map_or_else(node, |slot| slot.to_string());
        format!("{}.{place}.{task}", self.docker_name())
    }

    /// Returns [`Self::docker_task_name`], unless it is `SERVICE.SLOT.ID` with GOAT's own name and slot.
    pub fn unusual_task_name(&self, slot: u32, node: Option<NodeId>, task: TaskId) -> Option<String> {
        let is_usual = self.docker_name() == self.name && self.docker_slot(slot) == Some(slot);
        (!is_usual).then(|| self.docker_task_name(slot, node, task))
    }
}

/// The values of placeholders in variables, host names and templates. A service that has another name for Docker's clients
/// gets the values that it would get in Swarm.
#[derive(Debug, Clone, Copy)]
pub struct TaskNames<'a> {
    pub own: Values<'a>,
    /// See [`ServiceSpec::unusual_task_name`].
    pub docker_name: Option<&'a str>,
    pub labels: &'a BTreeMap<String, String>,
}

impl TaskNames<'_> {
    fn docker_service(&self) -> &str {
        self.docker_name.and_then(|name| name.split('.').next()).unwrap_or(self.own.service.1)
    }

    /// Whether Docker's clients know the service by another name than GOAT.
    pub fn is_renamed(&self) -> bool {
        self.docker_service() != self.own.service.1
    }

    /// Returns the value of the text between double braces; `None` if that is not a placeholder.
    pub fn value_of(&self, inner: &str) -> Option<String> {
        if let ["index", ".Service.Labels", key] = inner.split_whitespace().take(4).collect::<Vec<_>>()[..] {
            let key = key.strip_prefix(['"', '`'])?.strip_suffix(['"', '`'])?;
            return Some(self.labels.get(key).cloned().unwrap_or_default());
        }
        let renamed = self.docker_name.filter(|_| self.is_renamed());
        Some(match (Placeholder::of(inner)?, renamed) {
            (Placeholder::ServiceName, _) => self.docker_service().to_owned(),
            (Placeholder::TaskName, Some(name)) => name.to_owned(),
            (placeholder, _) => self.own.of(placeholder),
        })
    }

    pub fn expand(&self, text: &str) -> String {
        template::replace(text, |inner| self.value_of(inner))
    }

    /// Returns the labels that Swarm gives the container with this name.
    pub fn swarm_labels(&self, container: &str) -> [(String, String); 6] {
        let labels = [
            ("node.id", self.own.node.0.to_string()),
            ("service.id", self.own.service.0.to_string()),
            ("service.name", self.docker_service().to_owned()),
            ("task", String::new()),
            ("task.id", self.own.task.to_string()),
            ("task.name", container.to_owned()),
        ];
        labels.map(|(key, value)| (format!("com.docker.swarm.{key}"), value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ServiceId;

    #[test]
    fn only_a_service_with_a_name_of_docker_gets_the_values_of_swarm() {
        let (node, task) = (NodeId::from_bits(2), TaskId::from_bits(3));
        let expand = |spec: &ServiceSpec| {
            let own = Values { service: (ServiceId::from_bits(1), &spec.name), node: (node, "w1"), task, slot: 1 };
            let name = spec.unusual_task_name(1, Some(node), task);
            let text =
                r#"{{.Service.Name}} {{.Task.Name}} {{ index .Service.Labels "a" }}{{index .Service.Labels "b"}}"#;
            TaskNames { own, docker_name: name.as_deref(), labels: &spec.labels }.expand(text)
        };
        let labels = [("a".into(), "{{.Task.ID}}".into())].into();
        let mut spec = ServiceSpec { name: "shop-web".into(), mode: Mode::Global, labels, ..ServiceSpec::default() };
        assert_eq!(expand(&spec), "shop-web shop-web.1 {{.Task.ID}}");
        spec.annotations.insert(NAME_ANNOTATION.into(), "shop_web".into());
        assert_eq!(expand(&spec), format!("shop_web shop_web.{node}.{task} {{{{.Task.ID}}}}"));
    }
}
