//! Requests to run a task, and the values that differ between the tasks of a service.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use goat_core::model::docker_names::TaskNames;
use goat_core::model::network::TaskAddress;
use goat_core::model::template;
use goat_core::model::{ClusterId, Driver, Mount, NodeId, Secret, ServiceFile, ServiceSpec};

use super::TaskMeta;

/// A request to a runtime to run a task.
#[derive(Debug, Clone)]
pub struct StartRequest {
    pub meta: TaskMeta,
    pub spec: Arc<ServiceSpec>,
    pub cluster: Option<ClusterId>,
    pub node_id: NodeId,
    /// This worker's name.
    pub node: String,
    /// Address to which published ports bind.
    pub address: IpAddr,
    /// See [`Assignment::docker_name`](super::Assignment::docker_name).
    pub docker_name: Option<String>,
    /// The socket that a mount of the daemon's gets instead.
    pub cluster_api: Option<super::files::ApiSocket>,
    /// The trace that the start belongs to.
    pub traceparent: Option<String>,
    /// The generic resources of the task, as `KIND=ID`.
    pub units: Vec<String>,
    /// The task's address in each network of the cluster.
    pub addresses: Vec<TaskAddress>,
    /// The one of them that has the default route. A stage of the start sets it.
    pub outgoing_address: Option<Ipv4Addr>,
    /// The volumes and paths without which the task must not start.
    pub required_data: Vec<goat_proto::v1::RequiredData>,
    /// The volumes that a transfer has yet to bring to this node. See [`Self::is_trial`].
    pub arriving_volumes: Vec<String>,
    /// Whether the task is prepared while the one that it replaces still runs.
    pub is_held: bool,
    /// The container on this node that a transfer stops for the task.
    pub resumed_container: Option<String>,
    /// The service's reference, if the spec has the id of that container's image in its place.
    pub replaced_image: Option<String>,
    /// The targets of the archives that an update has changed since the slot's last start. None in a rollback.
    pub updated_archives: Vec<String>,
    /// Whether the task belongs to a job, which its spec does not say.
    pub is_job: bool,
    /// Of a job: the targets of its archives whose volumes other services merge into, with the number of tasks that those want.
    pub archive_servers: std::collections::HashMap<String, u32>,
    /// The lives of the task's volumes, by their names.
    pub volume_lives: std::collections::HashMap<String, String>,
    /// Whether the node records the task with the volumes that tie it. The spec does not say that a service is global.
    pub records_use: bool,
    /// Whether the task before it may have been stopped while it still loaded its data.
    pub may_load_long: bool,
    /// The variables whose values are secrets. A stage of the start adds them.
    pub secret_env: Vec<(String, Secret)>,
}

impl StartRequest {
    /// Returns the values of this task's placeholders.
    pub fn names(&self) -> TaskNames<'_> {
        let TaskMeta { service_id, ref service, task, slot, .. } = self.meta;
        let own = template::Values { service: (service_id, service), node: (self.node_id, &self.node), task, slot };
        TaskNames { own, docker_name: self.docker_name.as_deref(), labels: &self.spec.labels }
    }

    /// Replaces the placeholders of a text with this task's values.
    pub fn expand(&self, text: &str) -> String {
        self.names().expand(text)
    }

    /// Returns the source of a mount. Its placeholders have GOAT's own values, by which managers know the volume.
    pub fn source_of(&self, mount: &Mount) -> String {
        template::expand(&mount.source, |placeholder| self.names().own.of(placeholder))
    }

    /// Whether the container is created only to see that this works. It lacks the arriving volumes, which Docker would create, and
    /// the namespaces of other tasks, which do not run here yet. It never starts.
    pub const fn is_trial(&self) -> bool {
        !self.arriving_volumes.is_empty()
    }

    /// Whether a transfer will stop another task for this one.
    pub const fn is_for_transfer(&self) -> bool {
        self.resumed_container.is_some() || self.is_trial()
    }

    /// Ends the trial. The task must then find those of the volumes that it mounts.
    pub fn require_arrived_volumes(&mut self) {
        for source in std::mem::take(&mut self.arriving_volumes) {
            if self.spec.mounts.iter().any(|mount| self.source_of(mount) == source) {
                self.required_data.push(goat_proto::v1::RequiredData {
                    source,
                    node: self.node.clone(),
                    is_marked: false,
                });
            }
        }
    }

    /// Whether a file is an archive that fills a volume, instead of being mounted.
    pub fn is_seed(&self, file: &ServiceFile) -> bool {
        file.is_archive && self.spec.mounts.iter().any(|mount| mount.target == file.target)
    }

    /// Returns the name that Swarm would give the task.
    pub fn swarm_name(&self) -> String {
        self.docker_name
            .clone()
            .unwrap_or_else(|| format!("{}.{}.{}", self.meta.service, self.meta.slot, self.meta.task))
    }

    /// Returns the ids of the task's generic resources of a kind.
    pub fn units_of(&self, kind: &str) -> Vec<String> {
        self.units.iter().filter_map(|unit| unit.strip_prefix(kind)?.strip_prefix('=')).map(str::to_owned).collect()
    }

    /// The task's environment variables: those of the spec and those that GOAT sets. `GOAT_HOST` and `GOAT_PORT` depend
    /// on whether the task has a network of its own.
    pub fn environment(&self) -> BTreeMap<String, String> {
        let (host, port) = match self.meta.driver {
            Driver::Docker => {
                ("0.0.0.0".to_owned(), self.spec.published_ports().next().map(|port| port.container_port))
            }
            Driver::Process => (self.address.to_string(), self.spec.host_ports().first().map(|port| port.host_port)),
        };
        let mut env: BTreeMap<String, String> =
            self.spec.env.iter().map(|(key, value)| (key.clone(), self.expand(value))).collect();
        env.extend(self.secret_env.iter().map(|(key, value)| (key.clone(), value.expose().to_owned())));
        // Swarm's names, which NVIDIA's runtime can read.
        let kinds = self.spec.generic_resources.keys();
        env.extend(
            kinds.map(|kind| (format!("DOCKER_RESOURCE_{}", kind.to_uppercase()), self.units_of(kind).join(","))),
        );
        let mut set = |key: &str, value: String| env.insert(key.to_owned(), value);
        set("GOAT_TASK_ID", self.meta.task.to_string());
        set("GOAT_SERVICE", self.meta.service.clone());
        set("GOAT_SLOT", self.meta.slot.to_string());
        set("GOAT_NODE", self.node.clone());
        set("GOAT_FENCING_TOKEN", self.meta.fencing_token.to_string());
        set("GOAT_HOST", host);
        if let Some(port) = port {
            set("GOAT_PORT", port.to_string());
        }
        env
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::Port;

    use super::*;
    use crate::task::samples::request;

    #[test]
    fn the_environment_says_where_to_listen() {
        let port = Port { host_port: 8080, container_port: 80, protocol: Default::default(), host_ip: None };
        let variable = [("ID".to_owned(), "{{.Task.Name}}@{{.Node.Hostname}}".to_owned())].into();
        let mut request = request(1, ServiceSpec { ports: vec![port], env: variable, ..ServiceSpec::default() });
        let env = request.environment();
        assert_eq!((env["GOAT_HOST"].as_str(), env["GOAT_PORT"].as_str()), ("0.0.0.0", "80"));
        assert_eq!((env["GOAT_FENCING_TOKEN"].as_str(), env["GOAT_NODE"].as_str()), ("42", "w1"));
        assert_eq!(env["ID"], "web.1@w1");
        request.meta.driver = Driver::Process;
        let env = request.environment();
        assert_eq!((env["GOAT_HOST"].as_str(), env["GOAT_PORT"].as_str()), ("127.0.0.9", "8080"));
    }
}
