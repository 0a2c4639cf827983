//! Replays the committed log and compares every response with it: responses to commands at their own index, and each
//! read with the complete state at the index that it returned. The rows on the managers' disks must equal the replayed
//! state.
//!
//! The replay uses core's own `apply`, so it does not detect an error in `apply` itself; [`super::services`] does.

use std::collections::{BTreeMap, HashMap};

use goat_core::codec;
use goat_core::model::{RequestId, ServiceSpec};
use goat_core::state::command::{Action, Answer, Command, Outcome};
use goat_core::state::{LogPosition, Service, State};
use goat_proto::convert;

use super::Findings;
use crate::committed_log::{CommittedLog, DiskState, Rows};
use crate::history::{Attempt, Call, RefusalPosition, Response};
use crate::workload::VALUE;

/// Checks all attempts. Returns the last index of the log. The log must be complete: see [`CommittedLog::first_gap`].
pub fn check(log: &CommittedLog, history: &[Attempt], findings: &mut Findings) -> u64 {
    check_with_foreign_writes(log, history, &|_| false, findings)
}

/// The same check for a log that also contains commands of other clients, to the services for which `is_foreign` is
/// true.
pub fn check_with_foreign_writes(
    log: &CommittedLog,
    history: &[Attempt],
    is_foreign: &dyn Fn(&str) -> bool,
    findings: &mut Findings,
) -> u64 {
    for conflict in &log.conflicts {
        findings.add(conflict.clone());
    }
    let mut replay = Replay::of(history, is_foreign, findings);
    for (index, (term, command)) in &log.entries {
        replay.entry(LogPosition { index: *index, term: *term }, command.as_deref());
        for disk in log.disks.iter().filter(|disk| disk.applied.index == *index) {
            replay.compare(disk);
        }
    }
    replay.end()
}

/// The outcome of a request at its first occurrence in the log.
struct FirstOutcome {
    index: u64,
    outcome: Outcome,
}

struct Replay<'a> {
    state: State,
    rows: Rows,
    last: u64,
    outcomes: HashMap<RequestId, FirstOutcome>,
    /// Attempts by the index in their response, and by request.
    by_index: BTreeMap<u64, Vec<&'a Attempt>>,
    by_request: HashMap<RequestId, Vec<&'a Attempt>>,
    /// Whether a service of that name is changed by clients without a history.
    is_foreign: &'a dyn Fn(&str) -> bool,
    findings: &'a mut Findings,
}

impl<'a> Replay<'a> {
    fn of(history: &'a [Attempt], is_foreign: &'a dyn Fn(&str) -> bool, findings: &'a mut Findings) -> Self {
        let (mut by_index, mut by_request) = (BTreeMap::<_, Vec<_>>::new(), HashMap::<_, Vec<_>>::new());
        for attempt in history {
            if let Some(index) = attempt.response.index() {
                by_index.entry(index).or_default().push(attempt);
            } else if !attempt.response.is_unknown() {
                findings.add(format!("a refusal without a log position: {attempt}"));
            }
            if let Some(request) = attempt.request_id.as_deref().and_then(|id| id.parse::<RequestId>().ok()) {
                by_request.entry(request).or_default().push(attempt);
            }
        }
        let (state, rows, outcomes) = (State::new(), Rows::new(), HashMap::new());
        Self { state, rows, last: 0, outcomes, by_index, by_request, is_foreign, findings }
    }

    fn entry(&mut self, at: LogPosition, command: Option<&[u8]>) {
        self.last = at.index;
        let command: Option<Command> = command.and_then(|bytes| {
            codec::decode("command", bytes)
                .map_err(|error| self.findings.add(format!("entry {} cannot be read: {error}", at.index)))
                .ok()
        });
        let outcome = command.as_ref().map(|command| self.apply(at, command));
        for attempt in self.by_index.remove(&at.index).unwrap_or_default() {
            let result = match &attempt.response {
                Response::Done { .. } | Response::Refused { position: RefusalPosition::Entry(_), .. } => {
                    check_response(attempt, command.as_ref().zip(outcome.as_ref()))
                }
                _ => self.check_read(attempt),
            };
            if let Err(problem) = result {
                self.findings.add(format!("{problem}: {attempt}"));
            }
        }
    }

    fn apply(&mut self, at: LogPosition, command: &Command) -> Outcome {
        let mut rows = Vec::new();
        // A removed service may not exist any more after the command.
        let must_be_requested =
            is_client_action(command.action.inner()) && !self.is_foreign_action(command.action.inner());
        let (outcome, changes) = self.state.apply(at, command, &mut rows);
        for row in rows {
            match row.value {
                Some(value) => self.rows.insert(row.key, value),
                None => self.rows.remove(&row.key),
            };
        }
        let Some(request) = command.request else { return outcome };
        if let Some(first) = self.outcomes.get(&request) {
            if !changes.is_empty() || first.outcome != outcome {
                self.findings
                    .add(format!("request {request} took effect at index {} and again at {}", first.index, at.index));
            }
            return outcome;
        }
        self.outcomes.insert(request, FirstOutcome { index: at.index, outcome: outcome.clone() });
        if must_be_requested {
            match self.by_request.get(&request) {
                None => {
                    self.findings.add(format!("no client requested the command at index {}: {command:?}", at.index))
                }
                Some(attempts) if !matches_call(&attempts[0].call, command.action.inner()) => {
                    self.findings
                        .add(format!("{command:?} is at index {}, but the client requested {}", at.index, attempts[0]));
                }
                Some(_) => {}
            }
        }
        outcome
    }

    fn is_foreign_action(&self, action: &Action) -> bool {
        let name = match action {
            Action::CreateService { spec, .. } | Action::UpdateService { spec, .. } => Some(&spec.name),
            Action::ScaleService { id, .. } | Action::RemoveService { id } => {
                self.state.service(*id).map(|service| &service.spec.name)
            }
            _ => None,
        };
        name.is_some_and(|name| (self.is_foreign)(name))
    }

    fn check_read(&self, attempt: &Attempt) -> Result<(), &'static str> {
        let name = attempt.call.name().unwrap_or_default();
        let existing = self.state.service_by_name(name);
        let to_wire = |row: &Service| convert::service(&self.state, row);
        let matches = match &attempt.response {
            Response::Services { services, .. } => services.iter().cloned().eq(self.state.services().map(to_wire)),
            Response::Service { service, .. } => existing.map(to_wire).as_ref() == Some(&**service),
            Response::Refused { code, .. } => *code == tonic::Code::NotFound && existing.is_none(),
            Response::Done { .. } | Response::Unknown { .. } => false,
        };
        matches.then_some(()).ok_or("the response to a read differs from the state at its index")
    }

    fn compare(&mut self, disk: &DiskState) {
        if disk.rows == self.rows {
            return;
        }
        let differs = |key: &&Vec<u8>| disk.rows.get(*key) != self.rows.get(*key);
        let keys = self.rows.keys().chain(disk.rows.keys().filter(|key| !self.rows.contains_key(*key)));
        let found: Vec<String> = keys.filter(differs).take(5).map(|key| format!("{key:02x?}")).collect();
        self.findings.add(format!(
            "the rows of {} at {} differ from the replayed log: {}",
            disk.manager,
            disk.applied,
            found.join(", ")
        ));
    }

    fn end(mut self) -> u64 {
        for attempt in std::mem::take(&mut self.by_index).into_values().flatten() {
            self.findings.add(format!(
                "the committed log ends at {}, but contains no entry for this response: {attempt}",
                self.last
            ));
        }
        for (request, attempts) in std::mem::take(&mut self.by_request) {
            self.check_request(request, &attempts);
        }
        self.last
    }

    /// Checks that all responses to one request agree.
    fn check_request(&mut self, request: RequestId, attempts: &[&Attempt]) {
        let first = self.outcomes.get(&request);
        let is_known = |attempt: &&&Attempt| !attempt.response.is_unknown();
        for attempt in attempts.iter().filter(is_known) {
            let fits = match (&attempt.response, first.map(|first| &first.outcome)) {
                (
                    Response::Done { id, version, .. },
                    Some(Outcome::Done(Answer::Service { id: expected, version: at })),
                ) => *id == expected.to_string() && *version == at.0,
                (Response::Refused { position: RefusalPosition::Entry(_), .. }, Some(Outcome::Refused(_))) => true,
                // The request was refused before it was in the log, or never was in the log.
                (Response::Refused { position: RefusalPosition::State(index), .. }, _) => {
                    first.is_none_or(|first| *index < first.index)
                }
                (Response::Refused { position: RefusalPosition::Unknown, .. }, first) => first.is_none(),
                _ => false,
            };
            if !fits {
                let first = first.map(|first| (first.index, &first.outcome));
                self.findings.add(format!("the log contains another response to this request, {first:?}: {attempt}"));
            }
        }
    }
}

const fn is_client_action(action: &Action) -> bool {
    matches!(
        action,
        Action::CreateService { .. }
            | Action::UpdateService { .. }
            | Action::ScaleService { .. }
            | Action::RemoveService { .. }
    )
}

fn matches_call(call: &Call, action: &Action) -> bool {
    let is = |spec: &ServiceSpec, name: &str, value: &str, replicas: u32| {
        spec.name == name && spec.env.get(VALUE).is_some_and(|found| found == value) && spec.replicas() == replicas
    };
    match (call, action) {
        (Call::Create { name, value, replicas }, Action::CreateService { spec, .. })
        | (Call::Update { name, value, replicas }, Action::UpdateService { spec, .. }) => {
            is(spec, name, value, *replicas)
        }
        (Call::Scale { replicas, .. }, Action::ScaleService { replicas: found, .. }) => replicas == found,
        (Call::Remove { .. }, Action::RemoveService { .. }) => true,
        _ => false,
    }
}

/// Checks the response against the entry at its index.
fn check_response(attempt: &Attempt, entry: Option<(&Command, &Outcome)>) -> Result<(), &'static str> {
    let Some((command, outcome)) = entry else {
        return Err("there is no command at the index of this response");
    };
    if command.request.map(|id| id.to_string()) != attempt.request_id {
        return Err("another request is at the index of this response");
    }
    let matches = match (&attempt.response, outcome) {
        (Response::Done { id, version, .. }, Outcome::Done(Answer::Service { id: expected, version: at })) => {
            *id == expected.to_string() && *version == at.0
        }
        (Response::Refused { text, .. }, Outcome::Refused(refusal)) => *text == refusal.to_string(),
        _ => false,
    };
    matches.then_some(()).ok_or("the log gives another response")
}
