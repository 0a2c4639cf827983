//! `operator debug`: collects the information for a bug report in an archive, without secrets. Missing parts are listed
//! in the archive and are not an error, since the command is needed most when members do not answer.

use std::io::Write;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use futures::StreamExt;
use goat_core::model::ServiceSpec as CoreSpec;
use goat_proto::v1::*;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use tar::{Builder, Header};
use tonic::Streaming;

use super::CommandContext;
use super::exec::operate;
use super::snapshot::{io_failure, temp_file_for};
use crate::exit::{Failure, print_stderr};
use crate::output::{format_bytes, rfc3339};
use crate::redact::Redactor;
use crate::rows::{EventRow, NodePage, PeerRow, ServicePage, StatusRow, TaskRow};

/// Maximum number of past events in the archive.
const EVENTS: u32 = 2_000;
/// Maximum number of nodes whose networks are in the archive, and the number that are asked at the same time.
const NETWORK_NODES: usize = 100;
const CONCURRENT_NODES: usize = 16;

/// The contents of the archive.
#[derive(Debug, Default)]
struct DebugBundle {
    redactor: Redactor,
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
    let reports = context.client.stream(request, async |control, request| control.get_debug(request).await).await?;
    let (reports, error) = collect(reports).await;
    let mut bundle = DebugBundle::default();
    // Services first, so that the secrets in their specs are removed from all other files.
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
        let text = self.redactor.text(text);
        self.files.push((name.into(), text));
    }

    /// Adds a JSON file, or lists it as missing.
    fn add_json<T: Serialize>(&mut self, name: &str, found: Result<T, Failure>) {
        let found = found
            .and_then(|value| serde_json::to_string_pretty(&value).map_err(|error| Failure::failed(error.to_string())));
        match found {
            Ok(text) => self.add(format!("cluster/{name}.json"), &text),
            Err(failure) => {
                let problem = self.redactor.text(&failure.message);
                self.missing.push(format!("{name}: {problem}"));
            }
        }
    }

    /// Adds the cluster state as known to one manager, which works without a leader.
    async fn cluster(&mut self, context: &CommandContext) {
        let (client, read) = (&context.client, Some(ReadOptions { stale: true }));
        let request = ListServicesRequest { read, ..Default::default() };
        let services = client.list_services(request).await;
        let mut specs = services.iter().flat_map(|reply| &reply.services).filter_map(|service| service.spec.clone());
        let has_networks = specs.any(|spec| CoreSpec::try_from(spec).is_ok_and(|spec| spec.uses_cluster_networks()));
        let services = services.and_then(|reply| {
            let mut services = reply.services;
            services.iter_mut().flat_map(|service| &mut service.spec).for_each(|spec| self.redactor.spec(spec));
            services.iter().map(ServicePage::new).collect::<Result<Vec<_>, _>>()
        });
        self.add_json("services", services);
        let request = GetStatusRequest { read };
        let status = client.unary(request, async |control, request| control.get_status(request).await).await;
        self.add_json("status", status.as_ref().map(StatusRow::from).map_err(Clone::clone));
        let peers = client.unary(ListPeersRequest {}, async |control, request| control.list_peers(request).await).await;
        self.add_json("peers", peers.map(|reply| reply.peers.iter().map(PeerRow::from).collect::<Vec<_>>()));
        let request = ListNodesRequest { read, ..Default::default() };
        let nodes = client.list_nodes(request).await;
        if let Some(reply) = nodes.as_ref().ok().filter(|_| has_networks) {
            self.networks(context, &reply.nodes).await;
        }
        self.add_json("nodes", nodes.map(|reply| reply.nodes.iter().map(NodePage::from).collect::<Vec<_>>()));
        let request = ListTasksRequest { read, all: true, ..Default::default() };
        let tasks = client.list_tasks(request).await;
        self.add_json("tasks", tasks.map(|reply| reply.tasks.iter().map(TaskRow::from).collect::<Vec<_>>()));
        let request = WatchEventsRequest { tail: Some(EVENTS), ..Default::default() };
        let events = client.stream(request, async |control, request| control.watch_events(request).await).await;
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
            ("options.txt", &report.options),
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
        text += "Values of environment variables, arguments, tokens and keys have been removed.\n\n";
        for ManagerEntry { name, address, error } in &self.managers {
            let what = error.as_ref().map_or("included".to_owned(), |error| format!("missing: {error}"));
            text += &format!("manager {name} ({address}): {what}\n");
        }
        for missing in &self.missing {
            text += &format!("missing: {missing}\n");
        }
        text
    }

    fn write(&self, out: impl Write) -> std::io::Result<()> {
        let mut archive = Builder::new(GzEncoder::new(out, Compression::default()));
        let summary = ("summary.txt".to_owned(), self.summary());
        for (name, text) in std::iter::once(&summary).chain(&self.files) {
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
    let done = operate(&context.client, (Operation::NetworkState, &node.id, ""), std::io::empty(), &mut text).await;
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
