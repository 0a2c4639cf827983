//! Benchmarks of a cluster. Each result is compared with a baseline that is measured in the same run, since ratios vary
//! less between machines than absolute values.
//!
//! | part | measurement | baseline |
//! | --- | --- | --- |
//! | `idle` | resident memory of an idle manager, processor time of an idle leader | – |
//! | `writes` | accepted control writes of 64 and of 500 clients, spread over all managers | etcd |
//! | `latency` | latency of a write at several rates | etcd at the same rate |
//! | `create` | one container, from `service create` to running | `docker run -d` of the same image |
//! | `many` | 60 replicas on all workers | create and start through Docker's API with the same concurrency |
//! | `restart` | from a killed container to its first restart | create and start through Docker's API; the same restart without GOAT |
//! | `failover` | write gap when the leader is replaced, killed or frozen | etcd |
//! | `scale` | many tasks, on hollow workers or with a long log; runs only if it is named, since it takes long | an idle cluster |
//!
//! Drills measure the duration of other failures. `create`, `many` and `restart` require Docker.

mod baselines;
mod containers;
mod control;
mod dashboards;
mod etcd;
mod failover;
mod leader_change;
pub mod plot;
mod scale;
mod workers;
mod write_load;

use std::path::PathBuf;
use std::time::Duration;

use comfy_table::{Table, presets};
use serde::Serialize;

use crate::cli::supervisor::SupervisedCluster;
use crate::cluster::layout::RuntimeKind;
use crate::cluster::{Options, echo};
use crate::{Error, Recorder, hollow};

pub use scale::Scale;

/// All parts in the order in which they run.
pub const PARTS: [&str; 8] = ["idle", "writes", "latency", "create", "many", "restart", "failover", SCALE];
/// Takes long and runs only if it is named.
const SCALE: &str = "scale";

/// Options of a benchmark run.
#[derive(Debug, Clone)]
pub struct Bench {
    pub dir: PathBuf,
    pub runtime: RuntimeKind,
    /// A subset of [`PARTS`]. If empty, all parts that the runtime supports.
    pub parts: Vec<String>,
    /// Duration of one measurement of a rate, in seconds.
    pub seconds: u64,
    /// Number of repetitions of single measurements. The result is their median.
    pub repeat: usize,
    pub scale: Scale,
}

/// One result.
#[derive(Debug, Clone, Serialize)]
pub struct Figure {
    pub part: &'static str,
    pub what: String,
    pub value: f64,
    pub unit: &'static str,
    #[serde(rename = "yardstick")]
    pub baseline: Option<Baseline>,
    /// The value divided by its baseline.
    pub ratio: Option<f64>,
    pub target: String,
    pub is_met: bool,
    /// The individual measurements if the value is a median.
    pub samples: Vec<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub curve: Option<plot::Curve>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Baseline {
    pub what: String,
    pub value: f64,
}

impl Figure {
    fn absolute(part: &'static str, what: String, value: f64, unit: &'static str, bound: Bound) -> Self {
        let target = bound.text(unit);
        Self {
            part,
            what,
            value,
            unit,
            baseline: None,
            ratio: None,
            target,
            is_met: bound.is_met(value),
            samples: vec![],
            curve: None,
        }
    }

    /// The largest of several measurements.
    fn largest(part: &'static str, what: String, samples: Vec<f64>, unit: &'static str, bound: Bound) -> Self {
        Self::absolute(part, what, largest(&samples), unit, bound).with_samples(samples)
    }

    fn compared(
        part: &'static str,
        what: String,
        (value, unit): (f64, &'static str),
        baseline: Baseline,
        bound: Bound,
    ) -> Self {
        let ratio = value / baseline.value;
        Self {
            value,
            unit,
            baseline: Some(baseline),
            ratio: Some(ratio),
            ..Self::absolute(part, what, ratio, "× the baseline", bound)
        }
    }

    /// Has no target if the baseline could not be measured.
    fn compared_if(
        part: &'static str,
        what: String,
        (value, unit): (f64, &'static str),
        baseline: Option<Baseline>,
        bound: Bound,
    ) -> Self {
        match baseline {
            Some(baseline) => Self::compared(part, what, (value, unit), baseline, bound),
            None => Self::absolute(part, what, value, unit, Bound::None),
        }
    }

    /// Shows a baseline, and keeps the absolute target.
    fn with_baseline(self, baseline: Option<Baseline>) -> Self {
        Self { ratio: baseline.as_ref().map(|baseline| self.value / baseline.value), baseline, ..self }
    }

    fn with_curve(self, chart: plot::Chart, name: &'static str, points: Vec<(f64, f64)>) -> Self {
        Self { curve: Some(plot::Curve { chart, name, points }), ..self }
    }

    fn with_samples(self, samples: Vec<f64>) -> Self {
        Self { samples, ..self }
    }
}

/// The target of a result.
#[derive(Debug, Clone, Copy)]
enum Bound {
    /// No target: the result is informational.
    None,
    AtMost(f64),
    AtLeast(f64),
}

impl Bound {
    fn is_met(self, value: f64) -> bool {
        match self {
            Self::None => true,
            Self::AtMost(limit) => value <= limit,
            Self::AtLeast(limit) => value >= limit,
        }
    }

    fn text(self, unit: &str) -> String {
        match self {
            Self::None => "–".into(),
            Self::AtMost(limit) => format!("≤ {limit} {unit}"),
            Self::AtLeast(limit) => format!("≥ {limit} {unit}"),
        }
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Stops a recorder. Fails if a write has failed or was lost.
async fn finish(recorder: Recorder) -> Result<(), Error> {
    let report = recorder.finish().await?;
    if report.failed == 0 && report.violations.is_empty() {
        return Ok(());
    }
    Err(Error::failed(format!("writes failed or were lost: {:?} {:?}", report.failures, report.violations)))
}

fn largest(samples: &[f64]) -> f64 {
    samples.iter().copied().fold(f64::NAN, f64::max)
}

fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        count if count % 2 == 1 => sorted[count / 2],
        count => f64::midpoint(sorted[count / 2 - 1], sorted[count / 2]),
    }
}

/// Starts a cluster, runs the benchmarks, and stops it. Prints the progress to standard error.
pub async fn run(bench: Bench) -> Result<Vec<Figure>, Error> {
    if let Some(unknown) = bench.parts.iter().find(|part| !PARTS.contains(&part.as_str())) {
        return Err(Error::usage(format!("unknown part {unknown:?}; choose from {}", PARTS.join(", "))));
    }
    hollow::raise_file_limit(bench.scale.workers)?;
    let options = Options::new(bench.dir.clone(), bench.runtime)?;
    let binaries = options.binaries.clone();
    // The `scale` part reads the managers' log about their start.
    let log_level = if bench.parts.iter().any(|part| part == SCALE) { "info" } else { "warn" };
    // The number of tasks exceeds the capacity of a few workers, but a cluster without workers accepts them.
    let workers = if bench.parts == [SCALE] { 0 } else { options.workers };
    let supervised =
        SupervisedCluster::start(Options { log_level: log_level.into(), is_direct: true, workers, ..options }).await?;
    let measured = async {
        echo::provide_image(supervised.cluster.layout(), &binaries).await?;
        measure(&bench, &supervised).await
    };
    let measured = tokio::select! {
        measured = measured => measured,
        _ = tokio::signal::ctrl_c() => Err(Error::failed("interrupted")),
    };
    supervised.end(false).await?;
    measured
}

async fn measure(bench: &Bench, supervised: &SupervisedCluster) -> Result<Vec<Figure>, Error> {
    let client = supervised.wait_for_leader().await?;
    supervised.wait_for_workers(&client).await?;
    containers::make_first_manager_leader(&client).await?;
    let (mut figures, period) = (Vec::new(), Duration::from_secs(bench.seconds));
    let is_named = |part: &str| bench.parts.iter().any(|wanted| wanted == part);
    let is_wanted = |part: &str| is_named(part) || (bench.parts.is_empty() && part != SCALE);
    for part in PARTS {
        if !is_wanted(part) {
            continue;
        }
        if bench.runtime == RuntimeKind::Process && ["create", "many", "restart"].contains(&part) {
            eprintln!("{part}: skipped, it requires Docker");
            continue;
        }
        eprintln!("{part} ...");
        figures.extend(match part {
            "idle" => control::idle(supervised).await?,
            "writes" => {
                let few = control::writes(supervised, control::CLIENTS, period).await?;
                few.into_iter().chain(control::writes(supervised, 500, period).await?).collect()
            }
            "latency" => control::latency(supervised, period).await?,
            "failover" => failover::run(supervised, &client, bench.repeat).await?,
            "create" => vec![containers::create(&client, bench.repeat).await?],
            "many" => vec![containers::many(supervised, &client).await?],
            SCALE if bench.scale.workers > 0 => workers::run(supervised, &client, bench.scale, period).await?,
            SCALE => scale::run(supervised, &client, bench.scale).await?,
            _ => containers::restart(&client, bench.repeat).await?,
        });
    }
    Ok(figures)
}

/// Returns the results as a readable table.
pub fn table(figures: &[Figure]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(["what", "measured", "baseline, same run", "ratio", "target", ""]);
    for figure in figures {
        let baseline = figure.baseline.as_ref();
        table.add_row([
            figure.what.clone(),
            format!("{} {}", rounded(figure.value), figure.unit),
            baseline.map_or("–".into(), |y| format!("{}: {} {}", y.what, rounded(y.value), figure.unit)),
            figure.ratio.map_or("–".into(), |ratio| format!("{ratio:.2}")),
            figure.target.clone(),
            match figure.is_met {
                true if figure.target == Bound::None.text("") => String::new(),
                true => "met".into(),
                false => "MISSED".into(),
            },
        ]);
    }
    table.to_string()
}

fn rounded(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_with_a_baseline_is_judged_by_its_ratio() {
        let baseline = || Baseline { what: "raw".into(), value: 2.0 };
        let figure = |value, bound| Figure::compared("many", "x".into(), (value, "/s"), baseline(), bound);
        assert!(figure(1.9, Bound::AtLeast(0.9)).is_met);
        assert!(!figure(1.7, Bound::AtLeast(0.9)).is_met);
        assert!(figure(2.4, Bound::AtMost(1.25)).is_met);
        assert!(table(&[figure(1.7, Bound::AtLeast(0.9))]).contains("MISSED"));
    }

    #[test]
    fn the_median_is_the_middle_value_or_the_mean_of_the_two() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        assert!(median(&[]).is_nan());
    }
}
