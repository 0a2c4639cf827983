//! Answers `what-if`, on any manager. The state is locked only while it is copied; a thread of its own computes the answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use goat_core::lease::LeasePolicy;
use goat_core::model::{Availability, ManagerRole};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_core::what_if::{
    Effect, Finding, FindingKind, Loss, Placement, Prediction, Predictor, Surroundings, losses_by_label, machines,
};
use goat_proto::convert::WireEnum;
use goat_proto::v1;
use goat_proto::v1::predictions_server::Predictions as PredictionsService;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status, async_trait};

use super::lookup::{self, Access};
use super::{Control, Reply, peers, refusal_status, stacks};

/// Time after which a page ends.
const PAGE_TIME: Duration = Duration::from_secs(2);
const PAGE_BYTES: usize = 1 << 20;
/// Services, and findings, of one loss; and placements.
const MAX_ENTRIES: usize = 1_000;

/// The service.
#[derive(Debug, Clone)]
pub struct Predictions {
    control: Control,
    policy: LeasePolicy,
    /// One prediction runs at a time: each has copies of the state, and takes a processor.
    turn: Arc<Semaphore>,
}

impl Predictions {
    pub fn new(control: Control, policy: LeasePolicy) -> Self {
        Self { control, policy, turn: Arc::new(Semaphore::new(1)) }
    }
}

#[async_trait]
impl PredictionsService for Predictions {
    async fn what_if(&self, request: Request<v1::WhatIfRequest>) -> Reply<v1::WhatIfReply> {
        let permit = self.turn.clone().acquire_owned().await.map_err(|error| Status::internal(error.to_string()))?;
        predict(&self.control, self.policy, request.into_inner(), permit).await.map(Response::new)
    }
}

/// The permit is held until the thread has ended, also if the client has gone.
async fn predict(
    control: &Control,
    policy: LeasePolicy,
    mut request: v1::WhatIfRequest,
    permit: OwnedSemaphorePermit,
) -> Result<v1::WhatIfReply, Status> {
    let group = control.group_cell.linearized().await?;
    let managers = peers::peers(control, &group).await;
    let surroundings = Surroundings {
        now_ms: group.view().now_ms(),
        policy,
        leader: group.leader().map_or(0, |leader| leader.id),
        unreachable_managers: managers.iter().filter(|peer| !peer.reachable).map(|peer| peer.id).collect(),
    };
    let of_stack = request.stack.take().map(|stack| stacks::actions(&group, stack)).transpose()?;
    let answer = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let state = group.view().read().clone();
        let mut change = of_stack.map(|actions| actions.into_iter().map(|(_, action)| action).collect());
        if let Some(leaving) = leaving(&state, &request)? {
            change.get_or_insert_with(Vec::new).push(leaving);
        }
        let now = Predictor::new(state, surroundings);
        if request.given_up_volume.is_empty() {
            return answer(&now, change, &request);
        }
        let unplaced = now.unplaced_after_giving_up(&request.given_up_volume).map_err(|it| refusal_status(&it))?;
        let placements = unplaced.into_iter().take(MAX_ENTRIES).map(placement).collect();
        Ok(v1::WhatIfReply { placements, ..v1::WhatIfReply::default() })
    });
    answer.await.map_err(|error| Status::internal(error.to_string()))?
}

fn leaving(state: &State, request: &v1::WhatIfRequest) -> Result<Option<Action>, Status> {
    if !request.drained_node.is_empty() {
        let node = lookup::node(state, &request.drained_node, Access::Change)?.id;
        return Ok(Some(Action::SetAvailability { node, availability: Availability::Drain }));
    }
    let manager = state.managers().find(|manager| manager.is_member() && manager.name == request.removed_manager);
    Ok(manager.map(|manager| Action::SetManager { id: manager.id, role: ManagerRole::Removed }))
}

fn losses(state: &State, request: &v1::WhatIfRequest) -> Result<Vec<Loss>, Status> {
    let label = &request.label;
    lookup::check_length("label", label)?;
    if !label.is_empty() {
        let missing = || {
            Status::not_found(format!(
                "no node has the label {label:?}; set it with `goatctl node update NODE --label-add`"
            ))
        };
        return losses_by_label(state, label).ok_or_else(missing);
    }
    let all = machines(state);
    if request.machines.is_empty() {
        return Ok(all);
    }
    let mut together = Loss::default();
    let mut names = Vec::new();
    for reference in &request.machines {
        let manager = state.managers().find(|manager| manager.is_member() && manager.name == *reference);
        let node = manager.is_none().then(|| lookup::node(state, reference, Access::Read)).transpose()?;
        let is_named = |loss: &&Loss| {
            manager.is_some_and(|it| loss.managers.contains(&it.id))
                || node.is_some_and(|it| loss.nodes.contains(&it.id))
        };
        let machine = all
            .iter()
            .find(is_named)
            .ok_or_else(|| Status::failed_precondition(format!("node {reference} is down already")))?;
        together.add(machine);
        names.extend((!names.contains(&&machine.name)).then_some(&machine.name));
    }
    Ok(vec![Loss { name: goat_core::model::text::list(names), ..together }])
}

fn answer(
    now: &Predictor,
    change: Option<Vec<Action>>,
    request: &v1::WhatIfRequest,
) -> Result<v1::WhatIfReply, Status> {
    let emptied =
        request.moves_volumes.then(|| lookup::node(now.state(), &request.drained_node, Access::Change)).transpose()?;
    let moved = emptied.map(|node| now.without_volumes_on(node.id)).transpose().map_err(Status::failed_precondition)?;
    let changed = change
        .map(|actions| moved.as_ref().unwrap_or(now).after(actions))
        .transpose()
        .map_err(|refusal| refusal_status(&refusal))?;
    let predictor = changed.as_ref().unwrap_or(now);
    let placements = changed.iter().flat_map(|changed| changed.placements_since(now)).take(MAX_ENTRIES);
    let mut reply = v1::WhatIfReply {
        caveats: predictor.caveats().into_iter().map(finding).collect(),
        placements: placements.map(placement).collect(),
        ..v1::WhatIfReply::default()
    };
    let limit = Some(Duration::from_millis(request.time_limit_ms.into())).filter(|limit| !limit.is_zero());
    let deadline = Instant::now() + limit.unwrap_or(PAGE_TIME).min(PAGE_TIME);
    let mut left = losses(predictor.state(), request)?.into_iter().skip(request.skip as usize);
    let mut bytes = 0;
    for loss in left.by_ref() {
        let mut prediction = predictor.predict(&loss);
        if changed.is_some() {
            keep_worse(&mut prediction, &now.predict(&loss));
        }
        if !request.is_summary {
            predictor.try_remedies(&mut prediction);
        }
        let wire = describe(predictor.state(), prediction, request.is_summary);
        bytes += wire.encoded_len();
        reply.losses.push(wire);
        if bytes >= PAGE_BYTES || Instant::now() >= deadline {
            break;
        }
    }
    reply.unexamined = left.count() as u32;
    Ok(reply)
}

/// Keeps the findings that a change adds: a lost quorum, data on one node, and services that would shrink or stop.
fn keep_worse(after: &mut Prediction, before: &Prediction) {
    let effect =
        |prediction: &Prediction, name: &str| prediction.services.iter().find(|it| it.name == name).map(|it| it.effect);
    let is_worse = |finding: &Finding| match finding.kind {
        FindingKind::Service => {
            effect(after, &finding.subject) > effect(before, &finding.subject).max(Some(Effect::Moves))
        }
        FindingKind::Quorum | FindingKind::Volume => {
            !before.findings.iter().any(|known| known.kind == finding.kind && known.subject == finding.subject)
        }
        _ => false,
    };
    after.findings = after.findings.iter().filter(|finding| is_worse(finding)).cloned().collect();
    after.services.clear();
}

fn placement(Placement { service, nodes, unplaced, reason }: Placement) -> v1::Placement {
    v1::Placement { service, nodes: nodes.into_iter().collect(), unplaced, reason }
}

fn finding(Finding { kind, subject, text, remedy, backup_at_ms, caution, .. }: Finding) -> v1::Finding {
    let text = caution.map_or_else(|| text.clone(), |caution| format!("{text} ({caution})"));
    v1::Finding { kind: kind.wire_name().into(), subject, text, remedy, backup_at_ms: backup_at_ms.unwrap_or(0) }
}

fn describe(state: &State, prediction: Prediction, is_summary: bool) -> v1::LossPrediction {
    let keeps_quorum = prediction.keeps_quorum();
    let Prediction { loss, voters, voters_left, services, findings } = prediction;
    let count = |effect| services.iter().filter(|service| service.effect == effect).count() as u32;
    let most = if is_summary { 0 } else { MAX_ENTRIES };
    v1::LossPrediction {
        name: loss.name,
        nodes: loss.nodes.iter().filter_map(|id| Some(state.node(*id)?.name.clone())).collect(),
        managers: loss.managers.iter().filter_map(|id| Some(state.manager(*id)?.name.clone())).collect(),
        voters,
        voters_left,
        keeps_quorum,
        going_on: count(Effect::GoesOn),
        moving: count(Effect::Moves),
        shrinking: count(Effect::Shrinks),
        stopping: count(Effect::Stops),
        unsaved_volumes: findings.iter().filter(|finding| finding.is_unsaved).count() as u32,
        omitted: (services.len().saturating_sub(most) + findings.len().saturating_sub(most)) as u32,
        findings: findings.into_iter().take(most).map(finding).collect(),
        services: Vec::from_iter(services.into_iter().take(most).map(|service| v1::ServiceEffect {
            name: service.name,
            effect: service.effect.wire_name().into(),
            before: service.before,
            during: service.during,
            after: service.after,
            recovery_ms: service.recovery_ms,
            new_nodes: service.new_nodes.into_iter().collect(),
            reason: service.reason,
            is_uncertain: service.is_uncertain,
        })),
    }
}
