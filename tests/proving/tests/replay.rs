//! Tests the replay check: it accepts a correct history, and detects every single error that is inserted into one.

use goat_core::codec;
use goat_core::model::{ServiceId, ServiceSpec};
use goat_core::state::command::{Action, Answer, Command, Outcome};
use goat_core::state::{LogPosition, State};
use goat_proto::convert;
use goat_proving::checks::{Findings, replay, services};
use goat_proving::committed_log::{CommittedLog, DiskState, Rows};
use goat_proving::history::{Attempt, Call, RefusalPosition, Response};
use goat_proving::workload::spec;
use goat_raft_store::EntryId;

/// A correct log with a matching history.
struct Recording {
    state: State,
    rows: Rows,
    log: CommittedLog,
    history: Vec<Attempt>,
    next: u64,
}

const SERVICE: u64 = 77;

fn request(number: u64) -> String {
    format!("{number:0>12}")
}

fn create(value: &str) -> (Call, Action) {
    let id = ServiceId::from_bits(SERVICE);
    let spec = ServiceSpec::try_from(spec("web", value, 1)).expect("the spec is valid");
    let call = Call::Create { name: "web".into(), value: value.into(), replicas: 1 };
    (call, Action::create_service(id, spec))
}

fn scale(replicas: u32) -> (Call, Action) {
    let id = ServiceId::from_bits(SERVICE);
    (Call::Scale { name: "web".into(), replicas }, Action::ScaleService { id, replicas })
}

impl Recording {
    fn new() -> Self {
        let mut log = CommittedLog::default();
        log.add_entry("m1", EntryId { term: 1, index: 0 }, None);
        Self { state: State::new(), rows: Rows::new(), log, history: Vec::new(), next: 1 }
    }

    fn attempt(&mut self, request_id: Option<String>, call: Call, response: Response) {
        let at = self.next * 10;
        self.history.push(Attempt {
            invoked_us: at,
            responded_us: at + 5,
            response,
            ..Attempt::new(0, 0, request_id, call)
        });
    }

    /// Applies the command and records the response.
    fn write(&mut self, number: u64, (call, action): (Call, Action)) {
        let id = request(number);
        let command = Command { now_ms: 1_000, request: Some(id.parse().expect("a valid request id")), action };
        let at = LogPosition { index: self.next, term: 1 };
        let mut changed = Vec::new();
        let (outcome, _) = self.state.apply(at, &command, &mut changed);
        for row in changed {
            match row.value {
                Some(value) => drop(self.rows.insert(row.key, value)),
                None => drop(self.rows.remove(&row.key)),
            }
        }
        self.log.add_entry("m1", EntryId { term: 1, index: at.index }, Some(codec::encode(&command)));
        let response = match outcome {
            Outcome::Done(Answer::Service { id, version }) => {
                Response::Done { id: id.to_string(), version: version.0, index: at.index }
            }
            Outcome::Refused(refusal) => Response::Refused {
                code: tonic::Code::AlreadyExists,
                text: refusal.to_string(),
                position: RefusalPosition::Entry(at.index),
            },
            other => panic!("{other:?}"),
        };
        self.attempt(Some(id), call, response);
        self.next += 1;
    }

    fn read(&mut self) {
        let index = self.next - 1;
        let services: Vec<_> = self.state.services().map(|row| convert::service(&self.state, row)).collect();
        let get = Call::Get { name: "web".into(), is_stale: false };
        let response = match services.first() {
            Some(service) => Response::Service { index, service: Box::new(service.clone()) },
            None => Response::Refused {
                code: tonic::Code::NotFound,
                text: String::new(),
                position: RefusalPosition::State(index),
            },
        };
        self.attempt(None, get, response);
        self.attempt(None, Call::List { is_stale: false }, Response::Services { index, services });
    }

    fn disk(&mut self) {
        let applied = EntryId { term: 1, index: self.next - 1 };
        self.log.disks.push(DiskState { manager: "m2".into(), applied, rows: self.rows.clone() });
    }

    fn findings(&self) -> Vec<String> {
        let mut findings = Findings::default();
        replay::check(&self.log, &self.history, &mut findings);
        findings.violations
    }

    fn response(&mut self, at: usize) -> &mut Response {
        &mut self.history[at].response
    }
}

/// Attempts 0 and 1 read an empty cluster, 2 creates, 3 and 4 read, 5 is refused, 6 scales, 7 and 8 read.
fn correct() -> Recording {
    let mut recording = Recording::new();
    recording.read();
    recording.write(1, create("a"));
    recording.read();
    recording.write(2, create("b"));
    recording.write(3, scale(2));
    recording.disk();
    recording.read();
    recording
}

fn assert_found(recording: &Recording, words: &str) {
    let found = recording.findings();
    assert!(found.iter().any(|text| text.contains(words)), "{words:?} is not among {found:#?}");
}

#[test]
fn a_correct_history_has_no_violations() {
    let recording = correct();
    assert!(matches!(recording.history[5].response, Response::Refused { .. }));
    assert_eq!(recording.findings(), Vec::<String>::new());
    let mut findings = Findings::default();
    assert_eq!(services::check(&recording.history, &mut findings).services, 1);
    assert_eq!(findings.violations, Vec::<String>::new());
}

#[test]
fn an_acknowledged_write_that_is_missing_from_the_log_is_detected() {
    let mut recording = correct();
    let last = recording.next - 1;
    recording.log.entries.remove(&last);
    recording.log.disks.clear();
    assert_found(&recording, "the committed log ends at 2, but contains no entry for this response");
    // Another command is at the index of a lost one.
    let mut recording = correct();
    let other = recording.log.entries[&1].clone();
    recording.log.entries.insert(last, other);
    assert_found(&recording, "another request is at the index of this response");
    recording.log.entries.insert(last, (2, None));
    assert_found(&recording, "there is no command at the index of this response");
}

#[test]
fn a_response_that_differs_from_the_log_is_detected() {
    let mut recording = correct();
    let Response::Done { version, .. } = recording.response(2) else { panic!("the service was created") };
    *version += 1;
    assert_found(&recording, "the log gives another response");
    let mut recording = correct();
    *recording.response(5) = Response::Done { id: ServiceId::from_bits(SERVICE).to_string(), version: 2, index: 2 };
    assert_found(&recording, "the log gives another response");
    let mut recording = correct();
    *recording.response(2) =
        Response::Refused { code: tonic::Code::Internal, text: "?".into(), position: RefusalPosition::Unknown };
    assert_found(&recording, "a refusal without a log position");
}

#[test]
fn a_read_that_differs_from_the_state_at_its_index_is_detected() {
    // A wrong field, a missing service, and an older state with a newer index.
    let mut recording = correct();
    let Response::Service { service, .. } = recording.response(3) else { panic!("the service exists") };
    service.replicas_desired += 1;
    assert_found(&recording, "the response to a read differs from the state at its index");
    let mut recording = correct();
    let Response::Services { services, .. } = recording.response(4) else { panic!("the response is a list") };
    services.clear();
    assert_found(&recording, "the response to a read differs from the state at its index");
    let mut recording = correct();
    let Response::Services { index, .. } = recording.response(4) else { panic!("the response is a list") };
    *index = 3;
    assert_found(&recording, "the response to a read differs from the state at its index");
    let mut recording = correct();
    let Response::Refused { position, .. } = recording.response(0) else { panic!("the service did not exist") };
    *position = RefusalPosition::State(1);
    assert_found(&recording, "the response to a read differs from the state at its index");
}

#[test]
fn a_request_with_two_responses_is_detected() {
    // Two attempts of one request returned different services.
    let mut recording = correct();
    let mut again = recording.history[2].clone();
    again.response = Response::Done { id: ServiceId::from_bits(1).to_string(), version: 1, index: 1 };
    recording.history.push(again);
    assert_found(&recording, "the log contains another response to this request");
    // A retry was refused because the service does not exist, although the first attempt had changed it.
    let mut recording = correct();
    let mut again = recording.history[6].clone();
    again.response =
        Response::Refused { code: tonic::Code::NotFound, text: String::new(), position: RefusalPosition::State(3) };
    recording.history.push(again);
    assert_found(&recording, "the log contains another response to this request");
}

#[test]
fn a_retry_in_the_log_has_no_second_effect() {
    let mut recording = correct();
    recording.write(1, create("a"));
    assert_eq!(recording.findings(), Vec::<String>::new());
}

#[test]
fn unrequested_and_changed_commands_are_detected() {
    let mut recording = correct();
    recording.history.retain(|attempt| attempt.request_id != Some(request(3)));
    assert_found(&recording, "no client requested the command at index 3");
    let mut recording = correct();
    recording.history[6].call = Call::Scale { name: "web".into(), replicas: 9 };
    assert_found(&recording, "but the client requested");
}

#[test]
fn a_disk_whose_rows_differ_from_the_log_is_detected() {
    for change in [|rows: &mut Rows| drop(rows.pop_last()), |rows: &mut Rows| drop(rows.insert(vec![9], vec![9]))] {
        let mut recording = correct();
        change(&mut recording.log.disks[0].rows);
        assert_found(&recording, "the rows of m2 at T1.3 differ from the replayed log");
    }
}

#[test]
fn different_committed_entries_of_two_managers_are_detected() {
    let mut recording = correct();
    recording.log.add_entry("m3", EntryId { term: 2, index: 2 }, None);
    assert_found(&recording, "m3 has committed entry T2.2");
}

#[test]
fn a_history_that_is_not_linearizable_is_detected_without_the_log() {
    let mut recording = correct();
    // The last read returns the same state as the first one.
    let stale = recording.history[3].response.clone();
    recording.attempt(None, Call::Get { name: "web".into(), is_stale: false }, stale);
    let mut findings = Findings::default();
    assert_eq!(services::check(&recording.history, &mut findings).services, 0);
    assert!(findings.violations[0].contains("the history of web is not linearizable"), "{findings:?}");
}

#[test]
fn a_missing_response_allows_both_outcomes() {
    let mut recording = correct();
    *recording.response(6) = Response::Unknown { why: "time".into() };
    assert_eq!(recording.findings(), Vec::<String>::new());
    let mut findings = Findings::default();
    assert_eq!(services::check(&recording.history, &mut findings).services, 1);
}
