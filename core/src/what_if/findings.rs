//! Turns a prediction into findings: sentences for users, each with a command that helps.

use std::collections::BTreeSet;

use super::remedies::{self, ADD_MACHINE, Remedy};
use super::{Effect, Prediction, ServiceEffect};
use crate::model::text::{list, rough_duration};
use crate::model::volume::{self, split_path_record};
use crate::model::{Driver, Mode, Node, NodeState, PullPolicy, ServiceSpec, Volume};
use crate::scheduler::NO_NODE_FITS;
use crate::state::State;
use crate::state::command::Action;
use crate::volumes::groups::is_per_node;
use crate::volumes::node_data::unmounted_image_volume;
use crate::volumes::targets::user_with_device;

pub(super) const LEASE_ENDS: &str = "its lease ends without a quorum";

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

#[derive(Debug, Clone, PartialEq)]
pub struct Finding {
    pub kind: FindingKind,
    pub subject: String,
    pub text: String,
    /// A command, in which capitals stand for the user's values; or only a comment if no command helps.
    pub remedy: String,
    /// Of a volume: when its last backup was made (Unix ms).
    pub backup_at_ms: Option<u64>,
    /// The change that the remedy makes, if it can be tried on a copy of the state.
    pub change: Option<Box<Action>>,
    /// The price or the condition of the remedy.
    pub caution: Option<&'static str>,
    /// Of a volume: whether a service mounts it, and no backup has its data.
    pub is_unsaved: bool,
}

impl Finding {
    fn new(kind: FindingKind, subject: impl Into<String>, text: String, remedy: impl Into<Remedy>) -> Self {
        let Remedy { text: remedy, change, caution } = remedy.into();
        Self { kind, subject: subject.into(), text, remedy, backup_at_ms: None, change, caution, is_unsaved: false }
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
        findings.extend(search.image_volume(effect, spec));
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

    fn remedy(&self, effect: &ServiceEffect, spec: &ServiceSpec) -> Remedy {
        let is_excluded = |node: &Node| spec.placement.constraints.iter().any(|constraint| !constraint.holds_on(node));
        let has_only_excluded = self.nodes_left().next().is_some() && self.nodes_left().all(is_excluded);
        let is_lost = |row: &&Volume| {
            !row.is_spare && volume::binding_mounts(spec).any(|it| volume::may_be_named(it, spec, &row.name))
        };
        let lost_volume =
            self.prediction.loss.nodes.iter().flat_map(|node| self.state.volumes().of_node(*node)).find(is_lost);
        let keeping_data = |usual: Remedy| remedies::keeping_data(self.state, effect.id, spec, usual);
        match (lost_volume, spec.placement.constraints.first()) {
            // Without a lease, such a task could run next to its replacement.
            _ if effect.reason == LEASE_ENDS && !remedies::needs_one_instance(spec) => {
                keeping_data(remedies::keep_running(effect.id, spec))
            }
            (Some(row), _) => remedies::back_up(self.state, &row.name).into(),
            _ if !self.prediction.keeps_quorum() => format!("{ADD_MACHINE} --role manager").into(),
            _ if effect.effect == Effect::Moves && effect.before == 1 => {
                remedies::second_replica(self.state, effect.id, spec, self.unmounted_path(effect))
            }
            _ if effect.effect == Effect::Moves => keeping_data("goatctl rebalance".into()),
            (_, Some(first)) if has_only_excluded => keeping_data(remedies::remove_constraint(effect.id, spec, first)),
            _ if self.image(spec).is_some() && !effect.reason.starts_with(NO_NODE_FITS) => {
                format!("goatctl image push {}", spec.image).into()
            }
            _ if volume::path_mounts(spec).next().is_some() && !effect.reason.starts_with(NO_NODE_FITS) => {
                keeping_data(remedies::path_to_volume(self.state, effect.id, spec))
            }
            _ => ADD_MACHINE.into(),
        }
    }

    /// Returns the path of a volume that a lost task of the service has only because of its image.
    fn unmounted_path(&self, effect: &ServiceEffect) -> Option<&str> {
        let mut lost = self.prediction.loss.nodes.iter().flat_map(|node| self.state.tasks_of_node(*node));
        unmounted_image_volume(self.state, lost.find(|task| task.service == effect.id && task.is_ready())?)
    }

    fn image_volume(&self, effect: &ServiceEffect, spec: &ServiceSpec) -> Option<Finding> {
        let name = &effect.name;
        let path = self.unmounted_path(effect)?;
        let text = format!("{name} loses the data in {path:?}, where only its image declares a volume");
        let usual = remedies::name_volumes(self.state, effect.id, spec);
        let remedy = remedies::keeping_data(self.state, effect.id, spec, usual);
        Some(Finding::new(FindingKind::Volume, format!("{path}:{name}"), text, remedy))
    }

    fn data(&self, row: &Volume) -> Option<Finding> {
        let on = &row.node_name;
        if let Some((path, service)) = split_path_record(&row.name) {
            let has_copy = self.nodes_left().any(|node| self.state.volumes().get(&row.name, node.id).is_some());
            let owner = self.state.service_by_name(service).filter(|_| !has_copy)?;
            let usual = remedies::path_to_volume(self.state, owner.id, &owner.spec);
            let remedy = remedies::keeping_data(self.state, owner.id, &owner.spec, usual);
            let text = format!("the data of {service} in {path:?} was seen only on {on}");
            return Some(Finding::new(FindingKind::Volume, path, text, remedy));
        }
        let name = &row.name;
        if is_per_node(self.state, row) {
            return None;
        }
        // The backups of an earlier life do not have this data.
        let backups = self.state.backups_of(name).filter(|row| !self.state.awaits_restore(row));
        let backup_at_ms = backups.and_then(|row| Some(row.last_of_saved_life()?.at_ms));
        let backup = match backup_at_ms {
            None if self.state.backups_of(name).is_some_and(|row| row.last.is_some()) => {
                "its last backup is of other data".into()
            }
            None => "it has no backup".into(),
            Some(at_ms) => format!("its last backup is {} old", rough_duration(self.now_ms.saturating_sub(at_ms))),
        };
        let directory =
            backups.map(|row| &row.settings.store).filter(|store| store.is_directory() && backup_at_ms.is_some());
        let place =
            directory.map(|store| format!(", and in {:?}, which is lost too unless a server has it", store.repository));
        let doubt = match backups {
            Some(row) if row.failure.is_some() => "; the newest attempt has failed",
            Some(row) if row.is_last_doubtful() => "; that backup may lack data: see `goatctl volume backups`",
            _ => "",
        };
        let text = format!("the volume {name} is only on {on}; {backup}{}{doubt}", place.unwrap_or_default());
        let is_unsaved = backup_at_ms.is_none() && self.state.services_mounting(name).any(|service| !service.removed);
        let finding = Finding::new(FindingKind::Volume, name, text, remedies::back_up(self.state, name));
        let caution = self.state.backups_of(name).is_none().then(|| match user_with_device(self.state, name) {
            Some(_) => "GOAT does not copy the files of a device or a path, so only a dump saves it",
            None => "--stop stops its tasks during each backup, and --dump does not",
        });
        Some(Finding { backup_at_ms, is_unsaved, caution, ..finding })
    }

    fn image(&self, spec: &ServiceSpec) -> Option<Finding> {
        let pushed = spec.pushed_digest().and_then(|digest| self.state.pushed_image(digest));
        let has_it = |node: &Node| {
            node.inventory.lists_image_of(spec) || pushed.is_some_and(|image| image.holders.contains(&node.id))
        };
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
        // A port with an address is not meant for other machines' addresses.
        let ports = spec.ports.iter().filter(|port| effect.during == 0 && port.host_ip.is_none()).map(|port| {
            let number = port.host_port;
            let text = format!("port {number} of {name} is published only there, so its clients need another address");
            let remedy = remedies::publish_on_all_nodes(effect.id, spec, *port);
            let remedy = remedies::keeping_data(self.state, effect.id, spec, remedy);
            Finding::new(FindingKind::Port, number.to_string(), text, remedy)
        });
        routes.chain(ports).collect()
    }
}

/// Returns a finding if services reserve no memory: the planner then believes that they fit anywhere.
pub(super) fn caveats(state: &State) -> Vec<Finding> {
    let is_unsized =
        |spec: &&ServiceSpec| spec.reservations.memory_bytes == 0 && spec.mode != Mode::Global && spec.job.is_none();
    let running = state.services().filter(|service| state.running(service.id) > 0);
    let names: BTreeSet<&String> =
        running.map(|service| &*service.spec).filter(is_unsized).map(|spec| &spec.name).collect();
    let finding = names.first().and_then(|name| state.service_by_name(name)).map(|service| {
        let first = &service.spec.name;
        let text = format!(
            "no memory is reserved for {}: the other machines may have less room than this answer assumes",
            list(&names)
        );
        let usual = format!("goatctl service update {first} --memory SIZE").into();
        let remedy = remedies::keeping_data(state, service.id, &service.spec, usual);
        Finding::new(FindingKind::Reservations, first, text, remedy)
    });
    Vec::from_iter(finding)
}
