//! Reassembles assignments from the leader's messages: full sets in one or several messages, changes in order, specs
//! shared or not.

use std::collections::HashMap;
use std::sync::Arc;

use goat_core::model::{ServiceSpec, TaskId};
use goat_proto::v1;
use tracing::error;

use super::SessionEnd;
use crate::task::Assignment;

/// A spec that several assignments share, or why it cannot be used.
type ParsedSpec = Result<Arc<ServiceSpec>, String>;

/// The assignments received in one session.
#[derive(Debug, Default)]
pub(super) struct AssignmentAssembler {
    /// The entries of an update of the endpoint table whose last part has not arrived.
    pub endpoints: Vec<v1::AddressEntry>,
    /// The same for the site table.
    pub sites: Vec<v1::Site>,
    /// Sequence number of the last message with assignments; `None` before the first one.
    sequence: Option<u64>,
    /// A full set whose last message has not been received yet.
    partial_set: Option<Vec<Assignment>>,
}

impl AssignmentAssembler {
    /// Adds a message of a full set. Returns the set with its last message: until then no task may be stopped for not
    /// being in it.
    pub(super) fn add_full_set(&mut self, message: v1::Assignments) -> Result<Option<Vec<Assignment>>, SessionEnd> {
        let mut set = match (message.continues, self.partial_set.take()) {
            (true, Some(begun)) if self.is_next(message.sequence) => begun,
            (true, _) => return Err(self.gap(message.sequence)),
            // An incomplete set is replaced by a newer one.
            (false, _) => Vec::new(),
        };
        self.sequence = Some(message.sequence);
        set.extend(parse_assignments(message.tasks, message.specs));
        if message.more {
            self.partial_set = Some(set);
            return Ok(None);
        }
        Ok(Some(set))
    }

    /// Adds a message with changes. Returns the assignments that are set and the tasks that are removed.
    pub(super) fn add_changes(
        &mut self,
        message: v1::AssignmentChanges,
    ) -> Result<(Vec<Assignment>, Vec<TaskId>), SessionEnd> {
        if !self.is_next(message.sequence) {
            return Err(self.gap(message.sequence));
        }
        if self.partial_set.is_some() {
            return Err(SessionEnd::ProtocolError("received changes before the end of a full set".into()));
        }
        self.sequence = Some(message.sequence);
        let removed = message.removed.iter().filter_map(|task| task.parse().ok()).collect();
        Ok((parse_assignments(message.set, message.specs), removed))
    }

    fn is_next(&self, sequence: u64) -> bool {
        self.sequence.is_some() && self.sequence == sequence.checked_sub(1)
    }

    fn gap(&self, got: u64) -> SessionEnd {
        SessionEnd::Gap { last: self.sequence.unwrap_or(0), got }
    }
}

/// Assignments without a valid task id are skipped: nothing can be done about them here.
fn parse_assignments(assignments: Vec<v1::Assignment>, specs: Vec<v1::SharedSpec>) -> Vec<Assignment> {
    let specs: HashMap<(String, u64), ParsedSpec> = specs.into_iter().map(parse_shared_spec).collect();
    let parse = |wire: v1::Assignment| {
        let spec = match wire.spec {
            Some(_) => None,
            None => specs.get(&(wire.service_id.clone(), wire.spec_version)).cloned(),
        };
        match Assignment::from_wire(wire, spec) {
            Ok(assignment) => Some(assignment),
            Err(error) => {
                error!(%error, "skipped an invalid assignment");
                None
            }
        }
    };
    assignments.into_iter().filter_map(parse).collect()
}

fn parse_shared_spec(wire: v1::SharedSpec) -> ((String, u64), ParsedSpec) {
    let spec = wire.spec.ok_or_else(|| "spec: is missing".to_owned());
    let spec = spec.and_then(|spec| ServiceSpec::try_from(spec).map(Arc::new).map_err(|error| error.to_string()));
    ((wire.service_id, wire.spec_version), spec)
}

#[cfg(test)]
mod tests {
    use goat_core::model::ServiceId;

    use super::*;

    fn task(number: u64) -> v1::Assignment {
        v1::Assignment {
            task_id: TaskId::from_bits(number).to_string(),
            service_id: ServiceId::from_bits(1).to_string(),
            desired: "running".into(),
            spec_version: 7,
            ..v1::Assignment::default()
        }
    }

    fn part(sequence: u64, tasks: std::ops::Range<u64>, continues: bool, more: bool) -> v1::Assignments {
        let spec = Some(v1::ServiceSpec { name: "web".into(), image: "a:1".into(), ..v1::ServiceSpec::default() });
        let specs = vec![v1::SharedSpec { service_id: ServiceId::from_bits(1).to_string(), spec_version: 7, spec }];
        v1::Assignments { sequence, tasks: tasks.map(task).collect(), continues, more, specs }
    }

    fn ids(set: Option<Vec<Assignment>>) -> Option<usize> {
        set.map(|set| {
            assert!(set.iter().all(|assignment| assignment.spec.as_ref().is_ok_and(|spec| spec.name == "web")));
            set.len()
        })
    }

    #[test]
    fn a_full_set_is_returned_with_its_last_part() {
        let mut assembler = AssignmentAssembler::default();
        assert_eq!(ids(assembler.add_full_set(part(1, 0..3, false, true)).expect("in order")), None);
        assert_eq!(ids(assembler.add_full_set(part(2, 3..5, true, true)).expect("in order")), None);
        assert_eq!(ids(assembler.add_full_set(part(3, 5..6, true, false)).expect("in order")), Some(6));
        let changes = v1::AssignmentChanges { sequence: 4, set: vec![task(9)], ..Default::default() };
        let (set, removed) = assembler.add_changes(changes).expect("in order");
        assert_eq!((set.len(), removed.len()), (1, 0));
        assert!(set[0].spec.is_err(), "no message held its spec");
        assert_eq!(
            ids(assembler.add_full_set(part(1, 0..1, false, false)).expect("a set may start at any sequence")),
            Some(1)
        );
    }

    #[test]
    fn tasks_of_one_spec_share_it() {
        let set = AssignmentAssembler::default()
            .add_full_set(part(1, 0..3, false, false))
            .expect("in order")
            .expect("one part");
        let specs: Vec<_> = set.iter().map(|assignment| assignment.spec.as_ref().expect("the spec is valid")).collect();
        assert!(specs.windows(2).all(|pair| Arc::ptr_eq(pair[0], pair[1])));
    }

    #[test]
    fn a_missing_part_ends_the_session_and_stops_nothing() {
        let missing = [
            vec![part(2, 0..1, true, false)],
            vec![part(1, 0..1, false, true), part(3, 1..2, true, false)],
            vec![part(1, 0..1, false, false), part(2, 1..2, true, false)],
        ];
        for parts in missing {
            let mut assembler = AssignmentAssembler::default();
            let results: Vec<_> = parts.into_iter().map(|part| assembler.add_full_set(part)).collect();
            assert!(matches!(results.last(), Some(Err(SessionEnd::Gap { .. }))), "{results:?}");
        }
        let mut assembler = AssignmentAssembler::default();
        assembler.add_full_set(part(1, 0..1, false, true)).expect("first part");
        let early = v1::AssignmentChanges { sequence: 2, ..Default::default() };
        assert!(matches!(assembler.add_changes(early), Err(SessionEnd::ProtocolError(_))));
        let first = v1::AssignmentChanges { sequence: 1, ..Default::default() };
        assert!(
            matches!(AssignmentAssembler::default().add_changes(first), Err(SessionEnd::Gap { .. })),
            "no set was received before"
        );
    }
}
