//! Monitoring of a running cluster: health pages, the documented metrics, and debug bundles without secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use goat_tests::cluster::{Cluster, run, until, wait_for};
use serde_json::Value;

use goat_tests::tree::root;

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
const PORT: u16 = 7790;
/// The command that creates the service of these tests, without its program.
const CREATE: &str = "service create --name web --driver process --on-disconnect keep";

fn read_source(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).expect("the file is in the source tree")
}

/// Requests a page and returns its status and text.
pub fn get(cluster: &Cluster, name: &str, page: &str) -> (u16, String) {
    let address = format!("{}:{PORT}", cluster.ip(name));
    let mut stream = TcpStream::connect(&address).unwrap_or_else(|error| panic!("{name} at {address}: {error}"));
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
    write!(stream, "GET {page} HTTP/1.1\r\nHost: {address}\r\n\r\n").expect("the member accepts the request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the connection ends after one response");
    let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    (status, body.to_owned())
}

/// Type and labels by the name of the metric.
type Metrics = BTreeMap<String, (String, BTreeSet<String>)>;

/// Reads the tables of docs/metrics.md below these headings.
fn documented_metrics(headings: &[&str]) -> Metrics {
    let page = read_source("docs/metrics.md");
    let words = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let mut found = Metrics::new();
    let sections = page.split("\n## ").filter(|section| headings.iter().any(|heading| section.starts_with(heading)));
    for line in sections.flat_map(str::lines).filter(|line| line.starts_with("| `")) {
        let cells: Vec<_> = line.split('|').collect();
        let name = words(cells[1]).remove(0);
        found.insert(name, (cells[2].trim().to_owned(), words(cells[3]).into_iter().collect()));
    }
    found
}

/// Parses a page of metrics.
fn parse_metrics(text: &str) -> Metrics {
    let mut found = Metrics::new();
    for line in text.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            let (name, kind) = declared.split_once(' ').expect("name and kind");
            assert!(found.insert(name.to_owned(), (kind.to_owned(), BTreeSet::new())).is_none(), "twice: {line}");
        } else if !line.starts_with('#') {
            let (sample, value) = line.rsplit_once(' ').expect("a sample and its value");
            value.parse::<f64>().unwrap_or_else(|error| panic!("{line}: {error}"));
            let (name, labels) = sample.split_once('{').unwrap_or((sample, ""));
            let stem = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
            let name = stem.filter(|stem| found.contains_key(*stem)).unwrap_or(name);
            let labels = labels.trim_end_matches('}').split("\",").filter_map(|label| Some(label.split_once("=\"")?.0));
            let known = &mut found.get_mut(name).unwrap_or_else(|| panic!("no TYPE before {line}")).1;
            known.extend(labels.filter(|label| *label != "le").map(str::to_owned));
        }
    }
    found
}

fn assert_documented(name: &str, text: &str, headings: &[&str]) {
    let (documented, shown) = (documented_metrics(headings), parse_metrics(text));
    let names = |declared: &Metrics| declared.keys().cloned().collect::<BTreeSet<_>>();
    assert_eq!(names(&shown), names(&documented), "{name}");
    for (metric, (kind, labels)) in shown {
        let (documented_kind, documented_labels) = &documented[&metric];
        assert_eq!(kind, *documented_kind, "{metric}");
        // A metric without a value has no labels.
        assert!(labels.is_empty() || labels == *documented_labels, "{metric}: {labels:?}");
    }
}

fn value(text: &str, sample: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn members_report_the_documented_metrics_and_whether_they_are_ready() {
    let cluster = Cluster::up(3, 1);
    cluster.ok(&format!("{CREATE} /bin/sleep 1000"));
    let manager_metrics = MANAGERS.map(|name| get(&cluster, name, "/metrics").1);
    for (name, text) in MANAGERS.iter().zip(&manager_metrics) {
        assert_documented(name, text, &["Managers", "Every process"]);
        assert_eq!(value(text, "goat_tasks{state=\"running\"}"), Some(1.0), "{name}");
        assert_eq!(value(text, "goat_nodes{state=\"ready\"}"), Some(1.0), "{name}");
    }
    let leaders: Vec<_> =
        manager_metrics.iter().filter(|text| value(text, "goat_raft_is_leader") == Some(1.0)).collect();
    let [leader] = leaders[..] else { panic!("{} managers lead", leaders.len()) };
    assert_eq!(value(leader, "goat_dispatcher_sessions"), Some(1.0));
    assert!(value(leader, "goat_raft_proposals_total{outcome=\"done\"}") > Some(0.0), "{leader}");
    let worker_metrics = get(&cluster, "w1", "/metrics").1;
    assert_documented("w1", &worker_metrics, &["Workers", "Every process"]);
    assert_eq!(value(&worker_metrics, "goat_worker_starts_total{outcome=\"started\"}"), Some(1.0));
    for name in [&MANAGERS[..], &["w1"]].concat() {
        assert_eq!(get(&cluster, name, "/healthz").0, 200, "{name}");
        until("the member is ready", || get(&cluster, name, "/readyz").0 == 200);
        assert_eq!(get(&cluster, name, "/other").0, 404);
    }

    cluster.testcluster("kill m2");
    cluster.testcluster("kill m3");
    let text = wait_for("m1 is not ready and names the missing managers", || {
        let (status, text) = get(&cluster, "m1", "/readyz");
        (status == 503 && ["m2", "m3"].iter().all(|name| text.contains(name))).then_some(text)
    });
    assert!(text.starts_with("not ready: ") && text.contains("no quorum"), "{text}");
    assert_eq!(get(&cluster, "m1", "/healthz").0, 200, "the process itself is healthy");
    let text = wait_for("the worker has no session", || {
        let (status, text) = get(&cluster, "w1", "/readyz");
        (status == 503).then_some(text)
    });
    assert_eq!(text, "not ready: no session with a leader\n");
    cluster.testcluster("start m2");
    until("two of three managers are ready", || get(&cluster, "m1", "/readyz").0 == 200);
}

/// Returns the names of metrics in an expression.
fn metrics_in(expression: &str) -> BTreeSet<String> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("goat_") || word.starts_with("process_")).map(str::to_owned).collect()
}

/// Collects the query expressions of a Grafana dashboard.
fn expressions(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get("expr").and_then(Value::as_str).map(str::to_owned));
            fields.values().for_each(|field| expressions(field, found));
        }
        Value::Array(items) => items.iter().for_each(|item| expressions(item, found)),
        _ => {}
    }
}

#[test]
fn the_dashboard_and_the_documentation_use_only_existing_metrics() {
    let documented = documented_metrics(&["Managers", "Workers", "Every process"]);
    let text = read_source("deploy/grafana/goat.json");
    let dashboard: Value = serde_json::from_str(&text).expect("it is JSON");
    let mut used = Vec::new();
    expressions(&dashboard, &mut used);
    assert!(used.len() > 30, "{} expressions", used.len());
    let page = read_source("docs/metrics.md");
    used.extend(page.split("## What to watch").nth(1).expect("the page has it").lines().map(str::to_owned));
    for expression in used {
        for name in metrics_in(&expression) {
            let is_histogram = |stem: &str| documented.get(stem).is_some_and(|(kind, _)| kind == "histogram");
            let of_histogram =
                ["_bucket", "_sum", "_count"].iter().filter_map(|end| name.strip_suffix(end)).any(is_histogram);
            let is_known = of_histogram || (documented.contains_key(&name) && !is_histogram(&name));
            assert!(is_known, "no metric {name}: {expression}");
        }
    }
}

/// Returns the path and text of every file below a directory.
fn texts(dir: &Path) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("it is there").map(|entry| entry.expect("it is there").path()) {
        match entry.is_dir() {
            true => found.extend(texts(&entry)),
            false => {
                let text = String::from_utf8(std::fs::read(&entry).expect("it can be read")).expect("text");
                found.push((entry.display().to_string(), text));
            }
        }
    }
    found
}

/// Returns the lines of all private keys in a PEM file.
fn key_lines(bytes: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    let blocks = text.split("-----BEGIN PRIVATE KEY-----").skip(1);
    let lines = blocks.flat_map(|block| block.split("-----END").next().unwrap_or_default().lines());
    lines.map(str::trim).filter(|line| line.len() > 20).map(str::to_owned).collect()
}

/// The value of an environment variable, which a debug bundle must not contain.
const SECRET_VALUE: &str = "planted-secret-7c1f";

/// Creates a service with a secret in its environment. Returns all texts that a debug bundle must not contain: that
/// secret, the join tokens and every private key.
fn plant_secrets(cluster: &Cluster) -> Vec<String> {
    cluster.ok(&format!("{CREATE} --env PASSWORD={SECRET_VALUE} /bin/sleep 1000"));
    let tokens = ["manager", "worker"].map(|role| cluster.ok(&format!("cluster join-token {role} -q")));
    let saved = cluster.path("saved");
    cluster.ok(&format!("operator snapshot save {saved}"));
    let authority = key_lines(&std::fs::read(saved).expect("it was saved"));
    assert!(!authority.is_empty(), "the authority's key is in the state");
    let secret_of = |token: &String| token.trim().rsplit('-').next().expect("it has parts").to_owned();
    let mut secrets: Vec<_> = tokens.iter().map(secret_of).chain([SECRET_VALUE.to_owned()]).chain(authority).collect();
    for file in ["m1/identity.pem", "m2/identity.pem", "w1/identity.pem", "client.pem"] {
        let keys = key_lines(&std::fs::read(cluster.path(file)).expect("it is there"));
        assert!(!keys.is_empty(), "{file}");
        secrets.extend(keys);
    }
    secrets
}

#[test]
fn a_debug_bundle_covers_every_responding_manager_and_contains_no_secret() {
    let cluster = Cluster::up(3, 1);
    let secrets = plant_secrets(&cluster);
    cluster.testcluster("kill m3");
    let archive = cluster.path("report.tar.gz");
    let debug = cluster.run(&format!("operator debug -f {archive}")).exits(0, "m3");
    assert!(debug.out.contains("2 of 3 managers"), "{debug:#?}");
    let dir = tempfile::tempdir().expect("there is room");
    run("tar", &format!("xzf {archive} -C '{}'", dir.path().display())).ok();
    let texts = texts(dir.path());
    let text = |name: &str| {
        let found = texts.iter().find(|(path, _)| path.ends_with(&format!("goat-debug/{name}")));
        found.map(|(_, text)| text.as_str()).unwrap_or_else(|| panic!("no {name}"))
    };
    assert!(text("summary.txt").contains("manager m3"), "{}", text("summary.txt"));
    for manager in ["m1", "m2"] {
        let of = |file: &str| text(&format!("managers/{manager}/{file}"));
        assert!(of("log.txt").contains("listening") && of("metrics.txt").contains("goat_raft_term "), "{manager}");
        assert!(of("options.txt").contains("lease_ttl_ms: 2500"), "{}", of("options.txt"));
        let raft: Value = serde_json::from_str(of("raft.json")).expect("it is JSON");
        assert!(raft["current_term"].as_u64() > Some(0), "{raft}");
        assert!(of("directories.txt").contains("snapshots"), "{}", of("directories.txt"));
    }
    for part in ["status", "peers", "nodes", "services", "tasks", "events"] {
        let value: Value = serde_json::from_str(text(&format!("cluster/{part}.json"))).expect("it is JSON");
        assert!(value.as_array().is_none_or(|items| !items.is_empty()), "{part} is empty");
    }
    for (path, text) in &texts {
        let leaked: Vec<_> = secrets.iter().filter(|secret| text.contains(secret.as_str())).collect();
        assert!(leaked.is_empty(), "{path} contains {leaked:?}");
    }
}

#[test]
fn a_debug_bundle_can_be_created_without_a_leader() {
    let cluster = Cluster::up(3, 1);
    cluster.testcluster("kill m2");
    cluster.testcluster("kill m3");
    let debug = cluster.run(&format!("operator debug -f {}", cluster.path("alone.tar.gz"))).exits(0, "m2");
    assert!(debug.out.contains("1 of 3 managers") && debug.err.contains("m3"), "{debug:#?}");
}
