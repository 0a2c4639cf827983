//! The status display of `testcluster up`: on a terminal a block that is redrawn, otherwise one line per change.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{IsTerminal, Write as _};
use std::path::Path;
use std::time::Duration;

use goat_proto::v1;

use crate::Error;
use crate::client::{Client, Control};
use crate::cluster::layout::{Layout, Member};
use crate::cluster::{Cluster, Condition, MemberStatus};

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of listed tasks. Of further tasks only the number is shown.
const MAX_TASKS: usize = 12;

/// The last state reported by the managers.
#[derive(Debug, Default, Clone)]
struct ManagerView {
    leader: String,
    term: u64,
    tasks: Vec<v1::Task>,
    nodes: BTreeMap<String, v1::Node>,
    is_current: bool,
}

/// Displays the cluster's status until the future is dropped.
pub async fn show(cluster: &Cluster, client: &Client, binaries: &Path) -> Result<(), Error> {
    let is_terminal = std::io::stdout().is_terminal();
    print_line(&hints(cluster.layout(), binaries));
    let client = client.with_limits(Duration::from_millis(700), Duration::from_secs(1));
    let (mut drawn, mut before, mut manager_view) = (0, BTreeMap::new(), ManagerView::default());
    loop {
        match fetch_manager_view(&client).await {
            Some(now) => manager_view = now,
            None => manager_view.is_current = false,
        }
        let members = cluster.status().await;
        if is_terminal {
            let block = block(&members, &manager_view, &cluster.disturbances());
            drawn = redraw(&block, drawn);
        } else {
            let now = status_lines(&members, &manager_view, &cluster.disturbances());
            print_changes(&before, &now);
            before = now;
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

async fn fetch_manager_view(client: &Client) -> Option<ManagerView> {
    let read = Some(v1::ReadOptions { stale: true });
    let request = v1::GetStatusRequest { read };
    let status = client.call("status", request, Control::get_status);
    let tasks = client.list_tasks(v1::ListTasksRequest { read, ..Default::default() });
    let nodes = client.list_nodes(v1::ListNodesRequest { read, ..Default::default() });
    let (status, mut tasks, nodes) = tokio::try_join!(status, tasks, nodes).ok()?;
    tasks.sort_by(|a, b| (&a.service, a.slot, a.attempt).cmp(&(&b.service, b.slot, b.attempt)));
    let nodes = nodes.into_iter().map(|node| (node.name.clone(), node)).collect();
    Some(ManagerView { leader: status.leader, term: status.term, tasks, nodes, is_current: true })
}

fn condition(member: &MemberStatus, manager_view: &ManagerView) -> String {
    match &member.condition {
        Condition::Frozen => "paused".into(),
        Condition::Stopped => "stopped".into(),
        Condition::Ended(how) => format!("exited, {how}"),
        Condition::Running if member.name == manager_view.leader => format!("leader, term {}", manager_view.term),
        Condition::Running if member.name.starts_with('m') => "follower".into(),
        Condition::Running => match manager_view.nodes.get(&member.name) {
            Some(node) => format!("{}, {} tasks", node.state, node.tasks),
            None => "joining".into(),
        },
    }
}

fn block(members: &[MemberStatus], manager_view: &ManagerView, links: &[String]) -> String {
    let mut text = String::new();
    for member in members {
        let _ = writeln!(text, "{:<5} {:<22} {}", member.name, member.address, condition(member, manager_view));
    }
    for task in manager_view.tasks.iter().take(MAX_TASKS) {
        let note = if task.error.is_empty() { String::new() } else { format!("  {}", task.error) };
        let name = format!("{}.{}", task.service, task.slot);
        let node = if task.node.is_empty() { "-" } else { &task.node };
        let _ = writeln!(text, "{name:<12} {:<10} {node:<5} {}{note}", task.state, task.id);
    }
    if manager_view.tasks.len() > MAX_TASKS {
        let _ = writeln!(text, "and {} more tasks", manager_view.tasks.len() - MAX_TASKS);
    }
    for link in links {
        let _ = writeln!(text, "{link}");
    }
    if !manager_view.is_current {
        text.push_str("no manager responds; showing the last known tasks\n");
    }
    text
}

/// Redraws the block over the previous one and returns its number of lines.
fn redraw(block: &str, drawn: usize) -> usize {
    let mut out = std::io::stdout();
    if drawn > 0 {
        let _ = write!(out, "\x1b[{drawn}A\x1b[J");
    }
    // Long lines are truncated instead of wrapped, since the number of lines must be known for the next redraw.
    let _ = write!(out, "\x1b[?7l{block}\x1b[?7h");
    let _ = out.flush();
    block.lines().count()
}

type StatusLines = BTreeMap<String, String>;

fn status_lines(members: &[MemberStatus], manager_view: &ManagerView, links: &[String]) -> StatusLines {
    let mut status_lines: StatusLines =
        members.iter().map(|member| (member.name.clone(), condition(member, manager_view))).collect();
    for task in &manager_view.tasks {
        let name = format!("{}.{} {}", task.service, task.slot, task.id);
        status_lines.insert(
            name,
            if task.node.is_empty() { task.state.clone() } else { format!("{} on {}", task.state, task.node) },
        );
    }
    status_lines.extend(links.iter().map(|link| (link.clone(), "set".to_owned())));
    if !manager_view.is_current {
        status_lines.insert("managers".into(), "no response".into());
    }
    status_lines
}

fn print_changes(before: &StatusLines, now: &StatusLines) {
    for (what, how) in now {
        if before.get(what) != Some(how) {
            print_line(&format!("{what}: {how}"));
        }
    }
    for what in before.keys().filter(|what| !now.contains_key(*what)) {
        print_line(&format!("{what}: gone"));
    }
}

/// Returns example commands for the running cluster.
pub fn hints(layout: &Layout, binaries: &Path) -> String {
    let dir = if layout.dir == crate::cluster::layout::default_dir() {
        String::new()
    } else {
        format!(" --dir {}", layout.dir.display())
    };
    let mut text = String::new();
    if let Ok(link) = super::dashboard::link(layout, super::dashboard::OF_CLUSTER) {
        let _ =
            writeln!(text, "\nDashboard: {link}\n  The link works once; `testcluster{dir} ui` prints the next one.");
    }
    text.push_str("\nTry, in another terminal:\n");
    if let Some(front) = layout.front {
        let _ = writeln!(text, "  curl -X POST localhost:{}/ -d '{{\"Msg\":\"Hello, world!\"}}'", front.port());
    }
    let _ = writeln!(text, "  export PATH={}:$PATH", binaries.display());
    let _ = writeln!(text, "  {}", environment(layout));
    let lines = [
        ("goatctl status".to_owned(), "cluster overview"),
        ("goatctl service ps echo".to_owned(), "tasks of echo"),
        ("goatctl service scale echo 3".to_owned(), "add a replica"),
        (format!("curl {}/readyz", layout.http(Member::Manager(1))), "readiness of m1; also /healthz, /metrics"),
        (format!("testcluster{dir} env --docker"), "the environment for `docker service ls`"),
        (format!("testcluster{dir} kill leader"), "another manager becomes the leader"),
        (format!("testcluster{dir} kill w1 --with-tasks"), "as if its machine failed: its tasks move"),
        (format!("testcluster{dir} start w1"), "start it again"),
        (format!("testcluster{dir} cut w2 m1"), "undo it with testcluster heal"),
        ("testcluster drill leader-kill".to_owned(), "run a measured failure drill in a new cluster"),
        (format!("testcluster{dir} down"), "stop everything (or Ctrl-C)"),
    ];
    for (command, what) in lines.iter().filter(|(command, _)| layout.front.is_some() || !command.contains("echo")) {
        let _ = writeln!(text, "  {command:<42} # {what}");
    }
    text
}

/// Returns the shell command that sets the environment for goatctl.
pub fn environment(layout: &Layout) -> String {
    let (addresses, credentials) = (layout.addresses().join(","), layout.credentials());
    format!("export GOAT_ADDR={addresses} GOAT_CREDENTIALS={}", credentials.display())
}

/// Prints a line to standard output. Ignores a closed output.
pub fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
