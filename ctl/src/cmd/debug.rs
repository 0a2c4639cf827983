//! `operator debug`: collects the information for a bug report in an archive, without secrets. Missing parts are listed
//! in the archive and are not an error, since the command is needed most when members do not answer.

use std::io::Write;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use futures::StreamExt;
use goat_core::model::{FailureReason, ServiceSpec as CoreSpec};
use goat_proto::v1::*;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use tar::{Builder, Header};
use tonic::Streaming;

use super::snapshot::{io_failure, temp_file_for};
use crate::client::{Control, NodeOperationsClient};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::{format_bytes, rfc3339};
use crate::redact::{Redactor, manager_options};
use crate::rows::{EventRow, NodePage, PeerRow, ServicePage, StatusRow, TaskRow, spec_of};

/// Maximum number of past events in the archive.
const EVENTS: u32 = 2_000;
/// Maximum number of nodes whose networks are in the archive, and the number that are asked at the same time.
const NETWORK_NODES: usize = 100;
const CONCURRENT_NODES: usize = 16;

/// The contents of the archive.
#[derive(Debug, Default)]
struct DebugBundle {
    redactor: Redactor,
    /// The state of the cluster by file, without the fields that are hidden.
    data: Vec<(&'static str, Value)>,
    /// Texts as they were received. Secrets are removed when all of them are known.
    files: Vec<(String, String)>,
    managers: Vec<ManagerEntry>,
    /// Parts of the cluster state that are missing, and why.
    missing: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ManagerEntry {
    name: String,
    address: String,
    /// Why there is no report from it; null if there is one.
    error: Option<String>,
}

pub async fn debug(context: &CommandContext, file: Option<PathBuf>) -> Result<(), Failure> {
    let path =
        file.unwrap_or_else(|| format!("goat-debug-{}.tar.gz", Timestamp::now().strftime("%Y%m%dT%H%M%SZ")).into());
    if path.exists() {
        let hint = "choose another name with -f: existing files are not overwritten";
        return Err(Failure::failed(format!("{} already exists", path.display())).with_hint(hint));
    }
    let partial = temp_file_for(&path)?;
    // This fails if no manager answers.
    let request = GetDebugRequest { own_only: false };
    let reports = context.client.stream(request, Control::get_debug).await?;
    let (reports, error) = collect(reports).await;
    let mut bundle = DebugBundle::default();
    bundle.cluster(context).await;
    reports.into_iter().for_each(|report| bundle.manager(report));
    bundle.missing.extend(error.map(|error| format!("some managers: connection lost: {error}")));
    bundle.managers.sort_by(|a, b| a.name.cmp(&b.name));
    bundle.write(&partial.file).map_err(|error| io_failure("write", &path, &error))?;
    let bytes = partial.file.metadata().map_or(0, |metadata| metadata.len());
    partial.persist_new(&path).map_err(|error| io_failure("make", &path, &error))?;
    bundle.report(context, &path, bytes)
}

impl DebugBundle {
    fn add(&mut self, name: impl Into<String>, text: &str) {
        self.files.push((name.into(), text.to_owned()));
    }

    /// Adds a JSON file, or lists it as missing.
    fn add_json<T: Serialize>(&mut self, name: &'static str, found: Result<T, Failure>) {
        match found.and_then(|value| serde_json::to_value(&value).map_err(|error| Failure::failed(error.to_string()))) {
            Ok(mut data) => {
                self.redactor.hide_fields(name, &mut data);
                self.data.push((name, data));
            }
            Err(failure) => {
                let problem = self.redactor.text(&failure.message);
                self.missing.push(format!("{name}: {problem}"));
            }
        }
    }

    /// Remembers the secrets of earlier revisions, which the errors of their tasks may quote. Returns whether all were read.
    async fn learn_revisions(&mut self, context: &CommandContext, services: &[Service]) -> bool {
        let revised = services.iter().filter(|service| service.revision.as_ref().is_some_and(|last| last.number > 1));
        let replies = futures::stream::iter(revised).map(|service| {
            let request =
                ListRevisionsRequest { read: Some(ReadOptions { stale: true }), reference: service.id.clone() };
            context.client.unary(request, Control::list_revisions)
        });
        let mut replies = replies.buffer_unordered(CONCURRENT_NODES);
        while let Some(reply) = replies.next().await {
            let Ok(reply) = reply else { return false };
            for revision in reply.revisions {
                let Ok(spec) = spec_of(revision.spec.as_ref()) else { return false };
                self.redactor.hide_fields("services", &mut json!({ "spec": spec }));
            }
        }
        true
    }

    /// Adds the tasks. An error is hidden if it may quote a spec that is not known here, or the output of a health check.
    fn tasks(&mut self, tasks: Result<Vec<Task>, Failure>, knows_specs: bool) {
        let rows = tasks.map(|mut tasks| {
            for task in tasks.iter_mut().filter(|task| !task.error.is_empty()) {
                let reason = FailureReason::parse(&task.reason);
                if !knows_specs || matches!(reason, Some(FailureReason::NeverReady | FailureReason::Unhealthy)) {
                    self.redactor.hide(&mut task.error);
                }
            }
            tasks.iter().map(TaskRow::from).collect::<Vec<_>>()
        });
        self.add_json("tasks", rows);
    }

    /// Adds the cluster state as known to one manager, which works without a leader.
    async fn cluster(&mut self, context: &CommandContext) {
        let (client, read) = (&context.client, Some(ReadOptions { stale: true }));
        let services = client.list_services(read).await;
        let mut specs = services.iter().flat_map(|reply| &reply.services).filter_map(|service| service.spec.clone());
        let has_networks = specs.any(|spec| CoreSpec::try_from(spec).is_ok_and(|spec| spec.uses_cluster_networks()));
        let knows_revisions = match &services {
            Ok(reply) => self.learn_revisions(context, &reply.services).await,
            Err(_) => false,
        };
        let services =
            services.and_then(|reply| reply.services.iter().map(ServicePage::new).collect::<Result<Vec<_>, _>>());
        let knows_specs = knows_revisions && services.is_ok();
        self.add_json("services", services);
        let request = GetStatusRequest { read };
        let status = client.unary(request, Control::get_status).await;
        self.add_json("status", status.as_ref().map(StatusRow::from).map_err(Clone::clone));
        let peers = client.list_peers().await;
        self.add_json("peers", peers.map(|peers| peers.iter().map(PeerRow::from).collect::<Vec<_>>()));
        let nodes = client.list_nodes(read).await;
        if let Some(reply) = nodes.as_ref().ok().filter(|_| has_networks) {
            self.networks(context, &reply.nodes).await;
        }
        self.add_json("nodes", nodes.map(|reply| reply.nodes.iter().map(NodePage::from).collect::<Vec<_>>()));
        let request = ListTasksRequest { read, all: true, ..Default::default() };
        let tasks = client.list_tasks(request).await;
        self.tasks(tasks.map(|reply| reply.tasks), knows_specs);
        let request = WatchEventsRequest { tail: Some(EVENTS), ..Default::default() };
        let events = client.stream(request, Control::watch_events).await;
        let events = match events {
            Ok(stream) => collect(stream).await.0,
            Err(failure) => return self.add_json("events", Err::<(), _>(failure)),
        };
        self.add_json("events", Ok(events.iter().map(EventRow::from).collect::<Vec<_>>()));
    }

    /// Adds the state of networks on the ready nodes, beginning with those that report a condition. Needs a leader.
    async fn networks(&mut self, context: &CommandContext, nodes: &[Node]) {
        let mut ready: Vec<_> = nodes.iter().filter(|node| node.state == "ready").collect();
        ready.sort_by_key(|node| node.inventory.as_ref().is_none_or(|inventory| inventory.conditions.is_empty()));
        if ready.len() > NETWORK_NODES {
            self.missing
                .push(format!("networks of {} nodes: over the limit of {NETWORK_NODES}", ready.len() - NETWORK_NODES));
            ready.truncate(NETWORK_NODES);
        }
        let answers = futures::stream::iter(ready).map(|node| network_state(context, node));
        let mut answers = answers.buffer_unordered(CONCURRENT_NODES);
        while let Some((name, answer)) = answers.next().await {
            match answer {
                Ok(text) => self.add(format!("nodes/{name}/networks.txt"), &String::from_utf8_lossy(&text)),
                Err(failure) => {
                    self.missing.push(format!("networks of {name}: {}", self.redactor.text(&failure.message)))
                }
            }
        }
    }

    fn manager(&mut self, report: DebugReport) {
        let DebugReport { id, name, address, error, version, at_ms, .. } = &report;
        let name = if name.is_empty() { format!("manager-{id}") } else { name.clone() };
        let error = (!error.is_empty()).then(|| self.redactor.text(error));
        self.managers.push(ManagerEntry { name: name.clone(), address: address.clone(), error: error.clone() });
        if error.is_some() {
            return;
        }
        let at = rfc3339(*at_ms).unwrap_or_default();
        let mut about = format!("manager {name}, number {id}, at {address}, version {version}, entry {at}\n");
        // Two managers with the same index and different hashes have diverged.
        about += &format!("state after the command at index {}: {:016x}\n", report.state_index, report.state_hash);
        let sizes = report.directories.iter();
        let sizes: String =
            sizes.map(|dir| format!("{:>14} bytes {:>6} files  {}\n", dir.bytes, dir.files, dir.path)).collect();
        let log: String = report.log_lines.iter().map(|line| format!("{line}\n")).collect();
        for (file, text) in [
            ("about.txt", about.as_str()),
            ("options.txt", &manager_options(&report.options)),
            ("metrics.txt", &report.metrics),
            ("raft.json", &report.raft),
            ("log.txt", &log),
            ("directories.txt", &sizes),
        ] {
            self.add(format!("managers/{name}/{file}"), text);
        }
    }

    fn summary(&self) -> String {
        let mut text = format!("goatctl {} {}\n", env!("CARGO_PKG_VERSION"), Timestamp::now());
        text +=
            "Only fields that are known to be harmless are shown. Other values, tokens and keys have been removed.\n\n";
        for ManagerEntry { name, address, error } in &self.managers {
            let what = error.as_ref().map_or("included".to_owned(), |error| format!("missing: {error}"));
            text += &format!("manager {name} ({address}): {what}\n");
        }
        for missing in &self.missing {
            text += &format!("missing: {missing}\n");
        }
        text
    }

    fn write(&mut self, out: impl Write) -> std::io::Result<()> {
        let mut archive = Builder::new(GzEncoder::new(out, Compression::default()));
        let summary = ("summary.txt".to_owned(), self.summary());
        let data = self.data.drain(..).map(|(name, mut data)| {
            self.redactor.clean_messages(name, &mut data);
            (format!("cluster/{name}.json"), format!("{data:#}"))
        });
        let texts = self.files.iter().map(|(name, text)| (name.clone(), self.redactor.text(text)));
        for (name, text) in std::iter::once(summary).chain(data).chain(texts) {
            let mut header = Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(Timestamp::now().as_second().try_into().unwrap_or(0));
            archive.append_data(&mut header, format!("goat-debug/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.flush()
    }

    fn report(&self, context: &CommandContext, path: &Path, bytes: u64) -> Result<(), Failure> {
        let missed = self.managers.iter().filter_map(|entry| Some((entry, entry.error.as_ref()?)));
        for (entry, error) in missed.clone() {
            print_stderr(&format!("no report from manager {} ({}): {error}", entry.name, entry.address));
        }
        self.missing.iter().for_each(|missing| print_stderr(&format!("missing: {missing}")));
        if context.out.is_json() {
            let value =
                json!({ "file": path, "size_bytes": bytes, "managers": self.managers, "missing": self.missing });
            return context.out.json(&value);
        }
        let (all, missed) = (self.managers.len(), missed.count());
        context.out.line(format_args!(
            "saved {}: {} of {all} managers, {}; review it before you share it",
            path.display(),
            all - missed,
            format_bytes(bytes)
        ))
    }
}

async fn network_state<'a>(context: &CommandContext, node: &'a Node) -> (&'a str, Result<Vec<u8>, Failure>) {
    let mut text = Vec::new();
    let append = |part: NetworkStatePart| {
        text.extend(part.text);
        Ok(())
    };
    let request = GetNetworkStateRequest { node: node.id.clone() };
    let done = context.client.download(request, NodeOperationsClient::get_network_state, append).await;
    (&node.name, done.map(|()| text))
}

/// Reads a stream to its end. Returns all items, and the error if the stream broke.
async fn collect<T>(mut stream: Streaming<T>) -> (Vec<T>, Option<String>) {
    let mut items = Vec::new();
    loop {
        match stream.message().await {
            Ok(Some(item)) => items.push(item),
            Ok(None) => return (items, None),
            Err(status) => return (items, Some(status.message().to_owned())),
        }
    }
}
