//! Declarations of metrics. One constant per metric has its name, kind, labels and help text, and values can only be
//! exported through that constant. This keeps the documentation and the exported metrics consistent.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// The kind of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// Never decreases while the process runs.
    Counter,
    Gauge,
    Histogram,
}

impl MetricKind {
    /// The name of the kind in the documentation.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The declaration of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    /// The name, ending with the unit; the name of a counter ends with `_total`.
    pub name: &'static str,
    pub kind: MetricKind,
    pub labels: &'static [&'static str],
    /// One sentence without a full stop.
    pub help: &'static str,
}

impl Metric {
    pub const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Self {
        Self { name, kind: MetricKind::Counter, labels, help }
    }

    pub const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Self {
        Self { name, kind: MetricKind::Gauge, labels, help }
    }

    pub const fn histogram(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Self {
        Self { name, kind: MetricKind::Histogram, labels, help }
    }

    /// Pairs the values with the names of the labels, in order.
    pub fn label<const N: usize>(&self, values: [&'static str; N]) -> Labels<N> {
        debug_assert_eq!(self.labels.len(), N, "{}", self.name);
        std::array::from_fn(|at| (self.labels[at], values[at]))
    }

    /// Returns the name without the suffix `_total`, which the library appends to counters itself.
    fn stem(&self) -> &'static str {
        match self.kind {
            MetricKind::Counter => self.name.strip_suffix("_total").unwrap_or(self.name),
            _ => self.name,
        }
    }
}

/// Declares a program's metrics from rows of the form `CONSTANT = KIND "NAME" [LABELS] "HELP";`, and lists them in `ALL`.
#[macro_export]
macro_rules! metrics {
    ($($constant:ident = $kind:ident $name:literal $labels:tt $help:literal;)+) => {
        $(pub const $constant: $crate::Metric = $crate::Metric::$kind($name, &$labels, $help);)+

        /// All metrics but those of the process, which are in `goat_observe::process::ALL`.
        pub const ALL: &[$crate::Metric] = &[$($constant),+];
    };
}

/// The current value of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value {
    Whole(u64),
    Real(f64),
}

impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self::Whole(value)
    }
}

impl From<usize> for Value {
    fn from(value: usize) -> Self {
        Self::Whole(value as u64)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Whole(value.into())
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self::Real(value)
    }
}

/// Writes values during a scrape.
#[derive(Debug)]
pub struct MetricWriter<'a>(DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    fn begin(&mut self, metric: &'static Metric) -> Result<MetricEncoder<'_>, fmt::Error> {
        let kind = match metric.kind {
            MetricKind::Counter => MetricType::Counter,
            MetricKind::Gauge => MetricType::Gauge,
            MetricKind::Histogram => MetricType::Histogram,
        };
        self.0.encode_descriptor(metric.stem(), metric.help, None, kind)
    }

    /// Writes the value of a metric without labels.
    pub fn write(&mut self, metric: &'static Metric, value: impl Into<Value>) -> fmt::Result {
        encode_value(metric, self.begin(metric)?, value.into())
    }

    /// Writes the values of a metric, each with its label values in the order in which the constant declares the
    /// labels.
    pub fn write_labeled<const N: usize, L, V>(
        &mut self,
        metric: &'static Metric,
        rows: impl IntoIterator<Item = ([L; N], V)>,
    ) -> fmt::Result
    where
        L: AsRef<str>,
        V: Into<Value>,
    {
        let mut encoder = self.begin(metric)?;
        for (labels, value) in rows {
            let labels = label_pairs(metric, &labels);
            encode_value(metric, encoder.encode_family(&labels)?, value.into())?;
        }
        Ok(())
    }

    /// Writes a histogram or a family.
    pub fn encode(&mut self, metric: &'static Metric, values: &impl EncodeMetric) -> fmt::Result {
        values.encode(self.begin(metric)?)
    }
}

fn label_pairs<const N: usize, L: AsRef<str>>(metric: &Metric, values: &[L; N]) -> Vec<(&'static str, String)> {
    debug_assert_eq!(metric.labels.len(), N, "{}", metric.name);
    metric.labels.iter().zip(values).map(|(name, value)| (*name, value.as_ref().to_owned())).collect()
}

fn encode_value(metric: &Metric, mut encoder: MetricEncoder<'_>, value: Value) -> fmt::Result {
    match (metric.kind, value) {
        (MetricKind::Counter, Value::Whole(value)) => encoder.encode_counter::<NoLabelSet, u64, u64>(&value, None),
        (MetricKind::Counter, Value::Real(value)) => encoder.encode_counter::<NoLabelSet, f64, u64>(&value, None),
        (_, Value::Whole(value)) => encoder.encode_gauge(&value),
        (_, Value::Real(value)) => encoder.encode_gauge(&value),
    }
}

/// A source of metrics.
pub trait MetricSource: fmt::Debug + Send + Sync + 'static {
    /// Writes the current values. Must be fast, since the scraper waits and several may scrape at the same time.
    fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result;
}

#[derive(Debug)]
struct SourceCollector<T>(T);

impl<T: MetricSource> Collector for SourceCollector<T> {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.write_metrics(&mut MetricWriter(encoder))
    }
}

/// Registers a source of metrics.
pub fn register(registry: &mut Registry, source: impl MetricSource) {
    registry.register_collector(Box::new(SourceCollector(source)));
}

/// Renders all registered metrics in the Prometheus text format.
pub fn render(registry: &Registry) -> Result<String, fmt::Error> {
    let mut text = String::new();
    prometheus_text::encode(&mut text, registry)?;
    Ok(text)
}

/// Returns a Markdown table of the metrics, for the documentation.
pub fn markdown_table(metrics: &[Metric]) -> String {
    let mut text = String::from("| name | kind | labels | what |\n| --- | --- | --- | --- |\n");
    for Metric { name, kind, labels, help } in metrics {
        let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
        text.push_str(&format!("| `{name}` | {} | {} | {help} |\n", kind.as_str(), labels.join(", ")));
    }
    text
}

/// The names and values of a metric's labels.
pub type Labels<const N: usize> = [(&'static str, &'static str); N];

/// Returns the counters of a metric with one label. Each of the values is exported from the start, as 0.
pub fn counters(metric: &Metric, values: &[&'static str]) -> Family<Labels<1>, Counter> {
    let family: Family<_, Counter> = Family::default();
    values.iter().for_each(|value| drop(family.get_or_create(&metric.label([value]))));
    family
}

/// Creates a histogram for durations from 0.5 ms, as for a commit on a fast disk, to 10 s.
pub fn duration_histogram() -> Histogram {
    Histogram::new([0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0])
}

/// Creates a histogram for durations up to 10 minutes, as for an image pull.
pub fn long_duration_histogram() -> Histogram {
    Histogram::new([0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 180.0, 600.0])
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: Metric = Metric::gauge("goat_up", &[], "Whether it is");
    const SEEN: Metric = Metric::counter("goat_seen_total", &["kind", "by"], "What was seen");
    const TOOK: Metric = Metric::histogram("goat_took_seconds", &["by"], "How long it took");

    #[derive(Debug)]
    struct Example;

    impl MetricSource for Example {
        fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
            writer.write(&UP, true)?;
            writer.write_labeled(&SEEN, [(["a\"b", "x"], 2_u64), (["c", "y"], 1 << 60)])?;
            let family: Family<_, Histogram> = Family::new_with_constructor(|| Histogram::new([1.0]));
            family.get_or_create(&TOOK.label(["x"])).observe(0.5);
            writer.encode(&TOOK, &family)
        }
    }

    #[test]
    fn rendered_metrics_have_their_declared_names_types_and_labels() {
        let mut registry = Registry::default();
        register(&mut registry, Example);
        let text = render(&registry).expect("the metrics can be rendered");
        for line in [
            "# TYPE goat_up gauge",
            "goat_up 1",
            "# HELP goat_seen_total What was seen",
            "# TYPE goat_seen_total counter",
            "goat_seen_total{kind=\"a\\\"b\",by=\"x\"} 2",
            "goat_seen_total{kind=\"c\",by=\"y\"} 1152921504606846976",
            "# TYPE goat_took_seconds histogram",
            "goat_took_seconds_bucket{by=\"x\",le=\"1\"} 1",
            "goat_took_seconds_count{by=\"x\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
        }
    }
}
