//! Clients that send requests to all managers. They retry requests without a response at another manager, and
//! deliberately repeat some answered requests. They record everything and check nothing.

use std::time::Duration;

use goat_proto::{LOG_INDEX, READ_INDEX, v1};
use goat_system::task_set::TaskSet;
use goat_testcluster::client::{Client, Control, is_transient};
use goat_testcluster::cluster::layout::manager_index;
use goat_testcluster::patience::Patience;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use crate::history::{Attempt, Call, HistoryRecorder, RefusalPosition, Response};

/// Timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Time limit of a request with all its attempts.
const REQUEST_TIMEOUT_US: u64 = 8_000_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Time limit for clients to complete their last request.
const STOP_GRACE: Duration = Duration::from_secs(20);
/// The environment variable of a service that holds its value.
pub const VALUE: &str = "VALUE";

/// The behaviour of the clients.
#[derive(Debug, Clone, Copy)]
pub struct WorkloadOptions {
    pub clients: usize,
    /// Average time between two requests of one client.
    pub pause: Duration,
    /// Time for which a service is used before others replace it.
    pub service_lifetime: Duration,
    /// Number of services in use at a time.
    pub services: u64,
    /// Upper bound (exclusive) of each service's replicas.
    pub replicas: u32,
}

impl Default for WorkloadOptions {
    fn default() -> Self {
        Self {
            clients: 8,
            pause: Duration::from_millis(35),
            service_lifetime: Duration::from_secs(3),
            services: 3,
            replicas: 3,
        }
    }
}

/// Running clients.
#[derive(Debug)]
pub struct Workload {
    pub recorder: HistoryRecorder,
    stop: watch::Sender<bool>,
    tasks: TaskSet,
}

impl Workload {
    pub fn start(client: &Client, options: WorkloadOptions, seed: u64) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (recorder, tasks) = (HistoryRecorder::default(), TaskSet::new("clients"));
        let client = client.with_limits(ATTEMPT_TIMEOUT, ATTEMPT_TIMEOUT);
        for number in 0..options.clients {
            let rng = StdRng::seed_from_u64(seed.wrapping_mul(1_000).wrapping_add(number as u64));
            let client_loop = WorkloadClient {
                client: client.clone(),
                number,
                options,
                rng,
                recorder: recorder.clone(),
                stop: stopped.clone(),
                next: 0,
            };
            tasks.spawn("workload", client_loop.run());
        }
        Self { recorder, stop, tasks }
    }

    /// Waits until every client has completed its current request.
    pub async fn finish(&self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        let patience = Patience::new(STOP_GRACE, RETRY_INTERVAL);
        while self.tasks.running() > 0 {
            patience.pause("the clients do not finish").await?;
        }
        Ok(())
    }

    /// Repeats a read at one manager until it is answered. For the end of a round.
    pub async fn read_at(&self, client: &Client, manager: &str, call: &Call, patience: Patience) -> anyhow::Result<()> {
        let attempt = Attempt::new(usize::MAX, manager_index(manager)?, None, call.clone());
        while send_attempt(client, &self.recorder, attempt.clone()).await.is_unknown() {
            patience.pause(format!("{manager} does not answer a read after everything was healed")).await?;
        }
        Ok(())
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

/// Sends one attempt and records the response.
async fn send_attempt(client: &Client, recorder: &HistoryRecorder, mut attempt: Attempt) -> Response {
    attempt.invoked_us = recorder.now_us();
    let result = send(client, attempt.manager, attempt.request_id.clone().unwrap_or_default(), &attempt.call).await;
    attempt.responded_us = recorder.now_us();
    attempt.response = result.unwrap_or_else(|status| refusal(&status));
    let response = attempt.response.clone();
    recorder.add(attempt);
    response
}

fn refusal(status: &tonic::Status) -> Response {
    if is_transient(status) {
        return Response::Unknown { why: format!("{:?}: {}", status.code(), status.message()) };
    }
    let index = |key: &str| status.metadata().get(key).and_then(|value| value.to_str().ok()?.parse().ok());
    let position = match (index(LOG_INDEX), index(READ_INDEX)) {
        (Some(index), _) => RefusalPosition::Entry(index),
        (None, Some(index)) => RefusalPosition::State(index),
        (None, None) => RefusalPosition::Unknown,
    };
    Response::Refused { code: status.code(), text: status.message().to_owned(), position }
}

/// Whether a service of that name was created by a workload.
pub fn is_workload_service(name: &str) -> bool {
    name.strip_prefix('k').is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
}

/// Returns the spec of a service that no worker can run.
pub fn spec(name: &str, value: &str, replicas: u32) -> v1::ServiceSpec {
    v1::ServiceSpec {
        name: name.to_owned(),
        driver: "process".into(),
        command: vec!["/bin/true".into()],
        env: [(VALUE.to_owned(), value.to_owned())].into(),
        replicas,
        ..Default::default()
    }
}

async fn send(client: &Client, manager: usize, request_id: String, call: &Call) -> Result<Response, tonic::Status> {
    let read = call.is_read().then(|| v1::ReadOptions { stale: call.is_stale() });
    let reply = match call.clone() {
        Call::Create { name, value, replicas } => {
            let request = v1::CreateServiceRequest { request_id, spec: Some(spec(&name, &value, replicas)) };
            client.once(manager, request, Control::create_service).await?
        }
        Call::Update { name, value, replicas } => {
            let spec = Some(spec(&name, &value, replicas));
            let request = v1::UpdateServiceRequest { request_id, reference: name, spec, ..Default::default() };
            client.once(manager, request, Control::update_service).await?
        }
        Call::Scale { name, replicas } => {
            let request = v1::ScaleServiceRequest { request_id, reference: name, replicas };
            client.once(manager, request, Control::scale_service).await?
        }
        Call::Remove { name } => {
            let request = v1::RemoveServiceRequest { request_id, reference: name };
            client.once(manager, request, Control::remove_service).await?
        }
        Call::Get { name, .. } => {
            let request = v1::GetServiceRequest { read, reference: name };
            let mut service = client.once(manager, request, Control::get_service).await?;
            let index = service.read.take().map_or(0, |read| read.index);
            return Ok(Response::Service { index, service: Box::new(service) });
        }
        Call::List { .. } => {
            let request = v1::ListServicesRequest { read, ..Default::default() };
            let reply = client.once(manager, request, Control::list_services).await?;
            return Ok(Response::Services { index: reply.read.map_or(0, |read| read.index), services: reply.services });
        }
    };
    Ok(Response::Done { id: reply.id, version: reply.version, index: reply.index })
}

/// One client.
#[derive(Debug)]
struct WorkloadClient {
    client: Client,
    number: usize,
    options: WorkloadOptions,
    rng: StdRng,
    recorder: HistoryRecorder,
    stop: watch::Receiver<bool>,
    next: u64,
}

impl WorkloadClient {
    async fn run(mut self) {
        while !*self.stop.borrow() {
            let call = self.choose();
            if call.is_read() {
                let attempt = self.attempt(&call, None);
                send_attempt(&self.client, &self.recorder, attempt).await;
            } else {
                self.mutate(&call).await;
            }
            let pause = self.options.pause.mul_f64(self.rng.random_range(0.2..1.8));
            tokio::time::sleep(pause).await;
        }
    }

    fn choose(&mut self) -> Call {
        let lifetime_us = self.options.service_lifetime.as_micros().max(1) as u64;
        let epoch = self.recorder.now_us() / lifetime_us;
        let name = format!("k{epoch}-{}", self.rng.random_range(0..self.options.services));
        self.next += 1;
        let value = format!("{}-{}", self.number, self.next);
        let replicas = self.rng.random_range(0..self.options.replicas);
        match self.rng.random_range(0..100) {
            0..20 => Call::Create { name, value, replicas },
            20..38 => Call::Update { name, value, replicas },
            38..50 => Call::Scale { name, replicas },
            50..60 => Call::Remove { name },
            60..82 => Call::Get { name, is_stale: false },
            82..88 => Call::Get { name, is_stale: true },
            88..96 => Call::List { is_stale: false },
            _ => Call::List { is_stale: true },
        }
    }

    fn attempt(&mut self, call: &Call, request_id: Option<&str>) -> Attempt {
        let manager = self.rng.random_range(0..self.client.managers());
        Attempt::new(self.number, manager, request_id.map(str::to_owned), call.clone())
    }

    /// Repeats the request until it is answered or its time is over. Some requests are sent to two managers at once,
    /// some again after the response.
    async fn mutate(&mut self, call: &Call) {
        const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
        let id: String = (0..12).map(|_| char::from(DIGITS[self.rng.random_range(0..32)])).collect();
        let began_us = self.recorder.now_us();
        if self.rng.random_bool(0.08) {
            let (one, other) = (self.attempt(call, Some(&id)), self.attempt(call, Some(&id)));
            tokio::join!(
                send_attempt(&self.client, &self.recorder, one),
                send_attempt(&self.client, &self.recorder, other)
            );
        }
        loop {
            let attempt = self.attempt(call, Some(&id));
            if !send_attempt(&self.client, &self.recorder, attempt).await.is_unknown() {
                break;
            }
            if self.recorder.now_us() - began_us > REQUEST_TIMEOUT_US || *self.stop.borrow() {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        if self.rng.random_bool(0.08) {
            let attempt = self.attempt(call, Some(&id));
            send_attempt(&self.client, &self.recorder, attempt).await;
        }
    }
}
