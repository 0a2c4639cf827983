//! The event log for users: each manager converts the change sets that it applies to events, and remembers the last
//! ones.
//!
//! Events are neither replicated nor durable: the rows are authoritative, and events only describe how they changed.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use goat_core::model::{NodeId, ServiceId};
use goat_core::state::State;
use goat_core::state::change::{ChangeSet, ObjectChange};
use goat_proto::convert::WireEnum;
use goat_proto::v1;
use goat_system::clock;
use parking_lot::Mutex;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use super::docker_attributes::DockerAttributes;
use crate::raft::machine::View;
use crate::raft::{Group, Leader};

/// Number of events remembered.
const MAX_EVENTS: usize = 8_192;
/// Largest number of events returned by one read.
const MAX_READ: usize = 512;

/// The remembered events. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Events {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    ring: Mutex<Ring>,
    /// The position after the newest event.
    end: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Ring {
    /// The position of the oldest event; positions start at 0 when the manager starts.
    first: u64,
    events: VecDeque<Arc<v1::Event>>,
    services: HashMap<ServiceId, String>,
    nodes: HashMap<NodeId, String>,
    docker: DockerAttributes,
}

/// Some of the requested events are no longer remembered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{missed} events were missed")]
pub struct EventGap {
    pub missed: u64,
}

impl Default for Events {
    fn default() -> Self {
        Self { inner: Arc::new(Inner { ring: Mutex::default(), end: watch::Sender::new(0) }) }
    }
}

impl Events {
    /// The position of the first event of log index `since` or later; with `tail`, that of the last `tail` matching
    /// ones.
    pub fn find(&self, since: u64, tail: Option<u32>, is_wanted: impl Fn(&v1::Event) -> bool) -> u64 {
        let ring = self.inner.ring.lock();
        let mut from = ring.events.iter().position(|event| event.index >= since).unwrap_or(ring.events.len());
        if let Some(tail) = tail {
            let wanted = ring.events.iter().enumerate().skip(from).filter(|(_, event)| is_wanted(event));
            let positions: Vec<usize> = wanted.map(|(position, _)| position).collect();
            let skipped = positions.len().saturating_sub(tail as usize);
            from = positions.get(skipped).copied().unwrap_or(ring.events.len());
        }
        ring.first + from as u64
    }

    /// The next events from a position on, and the position after them.
    pub fn read(&self, from: u64) -> Result<(Vec<Arc<v1::Event>>, u64), EventGap> {
        let ring = self.inner.ring.lock();
        let Some(skipped) = from.checked_sub(ring.first) else {
            return Err(EventGap { missed: ring.first - from });
        };
        let events: Vec<_> = ring.events.iter().skip(skipped as usize).take(MAX_READ).cloned().collect();
        let next = from + events.len() as u64;
        Ok((events, next))
    }

    /// The position after the newest event; changes with each new event.
    pub fn end(&self) -> watch::Receiver<u64> {
        self.inner.end.subscribe()
    }

    fn push(&self, events: Vec<v1::Event>) {
        if events.is_empty() {
            return;
        }
        let mut ring = self.inner.ring.lock();
        ring.events.extend(events.into_iter().map(Arc::new));
        while ring.events.len() > MAX_EVENTS {
            ring.events.pop_front();
            ring.first += 1;
        }
        let end = ring.first + ring.events.len() as u64;
        drop(ring);
        self.inner.end.send_replace(end);
    }

    fn observe(&self, state: &State, change: &ChangeSet) {
        let events = self.inner.ring.lock().describe(state, change);
        self.push(events);
    }
}

/// Converts applied changes to events until it is cancelled. `changes` must be subscribed before the group starts, so
/// that the commands that a restarted manager replays are included.
pub async fn run(events: Events, view: View, mut changes: broadcast::Receiver<Arc<ChangeSet>>) {
    loop {
        match changes.recv().await {
            Ok(change) => events.observe(&view.read(), &change),
            // Events are lost, but the rows are still right.
            Err(RecvError::Lagged(missed)) => tracing::debug!(missed, "missed some events"),
            Err(RecvError::Closed) => return,
        }
    }
}

/// Adds an event for each new leader until it is cancelled.
pub async fn run_leaders(events: Events, group: Group) {
    let mut reported = None;
    loop {
        let is_news = |leader: &Leader| reported != Some((leader.id, leader.term));
        if let Some(leader) = group.wait_for_leader(|leader| leader.is_some_and(is_news)).await {
            let index = group.with_metrics(|metrics| metrics.last_applied.map_or(0, |log_id| log_id.index));
            reported = Some((leader.id, leader.term));
            group.meters().leader_changes.inc();
            events.push(vec![v1::Event {
                index,
                at_ms: clock::now_ms(),
                kind: "leader".into(),
                id: leader.id.to_string(),
                name: leader.name,
                to: "leads".into(),
                detail: format!("term {}", leader.term),
                ..v1::Event::default()
            }]);
        }
    }
}

fn of_object(object: &ObjectChange, base: &v1::Event) -> v1::Event {
    v1::Event {
        kind: object.kind.into(),
        id: object.created_at_ms.to_string(),
        name: object.name.clone(),
        to: if object.is_removed { "removed" } else { "created" }.into(),
        ..base.clone()
    }
}

impl Ring {
    fn describe(&mut self, state: &State, change: &ChangeSet) -> Vec<v1::Event> {
        let base = v1::Event { index: change.index, at_ms: change.at_ms, ..v1::Event::default() };
        let of_object =
            |object| v1::Event { docker_attributes: self.docker.of_object(state, object), ..of_object(object, &base) };
        let mut events: Vec<_> = change.objects.iter().map(of_object).collect();
        events.extend(change.services.iter().filter_map(|id| self.of_service(state, *id, change, &base)));
        for node in &change.nodes {
            if let Some(row) = state.node(node.node) {
                self.nodes.insert(node.node, row.name.clone());
            }
            // A new inventory is not an event.
            if node.from != node.to {
                events.push(v1::Event {
                    kind: "node".into(),
                    id: node.node.to_string(),
                    name: self.nodes.get(&node.node).cloned().unwrap_or_default(),
                    from: node.from.map(|state| state.as_str().to_owned()).unwrap_or_default(),
                    to: node.to.map_or("removed", |state| state.as_str()).to_owned(),
                    ..base.clone()
                });
            }
            if node.to.is_none() {
                self.nodes.remove(&node.node);
            }
        }
        for task in change.tasks.iter().filter(|task| task.to.is_some() && task.from != task.to) {
            let service = self.services.get(&task.service).cloned();
            let service = service.or_else(|| state.service(task.service).map(|service| service.spec.name.clone()));
            events.push(v1::Event {
                kind: "task".into(),
                id: task.task.to_string(),
                name: format!("{}.{}", service.unwrap_or_default(), task.slot),
                node: task.node.map(|node| self.node_name(state, node)).unwrap_or_default(),
                from: task.from.map(|state| state.wire_name().to_owned()).unwrap_or_default(),
                to: task.to.map(|state| state.wire_name().to_owned()).unwrap_or_default(),
                cause: task.cause.as_str().to_owned(),
                detail: task.detail.clone().unwrap_or_default(),
                ..base.clone()
            });
        }
        events
    }

    fn node_name(&mut self, state: &State, node: NodeId) -> String {
        if let Some(row) = state.node(node) {
            self.nodes.insert(node, row.name.clone());
        }
        self.nodes.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    fn of_service(&mut self, state: &State, id: ServiceId, change: &ChangeSet, base: &v1::Event) -> Option<v1::Event> {
        let docker_attributes = self.docker.of_service(state, id);
        let event = |name: String, to: &str| v1::Event {
            docker_attributes,
            kind: "service".into(),
            id: id.to_string(),
            name,
            to: to.to_owned(),
            ..base.clone()
        };
        let Some(row) = state.service(id) else {
            return Some(event(self.services.remove(&id)?, "removed"));
        };
        let is_known = self.services.insert(id, row.spec.name.clone()).is_some();
        // The view may be ahead of this change set; the next change set then reports the same state again.
        let to = match row.removed {
            true => "removing",
            false if !is_known && row.created_at_ms == change.at_ms => "created",
            false => "changed",
        };
        Some(event(row.spec.name.clone(), to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(index: u64, name: &str) -> v1::Event {
        v1::Event { index, name: name.into(), ..v1::Event::default() }
    }

    fn names(events: &[Arc<v1::Event>]) -> Vec<&str> {
        events.iter().map(|event| event.name.as_str()).collect()
    }

    #[test]
    fn events_are_selected_by_index_and_by_tail() {
        let events = Events::default();
        events.push(vec![event(1, "a"), event(2, "b"), event(2, "c"), event(5, "d")]);
        let from = |since, tail| {
            names(&events.read(events.find(since, tail, |_| true)).expect("the events are remembered").0).join("")
        };
        assert_eq!(from(0, None), "abcd");
        assert_eq!(from(2, None), "bcd");
        assert_eq!(from(3, None), "d");
        assert_eq!(from(6, None), "");
        assert_eq!(from(0, Some(2)), "cd");
        assert_eq!(from(0, Some(0)), "");
        let last_b = events.find(0, Some(1), |event| event.name == "b");
        assert_eq!(names(&events.read(last_b).expect("the credentials exist").0).join(""), "bcd");
    }

    #[test]
    fn a_slow_reader_gets_the_number_of_missed_events() {
        let events = Events::default();
        events.push((0..MAX_EVENTS as u64 + 3).map(|index| event(index, "x")).collect());
        assert_eq!(events.read(1), Err(EventGap { missed: 2 }));
        let (some, next) = events.read(3).expect("the events are remembered");
        assert_eq!((some.len(), next), (MAX_READ, 3 + MAX_READ as u64));
        assert_eq!(*events.end().borrow(), MAX_EVENTS as u64 + 3);
    }
}
