//! `what-if`, its line in `status`, and the previews of changes.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use goat_core::model::text::list;
use goat_proto::v1::{Finding, LossPrediction, Placement, ServiceEffect, WhatIfReply, WhatIfRequest};
use serde_json::{Value, json};

use crate::cli::WhatIfArgs;
use crate::client::Client;
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure};
use crate::output::{Output, rfc3339};

/// The manager's time for the losses in `status` and in a preview, and the time after which those do without an answer.
const SUMMARY_TIME_MS: u32 = 300;
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(2);
/// `status` does not ask in a larger cluster, since each answer begins with a copy of all tasks.
const MAX_STATUS_TASKS: u32 = 20_000;
/// Lines of each part of a preview.
const MAX_PREVIEW_LINES: usize = 20;

/// Returns `None` if the manager is too old or too busy: the command that asks has another purpose.
async fn ask_briefly(client: &Client, request: WhatIfRequest) -> Option<WhatIfReply> {
    tokio::time::timeout(SUMMARY_TIMEOUT, client.what_if(WhatIfRequest { time_limit_ms: SUMMARY_TIME_MS, ..request }))
        .await
        .ok()?
        .ok()
}

pub fn is_survived(loss: &LossPrediction, is_strict: bool) -> bool {
    loss.keeps_quorum
        && loss.stopping == 0
        && loss.unsaved_volumes == 0
        && !(is_strict && loss.shrinking + loss.moving > 0)
}

pub async fn run(context: &CommandContext, WhatIfArgs { machines, by, strict }: WhatIfArgs) -> Result<(), Failure> {
    let request = WhatIfRequest { machines, label: by.unwrap_or_default(), ..WhatIfRequest::default() };
    let mut all = context.client.what_if(request.clone()).await?;
    while all.unexamined > 0 {
        let more = context.client.what_if(WhatIfRequest { skip: all.losses.len() as u32, ..request.clone() }).await?;
        all.losses.extend(more.losses);
        all.unexamined = more.unexamined;
    }
    let fatal: Vec<&String> =
        all.losses.iter().filter(|loss| !is_survived(loss, strict)).map(|loss| &loss.name).collect();
    if context.out.is_json() {
        let losses: Vec<Value> = all.losses.iter().map(|loss| loss_json(loss, strict)).collect();
        let caveats: Vec<Value> = all.caveats.iter().map(finding_json).collect();
        context.out.json(&json!({ "survives": fatal.is_empty(), "losses": losses, "caveats": caveats }))?;
    } else {
        print(context.out, &all, !request.machines.is_empty())?;
    }
    if fatal.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::AtRisk, format!("the cluster would not survive the loss of {}", list(fatal))))
    }
}

fn finding_json(finding: &Finding) -> Value {
    let Finding { kind, subject, text, remedy, backup_at_ms } = finding;
    json!({ "kind": kind, "subject": subject, "text": text, "remedy": remedy, "last_backup_at": rfc3339(*backup_at_ms) })
}

fn loss_json(loss: &LossPrediction, is_strict: bool) -> Value {
    let service = |service: &ServiceEffect| {
        json!({
            "name": service.name,
            "effect": service.effect,
            "tasks_before": service.before,
            "tasks_during": service.during,
            "tasks_after": service.after,
            "recovery_ms": (service.recovery_ms > 0).then_some(service.recovery_ms),
            "new_nodes": BTreeMap::from_iter(&service.new_nodes),
            "reason": (!service.reason.is_empty()).then_some(&service.reason),
            "uncertain": service.is_uncertain,
        })
    };
    json!({
        "name": loss.name,
        "nodes": loss.nodes,
        "managers": loss.managers,
        "survives": is_survived(loss, is_strict),
        "quorum": { "holds": loss.keeps_quorum, "voters": loss.voters, "voters_left": loss.voters_left },
        "services": loss.services.iter().map(service).collect::<Vec<_>>(),
        "findings": loss.findings.iter().map(finding_json).collect::<Vec<_>>(),
        "omitted": loss.omitted,
    })
}

pub fn nodes_text(nodes: &HashMap<String, u32>) -> String {
    list(
        BTreeMap::from_iter(nodes)
            .into_iter()
            .map(|(node, count)| if *count == 1 { node.clone() } else { format!("{node} ({count})") }),
    )
}

/// `is_detailed`: also lists the services that go on.
fn print(out: Output, reply: &WhatIfReply, is_detailed: bool) -> Result<(), Failure> {
    let count = |count: u32| if count == 0 { "-".into() } else { count.to_string() };
    let row = |loss: &LossPrediction| {
        let quorum =
            format!("{} ({} of {})", if loss.keeps_quorum { "holds" } else { "LOST" }, loss.voters_left, loss.voters);
        let verdict = if is_survived(loss, false) { "yes" } else { "NO" }.into();
        vec![
            loss.name.clone(),
            verdict,
            quorum,
            count(loss.going_on),
            count(loss.moving),
            count(loss.shrinking),
            count(loss.stopping),
        ]
    };
    out.table(
        &["LOSS OF", "SURVIVED", "QUORUM", "GO ON", "MOVE", "SHRINK", "STOP"],
        reply.losses.iter().map(row).collect(),
    )?;
    for loss in
        reply.losses.iter().filter(|loss| !loss.findings.is_empty() || (is_detailed && !loss.services.is_empty()))
    {
        out.line(format_args!("\nWithout {}:", loss.name))?;
        print_findings(out, &loss.findings)?;
        for service in loss.services.iter().filter(|service| is_detailed && service.effect == "goes-on") {
            let ServiceEffect { name, before, during, recovery_ms, new_nodes, .. } = service;
            let rest =
                format!("; the others run on {} after about {} s", nodes_text(new_nodes), recovery_ms.div_ceil(1_000));
            out.line(format_args!(
                "  {name} goes on with {during} of {before} tasks{}",
                if new_nodes.is_empty() { "" } else { &rest }
            ))?;
        }
        if loss.omitted > 0 {
            out.line(format_args!("  and {} more", loss.omitted))?;
        }
    }
    if !reply.caveats.is_empty() {
        out.line("\nThis answer is weak:")?;
    }
    print_findings(out, &reply.caveats)
}

/// Findings with the same remedy stand above it.
fn print_findings(out: Output, findings: &[Finding]) -> Result<(), Failure> {
    let mut groups: Vec<(&String, Vec<&String>)> = Vec::new();
    for Finding { text, remedy, .. } in findings {
        match groups.iter_mut().find(|(known, _)| *known == remedy) {
            Some((_, texts)) => texts.push(text),
            None => groups.push((remedy, vec![text])),
        }
    }
    groups.into_iter().try_for_each(|(remedy, texts)| {
        texts.into_iter().try_for_each(|text| out.line(format_args!("  {text}")))?;
        out.line(format_args!("      {remedy}"))
    })
}

/// Returns the line of `status`, for a cluster with this many tasks.
pub(super) async fn summary(client: &Client, tasks: u32) -> Option<String> {
    if tasks > MAX_STATUS_TASKS {
        return Some("not examined in a cluster of this size; see `goatctl what-if`".into());
    }
    let reply = ask_briefly(client, WhatIfRequest { is_summary: true, ..WhatIfRequest::default() }).await?;
    let names =
        |is_named: fn(&&LossPrediction) -> bool| list(reply.losses.iter().filter(is_named).map(|loss| &loss.name));
    let fatal = names(|loss| !is_survived(loss, false));
    let shrinking = names(|loss| loss.shrinking > 0);
    Some(match reply.unexamined {
        _ if !fatal.is_empty() => format!("would not survive the loss of {fatal}; see `goatctl what-if`"),
        _ if !shrinking.is_empty() => format!("services would shrink without {shrinking}; see `goatctl what-if`"),
        0 => "survives the loss of any one machine".into(),
        left => format!(
            "survives the loss of any of {} machines; `goatctl what-if` examines the other {left}",
            reply.losses.len()
        ),
    })
}

/// The predicted effect of a change.
#[derive(Debug, Default)]
pub(super) struct Preview(Option<WhatIfReply>);

impl Preview {
    /// `is_wanted`: the preview is the purpose of the command, which therefore waits for it, and fails without it.
    pub async fn of(client: &Client, change: WhatIfRequest, is_wanted: bool) -> Result<Self, Failure> {
        Ok(Self(if is_wanted { Some(client.what_if(change).await?) } else { ask_briefly(client, change).await }))
    }

    pub fn placements(&self) -> impl Iterator<Item = &Placement> {
        self.0.iter().flat_map(|reply| &reply.placements)
    }

    fn worse(&self) -> impl Iterator<Item = (&String, &Finding)> {
        self.0
            .iter()
            .flat_map(|reply| &reply.losses)
            .flat_map(|loss| loss.findings.iter().map(|finding| (&loss.name, finding)))
    }

    pub fn lines(&self) -> Vec<String> {
        let placement = |Placement { service, nodes, unplaced, reason }: &Placement| {
            let placed = (!nodes.is_empty()).then(|| format!("runs on {}", nodes_text(nodes)));
            let waiting = (*unplaced > 0).then(|| format!("{unplaced} of its tasks cannot run: {reason}"));
            Some(format!("  {service}: {}", placed.into_iter().chain(waiting).reduce(|a, b| format!("{a}; {b}"))?))
        };
        let worse =
            self.worse().map(|(loss, finding)| format!("  without {loss}: {}\n      {}", finding.text, finding.remedy));
        let mut lines = Vec::new();
        for (title, mut part) in [
            ("placement", self.placements().filter_map(placement).collect()),
            ("becomes worse", worse.collect::<Vec<_>>()),
        ] {
            let more = part.split_off(part.len().min(MAX_PREVIEW_LINES)).len();
            lines.extend((!part.is_empty()).then(|| title.to_owned()));
            lines.extend(part.into_iter().chain((more > 0).then(|| format!("  and {more} more"))));
        }
        let unexamined = self.0.as_ref().map(|reply| reply.unexamined).filter(|count| *count > 0);
        lines.extend(
            unexamined.map(|count| {
                format!("the loss of {count} machines was not examined; run `goatctl what-if` afterwards")
            }),
        );
        lines
    }

    /// Returns `null` without an answer.
    pub fn to_json(&self) -> Value {
        let placements = self.placements().map(|it| {
            let reason = (!it.reason.is_empty()).then_some(&it.reason);
            json!({ "service": it.service, "nodes": BTreeMap::from_iter(&it.nodes), "unplaced": it.unplaced, "reason": reason })
        });
        let worse = self.worse().map(|(loss, finding)| json!({ "loss": loss, "finding": finding_json(finding) }));
        let preview = json!({ "placements": placements.collect::<Vec<_>>(), "worse": worse.collect::<Vec<_>>() });
        self.0.as_ref().map_or(Value::Null, |_| preview)
    }

    /// Prints the result of a dry run.
    pub fn print(&self, out: Output) -> Result<(), Failure> {
        match self.lines() {
            _ if out.is_json() => out.json(&self.to_json()),
            lines if lines.is_empty() => out.line("no task would move, and no loss would become worse"),
            lines => out.names(lines),
        }
    }
}
