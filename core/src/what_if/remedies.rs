//! The commands that findings advise. None may discard data, give it a second writer, or publish what was private.

use std::collections::BTreeSet;

use super::{Finding, Prediction, Predictor};
use crate::model::backup::BackupMethod;
use crate::model::text::quoted;
use crate::model::{Constraint, Mode, OnDisconnect, Port, Protocol, ServiceId, ServiceSpec, volume};
use crate::state::State;
use crate::state::command::Action;
use crate::volumes::targets::user_with_device;

pub(super) const ADD_MACHINE: &str = "goatctl machine add USER@HOST";
/// Remedies of one loss that are tried, and the number of tasks up to which any is. Each costs a further prediction.
const MAX_TRIED: usize = 16;
const MAX_TASKS: usize = 500;
/// The end of the name of a volume that each replica has for itself: in a mount, and in a command for one replica.
const OF_EACH_SLOT: &str = "-{{.Task.Slot}}";
const OF_ONE_SLOT: &str = "-SLOT";

#[derive(Debug, Clone)]
pub(super) struct Remedy {
    pub text: String,
    pub change: Option<Box<Action>>,
    /// Its price or its condition, which is added to the finding's text.
    pub caution: Option<&'static str>,
}

impl Remedy {
    pub const fn with_caution(mut self, caution: &'static str) -> Self {
        self.caution = Some(caution);
        self
    }
}

impl From<String> for Remedy {
    fn from(text: String) -> Self {
        Self { text, change: None, caution: None }
    }
}

impl From<&str> for Remedy {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

fn update(id: ServiceId, spec: &ServiceSpec, options: &str, change: impl FnOnce(&mut ServiceSpec)) -> Remedy {
    let mut changed = spec.clone();
    change(&mut changed);
    let text = format!("goatctl service update {} {options}", spec.name);
    Remedy { text, change: Some(Box::new(Action::update_service(id, None, changed))), caution: None }
}

/// Whether two tasks of a slot at once would break a promise.
pub(super) fn needs_one_instance(spec: &ServiceSpec) -> bool {
    spec.on_disconnect() == OnDisconnect::Stop || volume::has_exclusive_data(spec)
}

pub(super) fn keep_running(id: ServiceId, spec: &ServiceSpec) -> Remedy {
    update(id, spec, "--on-disconnect keep", |spec| spec.on_disconnect = Some(OnDisconnect::Keep))
        .with_caution("without a lease, it may run twice while a node is cut off")
}

/// `image_volume` is a path at which only the service's image declares a volume.
pub(super) fn second_replica(state: &State, id: ServiceId, spec: &ServiceSpec, image_volume: Option<&str>) -> Remedy {
    let name = &spec.name;
    let own_data =
        volume::exclusive_mounts(spec).chain(volume::anonymous_data(spec)).map(|mount| mount.target.as_str());
    let shares_namespace =
        spec.container.joined_services().next().is_some() || state.followers_of(name).next().is_some();
    if let Some(path) = own_data.chain(image_volume).next() {
        return format!(
            "# no remedy: {name} keeps its state in {path:?}, so a second replica would be a second writer or server"
        )
        .into();
    }
    if spec.on_disconnect() == OnDisconnect::Stop || shares_namespace {
        return format!("# no remedy: {name} is meant to run once, and the gap is the price of that").into();
    }
    Remedy {
        text: format!("goatctl service scale {name} 2"),
        change: Some(Box::new(Action::ScaleService { id, replicas: 2 })),
        caution: Some("a second replica helps only if the service is stateless"),
    }
}

pub(super) fn remove_constraint(id: ServiceId, spec: &ServiceSpec, constraint: &Constraint) -> Remedy {
    // Each further node gets a task of a global service, and a path may be on a server.
    let common_path = volume::exclusive_mounts(spec)
        .find(|mount| spec.mode == Mode::Global && mount.source.starts_with('/') && !volume::is_of_one_node(mount));
    if let Some(mount) = volume::contended_mount(spec).or(common_path) {
        let name = &spec.name;
        return format!(
            "# no remedy: without its constraint, {name} could write {:?} from several nodes",
            mount.source
        )
        .into();
    }
    let text = quoted(&format!("{}{}{}", constraint.label, constraint.operator(), constraint.value));
    update(id, spec, &format!("--constraint-rm {text}"), |spec| {
        spec.placement.constraints.retain(|other| other != constraint)
    })
}

pub(super) fn publish_on_all_nodes(id: ServiceId, spec: &ServiceSpec, port: Port) -> Remedy {
    let Port { host_port, container_port, protocol, .. } = port;
    let (suffix, option) = match protocol {
        Protocol::Tcp => ("", ""),
        Protocol::Udp => ("/udp", ",protocol=udp"),
        Protocol::Sctp => ("/sctp", ",protocol=sctp"),
    };
    let options = format!(
        "--publish-rm {host_port}:{container_port}{suffix} --publish-add published={host_port},target={container_port}{option},mode=ingress"
    );
    update(id, spec, &options, |spec| {
        spec.ports.retain(|other| *other != port);
        spec.routing.ingress_ports.push(port);
    })
    .with_caution("an ingress port is open on all addresses of all nodes")
}

/// The service stops first: the copy of a directory that is being written is torn, and lacks the last writes. Pasted with its
/// placeholders, the line would only stop the service, so it is a comment.
pub(super) fn path_to_volume(state: &State, id: ServiceId, spec: &ServiceSpec) -> Remedy {
    let name = &spec.name;
    let Mode::Replicated { replicas } = spec.mode else { return data_on_each_node(name) };
    if !volume::path_mounts(spec).all(|mount| volume::has_one_writer(mount, spec)) {
        return format!("# no remedy: the replicas of {name} use one path, and would all write one volume").into();
    }
    // The service may have other data on its node, or a constraint for it.
    let (_, node) = slot_and_node(state, id, replicas);
    let (repeated, one, each) =
        if replicas > 1 { (", and an import for each SLOT", OF_ONE_SLOT, OF_EACH_SLOT) } else { ("", "", "") };
    Remedy::from(format!(
        "# with your names{repeated}: goatctl service scale {name} 0 && goatctl volume import VOLUME{one} DIRECTORY --to {node} && \
         goatctl service update {name} --mount-add 'VOLUME{each}:TARGET' && goatctl service scale {name} {replicas}"
    ))
    .with_caution("the import reads the directory on the machine on which goatctl runs")
}

/// Returns the slot and the node of a service's only task, or their placeholders.
fn slot_and_node(state: &State, id: ServiceId, replicas: u32) -> (String, &str) {
    let only_task = state.tasks_of_service(id).find(|task| replicas == 1 && task.holds_resources());
    let slot = only_task.map_or_else(|| "SLOT".to_owned(), |task| task.slot.to_string());
    let node = only_task.and_then(|task| state.node(task.node?)).map_or("NODE", |node| node.name.as_str());
    (slot, node)
}

fn data_on_each_node(name: &str) -> Remedy {
    format!("# no remedy: each task of {name} has the data of its own node").into()
}

/// Returns the paths of the volumes that end with the present tasks of a service: anonymous ones, and those of the image.
fn unnamed_volumes(state: &State, id: ServiceId) -> BTreeSet<&str> {
    let mut paths = BTreeSet::new();
    for task in state.tasks_of_service(id).filter(|task| task.holds_resources()) {
        let (Some(spec), Some(node)) = (state.spec_of(task), task.node.and_then(|id| state.node(id))) else { continue };
        paths.extend(volume::anonymous_data(spec).map(|mount| mount.target.as_str()));
        paths.extend(volume::lost_image_volumes(spec, &node.inventory.images));
    }
    paths
}

/// Takes a remedy that may replace the tasks of a service. If data would end with them, returns the way to keep that instead.
pub(super) fn keeping_data(state: &State, id: ServiceId, spec: &ServiceSpec, usual: Remedy) -> Remedy {
    // Followers end with their owner.
    let mut replaced = vec![(id, spec)];
    let mut examined = 0;
    while let Some(&(_, owner)) = replaced.get(examined) {
        examined += 1;
        for follower in state.followers_of(&owner.name) {
            if replaced.iter().all(|(known, _)| *known != follower.id) {
                replaced.push((follower.id, &*follower.spec));
            }
        }
    }
    // Their data comes first, since the update that names a volume of the owner replaces them, too.
    for (id, spec) in replaced.into_iter().rev() {
        if !unnamed_volumes(state, id).into_iter().all(volume::is_scratch_path) {
            return name_volumes(state, id, spec);
        }
    }
    usual
}

/// One update mounts all new volumes, since it discards those that it leaves out. Pasted with its placeholders, the line could
/// start tasks empty, so it is a comment.
pub(super) fn name_volumes(state: &State, id: ServiceId, spec: &ServiceSpec) -> Remedy {
    let name = &spec.name;
    let Mode::Replicated { replicas } = spec.mode else { return data_on_each_node(name) };
    let (slot, node) = slot_and_node(state, id, replicas);
    let (one, each) = if replicas > 1 { (OF_ONE_SLOT, OF_EACH_SLOT) } else { ("", "") };
    let mut copies = Vec::new();
    let mut mounts = Vec::new();
    for (index, path) in unnamed_volumes(state, id).into_iter().enumerate() {
        let number = if index == 0 { String::new() } else { (index + 1).to_string() };
        let directory = format!("DIRECTORY{number}{one}");
        copies.push(format!("goatctl cp {} {directory}", quoted(&format!("{name}.{slot}:{path}"))));
        copies.push(format!("goatctl volume import VOLUME{number}{one} {directory} --owner UID:GID --to {node}"));
        mounts.push(format!("--mount-add {}", quoted(&format!("VOLUME{number}{each}:{path}"))));
    }
    let copies = copies.join(" && ");
    let update = format!("goatctl service update {name} {}", mounts.join(" "));
    let text = if replicas > 1 {
        format!("# with your names, for each SLOT: {copies}; then once: {update}")
    } else {
        format!("# with your names: {copies} && {update}")
    };
    // A line break in a path would end the comment.
    Remedy::from(text.replace(char::is_control, "?")).with_caution(
        "a new task starts empty, so first copy the data to a named volume; before that, stop the clients and let \
         the server save its memory, as with `redis-cli save`",
    )
}

/// A restore must not run if the line is pasted now, so it stands in a comment.
pub(super) fn back_up(state: &State, name: &str) -> String {
    let backup = format!("goatctl volume backup {name}");
    let restore = format!("{backup}  # after the loss: goatctl volume restore {name} --force");
    match state.backups_of(name) {
        Some(row) if state.awaits_restore(row) => {
            format!("# {name} has started empty; `goatctl status` names both ways on")
        }
        Some(row) if row.last_of_saved_life().is_none() => backup,
        Some(row)
            if matches!(row.settings.method, BackupMethod::Dump { .. }) && row.settings.load_command.is_empty() =>
        {
            format!("{restore} --load COMMAND")
        }
        Some(_) => restore,
        None => format!(
            "{backup} --store s3:URL --password-secret SECRET --credentials-secret KEYS {} --schedule '0 3 * * *' --keep-daily 7",
            if user_with_device(state, name).is_some() { "--dump COMMAND" } else { "--stop" }
        ),
    }
}

impl Predictor {
    /// Applies each remedy that is a change of a service to a copy of the cluster, and withdraws those that do not help.
    pub fn try_remedies(&self, prediction: &mut Prediction) {
        let most_tried = if self.state().tasks().nth(MAX_TASKS).is_some() { 0 } else { MAX_TRIED };
        let mut findings = std::mem::take(&mut prediction.findings);
        for (index, finding) in findings.iter_mut().filter(|finding| finding.change.is_some()).enumerate() {
            if index >= most_tried {
                finding.text.push_str("; the remedy was not tried, so it may not help");
            } else if !self.helps(finding, prediction) {
                finding.remedy = "# no remedy is known: the usual one would not help in this cluster".into();
                finding.change = None;
                finding.caution = None;
            }
        }
        prediction.findings = findings;
    }

    /// Whether all tasks run after a finding's remedy, and the loss then has a milder effect.
    fn helps(&self, finding: &Finding, before: &Prediction) -> bool {
        let Ok(changed) = self.after(Vec::from_iter(finding.change.as_deref().cloned())) else { return false };
        if changed.placements_since(self).iter().any(|placement| placement.unplaced > 0) {
            return false;
        }
        let after = changed.predict(&before.loss);
        let effect = |prediction: &Prediction| {
            prediction.services.iter().find(|it| it.name == finding.subject).map(|it| it.effect)
        };
        let remains = after.findings.iter().any(|other| other.kind == finding.kind && other.subject == finding.subject);
        // A service that stops has gained much if it only moves.
        !remains || effect(&after) < effect(before)
    }
}
