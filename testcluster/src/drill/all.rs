//! `drill list` and `drill all`: lists the catalogue, or runs all drills and prints a table of the results.

use std::time::Duration;

use clap::ValueEnum;
use comfy_table::{Table, presets};
use serde::Serialize;
use tokio::time::Instant;

use super::{Category, Drill, DrillOptions, Output, Report, run_repeats};
use crate::Error;
use crate::cli::view::print_line;
use crate::cluster::runtime;

/// Prints all drills by category, one per line.
pub(super) fn list() {
    let all: Vec<_> = Drill::iter_all().collect();
    for drills in all.chunk_by(|one, next| one.category() == next.category()) {
        print_line(drills[0].category().map_or("", Category::title));
        for drill in drills {
            let help = drill.to_possible_value().and_then(|value| value.get_help().map(ToString::to_string));
            let requirements: Vec<_> = drill.requirements().iter().map(|requirement| requirement.text()).collect();
            let requirements = if requirements.is_empty() {
                String::new()
            } else {
                format!(" (requires {})", requirements.join(", "))
            };
            print_line(&format!("  {:<22} {}{requirements}", drill.name(), help.unwrap_or_default()));
        }
    }
    print_line("run all drills and print a table of the results: testcluster drill all");
}

/// The result of one of all drills.
#[derive(Debug, Serialize)]
struct Entry {
    #[serde(rename = "row")]
    category: &'static str,
    drill: String,
    /// `passed`, `failed`, or `not run: requires root`
    result: String,
    seconds: f64,
    /// `None` if the drill did not run or its cluster could not be started.
    report: Option<Report>,
    /// The error if its cluster could not be started.
    error: Option<String>,
}

impl Entry {
    fn is_fine(&self) -> bool {
        !self.result.starts_with("failed")
    }
}

/// Runs every drill whose requirements are met. Returns whether none failed.
pub(super) async fn run(options: &DrillOptions) -> Result<bool, Error> {
    if options.dir.is_some() {
        return Err(Error::usage("`drill all` starts a cluster for each drill; omit --dir and --tag"));
    }
    let (runtime, _) = runtime::choose(options.runtime).await?;
    let mut entries = Vec::new();
    for drill in Drill::iter_all() {
        let entry = run_entry(&DrillOptions { drill, ..options.clone() }, drill.missing(runtime)).await;
        let is_interrupted = entry.report.as_ref().is_some_and(Report::is_interrupted);
        entries.push(entry);
        if is_interrupted {
            break;
        }
    }
    let is_passed = entries.iter().all(Entry::is_fine);
    match options.output {
        Output::Json => print_line(&serde_json::to_string_pretty(&entries).expect("results are serializable")),
        Output::Text => table(&entries),
    }
    Ok(is_passed)
}

async fn run_entry(options: &DrillOptions, missing: Option<&str>) -> Entry {
    let began = Instant::now();
    let (result, report, error) = match missing {
        Some(missing) => (format!("not run: requires {missing}"), None, None),
        None => match run_repeats(options).await {
            Ok(report) => (result(&report, options.is_strict), Some(report), None),
            Err(error) => ("failed".to_owned(), None, Some(error.to_string())),
        },
    };
    if let (Some(report), Output::Text) = (&report, options.output) {
        report.print(Output::Text);
    }
    let category = options.drill.category().map_or("", Category::title);
    let seconds = began.elapsed().as_secs_f64();
    Entry { category, drill: options.drill.name(), result, seconds, report, error }
}

fn result(report: &Report, is_strict: bool) -> String {
    match report.missed() {
        _ if !report.is_passed() => "failed".into(),
        Some(missed) if is_strict => format!("failed: {} exceeds its target", missed.name),
        Some(missed) => format!("passed, {} exceeds its target", missed.name),
        None => "passed".into(),
    }
}

fn table(entries: &[Entry]) {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["CATEGORY", "DRILL", "REPEATS", "RESULT", "KEY MEASURE", "P50 MS", "MAX MS", "TIME"]);
    for entry in entries {
        let key = entry.report.as_ref().and_then(Report::key_measure);
        let number = |value: Option<f64>| value.map(|ms| format!("{ms:.0}")).unwrap_or_default();
        let repeats = entry.report.as_ref().map(|report| format!("{}/{}", report.runs.len(), report.repeat));
        table.add_row([
            entry.category.to_owned(),
            entry.drill.clone(),
            repeats.unwrap_or_else(|| "-".into()),
            entry.result.clone(),
            key.map_or("", |measure| measure.name).to_owned(),
            number(key.map(|measure| measure.p50_ms)),
            number(key.map(|measure| measure.max_ms)),
            format!("{} s", Duration::from_secs_f64(entry.seconds).as_secs()),
        ]);
    }
    print_line(&format!("\n{table}"));
    let failed: Vec<_> = entries.iter().filter(|entry| !entry.is_fine()).collect();
    for entry in &failed {
        let why = entry.error.as_deref().or(entry.report.as_ref().and_then(|report| report.error.as_deref()));
        print_line(&format!("{}: {}", entry.drill, why.unwrap_or("see the lines with VIOLATION above")));
    }
    let absent = entries.iter().filter(|entry| entry.result.starts_with("not run")).count();
    let not_run = if absent > 0 { format!(", {absent} not run") } else { String::new() };
    let verdict = if failed.is_empty() { "PASS" } else { "FAIL" };
    print_line(&format!("{verdict} {} of {} drills{not_run}", entries.len() - failed.len() - absent, entries.len()));
}
