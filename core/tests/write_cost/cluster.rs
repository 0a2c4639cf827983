//! A state that is written as a manager writes it, and the counts of each write.

use std::collections::BTreeMap;
use std::hint::black_box;

use goat_core::codec::{self, FORMAT};
use goat_core::model::access::{Requester, RequesterKind};
use goat_core::model::node::FORMAT_LABEL;
use goat_core::model::{
    ChangeNote, ClusterId, Driver, Inventory, Mode, NodeId, RequestId, Resources, ServiceId, ServiceSpec,
};
use goat_core::orchestrator::{Planner, Policy};
use goat_core::scheduler::mix;
use goat_core::state::command::{Action, Command, Outcome};
use goat_core::state::{CACHED_RESPONSE_TTL_MS, FIRST_CLIENT_NAME, LogPosition, MIN_CACHED_RESPONSES, State};

use crate::Cost;

/// The time between two commands. It is so long that the oldest response of a full cache has expired.
const STEP_MS: u64 = 2 * CACHED_RESPONSE_TTL_MS / MIN_CACHED_RESPONSES as u64;
const EPOCH_MS: u64 = 1_700_000_000_000;
/// The first log index. Numbers of this size all have the same length in MessagePack.
const FIRST_INDEX: u64 = 1_000_000;

pub struct Cluster {
    pub state: State,
    index: u64,
}

impl Cluster {
    /// Creates a cluster whose services have five tasks each.
    ///
    /// Its audit log and its cache of responses are full, as after some seconds of the benchmark. Each request then also
    /// deletes a row of both.
    pub fn new(nodes: u64, services: u64) -> Self {
        let mut cluster = Self { state: State::new(), index: FIRST_INDEX };
        cluster.propose(Action::InitCluster { id: ClusterId::from_bits(1) });
        cluster.propose(Action::SetFormat { format: FORMAT });
        for number in 1..=nodes {
            cluster.propose(registration(number));
        }
        for number in 0..services {
            cluster.create(spec(&format!("app-{number:04}"), 5));
        }
        cluster.plan();
        let id = cluster.create(spec("idle", 0));
        for _ in 0..MIN_CACHED_RESPONSES {
            cluster.request(Action::ScaleService { id, replicas: 0 });
        }
        cluster
    }

    /// Returns an unused id.
    pub const fn new_service_id(&self) -> ServiceId {
        ServiceId::from_bits(mix(self.index))
    }

    /// Creates a service, without tasks.
    pub fn create(&mut self, spec: ServiceSpec) -> ServiceId {
        let id = self.new_service_id();
        self.request(Action::create_service(id, spec));
        id
    }

    /// Creates and assigns the tasks that are missing.
    pub fn plan(&mut self) {
        let whole_state = Policy { max_steps: 1 << 20, max_evaluations: 1 << 20, ..Policy::default() };
        loop {
            let plan = Planner::new(&self.state, whole_state).plan(&self.state, self.now_ms(), self.index);
            if plan.is_empty() {
                return;
            }
            self.propose(Action::Plan { steps: plan.steps });
        }
    }

    pub const fn now_ms(&self) -> u64 {
        EPOCH_MS + self.index * STEP_MS
    }

    /// Writes an administrator's request, which gets an audit entry and a cached response.
    pub fn request(&mut self, action: Action) -> Cost {
        let by = Requester {
            name: FIRST_CLIENT_NAME.into(),
            kind: RequesterKind::Client,
            address: "192.0.2.7".into(),
            uses_docker_api: false,
        };
        let request = Some(RequestId::from_bits(mix(self.index)));
        let action = Action::Requested { by: Box::new(by), action: Box::new(action) };
        self.write(&Command { now_ms: self.now_ms(), request, action })
    }

    /// Writes a command of the leader itself.
    pub fn propose(&mut self, action: Action) -> Cost {
        self.write(&Command { now_ms: self.now_ms(), request: None, action })
    }

    /// Takes the steps of the manager's proposer and state machine.
    fn write(&mut self, command: &Command) -> Cost {
        self.index += 1;
        let mut cost = Cost::default();
        let allocated = allocation_counter::measure(|| {
            let entry = black_box(codec::encode(command));
            let decoded: Command = codec::decode("command", &entry).expect("it was just encoded");
            let mut rows = Vec::new();
            let position = LogPosition { index: self.index, term: 1 };
            let (outcome, changes) = black_box(self.state.apply(position, &decoded, &mut rows));
            let reply = black_box(codec::encode(&outcome));
            let outcome: Outcome = codec::decode("outcome", &reply).expect("it was just encoded");
            assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?} after {command:?}");
            black_box((changes, &rows));

            cost.entry_bytes = entry.len() as u64;
            cost.rows = rows.len() as u64;
            cost.row_bytes =
                rows.iter().map(|row| row.key.len() + row.value.as_ref().map_or(0, Vec::len)).sum::<usize>() as u64;
        });
        Cost { allocations: allocated.count_total, allocated_bytes: allocated.bytes_total, ..cost }
    }
}

/// Returns the spec that a manager stores for a request with only these fields and an image.
pub fn spec(name: &str, replicas: u32) -> ServiceSpec {
    let mode = Mode::Replicated { replicas };
    let mut spec = ServiceSpec { name: name.into(), image: "none:1".into(), mode, ..ServiceSpec::default() };
    spec.resolve_defaults(None);
    spec
}

/// Returns the note that a manager adds to an administrator's change.
pub fn note() -> ChangeNote {
    ChangeNote { author: FIRST_CLIENT_NAME.into(), message: String::new() }
}

fn registration(number: u64) -> Action {
    let total = Resources { cpu_millis: 4_000, memory_bytes: 4 << 30, disk_bytes: 10 << 30 };
    Action::RegisterNode {
        node: NodeId::from_bits(mix(number)),
        name: format!("w{number}"),
        address: format!("192.0.2.{number}"),
        labels: BTreeMap::from([(FORMAT_LABEL.into(), FORMAT.to_string())]),
        inventory: Inventory {
            total,
            drivers: [Driver::Docker].into(),
            disk_free_bytes: total.disk_bytes,
            ..Inventory::default()
        },
        running: Vec::new(),
        unverified: Vec::new(),
    }
}
