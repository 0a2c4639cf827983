//! The report of a drill over all repetitions, printed as text or JSON.

use std::path::PathBuf;

use serde::Serialize;

use super::topology::OnDisconnect;
use super::{Drill, DrillOptions, Output};
use crate::cli::view::print_line;
use crate::observe::recorder;
use crate::observe::timeline::TimelineEntry;
use crate::observe::witness::TaskRun;

/// The result of one repetition.
#[derive(Debug, Clone, Serialize)]
pub struct Outcome {
    pub nth: u32,
    /// Passed as `--seed`, it reproduces the random choices of this repetition.
    pub seed: u64,
    #[serde(serialize_with = "as_map")]
    pub measured: Measurements,
    pub violations: Vec<String>,
    pub record: recorder::Report,
    /// Longest stall of testcluster itself, through which all links pass. A long stall means that the machine was
    /// overloaded.
    #[serde(rename = "stood_still_ms")]
    pub longest_stall_ms: u64,
    /// See [`Report::doubled`].
    #[serde(serialize_with = "as_map")]
    pub doubled: Measurements,
    /// Task runs that started or ended during the repetition, with the `on_disconnect` option of their service.
    #[serde(rename = "lives")]
    pub task_runs: Vec<(&'static str, TaskRun)>,
    pub timeline: Vec<TimelineEntry>,
}

fn as_map<S: serde::Serializer>(measured: &Measurements, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(measured.iter().copied())
}

/// Statistics of one measurement over all repetitions, in milliseconds.
#[derive(Debug, Clone, Serialize)]
pub struct Statistic {
    pub name: &'static str,
    /// Number of repetitions with this measurement.
    pub count: usize,
    pub p50_ms: f64,
    pub max_ms: f64,
    /// The project's target.
    pub target_ms: Option<f64>,
}

impl Statistic {
    /// Whether all repetitions are within the target.
    pub fn is_met(&self) -> bool {
        self.target_ms.is_none_or(|target| self.max_ms <= target)
    }
}

/// The results of all repetitions.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub drill: String,
    pub repeat: u32,
    pub load_per_s: f64,
    pub passed: bool,
    pub measures: Vec<Statistic>,
    pub acknowledged: u64,
    pub failed: u64,
    pub repeated_attempts: u64,
    /// The error that ended the drill early.
    pub error: Option<String>,
    /// The directory that was kept for inspection.
    pub left: Option<PathBuf>,
    /// Longest time that two instances of one slot were alive, by the `on_disconnect` option of the service.
    #[serde(serialize_with = "as_map")]
    pub doubled: Measurements,
    pub runs: Vec<Outcome>,
    #[serde(skip)]
    definition: Drill,
}

impl Report {
    pub(super) fn begin(options: &DrillOptions) -> Self {
        Self {
            drill: options.drill.name(),
            repeat: options.repeat,
            load_per_s: options.load_per_s,
            passed: false,
            measures: Vec::new(),
            acknowledged: 0,
            failed: 0,
            repeated_attempts: 0,
            error: None,
            left: None,
            doubled: OnDisconnect::ALL.map(|on_disconnect| (on_disconnect.as_str(), 0.0)).to_vec(),
            runs: Vec::new(),
            definition: options.drill,
        }
    }

    pub(super) fn add(&mut self, outcome: Outcome) {
        self.acknowledged += outcome.record.acknowledged;
        self.failed += outcome.record.failed;
        self.repeated_attempts += outcome.record.repeated_attempts;
        for (longest, (_, ms)) in self.doubled.iter_mut().map(|(_, longest)| longest).zip(&outcome.doubled) {
            *longest = longest.max(*ms);
        }
        self.runs.push(outcome);
    }

    pub(super) fn finish(&mut self, error: Option<String>, left: Option<PathBuf>) {
        self.passed = error.is_none() && self.is_passed();
        (self.error, self.left) = (error, left);
        let mut names: Vec<&'static str> = Vec::new();
        for (name, _) in self.runs.iter().flat_map(|run| &run.measured) {
            if !names.contains(name) {
                names.push(name);
            }
        }
        self.measures = names.into_iter().map(|name| self.measure(name)).collect();
    }

    /// Some measurements are missing in repetitions whose fault ended early.
    fn measure(&self, name: &'static str) -> Statistic {
        let measured = self.runs.iter().flat_map(|run| &run.measured).filter(|(of, _)| *of == name);
        let mut values: Vec<f64> = measured.map(|(_, ms)| *ms).collect();
        values.sort_by(f64::total_cmp);
        let at = |at: usize| values.get(at).copied().unwrap_or_default();
        let last = values.len().saturating_sub(1);
        let (p50_ms, max_ms) = (at(last / 2), at(last));
        Statistic { name, count: values.len(), p50_ms, max_ms, target_ms: self.definition.target_ms(name) }
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.error.as_deref() == Some(super::INTERRUPTED)
    }

    /// Returns the measurement for a one-line summary: the first with a target, or else the first.
    pub fn key_measure(&self) -> Option<&Statistic> {
        self.measures.iter().find(|measure| measure.target_ms.is_some()).or(self.measures.first())
    }

    /// Returns the first measurement that exceeds its target.
    pub fn missed(&self) -> Option<&Statistic> {
        self.measures.iter().find(|measure| !measure.is_met())
    }

    /// Whether all requested repetitions ran without violations.
    pub fn is_passed(&self) -> bool {
        self.error.is_none()
            && self.runs.len() == self.repeat as usize
            && self.runs.iter().all(|run| run.violations.is_empty())
    }

    pub(super) fn print(&self, output: Output) {
        if output == Output::Json {
            print_line(&serde_json::to_string_pretty(self).expect("reports are serializable"));
            return;
        }
        print_line("");
        for measure in &self.measures {
            let Statistic { name, count, p50_ms, max_ms, target_ms } = measure;
            let target = target_ms.map(|target| format!("   target {target:.0} ms")).unwrap_or_default();
            let of = if *count < self.runs.len() { format!("   in {count} repetitions") } else { String::new() };
            print_line(&format!("{name:<44} p50 {p50_ms:>7.0} ms   max {max_ms:>7.0} ms{target}{of}"));
        }
        let doubled: Vec<_> =
            self.doubled.iter().map(|(on_disconnect, ms)| format!("{on_disconnect} {ms:.0} ms")).collect();
        print_line(&format!("longest time with two live instances of a slot: {}", doubled.join(", ")));
        print_line(&format!(
            "writes: {} acknowledged, {} failed, {} attempts repeated",
            self.acknowledged, self.failed, self.repeated_attempts
        ));
        let violations: usize = self.runs.iter().map(|run| run.violations.len()).sum();
        if violations > 0 {
            print_line(&format!("{violations} violations; see the lines with VIOLATION above"));
        }
        if let Some(error) = &self.error {
            print_line(&format!("ended early: {error}"));
        }
        if let Some(dir) = &self.left {
            print_line(&format!("logs and data were kept in {}", dir.display()));
        }
        let verdict = if self.passed { "PASS" } else { "FAIL" };
        print_line(&format!("{verdict} {} ({} of {} repeats)", self.drill, self.runs.len(), self.repeat));
    }
}

/// A name and milliseconds.
pub type Measurement = (&'static str, f64);
/// The measurements of one repetition.
pub type Measurements = Vec<Measurement>;
