//! Draws a drill as one HTML file without scripts: a lane for the writes, for each member and for each slot.

use std::collections::BTreeMap;
use std::time::Duration;

use maud::{DOCTYPE, Html, html};
use tokio::time::Instant;

use super::report::Report;
use crate::observe::sampler::{Phase, SAMPLE_INTERVAL, Sample, Trace};
use crate::observe::witness::TaskRun;

const WIDTH: f64 = 1_200.0;
/// The space for the names of the lanes, and for the numbers of the events.
const LEFT: f64 = 150.0;
const TOP: f64 = 48.0;
const LANE: f64 = 28.0;
const BAR: f64 = 20.0;
const MARKER: f64 = 19.0;
/// The width of a character of a label, at most.
const CHARACTER: f64 = 7.2;
const MAX_SLOTS: usize = 40;
/// A shorter time between two writes is not a gap.
const MIN_GAP: Duration = Duration::from_millis(100);

pub(super) fn page(report: &Report, traces: &[Trace]) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'";
                title { (report.drill) " · GOAT drill" }
                style { (Html::from_already_escaped_const(include_str!("drawing.css"))) }
            }
            body {
                h1 { "Drill " (report.drill) ": " @if report.passed { span.passed { "passed" } } @else { span.failed { "failed" } } }
                @for problem in report.error.iter().chain(report.runs.iter().flat_map(|run| &run.violations)) { p.failed { (problem) } }
                .figures {
                    @for measure in &report.measures { div { strong { (format!("{:.0} ms", measure.p50_ms)) } (measure.name) } }
                    div { strong { (report.acknowledged) } "writes accepted, " (report.failed) " failed" }
                }
                @for (at, trace) in traces.iter().enumerate() {
                    @if traces.len() > 1 { h2 { "Repetition " (at + 1) } }
                    figure { (picture(trace)) }
                    ol { @for entry in &trace.timeline { li { (entry) } } }
                }
                p {
                    "Members report their own state every " (SAMPLE_INTERVAL.as_millis()) " ms. Yellow is an election or a search for the leader. "
                    "The line in a worker's lane is the remaining time of its lease, and hatching is a cut link. Tasks are drawn as their runtime saw them."
                    @if report.runs.len() > 1 { " The times above are medians." }
                }
            }
        }
    };
    page.into_string()
}

/// Maps the seconds since the timeline's start to positions.
struct Scale {
    zero: Instant,
    from_s: f64,
    to_s: f64,
}

impl Scale {
    fn of(trace: &Trace) -> Self {
        let origin = Self { zero: trace.zero.0, from_s: 0.0, to_s: 0.0 };
        Self { from_s: origin.seconds(trace.began), to_s: origin.seconds(trace.ended), ..origin }
    }

    fn seconds(&self, at: Instant) -> f64 {
        at.saturating_duration_since(self.zero).as_secs_f64() - self.zero.saturating_duration_since(at).as_secs_f64()
    }

    fn x(&self, seconds: f64) -> f64 {
        let share = ((seconds - self.from_s) / (self.to_s - self.from_s)).clamp(0.0, 1.0);
        ((LEFT + share * (WIDTH - LEFT - MARKER)) * 10.0).round() / 10.0
    }

    fn at(&self, at: Instant) -> f64 {
        self.x(self.seconds(at))
    }

    /// Returns up to twelve round times.
    fn ticks(&self) -> impl Iterator<Item = f64> {
        let steps = [0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0];
        let step = steps.into_iter().find(|step| (self.to_s - self.from_s) / step <= 12.0).unwrap_or(600.0);
        ((self.from_s / step).ceil() as i32..=(self.to_s / step).floor() as i32)
            .map(move |number| (f64::from(number) * step * 10.0).round() / 10.0)
    }
}

/// A label that does not fit is cut at its comma, or is only in the tooltip.
fn bar(class: &str, (from, to): (f64, f64), label: &str) -> Html {
    let fits = |text: &&str| to - from >= text.chars().count() as f64 * CHARACTER + 6.0;
    let shown = [label].into_iter().chain(label.split(',').next()).find(fits);
    html! {
        g class=(class) {
            title { (label) }
            rect x=(from) width=((to - from).max(1.5)) height=(BAR) rx="2" {}
            @if let Some(shown) = shown { text x=(from + 5.0) y=(BAR / 2.0) { (shown) } }
        }
    }
}

fn picture(trace: &Trace) -> Html {
    let scale = Scale::of(trace);
    let mut lanes = vec![("writes".to_owned(), writes(trace, &scale))];
    lanes.extend(
        trace.samples.members.iter().map(|(name, samples)| (name.clone(), member(trace, &scale, name, samples))),
    );
    lanes.extend(slots(trace, &scale));
    let bottom = TOP + lanes.len() as f64 * LANE;
    html! {
        svg viewBox={ "0 0 " (WIDTH) " " (bottom + MARKER) } role="img" aria-label="The members and tasks over time" {
            pattern #hatch width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" { line y2="6" {} }
            @for seconds in scale.ticks() {
                line.grid x1=(scale.x(seconds)) x2=(scale.x(seconds)) y1=(TOP - 4.0) y2=(bottom) {}
                text.quiet.middle x=(scale.x(seconds)) y=(bottom + 10.0) { (seconds) " s" }
            }
            @for (at, (name, content)) in lanes.iter().enumerate() {
                g.lane data-name=(name) transform={ "translate(0 " (TOP + at as f64 * LANE) ")" } { text y=(BAR / 2.0) { (name) } (content) }
            }
            (events(trace, &scale, bottom))
        }
    }
}

/// The numbers of events that are close together are moved apart.
fn events(trace: &Trace, scale: &Scale, bottom: f64) -> Html {
    let mut free = 0.0_f64;
    let positions = trace.timeline.iter().map(|entry| {
        let x = scale.x(entry.at_ms / 1e3);
        let marker = x.max(free).min(WIDTH - MARKER / 2.0);
        free = marker + MARKER;
        (x, marker, entry)
    });
    html! {
        @for (at, (x, marker, entry)) in positions.enumerate() {
            g {
                title { (entry) }
                path.event fill="none" d={ "M" (marker) " 20L" (x) " " (TOP - 6.0) "V" (bottom) } {}
                circle.marker cx=(marker) cy="11" r="8.5" {}
                text.number x=(marker) y="11" { (at + 1) }
            }
        }
    }
}

fn writes(trace: &Trace, scale: &Scale) -> Html {
    let mut marks: Vec<f64> = trace.writes.iter().map(|at| scale.at(*at).round()).collect();
    marks.dedup();
    let gaps = trace.writes.windows(2).filter(|pair| pair[1] - pair[0] >= MIN_GAP);
    let longest = gaps.clone().max_by_key(|pair| pair[1] - pair[0]);
    let label = |pair: &[Instant]| format!("gap of {} ms", (pair[1] - pair[0]).as_millis());
    let span = |pair: &[Instant]| (scale.at(pair[0]), scale.at(pair[1]));
    html! {
        path.writes d={ @for x in marks { "M" (x) " 3V" (BAR - 3.0) } } {}
        @for pair in gaps { (bar("gone gap", span(pair), &label(pair))) }
        @if let Some(pair) = longest { text.quiet x="45" y=(BAR / 2.0) { (label(pair).replace("gap of", "gap")) } }
    }
}

fn member(trace: &Trace, scale: &Scale, name: &str, samples: &[Sample]) -> Html {
    let mut changes = samples.to_vec();
    changes.dedup_by_key(|sample| sample.phase);
    let ends = changes.iter().skip(1).map(|next| next.at).chain([trace.ended]);
    let phase_bar = |(sample, end): (&Sample, Instant)| {
        let (class, label) = match sample.phase {
            Phase::Leader { term } => ("leader", format!("leader, term {term}")),
            Phase::Follower => ("healthy", "follower".into()),
            Phase::Connected => ("healthy", "connected".into()),
            Phase::WithoutLeader => ("waiting", "no leader".into()),
            Phase::WithoutSession => ("waiting", "no session".into()),
            Phase::Down => ("gone", "down".into()),
            Phase::Stalled => ("gone", "no answer".into()),
        };
        bar(class, (scale.at(sample.at), scale.at(end)), &label)
    };
    let cuts = &trace.samples.cuts;
    let cut_ends = cuts.iter().skip(1).map(|(at, _)| *at).chain([trace.ended]);
    let is_cut = |links: &[String]| links.iter().any(|link| link.split(" -> ").any(|end| end == name));
    html! {
        @for pair in changes.iter().zip(ends) { (phase_bar(pair)) }
        @for ((from, links), to) in cuts.iter().zip(cut_ends).filter(|((_, links), _)| is_cut(links)) {
            rect.cut x=(scale.at(*from)) y=(BAR) width=(scale.at(to) - scale.at(*from)) height="5" { title { "cut: " (links.join(", ")) } }
        }
        (lease(scale, samples))
    }
}

fn lease(scale: &Scale, samples: &[Sample]) -> Html {
    let longest = samples.iter().map(|sample| sample.lease_s).fold(0.0, f64::max);
    let mut points: Vec<(f64, f64)> =
        samples.iter().map(|sample| (scale.at(sample.at).round(), sample.lease_s)).collect();
    points.dedup_by_key(|(x, _)| *x);
    html! {
        @if longest > 0.0 {
            text.quiet x="45" y=(BAR / 2.0) { (format!("lease {longest:.1} s")) }
            polyline.lease points={ @for (x, left_s) in points { (format!("{x},{:.1} ", BAR * (1.0 - left_s / longest))) } } {}
        }
    }
}

fn slots(trace: &Trace, scale: &Scale) -> Vec<(String, Html)> {
    let seconds = |unix_ms: u64| (unix_ms as f64 - trace.zero.1 as f64) / 1e3;
    let mut slots: BTreeMap<(&str, u32), Vec<&TaskRun>> = BTreeMap::new();
    for run in trace.task_runs.iter().filter(|run| run.until_ms.is_none_or(|until_ms| seconds(until_ms) > scale.from_s))
    {
        slots.entry((&run.service, run.slot)).or_default().push(run);
    }
    let span = |run: &TaskRun| (scale.x(seconds(run.from_ms)), scale.x(run.until_ms.map_or(scale.to_s, seconds)));
    let mut lanes = Vec::new();
    for ((service, slot), mut runs) in slots.into_iter().take(MAX_SLOTS) {
        runs.sort_by_key(|run| run.from_ms);
        // An instance that ran next to an earlier one gets a lane of its own, so that neither is hidden.
        let mut rows: Vec<Vec<&TaskRun>> = Vec::new();
        for run in runs {
            match rows.iter_mut().find(|row| row.last().is_some_and(|last| !last.is_alive_at(run.from_ms))) {
                Some(row) => row.push(run),
                None => rows.push(vec![run]),
            }
        }
        let draw =
            |row: Vec<&TaskRun>| html! { @for run in row { (bar("task", span(run), &format!("on {}", run.node))) } };
        lanes.extend(rows.into_iter().map(|row| (format!("{service}.{slot}"), draw(row))));
    }
    lanes
}
