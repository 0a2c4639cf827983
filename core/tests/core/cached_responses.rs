//! Cached responses: a repeated request gets the first response, for a limited time.

use goat_core::codec::FORMAT;
use goat_core::model::{RequestId, ServiceId};
use goat_core::state::command::{Action, Command, Outcome};
use goat_core::state::{CACHED_RESPONSE_TTL_MS, LogPosition, MAX_CACHED_RESPONSE_BYTES, MIN_CACHED_RESPONSES, State};

use crate::support::{reloaded, spec};

const MOST: u64 = MIN_CACHED_RESPONSES as u64;

struct Requests {
    state: State,
    now_ms: u64,
    /// Number of rows that the last command deleted.
    deleted: usize,
}

impl Requests {
    fn new(format: u8) -> Self {
        let mut requests = Self { state: State::new(), now_ms: 1_000_000, deleted: 0 };
        requests.apply(None, Action::SetFormat { format });
        requests
    }

    fn apply(&mut self, request: Option<u64>, action: Action) -> Outcome {
        let (at, mut rows) = (LogPosition { index: self.state.applied_index() + 1, term: 1 }, Vec::new());
        let command = Command { now_ms: self.now_ms, request: request.map(RequestId::from_bits), action };
        let (outcome, _) = self.state.apply(at, &command, &mut rows);
        self.deleted = rows.iter().filter(|row| row.value.is_none()).count();
        outcome
    }

    fn create(&mut self, request: u64) -> Outcome {
        let id = ServiceId::from_bits(self.state.applied_index());
        self.apply(Some(request), Action::create_service(id, spec("web", 1)))
    }

    /// Applies a request of another client.
    fn other(&mut self, request: u64) {
        let nobodys = ServiceId::from_bits(u64::MAX);
        let outcome = self.apply(Some(request), Action::ScaleService { id: nobodys, replicas: 1 });
        assert!(matches!(outcome, Outcome::Refused(_)));
    }

    fn remembered(&self) -> u64 {
        let is_request = |row: &goat_core::state::change::RowChange| row.key[0] == 6;
        self.state.rows().iter().filter(|row| is_request(row)).count() as u64
    }
}

#[test]
fn the_first_format_caches_only_the_last_twenty_thousand_responses() {
    let mut requests = Requests::new(1);
    let mut other = |number| {
        requests.other(number);
        requests.deleted
    };
    assert_eq!((1..=MOST).map(&mut other).sum::<usize>(), 0);
    assert_eq!(other(MOST + 1), 1, "the oldest row is deleted");
    assert_eq!(requests.remembered(), MOST);
}

#[test]
fn a_recent_response_stays_cached_however_many_requests_follow() {
    let mut requests = Requests::new(FORMAT);
    let first = requests.create(1);
    assert!(matches!(first, Outcome::Done(_)));
    for number in 2..=2 * MOST {
        requests.other(number);
    }
    requests.state = reloaded(&requests.state);
    requests.now_ms += CACHED_RESPONSE_TTL_MS - 1;
    assert_eq!(requests.create(1), first);
    assert_eq!(requests.remembered(), 2 * MOST);
    // From now on the response has expired, and each command drops a limited number of expired ones.
    requests.now_ms += 1;
    let mut most_deleted = 0;
    for number in 1..=MOST {
        requests.other(2 * MOST + number);
        most_deleted = most_deleted.max(requests.deleted);
    }
    assert!((2..=16).contains(&most_deleted), "{most_deleted} at once");
    assert_eq!(requests.remembered(), MOST);
    assert!(matches!(requests.create(1), Outcome::Refused(_)), "its name is taken");
}

#[test]
fn cached_responses_are_limited_in_size_and_the_latest_are_kept() {
    let mut requests = Requests::new(FORMAT);
    // More than fit: a row has at least 20 bytes and takes another 160 bytes of memory.
    let many = MAX_CACHED_RESPONSE_BYTES as u64 / 180;
    for number in 1..=many {
        requests.other(number);
    }
    let kept = requests.remembered();
    assert!((100_000..many).contains(&kept), "{kept} of {many}");
    requests.state = reloaded(&requests.state);
    requests.other(many + 1);
    assert_eq!((requests.remembered(), requests.deleted), (kept, 1));
    let first_kept = many + 2 - kept;
    let is_remembered = |number| requests.state.cached_response(RequestId::from_bits(number)).is_some();
    assert!(is_remembered(first_kept) && !is_remembered(first_kept - 1));
}
