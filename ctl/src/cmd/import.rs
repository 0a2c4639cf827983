//! `import swarm`: copies the networks, configs, secrets, node labels and services of a Swarm (see docs/guides/from-swarm.md).
//!
//! Both sides are docker contexts, so that the managers' Docker Engine API translates the specs. The Swarm is only read. Objects
//! that the cluster already has are left as they are, so that an import can be repeated.

mod engine;
mod source;

use serde_json::{Value, json};

use crate::cli::ImportSwarmArgs;
use crate::exit::Failure;
use crate::output::Output;
use engine::Engine;
use source::Source;

/// An import in progress.
struct Import<'a> {
    args: &'a ImportSwarmArgs,
    swarm: Engine<'a>,
    goat: Engine<'a>,
    /// The kind, the name and the result of each object.
    rows: Vec<Vec<String>>,
    failures: usize,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn name_of(object: &Value) -> &str {
    object["Name"].as_str().unwrap_or_else(|| text(&object["Spec"]["Name"]))
}

/// Workers are named after the first part of their host name.
fn worker_name(node: &Value) -> String {
    text(&node["Description"]["Hostname"]).split('.').next().unwrap_or_default().to_lowercase()
}

pub fn swarm(args: &ImportSwarmArgs, out: &Output) -> Result<(), Failure> {
    let (swarm, goat) = (Engine(&args.from), Engine(&args.to));
    if goat.get("/version")?["Platform"]["Name"] != "GOAT" {
        let hint = "create one with `goatctl context export-docker NAME`";
        return Err(Failure::usage(format!("--to: the context {} is not a GOAT cluster", args.to)).with_hint(hint));
    }
    let mut import = Import { args, swarm, goat, rows: Vec::new(), failures: 0 };
    let source = Source::read(&import.swarm, &import.goat)?;
    import.copy("network", &source.networks, |network| source.network_request(network))?;
    import.copy("config", &import.swarm.list("/configs")?, |config| Ok(config["Spec"].clone()))?;
    import.copy("secret", &import.swarm.list("/secrets")?, |secret| secret_request(secret, args))?;
    import.copy_node_labels()?;
    import.copy("service", &source.services, |service| source.service_request(service))?;
    let to_json = |row: Vec<String>| json!({ "kind": row[0], "name": row[1], "result": row[2] });
    out.list(import.rows, to_json, &["KIND", "NAME", "RESULT"], |row| row)?;
    match import.failures {
        0 => Ok(()),
        count => Err(Failure::failed(format!("{count} objects need attention"))
            .with_hint("correct them, and repeat the command")),
    }
}

/// Why an object is not created.
#[derive(Debug, PartialEq, Eq)]
enum Omission {
    /// It is not part of the Swarm's configuration.
    BuiltIn,
    Skipped(&'static str),
    Failed(String),
}

impl Import<'_> {
    fn copy(
        &mut self,
        kind: &str,
        objects: &[Value],
        request: impl Fn(&Value) -> Result<Value, Omission>,
    ) -> Result<(), Failure> {
        let existing = self.goat.list(&format!("/{kind}s"))?;
        for object in objects {
            let result = match request(object) {
                Err(Omission::BuiltIn) => continue,
                _ if existing.iter().any(|other| name_of(other) == name_of(object)) => Ok("exists".into()),
                Err(Omission::Skipped(reason)) => Ok(format!("skipped: {reason}")),
                Err(Omission::Failed(problem)) => Err(problem),
                Ok(body) => self.send(&format!("/{kind}s/create"), &body).map(|result| result + volume_note(&body)),
            };
            self.record(kind, name_of(object), result);
        }
        Ok(())
    }

    fn send(&self, path: &str, body: &Value) -> Result<String, String> {
        if self.args.dry_run {
            return Ok("to be copied".into());
        }
        let reply = self.goat.post(path, body)?;
        let warnings = reply["Warnings"].as_array().into_iter().flatten().chain([&reply["Warning"]]).map(text);
        Ok(Vec::from_iter(["copied"].into_iter().chain(warnings.filter(|warning| !warning.is_empty()))).join("; "))
    }

    fn record(&mut self, kind: &str, name: &str, result: Result<String, String>) {
        self.failures += usize::from(result.is_err());
        self.rows.push(vec![kind.into(), name.into(), result.unwrap_or_else(|problem| format!("failed: {problem}"))]);
    }

    /// Adds the labels of each node to the worker with the same name.
    fn copy_node_labels(&mut self) -> Result<(), Failure> {
        let workers = self.goat.list("/nodes")?;
        for node in self.swarm.list("/nodes")? {
            let Some(labels) = node["Spec"]["Labels"].as_object().filter(|labels| !labels.is_empty()) else { continue };
            let name = worker_name(&node);
            // Workers are listed after managers, which may have the same names.
            let worker = workers.iter().rfind(|worker| worker["Description"]["Hostname"] == name);
            let result = worker.map_or(Ok("skipped: no worker has this name yet".into()), |worker| {
                let mut spec = worker["Spec"].clone();
                for (key, value) in labels.iter().filter(|(key, _)| worker["Spec"]["Labels"][key].is_null()) {
                    spec["Labels"][key] = value.clone();
                }
                let path = format!("/nodes/{}/update?version={}", text(&worker["ID"]), worker["Version"]["Index"]);
                if spec == worker["Spec"] { Ok("exists".into()) } else { self.send(&path, &spec) }
            });
            self.record("node labels", &name, result);
        }
        Ok(())
    }
}

/// Swarm does not return the content of a secret.
fn secret_request(secret: &Value, args: &ImportSwarmArgs) -> Result<Value, Omission> {
    let name = name_of(secret);
    let dir = args.secrets.as_ref().filter(|_| goat_core::model::file::is_file_name(name));
    let dir = dir.ok_or_else(|| Omission::Failed(format!("put its content into DIR/{name}, and use --secrets DIR")))?;
    let path = dir.join(name);
    let content = std::fs::read(&path).map_err(|error| Omission::Failed(format!("{}: {error}", path.display())))?;
    let mut spec = secret["Spec"].clone();
    spec["Data"] = data_encoding::BASE64.encode(&content).into();
    Ok(spec)
}

fn volume_note(spec: &Value) -> &'static str {
    let mut mounts = spec["TaskTemplate"]["ContainerSpec"]["Mounts"].as_array().into_iter().flatten();
    if mounts.any(|mount| mount["Type"] == "volume") { "; the data of its volumes is not copied" } else { "" }
}
