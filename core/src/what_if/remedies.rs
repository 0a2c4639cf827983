//! The commands that findings advise. None may give data a second writer, or publish what was private.

use super::{Finding, Prediction, Predictor};
use crate::model::backup::BackupMethod;
use crate::model::{Constraint, Mode, OnDisconnect, Port, Protocol, ServiceId, ServiceSpec, volume};
use crate::state::State;
use crate::state::command::Action;

pub(super) const ADD_MACHINE: &str = "goatctl machine add USER@HOST";
/// Remedies of one loss that are tried, and the number of tasks up to which any is. Each costs a further prediction.
const MAX_TRIED: usize = 16;
const MAX_TASKS: usize = 500;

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

/// Returns a text as one word of a shell.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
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
pub(super) fn path_to_volume(spec: &ServiceSpec) -> Remedy {
    let name = &spec.name;
    let Mode::Replicated { replicas } = spec.mode else {
        return format!("# no remedy: each task of {name} has the data of its own node").into();
    };
    Remedy::from(format!(
        "# with your names: goatctl service scale {name} 0 && goatctl volume import VOLUME DIRECTORY && \
         goatctl service update {name} --mount-add VOLUME:TARGET && goatctl service scale {name} {replicas}"
    ))
    .with_caution("the import reads the directory on the machine on which goatctl runs")
}

/// A restore must not run if the line is pasted now, so it stands in a comment.
pub(super) fn back_up(state: &State, name: &str) -> String {
    let backup = format!("goatctl volume backup {name}");
    let restore = format!("{backup}  # after the loss: goatctl volume restore {name} --force");
    match state.backups_of(name) {
        Some(row) if state.awaits_restore(row) => {
            format!("# {name} has started empty; `goatctl status` names both ways on")
        }
        Some(row) if row.last.is_none() => backup,
        Some(row)
            if matches!(row.settings.method, BackupMethod::Dump { .. }) && row.settings.load_command.is_empty() =>
        {
            format!("{restore} --load COMMAND")
        }
        Some(_) => restore,
        None => format!(
            "{backup} --store s3:URL --password-secret SECRET --credentials-secret KEYS --stop --schedule '0 3 * * *' --keep-daily 7"
        ),
    }
}

impl Predictor {
    /// Applies each remedy that is a change of a service to a copy of the cluster, and withdraws those that do not help.
    pub fn try_remedies(&self, prediction: &mut Prediction) {
        if self.state().tasks().nth(MAX_TASKS).is_some() {
            return;
        }
        let mut findings = std::mem::take(&mut prediction.findings);
        for finding in findings.iter_mut().filter(|finding| finding.change.is_some()).take(MAX_TRIED) {
            if !self.helps(finding, prediction) {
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
