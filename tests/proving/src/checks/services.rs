//! Checks that the history of each single service is linearizable, with a checker that uses no log and no indexes. A
//! request with all its attempts is one operation, from the first attempt to the first response.

use std::collections::{BTreeMap, HashMap};

use goat_proto::v1;

use super::Findings;
use crate::history::{Attempt, Call, Response};
use crate::linearizability::service::{Call as ModelCall, State};
use crate::linearizability::{self, Operation, Verdict};
use crate::workload::VALUE;

/// Maximum number of search steps for one service; takes a few seconds.
const BUDGET: usize = 1_000_000;

/// Number of services with a decided and with an undecided history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServiceCounts {
    pub services: usize,
    pub undecided: usize,
}

/// Checks each service's history separately.
pub fn check(history: &[Attempt], findings: &mut Findings) -> ServiceCounts {
    let mut counts = ServiceCounts::default();
    for (name, operations) in operations_by_service(history) {
        match linearizability::check(&operations, BUDGET) {
            Verdict::Linearizable => counts.services += 1,
            Verdict::Undecided => counts.undecided += 1,
            Verdict::Violated => {
                let lines: Vec<_> = operations.iter().map(describe).collect();
                findings.add(format!("the history of {name} is not linearizable:\n  {}", lines.join("\n  ")));
            }
        }
    }
    counts
}

fn describe(operation: &Operation) -> String {
    let end = operation.returned.map_or_else(|| "...".into(), |us| us.to_string());
    format!("{}..{end} us: {:?}", operation.invoked, operation.call)
}

/// Returns the operations on each service.
pub fn operations_by_service(history: &[Attempt]) -> BTreeMap<String, Vec<Operation>> {
    let mut found: BTreeMap<String, Vec<Operation>> = BTreeMap::new();
    let mut by_request: HashMap<&str, Vec<&Attempt>> = HashMap::new();
    for attempt in history {
        match (&attempt.request_id, &attempt.call) {
            (Some(request), _) => by_request.entry(request).or_default().push(attempt),
            (None, Call::Get { name, is_stale: false }) if !attempt.response.is_unknown() => {
                let call = read_result(&attempt.response);
                let operation = Operation { invoked: attempt.invoked_us, returned: Some(attempt.responded_us), call };
                found.entry(name.clone()).or_default().push(operation);
            }
            _ => {}
        }
    }
    for attempts in by_request.into_values() {
        if let Some(operation) = merge_attempts(&attempts) {
            let name = attempts[0].call.name().unwrap_or_default();
            found.entry(name.to_owned()).or_default().push(operation);
        }
    }
    for operations in found.values_mut() {
        operations.sort_by_key(|operation| operation.invoked);
    }
    found
}

fn read_result(response: &Response) -> ModelCall {
    match response {
        Response::Service { service, .. } => {
            let value = value_of(service).to_owned();
            let replicas = service.replicas_desired;
            ModelCall::Read(if service.removed {
                State::Removing { value, replicas }
            } else {
                State::Live { value, replicas }
            })
        }
        _ => ModelCall::Read(State::Absent),
    }
}

fn value_of(service: &v1::Service) -> &str {
    service.spec.as_ref().and_then(|spec| spec.env.get(VALUE)).map_or("", String::as_str)
}

/// Combines all attempts of a request. It is acknowledged only once, and the first response is the earliest possible
/// end.
fn merge_attempts(attempts: &[&Attempt]) -> Option<Operation> {
    let invoked = attempts.iter().map(|attempt| attempt.invoked_us).min()?;
    let has_entry = |attempt: &&&Attempt| attempt.response.belongs_to_entry();
    let first_response = attempts.iter().filter(has_entry).min_by_key(|attempt| attempt.responded_us);
    let first_response = first_response.or_else(|| {
        // The refusal of one attempt does not tell whether another attempt is still being processed.
        let are_all_known = attempts.iter().all(|attempt| !attempt.response.is_unknown());
        attempts.iter().filter(|_| are_all_known).min_by_key(|attempt| attempt.responded_us)
    });
    let requested = to_model_call(&attempts[0].call)?;
    let Some(attempt) = first_response else {
        return Some(Operation { invoked, returned: None, call: ModelCall::Unacknowledged(Box::new(requested)) });
    };
    let call = match &attempt.response {
        Response::Refused { code: tonic::Code::AlreadyExists, .. } => ModelCall::NameTaken,
        Response::Refused { code: tonic::Code::NotFound, .. } => ModelCall::NotFound,
        Response::Refused { code: tonic::Code::FailedPrecondition, .. } => ModelCall::BeingRemoved,
        Response::Done { .. } => requested,
        // The model has no such response.
        _ => return Some(Operation { invoked, returned: None, call: ModelCall::Unacknowledged(Box::new(requested)) }),
    };
    Some(Operation { invoked, returned: Some(attempt.responded_us), call })
}

fn to_model_call(call: &Call) -> Option<ModelCall> {
    match call.clone() {
        Call::Create { value, replicas, .. } => Some(ModelCall::Create { value, replicas }),
        Call::Update { value, replicas, .. } => Some(ModelCall::Update { value, replicas }),
        Call::Scale { replicas, .. } => Some(ModelCall::Scale { replicas }),
        Call::Remove { .. } => Some(ModelCall::Remove),
        Call::Get { .. } | Call::List { .. } => None,
    }
}
