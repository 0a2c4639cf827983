//! The filters, in the order in which they are applied. A node is counted for the first filter that rejects it.

use super::{Candidate, PlacementRequest, companions};
use crate::codec::LIVES_FORMAT;
use crate::model::text::{list, size as bytes, truncated};
use crate::model::{Availability, Constraint, Driver, NodeState, Port, Protocol, PushedImage};
use crate::named_enum;

named_enum! {
    /// A reason to reject a node.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    enum Filter {
        After = "after",
        Volume = "volume",
        Ready = "ready",
        Active = "active",
        Unpaused = "unpaused",
        Condition = "condition",
        Driver = "driver",
        Agent = "agent",
        Architecture = "architecture",
        Owner = "namespace",
        Constraint = "constraint",
        Followers = "followers",
        Cpu = "cpu",
        Memory = "memory",
        Disk = "disk",
        Units = "generic-resource",
        Port = "port",
        Network = "network",
        MaxPerNode = "max-per-node",
        MaxTasks = "max-tasks",
    }
}

/// Maximum length of the reason why a task is pending. Every pending task's row contains one, and a plan up to 500.
pub const MAX_REASON_BYTES: usize = 1_024;
/// Maximum length of one filter's text. A reason contains one for each filter.
const MAX_FILTER_TEXT_BYTES: usize = 240;
/// Maximum length of a user's text that is quoted in a filter's text.
const MAX_QUOTED_BYTES: usize = 64;

/// The number of nodes that a filter rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilterCount {
    pub filter: &'static str,
    pub nodes: u32,
    /// The requirement that these nodes do not meet.
    pub text: String,
}

/// Formats the counts as a reason of at most [`MAX_REASON_BYTES`].
pub fn describe(counts: &[FilterCount]) -> String {
    join_reasons(counts, |count| format!("{} {}", count.nodes, count.text))
}

/// Like [`describe`], but without the numbers of nodes, and without passing states of nodes if there are other reasons. Rows
/// contain this form. It does not change when one more node is rejected for the same reasons or loses contact, so that such
/// an event does not rewrite every pending task.
pub fn describe_reasons(counts: &[FilterCount]) -> String {
    // A paused node that has passed the filter of volumes is the one that the task waits for.
    let is_tied = counts.iter().any(|count| count.filter == Filter::Volume.as_str());
    let is_passing = |count: &FilterCount| {
        [Filter::Ready, Filter::Active].map(Filter::as_str).contains(&count.filter)
            || (count.filter == Filter::Unpaused.as_str() && !is_tied)
    };
    let mut lasting: Vec<FilterCount> = counts.iter().filter(|count| !is_passing(count)).cloned().collect();
    if lasting.is_empty() {
        lasting = counts.to_vec();
    }
    join_reasons(&lasting, |count| count.text.clone())
}

/// The beginning of every such reason.
pub const NO_NODE_FITS: &str = "no node fits";

fn join_reasons(counts: &[FilterCount], part: impl Fn(&FilterCount) -> String) -> String {
    if counts.is_empty() {
        return format!("{NO_NODE_FITS}: the cluster has no nodes");
    }
    let parts: Vec<_> = counts.iter().map(part).collect();
    truncated(format!("{NO_NODE_FITS}: {}", parts.join(", ")), MAX_REASON_BYTES)
}

pub(super) fn first_refusal(candidate: &Candidate<'_>, request: &PlacementRequest<'_>) -> Option<usize> {
    let used = candidate.used.with_returning(request.returning, candidate.node.id, request.task);
    let kept = request.kept_room.map_or(&[][..], |room| room.on(candidate.node.id));
    let used = used.with_returning(kept, candidate.node.id, request.task);
    let candidate = Candidate { node: candidate.node, used: &used };
    Filter::ALL.iter().position(|filter| !filter.passes(&candidate, request))
}

pub(super) fn count<'a>(
    candidates: impl Iterator<Item = Candidate<'a>>,
    request: &PlacementRequest<'_>,
) -> Vec<FilterCount> {
    let mut nodes = [0; Filter::ALL.len()];
    for candidate in candidates {
        if let Some(filter) = first_refusal(&candidate, request) {
            nodes[filter] += 1;
        }
    }
    let refused = Filter::ALL.iter().zip(nodes).filter(|(_, nodes)| *nodes > 0);
    refused
        .map(|(filter, nodes)| FilterCount {
            filter: filter.as_str(),
            nodes,
            text: truncated(filter.explain(request), MAX_FILTER_TEXT_BYTES),
        })
        .collect()
}

impl Filter {
    fn passes(self, candidate: &Candidate<'_>, request: &PlacementRequest<'_>) -> bool {
        let (node, used) = (candidate.node, candidate.used);
        let free = node.inventory.total.minus(used.reserved);
        let wanted = request.task.reservations;
        match self {
            Self::After => request.awaited.is_none(),
            // An earlier agent would mount the whole volume.
            Self::Agent if request.spec.mounts.iter().any(|it| !it.subpath.is_empty()) => {
                node.has_agent_of(LIVES_FORMAT)
            }
            Self::Agent => node.has_current_agent() || !request.spec.needs_current_agent(),
            Self::Architecture => pushed_image(request).is_none_or(|image| node.runs_architecture(&image.architecture)),
            Self::Owner => companions::has_owners(request.state, candidate, request.spec),
            Self::Followers => companions::stranded(request.followers, candidate, wanted).all(|it| !it.must_fit),
            Self::Volume => request.homes.iter().all(|home| home.nodes.contains(&node.id)),
            Self::Units => used.free_units(node, request.spec).is_some(),
            Self::Ready => node.state == NodeState::Ready,
            Self::Active if node.availability == Availability::Drain && request.resumes_on == Some(node.id) => {
                let until_ms = request.state.resumes_until_ms(request.task, node.id);
                until_ms.is_some_and(|until_ms| until_ms > request.state.clock_ms())
            }
            Self::Active => node.availability != Availability::Drain,
            Self::Unpaused => node.availability != Availability::Pause || request.resumes_on == Some(node.id),
            Self::Condition if request.resumes_on == Some(node.id) || request.tolerates_disk_pressure => {
                node.inventory.can_resume(request.spec)
            }
            Self::Condition => node.inventory.can_start(request.spec, request.state.format()),
            Self::Driver => node.inventory.drivers.contains(&request.spec.driver),
            // A successor would be cancelled there as misplaced, and created again without end.
            Self::Constraint
                if request.resumes_on == Some(node.id)
                    && request.task.handover.is_none()
                    && request.state.has_mounts_of_last_start(request.task) =>
            {
                true
            }
            Self::Constraint => request.spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node)),
            Self::Cpu => wanted.cpu_millis <= free.cpu_millis,
            Self::Memory => wanted.memory_bytes <= free.memory_bytes,
            Self::Disk => {
                let image = missing_image_bytes(candidate, request);
                wanted.disk_bytes.saturating_add(image) <= free.disk_bytes && image <= node.inventory.disk_free_bytes
            }
            Self::Port => {
                request.task.ports.iter().all(|port| !used.ports.contains_key(&(port.host_port, port.protocol)))
            }
            Self::Network => request.addresses.allow(request.state, node, request.spec),
            Self::MaxPerNode => {
                let most = request.spec.placement.max_per_node;
                most == 0 || candidate.tasks_of(request.task.service) < most
            }
            Self::MaxTasks => used.tasks < node.inventory.task_limit(),
        }
    }

    fn explain(self, request: &PlacementRequest<'_>) -> String {
        let wanted = request.task.reservations;
        match self {
            Self::After => format!("wait until {} has completed", request.awaited.unwrap_or_default()),
            Self::Agent => "with an agent that is too old for this service (upgrade it)".into(),
            Self::Architecture => {
                format!("cannot run an image for {}", pushed_image(request).map_or("", |image| &image.architecture))
            }
            Self::Owner => {
                let owners: Vec<_> = request.spec.container.joined_services().map(|(_, name)| name).collect();
                format!("without a task of {}, whose namespace the task joins", owners.join(" or "))
            }
            Self::Followers => {
                let names = request.followers.iter().filter(|it| it.must_fit).map(|it| &it.spec.name);
                format!("cannot run {}, which joins the task's namespace", list(names))
            }
            Self::Volume => missing_volumes(request),
            Self::Units => missing_units(request),
            Self::Ready => "not ready".into(),
            Self::Active => "draining".into(),
            Self::Unpaused => "paused".into(),
            Self::Condition => "unhealthy (see `goatctl node ls`)".into(),
            Self::Driver if request.spec.driver == Driver::Docker => "without the docker driver".into(),
            Self::Driver => "without the process driver".into(),
            Self::Constraint => {
                let texts: Vec<_> = request.spec.placement.constraints.iter().map(quote_constraint).collect();
                format!("excluded by the constraint {}", texts.join(", "))
            }
            Self::Cpu => format!("lack CPU (need {}.{:03})", wanted.cpu_millis / 1_000, wanted.cpu_millis % 1_000),
            Self::Memory => format!("lack memory (need {})", bytes(wanted.memory_bytes)),
            Self::Disk => {
                let image = request.image.map_or(0, |image| image.size_bytes);
                format!(
                    "lack disk (need {}, and {} for the image if it is missing)",
                    bytes(wanted.disk_bytes),
                    bytes(image)
                )
            }
            Self::Port => format!("have port {} taken", ports(request)),
            Self::Network => missing_addresses(request),
            Self::MaxPerNode => {
                format!("at the limit of {} tasks of the service", request.spec.placement.max_per_node)
            }
            Self::MaxTasks => "at their limit of tasks (max_tasks)".into(),
        }
    }
}

fn pushed_image<'a>(request: &PlacementRequest<'a>) -> Option<&'a PushedImage> {
    request.state.pushed_image(request.spec.pushed_digest()?)
}

fn missing_volumes(request: &PlacementRequest<'_>) -> String {
    let homes: Vec<_> = request.homes.iter().map(|home| format!("{} (on {})", home.volume, home.node_name)).collect();
    format!("without the volume {}", homes.join(" or "))
}

fn missing_addresses(request: &PlacementRequest<'_>) -> String {
    let names: Vec<_> = request.spec.cluster_networks().collect();
    let routing = &request.spec.routing;
    let is_encrypted = |name: &&str| request.state.address_plan().network(name).is_some_and(|found| found.is_encrypted);
    let feature = match routing.ingress_ports.iter().find(|port| port.protocol != Protocol::Tcp) {
        _ if names.iter().any(is_encrypted) => "encrypted networks (install wireguard-tools, and restart the agent)",
        _ if routing.is_traffic_local => "external-traffic=local",
        Some(port) if port.protocol == Protocol::Udp => "UDP ingress ports",
        Some(_) => "SCTP ingress ports",
        None => "networks",
    };
    format!("without support for {feature}, or without a free address in {}", names.join(" or "))
}

fn missing_units(request: &PlacementRequest<'_>) -> String {
    let wanted: Vec<_> = request.spec.generic_resources.iter().map(|(kind, count)| format!("{kind}={count}")).collect();
    format!("lack generic resources (need {})", wanted.join(", "))
}

/// Lists the ports that a task publishes.
fn ports(request: &PlacementRequest<'_>) -> String {
    let text = |port: &Port| match port.protocol {
        Protocol::Tcp => port.host_port.to_string(),
        Protocol::Sctp => format!("{}/sctp", port.host_port),
        Protocol::Udp => format!("{}/udp", port.host_port),
    };
    request.task.ports.iter().map(text).collect::<Vec<_>>().join(" or ")
}

fn quote_constraint(constraint: &Constraint) -> String {
    let quoted = |text: &str| truncated(text.to_owned(), MAX_QUOTED_BYTES);
    format!("{}{}{}", quoted(&constraint.label), constraint.operator(), quoted(&constraint.value))
}

pub(super) fn missing_image_bytes(candidate: &Candidate<'_>, request: &PlacementRequest<'_>) -> u64 {
    let Some(image) = request.image else { return 0 };
    let is_present = candidate.node.inventory.images.iter().any(|other| other.reference == image.reference);
    if is_present { 0 } else { image.size_bytes }
}
