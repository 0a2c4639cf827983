//! Commands for a running cluster: inspect it, inject faults, and remove them.

use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

use super::args::LinkArgs;
use super::control::{ControlClient, ControlRequest, Status};
use super::detach;
use super::view::print_line;
use crate::Error;
use crate::cli::Command;
use crate::cluster::{Condition, directory, launch, layout};

/// Refresh interval of `status -w`.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a command on the cluster.
pub async fn run(control: &ControlClient, command: Command) -> Result<(), Error> {
    match command {
        Command::Status { json, watch } => show_status(control, json, watch).await?,
        Command::Env { docker: None } => print_line(&super::view::environment(control.layout())),
        Command::Env { docker: Some(name) } => {
            print_line(launch::docker_environment(control.layout(), &name).await?.trim())
        }
        Command::Ui => print_line(&super::dashboard::link(control.layout(), super::dashboard::OF_CLUSTER)?),
        Command::Logs { name, follow, tail } => logs(control, name, follow, tail).await?,
        Command::Down { keep } => {
            control.ask(&ControlRequest::Down { keep }).await?;
            if !keep {
                detach::forget(&control.layout().dir);
            }
            print_line(&format!("the cluster in {} is down", control.layout().dir.display()));
        }
        command => run_on_members(control, command).await?,
    }
    Ok(())
}

/// Stops a cluster whose supervisor was killed.
pub async fn end_abandoned(dir: &Path, keep: bool) -> Result<(), Error> {
    // The canonical path, as it appears in the arguments of the cluster's processes.
    let dir = dir.canonicalize().map_err(Error::io("find", dir))?;
    directory::end_abandoned(&dir, keep).await?;
    if !keep {
        detach::forget(&dir);
    }
    print_line(&format!("the supervisor had been killed; stopped the cluster in {}", dir.display()));
    Ok(())
}

/// Commands that start and stop members.
async fn run_on_members(control: &ControlClient, command: Command) -> Result<(), Error> {
    match command {
        Command::Kill { name, with_tasks } => {
            let name = control.resolve(&name).await?;
            control.kill(&name, with_tasks).await?;
            print_line(&format!("killed {name}"));
        }
        Command::Stop { name } => {
            let name = control.resolve(&name).await?;
            control.stop(&name).await?;
            print_line(&format!("stopped {name}"));
        }
        Command::Start { name } => {
            control.start(&name).await?;
            print_line(&format!("started {name}"));
        }
        Command::Join { name } => {
            control.join(&name).await?;
            print_line(&format!("{name} has joined and is running; `goatctl status` shows the cluster"));
        }
        Command::Restart { name } => {
            let name = control.resolve(&name).await?;
            control.stop(&name).await?;
            control.start(&name).await?;
            print_line(&format!("restarted {name}"));
        }
        Command::Pause { name } => {
            let name = control.resolve(&name).await?;
            control.freeze(&name).await?;
            print_line(&format!("paused {name}; resume it with: testcluster resume {name}"));
        }
        Command::Resume { name } => {
            control.thaw(&name).await?;
            print_line(&format!("resumed {name}"));
        }
        command => run_on_links(control, command).await?,
    }
    Ok(())
}

/// Commands that inject and remove faults of links and disks.
async fn run_on_links(control: &ControlClient, command: Command) -> Result<(), Error> {
    match command {
        Command::Cut { from, to, one_way } => {
            let (from, to) = (end(control, &from).await?, end(control, &to).await?);
            control.cut(std::slice::from_ref(&from), std::slice::from_ref(&to), one_way).await?;
            let arrow = if one_way { "->" } else { "<->" };
            print_line(&format!("cut {from} {arrow} {to}; restore it with: testcluster heal"));
        }
        Command::Delay { from, to, ms, one_way } => {
            let (from, to) = (end(control, &from).await?, end(control, &to).await?);
            control.ask(&ControlRequest::Delay { from: from.clone(), to: to.clone(), one_way, delay_ms: ms }).await?;
            print_line(&format!("{from} to {to} is delayed by {ms} ms"));
        }
        Command::Isolate { name } => {
            let name = control.resolve(&name).await?;
            let others = members(control).into_iter().filter(|other| *other != name).chain([layout::CLIENT.to_owned()]);
            let cuts = control.cut(std::slice::from_ref(&name), &others.collect::<Vec<_>>(), false).await?;
            print_line(&format!("isolated {name} ({cuts} links cut); restore them with: testcluster heal"));
        }
        Command::Partition { groups } => {
            let (one, other) = parse_partition(control, &groups).await?;
            let cuts = control.cut(&one, &other, false).await?;
            print_line(&format!(
                "separated {} from {} ({cuts} links cut); restore them with: testcluster heal",
                one.join(","),
                other.join(",")
            ));
        }
        Command::Heal => {
            control.heal().await?;
            print_line("restored all links and disks");
        }
        command => slow_down(control, command).await?,
    }
    Ok(())
}

/// Commands that slow down links and disks.
async fn slow_down(control: &ControlClient, command: Command) -> Result<(), Error> {
    match command {
        Command::Link(args) => {
            let (ones, others) = (ends(control, &args.from).await?, ends(control, &args.to).await?);
            let links = shape(control, (&ones, &others), &args).await?;
            let shape = args.shape();
            let shape = if shape.is_none() { "no limits".to_owned() } else { shape.to_string() };
            print_line(&format!("{links} links: {shape}"));
        }
        Command::SlowDisk(args) => {
            let members = ends(control, &args.members).await?;
            control.slow_disks(&members, args.delay, args.directories).await?;
            let calls = if args.directories { "fsync, renaming and deletion" } else { "fsync" };
            print_line(&format!(
                "each {calls} of {} takes {} ms longer",
                members.join(", "),
                args.delay.as_secs_f64() * 1e3
            ));
        }
        _ => return Err(Error::usage("this command does not use a running cluster")),
    }
    Ok(())
}

/// Shapes the links between two groups and returns their number.
async fn shape(
    control: &ControlClient,
    (ones, others): (&[String], &[String]),
    args: &LinkArgs,
) -> Result<usize, Error> {
    let (shape, one_way) = (args.shape(), args.one_way);
    let mut shaped = std::collections::BTreeSet::new();
    for (from, to) in ones.iter().flat_map(|from| others.iter().map(move |to| (from, to))) {
        // Groups may overlap, so a member's link to itself is skipped. If the user names a single member twice, the
        // supervisor reports the error.
        if from == to && (ones.len() > 1 || others.len() > 1) {
            continue;
        }
        control.ask(&ControlRequest::Shape { from: from.clone(), to: to.clone(), one_way, shape }).await?;
        let (first, second) = if one_way { (from, to) } else { (from.min(to), from.max(to)) };
        shaped.insert((first.clone(), second.clone()));
    }
    Ok(shaped.len())
}

/// Resolves the ends of links: one or several names separated by commas, or a group.
async fn ends(control: &ControlClient, names: &str) -> Result<Vec<String>, Error> {
    let of = |kind: char| members(control).into_iter().filter(|name| name.starts_with(kind)).collect();
    match names {
        "managers" => return Ok(of('m')),
        "workers" => return Ok(of('w')),
        _ => {}
    }
    let mut ends = Vec::new();
    for name in names.split(',') {
        ends.push(end(control, name).await?);
    }
    Ok(ends)
}

/// Resolves one end of a link: a member, or `client`.
async fn end(control: &ControlClient, name: &str) -> Result<String, Error> {
    if name == layout::CLIENT { Ok(name.to_owned()) } else { control.resolve(name).await }
}

fn status(status: &Status, json: bool) {
    if json {
        print_line(&serde_json::to_string_pretty(status).expect("the status can be serialized"));
        return;
    }
    print_line(&format!("{:<6} {:<24} {:<8} {}", "NAME", "STATE", "PID", "ADDRESS"));
    for member in &status.members {
        let condition = match &member.condition {
            Condition::Running => "running".to_owned(),
            Condition::Frozen => "paused".to_owned(),
            Condition::Stopped => "stopped".to_owned(),
            Condition::Ended(how) => format!("exited ({how})"),
        };
        let pid = member.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        print_line(&format!("{:<6} {condition:<24} {pid:<8} {}", member.name, member.address));
    }
    for link in &status.links {
        print_line(&format!("link  {link}"));
    }
    for disk in &status.disks {
        print_line(&format!("disk  {disk}"));
    }
    print_line(&format!("in {}, supervisor {}", status.layout.dir.display(), status.pid));
}

async fn show_status(control: &ControlClient, json: bool, watch: bool) -> Result<(), Error> {
    loop {
        let now = control.status().await?;
        if watch && std::io::stdout().is_terminal() {
            // Moves the cursor to the top and clears the screen.
            print_line("\x1b[H\x1b[2J");
        }
        status(&now, json);
        if !watch {
            return Ok(());
        }
        tokio::select! {
            _ = tokio::signal::ctrl_c() => return Ok(()),
            () = tokio::time::sleep(REFRESH_INTERVAL) => {}
        }
    }
}

/// Runs `tail`, which can follow files that are replaced.
async fn logs(control: &ControlClient, name: Option<String>, follow: bool, lines: u32) -> Result<(), Error> {
    let names = match name {
        Some(name) => vec![control.resolve(&name).await?],
        None => members(control),
    };
    let mut tail = tokio::process::Command::new("tail");
    tail.arg("-n").arg(lines.to_string()).args(follow.then_some("-F"));
    tail.args(names.iter().map(|name| control.layout().log_path(name)));
    let status = tail.status().await.map_err(Error::io("run", Path::new("tail")))?;
    if status.success() || follow { Ok(()) } else { Err(Error::failed("some logs could not be read")) }
}

fn members(control: &ControlClient) -> Vec<String> {
    control.layout().members().map(|member| member.name()).collect()
}

/// Parses two groups such as `m1,w1 / m2,m3`, given as one or several arguments.
async fn parse_partition(control: &ControlClient, groups: &[String]) -> Result<(Vec<String>, Vec<String>), Error> {
    let text = groups.join(" ");
    let wrong =
        || Error::usage(format!("{text:?} must be two groups, for example: testcluster partition m1,w1 / m2,m3"));
    let (one, other) = text.split_once('/').filter(|(_, other)| !other.contains('/')).ok_or_else(wrong)?;
    let resolve = async |group: &str| {
        let mut names = Vec::new();
        for name in group.split([',', ' ']).filter(|name| !name.is_empty()) {
            names.push(control.resolve(name).await?);
        }
        Ok::<_, Error>(names)
    };
    let (one, other) = (resolve(one).await?, resolve(other).await?);
    if one.is_empty() || other.is_empty() {
        return Err(wrong());
    }
    match one.iter().find(|name| other.contains(name)) {
        Some(both) => Err(Error::usage(format!("{both} is in both groups"))),
        None => Ok((one, other)),
    }
}
