//! Finds the volumes of a stack that exist on nodes without the managers' knowledge, such as those of Docker Compose, so that
//! tasks run where their data is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use goat_core::codec::LIVES_FORMAT;
use goat_core::model::node::{FORMAT_LABEL, attribute};
use goat_core::model::text::list;
use goat_core::model::{Mode, ServiceSpec, volume as mounts};
use goat_proto::v1::{FindVolumesRequest, Node, RecordVolumeRequest, Volume};
use tokio::time::{sleep, timeout};

use super::findings::Findings;
use super::left_copies::{self, FoundCopy};
use crate::client::{Client, NodeOperationsClient, StacksClient, new_request_id};
use crate::cmd::changed_mounts::{earlier_copy_warning, several_copies_warning, source_of};
use crate::cmd::clients::identify;
use crate::cmd::node::{has_docker, is_replaced};
use crate::cmd::volume_sizes;
use crate::command_context::CommandContext;
use crate::compose::{Rules, Stack};
use crate::exit::{Exit, Failure};

/// Nodes that are asked at the same time.
const PARALLEL_NODES: usize = 8;
const SLOT: &str = "{{.Task.Slot}}";
const MAX_SEARCHED_SLOTS: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A volume that one node has.
pub struct Found {
    pub name: String,
    pub node: Node,
}

/// Fails if an external volume is missing, or if a service would wait for volumes of two nodes. `specs` are the changed ones.
pub async fn find(
    context: &CommandContext,
    stack: &Stack,
    specs: &[&ServiceSpec],
    findings: &mut Findings,
) -> Result<Vec<Found>, Failure> {
    let tying = Vec::from_iter(specs.iter().flat_map(|spec| tying_names(spec)));
    let mut unknown = BTreeSet::from_iter(&tying);
    let local = specs.iter().flat_map(|spec| mounts::local_mounts(spec)).map(|mount| &mount.source);
    unknown.extend(local.filter(|name| stack.external_volumes.contains(*name) && !name.contains("{{")));
    if unknown.is_empty() || stack.rules == Rules::First {
        return Ok(Vec::new());
    }
    let mut recorded = context.client.list_volumes().await?;
    for warning in unknown.iter().filter_map(|name| earlier_copy_warning(name, &recorded)) {
        findings.warn(warning);
    }
    for spec in specs.iter().copied() {
        for name in sources(spec).filter(|name| !name.contains("{{")) {
            if let Some(warning) = several_copies_warning(&context.client, spec, &name, &recorded).await {
                findings.warn(warning);
            }
        }
    }
    unknown.retain(|name| recorded.iter().all(|volume| volume.name != **name));
    recorded.retain(|volume| !volume.is_spare);
    let found =
        if unknown.is_empty() { Vec::new() } else { search(&context.client, stack, &unknown, findings).await? };
    recorded.extend(found.iter().map(|it| Volume {
        name: it.name.clone(),
        node: it.node.name.clone(),
        ..Default::default()
    }));
    for spec in specs {
        let nodes_of = |name: &String| -> BTreeSet<&str> {
            recorded.iter().filter(|it| it.name == *name).map(|it| &*it.node).collect()
        };
        let of_first_slot = Vec::from_iter(sources(spec).map(|source| source.replace(SLOT, "1")));
        let placed: BTreeMap<_, _> =
            of_first_slot.iter().map(|name| (name, nodes_of(name))).filter(|(_, nodes)| !nodes.is_empty()).collect();
        if placed.values().cloned().reduce(|a, b| &a & &b).is_some_and(|common| common.is_empty()) {
            let places =
                placed.into_iter().map(|(name, nodes)| format!("{name} on {}", Vec::from_iter(nodes).join(" and ")));
            let message =
                format!("{} mounts volumes of different nodes: {}", spec.name, places.collect::<Vec<_>>().join(", "));
            return Err(
                Failure::failed(message).with_hint("use one service for each of them, or move the data to one node")
            );
        }
    }
    Ok(found)
}

/// Returns the sources that tie the tasks of a service, with its name filled in, and one spelling of the other placeholders.
fn sources(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    mounts::binding_mounts(spec).map(|mount| source_of(mount, spec))
}

/// Returns their names, as far as they are known. Of the volumes that each replica has for itself, those of the first ones.
fn tying_names(spec: &ServiceSpec) -> Vec<String> {
    let mut names = Vec::new();
    for source in sources(spec) {
        let slots = if source.contains(SLOT) { spec.replicas().min(MAX_SEARCHED_SLOTS) } else { 1 };
        names.extend(
            (1..=slots).map(|slot| source.replace(SLOT, &slot.to_string())).filter(|name| !name.contains("{{")),
        );
    }
    names
}

/// Returns the copies of some volumes on the nodes that answer.
pub async fn locate(client: &Client, names: &BTreeSet<&String>) -> Result<Vec<Found>, Failure> {
    let mut found = Vec::new();
    for (node, answer) in ask_all(client, names).await? {
        found.extend(answer.into_iter().flatten().map(|name| Found { name, node: node.clone() }));
    }
    Ok(found)
}

async fn ask_all(client: &Client, names: &BTreeSet<&String>) -> Result<Vec<(Node, Option<Vec<String>>)>, Failure> {
    let mut nodes = client.list_nodes(None).await?.nodes;
    nodes.retain(may_have_volumes);
    let answers: Vec<_> =
        stream::iter(&nodes).map(|node| ask(client, node, names)).buffered(PARALLEL_NODES).collect().await;
    Ok(nodes.into_iter().zip(answers).collect())
}

/// Finds the global services that will run on no node with their data. No volume ties their tasks, which would start empty.
pub async fn check_global(client: &Client, specs: &[&ServiceSpec], findings: &mut Findings) -> Result<(), Failure> {
    let confined = specs.iter().filter(|spec| spec.mode == Mode::Global && !spec.placement.constraints.is_empty());
    let lasting: Vec<_> =
        confined.flat_map(|spec| mounts::lasting_mounts(spec).map(move |it| (spec, &it.source))).collect();
    if lasting.is_empty() {
        return Ok(());
    }
    let volumes = client.list_volumes().await?;
    let nodes = client.list_nodes(None).await?.nodes;
    for (spec, name) in lasting {
        let has_it = |node: &&Node| volumes.iter().any(|it| it.name == *name && !it.is_spare && it.node_id == node.id);
        let homes: Vec<&Node> = nodes.iter().filter(has_it).collect();
        if !homes.is_empty() && !homes.iter().any(|node| allows(spec, node)) {
            findings.refuse(
                format!(
                    "{} starts without the data of {name}: its constraints exclude {}",
                    spec.name,
                    node_names(&homes)
                ),
                format!("to keep the data, remove the service, and run `goatctl volume move {name} --to NODE` first"),
            );
        }
    }
    Ok(())
}

/// Whether a node counts in a search. The worker that has taken the name of a replaced node answers for its machine.
pub fn may_have_volumes(node: &Node) -> bool {
    has_docker(node) && !is_replaced(node)
}

async fn search(
    client: &Client,
    stack: &Stack,
    names: &BTreeSet<&String>,
    findings: &mut Findings,
) -> Result<Vec<Found>, Failure> {
    let answers = ask_all(client, names).await?;
    let by_node = answers.iter().filter_map(|(node, answer)| Some((&*node.id, answer.clone()?)));
    let sizes = volume_sizes::measure_unrecorded(client, by_node.filter(|(_, own)| !own.is_empty()).collect()).await;
    let mut found = Vec::new();
    for name in names {
        let mut places = Places::default();
        for (node, answer) in &answers {
            match answer {
                Some(volumes) if volumes.contains(name) => places.with.push((node, sizes.last_use_of(name, &node.id))),
                Some(_) => places.without.push(node),
                None => places.silent.push(node),
            }
            places.empty.extend(sizes.is_empty(name, &node.id).then_some(&*node.id));
        }
        let unmeasured =
            Vec::from_iter(places.with.iter().map(|(node, _)| *node).filter(|node| !sizes.has_answer(&node.id)));
        if !unmeasured.is_empty() {
            let nodes = node_names(&unmeasured);
            findings.warn(format!(
                "{nodes} did not say when the volume {name} was last used, so check that it has the newest data"
            ));
        }
        found.extend(
            places.choose(stack, name, findings)?.map(|node| Found { name: (*name).clone(), node: node.clone() }),
        );
    }
    Ok(found)
}

/// The nodes by their answers about one volume.
#[derive(Default)]
struct Places<'a> {
    with: Vec<FoundCopy<'a>>,
    without: Vec<&'a Node>,
    silent: Vec<&'a Node>,
    /// The ids of those whose copy has no data, as that of a global reader.
    empty: Vec<&'a str>,
}

impl<'a> Places<'a> {
    /// Returns the node whose volume tasks will use, if that is certain.
    fn choose(&self, stack: &Stack, name: &str, findings: &mut Findings) -> Result<Option<&'a Node>, Failure> {
        let specs = || stack.services.iter().map(|service| &service.spec);
        let is_tied = |spec: &ServiceSpec| tying_names(spec).iter().any(|it| it == name);
        let tied: Vec<_> = specs().filter(|spec| is_tied(spec)).collect();
        if self.with.is_empty() {
            return self.check_absent(stack, name, !tied.is_empty(), findings).map(|()| None);
        }
        // A global service, or one that allows empty volumes, takes that of its node.
        if tied.is_empty() {
            let users = || specs().filter(|spec| spec.mounts.iter().any(|mount| mount.source == name));
            let lacking: Vec<_> =
                self.without.iter().copied().filter(|node| users().any(|spec| allows(spec, node))).collect();
            if !lacking.is_empty() {
                findings.warn(format!(
                    "the external volume {name} is missing on {}, so a task starts empty there",
                    node_names(&lacking)
                ));
            }
            return Ok(None);
        }
        let is_allowed = |node: &&Node| tied.iter().all(|spec| allows(spec, node));
        let best = left_copies::best_nodes(name, &self.with, is_allowed, findings);
        let silent: Vec<&Node> = self.silent.iter().copied().filter(is_allowed).collect();
        if !silent.is_empty() {
            findings.warn(format!(
                "the volume {name} was found on {}; {} did not answer, and may have one with other data",
                node_names(&best),
                node_names(&silent)
            ));
        }
        let mut allowed: Vec<&Node> = best.iter().copied().filter(is_allowed).collect();
        let has_data = |node: &&Node| !self.empty.contains(&&*node.id);
        if allowed.iter().any(has_data) {
            allowed.retain(has_data);
        }
        if let ([node], _) | (_, [node]) = (&best[..], &allowed[..]) {
            left_copies::name_age(name, node, &self.with, findings);
            if !has_data(node) {
                findings.warn(format!("the volume {name} on {} has no data", node.name));
            }
            return Ok(Some(node));
        }
        let text = format!("a volume {name} exists on {}", node_names(&best));
        let remedy = "choose one of them with `deploy: {placement: {constraints: [node.hostname == NODE]}}`";
        if self.without.iter().any(is_allowed) {
            findings.refuse(format!("{text}, and a task would start empty on another node"), remedy.into());
        } else if self.with.iter().any(|(node, last_use)| is_allowed(node) && last_use.is_some()) {
            findings.refuse(format!("{text}, and a task could get an older copy"), remedy.into());
        } else {
            findings.warn(format!("{text}; choose one of them with a constraint"));
        }
        Ok(None)
    }

    fn check_absent(&self, stack: &Stack, name: &str, is_tied: bool, findings: &mut Findings) -> Result<(), Failure> {
        let silent = node_names(&self.silent);
        if stack.external_volumes.contains(name) {
            let unknown = if self.silent.is_empty() { String::new() } else { format!(" (no answer from {silent})") };
            let message = format!("the external volume {name} exists on no node{unknown}");
            let remedy = format!("run `docker volume create {name}` on one, or remove `external`");
            if is_tied {
                return Err(Failure::failed(message).with_hint(remedy));
            }
            findings.refuse(message, remedy);
        } else if !self.silent.is_empty() {
            findings
                .warn(format!("the volume {name} starts empty; {silent} did not answer, and may have one with data"));
        }
        Ok(())
    }
}

fn node_names(nodes: &[&Node]) -> String {
    list(nodes.iter().map(|node| &node.name))
}

pub fn allows(spec: &ServiceSpec, node: &Node) -> bool {
    let value = |name: &str| attribute(&node.id, &node.name, |key| node.labels.get(key), name);
    spec.placement.constraints.iter().all(|constraint| constraint.holds_for(value(&constraint.label).as_deref()))
}

/// Returns the volumes that a node has; `None` if it does not say so.
async fn ask(client: &Client, node: &Node, names: &BTreeSet<&String>) -> Option<Vec<String>> {
    if node.state != "ready" || !node.labels.contains_key(FORMAT_LABEL) {
        return None;
    }
    let request = FindVolumesRequest { node: node.id.clone(), volumes: names.iter().copied().cloned().collect() };
    let attempt = async |is_repeated: bool| {
        if is_repeated {
            // An operation goes to the manager that has answered last, which may be gone.
            client.get_status().await?;
        }
        client.operate(request.clone(), NodeOperationsClient::find_volumes).await
    };
    Some(timeout(client.timeout(), repeat_while_unreachable(attempt)).await.ok()?.ok()?.volumes)
}

/// After an election, a node counts as ready before it has connected to the new leader.
async fn repeat_while_unreachable<T>(attempt: impl AsyncFn(bool) -> Result<T, Failure>) -> Result<T, Failure> {
    let mut answer = attempt(false).await;
    while answer.as_ref().is_err_and(|failure| failure.exit == Exit::Unreachable) {
        sleep(RETRY_DELAY).await;
        answer = attempt(true).await;
    }
    answer
}

pub async fn record(context: &CommandContext, Found { name, node }: &Found) -> Result<(), Failure> {
    let request = RecordVolumeRequest { request_id: new_request_id(), name: name.clone(), node_id: node.id.clone() };
    context.client.unary(request, StacksClient::record_volume).await.map(drop)
}

/// Whether the cluster accepts mounts with a subpath from this client.
pub async fn has_subpaths(client: &Client) -> Result<bool, Failure> {
    if client.get_status().await?.format < LIVES_FORMAT.into() {
        return Ok(false);
    }
    Ok(identify(client).await?.grant.is_some_and(|grant| grant.role == "admin"))
}

#[cfg(test)]
mod tests {
    use goat_core::model::Mount;

    use super::*;
    use crate::compose::StackService;

    #[tokio::test(start_paused = true)]
    async fn only_a_node_that_was_not_reached_is_asked_again() {
        for (exit, expected) in [(Exit::Unreachable, Some("data")), (Exit::Failed, None)] {
            let attempt = async |is_repeated: bool| if is_repeated { Ok("data") } else { Err(Failure::new(exit, "")) };
            assert_eq!(repeat_while_unreachable(attempt).await.ok(), expected);
        }
    }

    #[test]
    fn a_replaced_node_does_not_count_as_silent() {
        for (name, counts) in [("w1", true), ("ecv2", false)] {
            let mut node = Node { id: "ecv2".into(), name: name.into(), state: "down".into(), ..Node::default() };
            node.inventory.get_or_insert_default().drivers.push("docker".into());
            assert_eq!(may_have_volumes(&node), counts);
        }
    }

    fn stack_with_volume() -> Stack {
        let mount = Mount { source: "data".into(), target: "/db".into(), ..Mount::default() };
        let spec = ServiceSpec { mounts: vec![mount], ..ServiceSpec::default() };
        let service = StackService { spec, has_replicas: false, dependencies: BTreeMap::new(), build: None };
        Stack { services: vec![service], ..Stack::default() }
    }

    #[test]
    fn the_only_copy_with_data_is_chosen() {
        let [w1, w2] = ["w1", "w2"].map(|name| Node { id: name.into(), name: name.into(), ..Node::default() });
        let places = Places { with: vec![(&w1, None), (&w2, None)], empty: vec!["w1"], ..Places::default() };
        assert_eq!(places.choose(&stack_with_volume(), "data", &mut Findings::default()), Ok(Some(&w2)));
    }

    #[test]
    fn a_silent_node_is_named_although_another_one_has_the_volume() {
        let stack = stack_with_volume();
        let [w1, w2] = ["w1", "w2"].map(|name| Node { name: name.into(), ..Node::default() });
        let places = Places { with: vec![(&w1, None)], silent: vec![&w2], ..Places::default() };
        let mut findings = Findings::default();
        assert_eq!(places.choose(&stack, "data", &mut findings), Ok(Some(&w1)));
        assert!(format!("{findings:?}").contains("was found on w1; w2 did not answer"));
        assert_eq!(findings.report(false), Ok(()));
    }
}
