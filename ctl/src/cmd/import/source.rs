//! The networks and services of a Swarm, and the requests that create their copies.

use std::collections::BTreeMap;

use goat_core::model::docker_names::own_name;
use serde_json::{Value, json};

use super::engine::Engine;
use super::{Omission, name_of, text, worker_name};
use crate::exit::Failure;

const ATTACHMENTS: [&str; 2] = ["/TaskTemplate/Networks", "/Networks"];

#[derive(Debug, Default)]
pub(super) struct Source {
    pub networks: Vec<Value>,
    pub services: Vec<Value>,
    nodes: Vec<Value>,
    tasks: Vec<Value>,
    /// By id, with `host` and `bridge`, whose ids in specs are not listed.
    network_names: BTreeMap<String, String>,
    /// The network that has or gets each of GOAT's names, by its name for Docker.
    name_owners: BTreeMap<String, String>,
}

impl Source {
    pub fn read(swarm: &Engine<'_>, goat: &Engine<'_>) -> Result<Self, Failure> {
        let (networks, services) = (swarm.list("/networks")?, swarm.list("/services")?);
        let mut source = Self { nodes: swarm.list("/nodes")?, tasks: swarm.list("/tasks")?, ..Self::default() };
        source.network_names.extend(networks.iter().map(|it| (text(&it["Id"]).to_owned(), name_of(it).to_owned())));
        let lists = services.iter().flat_map(|service| ATTACHMENTS.map(|path| service["Spec"].pointer(path)));
        for id in lists.flatten().filter_map(Value::as_array).flatten().map(|attachment| text(&attachment["Target"])) {
            if !source.network_names.contains_key(id) {
                source.network_names.insert(id.to_owned(), name_of(&swarm.get(&format!("/networks/{id}"))?).to_owned());
            }
        }
        for network in goat.list("/networks")?.iter().chain(&networks).filter(|network| network["Scope"] == "swarm") {
            source.name_owners.entry(own_name(name_of(network))).or_insert_with(|| name_of(network).to_owned());
        }
        Ok(Self { networks, services, ..source })
    }

    fn check_network_name(&self, name: &str) -> Result<(), Omission> {
        match self.name_owners.get(&own_name(name)).filter(|owner| *owner != name) {
            Some(owner) => {
                Err(Omission::Failed(format!("the networks {name} and {owner} have one name in GOAT; rename one")))
            }
            None => Ok(()),
        }
    }

    /// Leaves the subnet to the cluster: Swarm's are too small to be divided among nodes, and are in use on the same machines.
    pub fn network_request(&self, network: &Value) -> Result<Value, Omission> {
        if network["Scope"] != "swarm" || network["Ingress"] == true {
            return Err(Omission::BuiltIn);
        }
        self.check_network_name(name_of(network))?;
        let mut request = json!({ "Options": {} });
        for key in ["Name", "Driver", "Internal", "Attachable", "EnableIPv6", "Labels"] {
            request[key] = network[key].clone();
        }
        let options = network["Options"].as_object().into_iter().flatten();
        for (key, value) in options.filter(|(key, _)| !key.ends_with(".vxlanid_list")) {
            request["Options"][key] = value.clone();
        }
        Ok(request)
    }

    /// Replaces the ids of the Swarm's networks and nodes with their names, and keeps the ports that the Swarm has chosen.
    pub fn service_request(&self, service: &Value) -> Result<Value, Omission> {
        let mut spec = service["Spec"].clone();
        if !service["JobStatus"].is_null() {
            return Err(Omission::Skipped("a job would run again; create it when it is needed"));
        }
        if self.has_finished(service) {
            return Err(Omission::Skipped("its tasks have ended and would run again; create it when it is needed"));
        }
        for path in ATTACHMENTS {
            for attachment in spec.pointer_mut(path).and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(name) = self.network_names.get(text(&attachment["Target"])) {
                    self.check_network_name(name)?;
                    attachment["Target"] = name.as_str().into();
                }
            }
        }
        let constraints = spec.pointer_mut("/TaskTemplate/Placement/Constraints").and_then(Value::as_array_mut);
        for constraint in constraints.into_iter().flatten() {
            *constraint = self.without_node_id(text(constraint))?.into();
        }
        if let Some((ports, chosen)) = spec.pointer_mut("/EndpointSpec/Ports").zip(service.pointer("/Endpoint/Ports")) {
            ports.clone_from(chosen);
        }
        Ok(spec)
    }

    /// Whether a service that is not always restarted has run, and has nothing left to run.
    fn has_finished(&self, service: &Value) -> bool {
        let condition = text(&service["Spec"]["TaskTemplate"]["RestartPolicy"]["Condition"]);
        let tasks = || self.tasks.iter().filter(|task| task["ServiceID"] == service["ID"]);
        ["none", "on-failure"].contains(&condition)
            && tasks().any(|task| ["complete", "failed"].contains(&text(&task["Status"]["State"])))
            && !tasks().any(|task| ["running", "ready"].contains(&text(&task["DesiredState"])))
    }

    fn without_node_id(&self, constraint: &str) -> Result<String, Omission> {
        let comparison = constraint.trim().strip_prefix("node.id").and_then(|rest| rest.trim().split_at_checked(2));
        let Some((operator, id)) = comparison else { return Ok(constraint.to_owned()) };
        let node = self.nodes.iter().find(|node| node["ID"] == id.trim());
        let unknown = || Omission::Failed(format!("the Swarm has no node for the constraint {constraint}; remove it"));
        Ok(format!("node.hostname{operator}{}", worker_name(node.ok_or_else(unknown)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(template: &Value) -> Value {
        json!({ "ID": "s", "Spec": { "TaskTemplate": template } })
    }

    #[test]
    fn a_service_that_has_finished_is_not_run_again() {
        let task = |state: &str, desired: &str| json!({ "ServiceID": "s", "Status": { "State": state }, "DesiredState": desired });
        let migration = service(&json!({ "RestartPolicy": { "Condition": "none" } }));
        let mut source = Source { tasks: vec![task("complete", "shutdown")], ..Source::default() };
        assert!(matches!(source.service_request(&migration), Err(Omission::Skipped(_))));
        source.tasks.push(task("running", "running"));
        assert!(source.service_request(&migration).is_ok());
    }

    #[test]
    fn a_service_does_not_join_another_network_with_a_similar_name() {
        let network_names = [("1".into(), "n_x".into()), ("2".into(), "n-x".into())].into();
        let source = Source { network_names, name_owners: [("n-x".into(), "n_x".into())].into(), ..Source::default() };
        let request = |id: &str| source.service_request(&service(&json!({ "Networks": [{ "Target": id }] })));
        assert_eq!(request("1").expect("copied")["TaskTemplate"]["Networks"][0]["Target"], "n_x");
        assert!(matches!(request("2"), Err(Omission::Failed(problem)) if problem.contains("n-x and n_x")));
    }

    #[test]
    fn a_constraint_names_the_worker_instead_of_the_id_in_the_swarm() {
        let nodes = vec![json!({ "ID": "abc", "Description": { "Hostname": "DB1.example.org" } })];
        let source = Source { nodes, ..Source::default() };
        assert_eq!(source.without_node_id("node.id != abc"), Ok("node.hostname!=db1".into()));
        assert_eq!(source.without_node_id("node.role==manager"), Ok("node.role==manager".into()));
        assert!(source.without_node_id("node.id==gone").is_err());
    }
}
