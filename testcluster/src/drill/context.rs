//! The context of a drill: sets up a cluster, waits until it is healthy before each repetition, verifies it afterwards,
//! and stops it at the end.

use std::path::PathBuf;
use std::time::Duration;

use goat_system::clock::now_ms;
use goat_system::task_set::TaskSet;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::checks::Checks;
use super::hosting::{host, listen_for_signals, remove_directory};
use super::report::{Measurements, Outcome};
use super::run_checks::{Exemptions, check_instances, check_task_runs, doubled, notable};
use super::topology::OnDisconnect;
use super::{DrillOptions, Output};
use crate::Error;
use crate::cli::control::ControlClient;
use crate::cli::supervisor::SupervisedCluster;
use crate::cli::view::print_line;
use crate::client::{Client, request_id};
use crate::cluster::{Options, echo};
use crate::observe::recorder::{self, Recorder};
use crate::observe::sampler::{Sampler, Trace};
use crate::observe::stall_detector::StallDetector;
use crate::observe::timeline::Timeline;
use crate::observe::witness::{TaskRun, Witness};

/// Longer stalls may affect the timeouts between members.
const NOTABLE_STALL_MS: u64 = 250;
const UNEXPECTED_ELECTION: &str = "unexpected election";
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The repetitions that a report draws.
const MAX_TRACES: usize = 20;

/// A drill's cluster and the state of the current repetition.
#[derive(Debug)]
pub struct DrillContext {
    /// `None` if the drill uses an existing cluster.
    supervised: Option<SupervisedCluster>,
    pub checks: Checks,
    pub timeline: Timeline,
    /// The recorder, witness and stall detector run during a repetition.
    pub(super) recorder: Option<Recorder>,
    witness: Option<Witness>,
    stall_detector: Option<StallDetector>,
    /// Only with `--report`.
    sampler: Option<Sampler>,
    pub(super) traces: Vec<Trace>,
    /// Unix time of the start of the repetition.
    pub(super) began_ms: u64,
    pub exemptions: Exemptions,
    /// Violations found by the drill itself.
    pub violations: Vec<String>,
    /// The expected term at the end of the repetition. A higher term means an unexpected election.
    pub term: u64,
    pub services: Vec<(OnDisconnect, String)>,
    /// The random generator of this repetition.
    pub rng: StdRng,
    pub nth: u32,
    pub(super) options: DrillOptions,
    interrupted: CancellationToken,
    _signals: TaskSet,
}

impl DrillContext {
    /// Starts a cluster, or connects to the given one, and creates the drill's services.
    pub async fn set_up(options: &DrillOptions) -> Result<Self, Error> {
        let interrupted = CancellationToken::new();
        let signals = listen_for_signals(&interrupted)?;
        let (supervised, control) = match &options.dir {
            Some(dir) => (None, ControlClient::open(dir).await?),
            None => {
                let supervised = host(options).await?;
                let control = ControlClient::open(&supervised.dir()).await;
                match control {
                    Ok(control) => (Some(supervised), control),
                    Err(error) => {
                        supervised.end(false).await?;
                        return Err(error);
                    }
                }
            }
        };
        let ctx = Self::new(supervised, control, options, (interrupted, signals))?;
        match ctx.create_services().await {
            Ok(()) => Ok(ctx),
            Err(error) => {
                ctx.tear_down(false).await?;
                Err(error)
            }
        }
    }

    fn new(
        supervised: Option<SupervisedCluster>,
        control: ControlClient,
        options: &DrillOptions,
        (interrupted, signals): (CancellationToken, TaskSet),
    ) -> Result<Self, Error> {
        let client = control.client()?;
        let tag = &request_id()[..4];
        let suffixes = ["keep", "stop", "one"];
        let names = OnDisconnect::ALL.into_iter().zip(suffixes);
        let names = names.map(|(on_disconnect, suffix)| (on_disconnect, format!("drill-{tag}-{suffix}")));
        Ok(Self {
            supervised,
            checks: Checks { control, client },
            timeline: Timeline::begin(options.output == Output::Text),
            recorder: None,
            witness: None,
            stall_detector: None,
            sampler: None,
            traces: Vec::new(),
            began_ms: 0,
            exemptions: Exemptions::default(),
            violations: Vec::new(),
            term: 0,
            services: names.collect(),
            rng: StdRng::seed_from_u64(options.seed),
            nth: 0,
            options: options.clone(),
            interrupted,
            _signals: signals,
        })
    }

    pub const fn client(&self) -> &Client {
        &self.checks.client
    }

    pub const fn control(&self) -> &ControlClient {
        &self.checks.control
    }

    /// Returns the running recorder.
    pub fn recorder(&self) -> Result<&Recorder, Error> {
        self.recorder.as_ref().ok_or_else(|| Error::failed("the recorder is not running"))
    }

    /// Returns the running witness.
    pub fn witness(&self) -> Result<&Witness, Error> {
        self.witness.as_ref().ok_or_else(|| Error::failed("the witness is not running"))
    }

    /// Returns a token that SIGINT and SIGTERM cancel.
    pub fn interrupted(&self) -> CancellationToken {
        self.interrupted.clone()
    }

    /// The duration of the fault.
    pub fn failure_duration(&self, default_s: u64) -> Duration {
        Duration::from_secs(self.options.seconds.unwrap_or(default_s))
    }

    async fn create_services(&self) -> Result<(), Error> {
        // Once all workers are ready, new tasks are spread over all of them.
        self.wait_until_healthy().await?;
        let layout = self.control().layout();
        let program = Options::binaries()?.join("echo");
        for (on_disconnect, name) in &self.services {
            let mut spec = echo::spec(name, layout.runtime, self.options.drill.replicas(*on_disconnect), &program);
            spec.on_disconnect = on_disconnect.as_str().into();
            self.client().create_service(spec).await?;
        }
        Ok(())
    }

    /// Starts a repetition: waits until the cluster is healthy, and starts the recorder and the witness.
    pub async fn begin(&mut self, nth: u32) -> Result<(), Error> {
        self.nth = nth;
        self.wait_until_healthy().await?;
        let term = self.client().status().await?.term;
        if nth > 1 && term != self.term {
            return Err(Error::failed(format!(
                "unexpected election between repetitions: the term changed from {} to {term}",
                self.term
            )));
        }
        self.term = term;
        self.exemptions = Exemptions::default();
        self.violations.clear();
        let seed = self.seed();
        self.rng = StdRng::seed_from_u64(seed);
        self.stall_detector = Some(StallDetector::start());
        self.witness = Some(Witness::start(self.control().layout()).await?);
        // Each writer waits for a response before its next write, so slow responses require more writers.
        let writers =
            usize::from(self.control().layout().managers).max((self.options.load_per_s / 20.0).min(64.0) as usize);
        let recorder = Recorder::start(self.client(), writers, self.options.load_per_s);
        let since = Instant::now();
        let written = recorder.first_write_after(since, FIRST_WRITE_TIMEOUT).await;
        self.recorder = Some(recorder);
        written?;
        if self.options.report.is_some() && self.traces.len() < MAX_TRACES {
            self.sampler = Some(Sampler::start(self.control().layout()).await?);
        }
        if self.options.output == Output::Text {
            print_line(&format!("\n{} {nth}/{} (seed {seed})", self.options.drill.name(), self.options.repeat));
        }
        self.restart_clock();
        self.began_ms = self.timeline.start_unix_ms();
        Ok(())
    }

    /// The seed of this repetition. Passed as `--seed`, it reproduces its random choices.
    pub fn seed(&self) -> u64 {
        self.options.seed.wrapping_add(u64::from(self.nth.saturating_sub(1)))
    }

    /// Restarts the timeline at `+0.000`.
    pub fn restart_clock(&mut self) -> Instant {
        self.timeline = Timeline::begin(self.options.output == Output::Text);
        self.timeline.started_at()
    }

    /// Checks the task runs so far with the current exemptions.
    pub fn checkpoint(&mut self) -> Result<(), Error> {
        let task_runs = self.witness()?.task_runs();
        self.violations.extend(self.check_services(&task_runs));
        Ok(())
    }

    /// Returns the violations of the three services that every drill has.
    fn check_services(&self, task_runs: &[TaskRun]) -> Vec<String> {
        let mut found = check_task_runs(task_runs, &self.exemptions, &self.services, self.began_ms, now_ms());
        for (on_disconnect, name) in &self.services {
            let limit = self.options.drill.replicas(*on_disconnect) as usize;
            found.extend(check_instances(task_runs, &self.exemptions, (*on_disconnect, name), limit, self.began_ms));
        }
        found
    }

    /// Ends a repetition and verifies the cluster.
    pub async fn end(&mut self, measured: Result<Measurements, Error>) -> Result<Outcome, Error> {
        let measured = measured?;
        self.wait_until_healthy().await?;
        self.timeline.record("the cluster is healthy again");
        self.finish_trace().await;
        let record = self.stop_writes().await?;
        let witness = self.witness.take().ok_or_else(|| Error::failed("the witness is not running"))?;
        let task_runs = witness.finish().await?;
        self.violations.extend(self.check_services(&task_runs));
        self.violations.extend(self.checks.find_unfilled_slot().await?);
        self.check_term().await?;
        let mut violations = std::mem::take(&mut self.violations);
        let mut unique = std::collections::HashSet::new();
        violations.retain(|violation| unique.insert(violation.clone()));
        let longest_stall_ms = self.stop_stall_detector().await;
        for violation in &violations {
            self.timeline.record(format!("VIOLATION {violation}"));
        }
        Ok(Outcome {
            nth: self.nth,
            seed: self.seed(),
            measured,
            violations,
            record,
            longest_stall_ms,
            doubled: doubled(&task_runs, &self.services, now_ms()),
            task_runs: notable(task_runs, &self.services, self.began_ms),
            timeline: self.timeline.entries(),
        })
    }

    /// Adds a violation if there was an election that the drill did not expect.
    pub(super) async fn check_term(&mut self) -> Result<(), Error> {
        let term = self.client().status().await?.term;
        if term != self.term {
            self.violations.push(format!("{UNEXPECTED_ELECTION}: the term changed from {} to {term}", self.term));
            self.term = term;
        }
        Ok(())
    }

    /// Keeps what was observed in this repetition for the drawing, also if the repetition has failed.
    pub(super) async fn finish_trace(&mut self) {
        if let Some(sampler) = self.sampler.take() {
            let trace = sampler.finish(&self.timeline, self.recorder.as_ref(), self.witness.as_ref()).await;
            self.traces.push(trace);
        }
    }

    /// Stops the stall detector and returns the longest stall. Long stalls are recorded in the timeline.
    async fn stop_stall_detector(&mut self) -> u64 {
        let Some(stall_detector) = self.stall_detector.take() else { return 0 };
        stall_detector.stop().await;
        if stall_detector.worst_ms() >= NOTABLE_STALL_MS {
            self.timeline.record(format!("testcluster itself was stalled for {} ms", stall_detector.worst_ms()));
        }
        stall_detector.worst_ms()
    }

    /// Removes everything that the drill set up. If `keeps` is set, the directory of its cluster is kept and returned.
    pub async fn tear_down(mut self, keeps: bool) -> Result<Option<PathBuf>, Error> {
        self.stop_stall_detector().await;
        self.abandon().await;
        if let Some(witness) = self.witness.take() {
            witness.stop().await;
        }
        let Some(supervised) = self.supervised else {
            for (_, name) in &self.services {
                // The service may not have been created.
                let _ = self.checks.client.remove_service(name).await;
            }
            return Ok(None);
        };
        let dir = supervised.dir();
        supervised.end(keeps).await?;
        if !keeps {
            remove_directory(&dir)?;
        }
        Ok(keeps.then_some(dir))
    }

    /// Stops the writes and verifies all acknowledged ones.
    pub(super) async fn stop_writes(&mut self) -> Result<recorder::Report, Error> {
        let recorder = self.recorder.take().ok_or_else(|| Error::failed("the recorder is not running"))?;
        let report = recorder.finish().await?;
        self.violations.extend(report.violations.iter().cloned());
        if !self.exemptions.may_fail_requests {
            self.violations.extend(report.failures.iter().map(|failure| format!("a request failed: {failure}")));
        }
        Ok(report)
    }

    /// Stops the writes without verification.
    pub(super) async fn abandon(&mut self) {
        if let Some(recorder) = self.recorder.take() {
            recorder.abandon().await;
        }
    }

    /// Resumes the writes.
    pub(super) fn resume_writes(&mut self) {
        let writers = usize::from(self.control().layout().managers);
        self.recorder = Some(Recorder::start(self.client(), writers, self.options.load_per_s));
    }

    /// Excludes all task starts and ends until now from the checks.
    pub(super) fn restart_checks(&mut self) {
        self.began_ms = now_ms();
    }
}

/// Whether the only violation is an election while the machine, and with it all links, stood still.
pub(super) fn is_election_by_stall(outcome: &Outcome) -> bool {
    let is_only_election = matches!(&outcome.violations[..], [only] if only.starts_with(UNEXPECTED_ELECTION));
    is_only_election && outcome.longest_stall_ms >= NOTABLE_STALL_MS
}
