//! Turns a prediction into findings: sentences for users, each with a command that helps.

use std::collections::BTreeSet;

use super::model::has_image;
use super::{Effect, Prediction, ServiceEffect};
use crate::model::backup::BackupMethod;
use crate::model::text::{list, rough_duration};
use crate::model::volume::{self, split_path_record};
use crate::model::{Driver, Mode, Node, NodeState, PullPolicy, ServiceSpec, Volume};
use crate::scheduler::NO_NODE_FITS;
use crate::state::State;
use crate::volumes::transfers::untied_service;

pub(super) const LEASE_ENDS: &str = "its lease ends without a quorum";
const ADD_MACHINE: &str = "goatctl machine add USER@HOST";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    Quorum,
    Service,
    Volume,
    Image,
    Route,
    Port,
    /// The answer is weak.
    Reservations,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub kind: FindingKind,
    pub subject: String,
    pub text: String,
    /// A command, in which capitals stand for the user's values.
    pub remedy: String,
    /// Of a volume: when its last backup was made (Unix ms).
    pub backup_at_ms: Option<u64>,
}

impl Finding {
    fn new(kind: FindingKind, subject: impl Into<String>, text: String, remedy: impl Into<String>) -> Self {
        Self { kind, subject: subject.into(), text, remedy: remedy.into(), backup_at_ms: None }
    }
}

struct Search<'a> {
    state: &'a State,
    now_ms: u64,
    prediction: &'a Prediction,
}

pub(super) fn find(state: &State, now_ms: u64, prediction: &Prediction) -> Vec<Finding> {
    let search = Search { state, now_ms, prediction };
    let mut findings = Vec::from_iter(search.quorum());
    let affected = prediction.services.iter().filter_map(|effect| Some((effect, &*state.service(effect.id)?.spec)));
    for (effect, spec) in affected {
        findings.extend(search.service(effect, spec));
        findings.extend(search.image(spec));
        findings.extend(search.entrances(effect, spec));
    }
    let copies = prediction.loss.nodes.iter().flat_map(|node| state.volumes().of_node(*node));
    findings.extend(copies.filter(|row| !row.is_spare).filter_map(|row| search.data(row)));
    findings.sort_by_key(|finding| finding.kind);
    findings.dedup();
    findings
}

impl Search<'_> {
    fn nodes_left(&self) -> impl Iterator<Item = &Node> {
        self.state
            .nodes()
            .filter(|node| node.state == NodeState::Ready && !self.prediction.loss.nodes.contains(&node.id))
    }

    fn quorum(&self) -> Option<Finding> {
        let Prediction { voters, voters_left, .. } = *self.prediction;
        (!self.prediction.keeps_quorum()).then(|| {
            let text = format!(
                "{voters_left} of {voters} managers are left: no quorum, so nothing can be changed or replaced"
            );
            Finding::new(FindingKind::Quorum, "managers", text, format!("{ADD_MACHINE} --role manager"))
        })
    }

    fn service(&self, effect: &ServiceEffect, spec: &ServiceSpec) -> Option<Finding> {
        let ServiceEffect { name, before, after, reason, .. } = effect;
        let verb = |sure, unsure| if effect.is_uncertain { unsure } else { sure };
        let text = match effect.effect {
            Effect::GoesOn => return None,
            Effect::Moves => {
                let gap = rough_duration(effect.recovery_ms.next_multiple_of(1_000));
                format!("{name} moves to {}, and is away for about {gap}", list(effect.new_nodes.keys()))
            }
            Effect::Shrinks => format!("{name} {} from {before} to {after} tasks", verb("shrinks", "may shrink")),
            Effect::Stops => format!("{name} {}", verb("stops", "may stop")),
        };
        let text = if reason.is_empty() { text } else { format!("{text}: {reason}") };
        Some(Finding::new(FindingKind::Service, name, text, self.remedy(effect, spec)))
    }

    fn remedy(&self, effect: &ServiceEffect, spec: &ServiceSpec) -> String {
        let name = &effect.name;
        let is_excluded = |node: &Node| spec.placement.constraints.iter().any(|constraint| !constraint.holds_on(node));
        let has_only_excluded = self.nodes_left().next().is_some() && self.nodes_left().all(is_excluded);
        let is_lost = |row: &&Volume| {
            !row.is_spare && volume::binding_mounts(spec).any(|it| volume::may_be_named(it, spec, &row.name))
        };
        let lost_volume =
            self.prediction.loss.nodes.iter().flat_map(|node| self.state.volumes().of_node(*node)).find(is_lost);
        match (lost_volume, spec.placement.constraints.first()) {
            _ if effect.reason == LEASE_ENDS => format!("goatctl service update {name} --on-disconnect keep"),
            (Some(row), _) => self.volume_remedy(&row.name),
            _ if !self.prediction.keeps_quorum() => format!("{ADD_MACHINE} --role manager"),
            _ if effect.effect == Effect::Moves && effect.before == 1 => format!("goatctl service scale {name} 2"),
            _ if effect.effect == Effect::Moves => "goatctl rebalance".into(),
            (_, Some(first)) if has_only_excluded => {
                let constraint = format!("{}{}{}", first.label, first.operator(), first.value);
                format!("goatctl service update {name} --constraint-rm '{}'", constraint.replace('\'', r"'\''"))
            }
            _ if self.image(spec).is_some() && !effect.reason.starts_with(NO_NODE_FITS) => {
                format!("goatctl image push {}", spec.image)
            }
            _ if volume::path_mounts(spec).next().is_some() && !effect.reason.starts_with(NO_NODE_FITS) => {
                path_remedy(name)
            }
            _ => ADD_MACHINE.into(),
        }
    }

    fn volume_remedy(&self, name: &str) -> String {
        // A restore must not run if the line is pasted now.
        let backup = format!("goatctl volume backup {name}");
        match self.state.backups_of(name) {
            Some(row) if row.last.is_none() => backup,
            Some(row) if matches!(row.settings.method, BackupMethod::Dump { .. }) => {
                format!(
                    "{backup}  # after the loss: volume rm {name} --forget, then volume restore {name} --force --load COMMAND"
                )
            }
            Some(_) => format!("{backup}  # after the loss: goatctl volume restore {name} --force"),
            None => format!("{backup} --store s3:URL --password-secret SECRET --stop --schedule '0 3 * * *'"),
        }
    }

    fn data(&self, row: &Volume) -> Option<Finding> {
        let on = &row.node_name;
        if let Some((path, service)) = split_path_record(&row.name) {
            let has_copy = self.nodes_left().any(|node| self.state.volumes().get(&row.name, node.id).is_some());
            self.state.service_by_name(service).filter(|_| !has_copy)?;
            let text = format!("the data of {service} in {path:?} was seen only on {on}");
            return Some(Finding::new(FindingKind::Volume, path, text, path_remedy(service)));
        }
        let name = &row.name;
        if untied_service(self.state, name).is_some() {
            return None;
        }
        let backups = self.state.backups_of(name);
        let backup_at_ms = backups.and_then(|row| Some(row.last.as_ref()?.at_ms));
        let backup = match backup_at_ms {
            None => "it has no backup".into(),
            Some(at_ms) => format!("its last backup is {} old", rough_duration(self.now_ms.saturating_sub(at_ms))),
        };
        let directory =
            backups.map(|row| &row.settings.store).filter(|store| store.is_directory() && backup_at_ms.is_some());
        let place =
            directory.map(|store| format!(", and in {:?}, which is lost too unless a server has it", store.repository));
        let text = format!("the volume {name} is only on {on}; {backup}{}", place.unwrap_or_default());
        Some(Finding { backup_at_ms, ..Finding::new(FindingKind::Volume, name, text, self.volume_remedy(name)) })
    }

    fn image(&self, spec: &ServiceSpec) -> Option<Finding> {
        let pushed = spec.pushed_digest().and_then(|digest| self.state.pushed_image(digest));
        let has_it =
            |node: &Node| has_image(node, spec) || pushed.is_some_and(|image| image.holders.contains(&node.id));
        let mut lost = self.prediction.loss.nodes.iter().filter_map(|id| self.state.node(*id));
        if spec.driver != Driver::Docker || !lost.any(has_it) || self.nodes_left().any(has_it) {
            return None;
        }
        let can_pull = pushed.is_none() && spec.pull != PullPolicy::Never;
        let effect = if can_pull { ", so another one depends on its registry and on the time of a pull" } else { "" };
        let text = format!("no other node has the image {}{effect}", spec.image);
        Some(Finding::new(FindingKind::Image, &spec.image, text, format!("goatctl image push {}", spec.image)))
    }

    /// Returns the routes and ports of a service that answer nowhere afterwards, or only at another address.
    fn entrances(&self, effect: &ServiceEffect, spec: &ServiceSpec) -> Vec<Finding> {
        let name = &spec.name;
        let is_served = self.nodes_left().any(Node::serves_routes);
        let routes = spec.routing.routes.iter().filter(|_| effect.effect == Effect::Stops || !is_served).map(|route| {
            let (why, remedy) = match is_served {
                true => (format!("{name} stops"), self.remedy(effect, spec)),
                false => ("no other node serves routes".into(), ADD_MACHINE.into()),
            };
            Finding::new(
                FindingKind::Route,
                route.location(),
                format!("the route {} fails: {why}", route.location()),
                remedy,
            )
        });
        let ports = spec.ports.iter().filter(|_| effect.during == 0).map(|port| {
            let number = port.host_port;
            let text = format!("port {number} of {name} is published only there, so its clients need another address");
            let publish = format!("published={number},target={},mode=ingress", port.container_port);
            let remedy = format!(
                "goatctl service update {name} --publish-rm {number}:{} --publish-add {publish}",
                port.container_port
            );
            Finding::new(FindingKind::Port, number.to_string(), text, remedy)
        });
        routes.chain(ports).collect()
    }
}

fn path_remedy(service: &str) -> String {
    format!("goatctl service update {service} --mount-add VOLUME:TARGET")
}

/// Returns a finding if services reserve no memory: the planner then believes that they fit anywhere.
pub(super) fn caveats(state: &State) -> Vec<Finding> {
    let is_unsized =
        |spec: &&ServiceSpec| spec.reservations.memory_bytes == 0 && spec.mode != Mode::Global && spec.job.is_none();
    let running = state.services().filter(|service| state.running(service.id) > 0);
    let names: BTreeSet<&String> =
        running.map(|service| &*service.spec).filter(is_unsized).map(|spec| &spec.name).collect();
    let finding = names.first().map(|first| {
        let text = format!(
            "no memory is reserved for {}: the other machines may have less room than this answer assumes",
            list(&names)
        );
        Finding::new(FindingKind::Reservations, *first, text, format!("goatctl service update {first} --memory SIZE"))
    });
    Vec::from_iter(finding)
}
