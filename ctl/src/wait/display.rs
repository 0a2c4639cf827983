//! Progress on standard error: bars on a terminal, plain lines otherwise, nothing with `--quiet`.

use std::collections::{BTreeSet, HashMap};
use std::io::IsTerminal;
use std::time::Duration;

use goat_core::model::TaskState;
use goat_proto::v1::{SlotStatus, Task};
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::progress::{ServiceProgress, Slot};
use crate::exit::print_stderr;
use crate::terminal::printable_line;

/// With more slots, only the total is shown.
const MAX_BARS: usize = 20;
const TICK: Duration = Duration::from_millis(120);
/// Steps of a slot's bar: pending, assigned, preparing, starting, running.
const STEPS: u64 = 4;

/// Shows progress. Unchanged progress is not printed again.
#[derive(Debug)]
pub enum ProgressDisplay {
    Hidden,
    Lines(ProgressLines),
    Bars(ProgressBars),
}

#[derive(Debug, Default)]
pub struct ProgressLines {
    last: String,
    /// Keys of the lines that were printed, to print each problem only once.
    printed: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub struct ProgressBars {
    all: MultiProgress,
    overall: Option<ProgressBar>,
    slots: HashMap<u32, ProgressBar>,
}

impl ProgressDisplay {
    pub fn new(quiet: bool) -> Self {
        match std::io::stderr().is_terminal() {
            _ if quiet => Self::Hidden,
            true => Self::Bars(ProgressBars::default()),
            false => Self::Lines(ProgressLines::default()),
        }
    }

    /// Shows the progress of a service.
    pub fn service(&mut self, progress: &ServiceProgress) {
        match self {
            Self::Hidden => {}
            Self::Lines(lines) => lines.service(progress),
            Self::Bars(bars) => bars.service(progress),
        }
    }

    /// Shows one line about something that has no slots.
    pub fn status(&mut self, name: &str, text: String) {
        match self {
            Self::Hidden => {}
            Self::Lines(lines) => lines.print_if_changed(format!("{name}: {text}")),
            Self::Bars(bars) => bars.spinner(name, text),
        }
    }

    /// Shows how many tasks are left on a draining node, and what each is waiting for.
    pub fn drain_progress(&mut self, name: &str, tasks: &[Task], total: usize) {
        let text = format!("{} of {total} tasks left", tasks.len());
        let mut waits = tasks
            .iter()
            .filter(|task| !task.waits_for.is_empty())
            .take(MAX_BARS)
            .map(|task| format!("{}.{} waits for {}", task.service, task.slot, task.waits_for));
        match self {
            Self::Hidden => {}
            Self::Lines(lines) => {
                lines.print_if_changed(format!("{name}: {text}"));
                waits.for_each(|line| lines.print_once(format!("  {line}"), String::clone));
            }
            Self::Bars(bars) => {
                let first = waits.next().map(|first| format!("; {first}")).unwrap_or_default();
                bars.spinner(name, text + &first);
            }
        }
    }

    /// Removes the bars.
    pub fn finish(&mut self) {
        if let Self::Bars(bars) = self {
            let bars_of = bars.slots.values().chain(&bars.overall);
            bars_of.for_each(ProgressBar::finish_and_clear);
            // An error means that the terminal is gone, which does not matter here.
            let _ = bars.all.clear();
        }
    }
}

impl ProgressLines {
    fn print_if_changed(&mut self, line: String) {
        if line != self.last {
            print_stderr(&line);
            self.last = line;
        }
    }

    /// Tasks in a crash loop repeat the same states, with messages that only differ in IDs, times and counts: print
    /// them once.
    fn service(&mut self, progress: &ServiceProgress) {
        self.print_once(format!("{}: {}", progress.name, summary(progress)), String::clone);
        for slot in progress.slots.iter().filter(|slot| !slot.problem.is_empty()).take(MAX_BARS) {
            let name = format!("{}.{}", progress.name, slot.number);
            let times = if slot.failures > 1 { format!(" (failed {} times)", slot.failures) } else { String::new() };
            let key = format!("{name}: {}{times}", without_numbers(&slot.problem));
            self.print_once(format!("  {name}: {}{times}", slot.problem), |_| key);
        }
    }

    /// Prints the line unless a line with the same key was printed before.
    fn print_once(&mut self, line: String, key: impl FnOnce(&String) -> String) {
        if self.printed.insert(key(&line)) {
            print_stderr(&line);
        }
    }
}

impl ProgressBars {
    /// Updates the top line. It gets its final style and text before it is drawn for the first time.
    fn overall(&mut self, template: &str, name: &str, text: String, (done, of): (u64, u64)) {
        let text = printable_line(&text);
        if let Some(bar) = &self.overall {
            bar.set_length(of);
            bar.set_position(done);
            bar.set_message(text);
            return;
        }
        let bar = hidden_bar(of).with_style(style(template)).with_prefix(name.to_owned());
        let bar = self.all.insert(0, bar.with_message(text).with_position(done));
        bar.enable_steady_tick(TICK);
        self.overall = Some(bar);
    }

    fn spinner(&mut self, name: &str, text: String) {
        self.overall("{spinner} {prefix}: {msg}", name, text, (0, 1));
    }

    fn service(&mut self, progress: &ServiceProgress) {
        let counts = (progress.converged_slots() as u64, u64::from(progress.desired).max(1));
        self.overall("{spinner} {prefix} [{bar:30}] {msg}", &progress.name, summary(progress), counts);
        if progress.desired as usize > MAX_BARS {
            return;
        }
        self.slots.retain(|number, bar| {
            let is_there = progress.slots.iter().any(|slot| slot.number == *number);
            if !is_there {
                bar.finish_and_clear();
            }
            is_there
        });
        for slot in &progress.slots {
            match self.slots.get(&slot.number) {
                Some(bar) => {
                    bar.set_position(bar_position(slot));
                    bar.set_message(slot_text(slot));
                }
                None => {
                    let bar = hidden_bar(STEPS).with_style(style("  {prefix:>12} [{bar:8}] {wide_msg}"));
                    let bar = bar.with_prefix(format!("{}.{}", progress.name, slot.number));
                    let bar = bar.with_message(slot_text(slot)).with_position(bar_position(slot));
                    self.slots.insert(slot.number, self.all.insert(slot.number as usize, bar));
                }
            }
        }
    }
}

fn summary(progress: &ServiceProgress) -> String {
    progress.summary() + if progress.is_monitored { "; monitoring new tasks" } else { "" }
}

/// The message without the parts that vary between attempts: every word that contains a digit, such as an ID, time or
/// port.
fn without_numbers(problem: &str) -> String {
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.' | ':');
    let has_number = |word: &str| word.bytes().any(|byte| byte.is_ascii_digit());
    let mut text = String::new();
    for part in problem.split_inclusive(|c: char| !is_word(c)) {
        let word = part.trim_end_matches(|c: char| !is_word(c));
        text.push_str(if has_number(word) { "#" } else { word });
        text.push_str(&part[word.len()..]);
    }
    text
}

fn hidden_bar(length: u64) -> ProgressBar {
    ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::hidden())
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is valid").progress_chars("=> ")
}

fn bar_position(slot: &Slot) -> u64 {
    match (slot.status, slot.task.state()) {
        (SlotStatus::Running | SlotStatus::Completed, _) => STEPS,
        (_, Some(TaskState::Starting)) => 3,
        (_, Some(TaskState::Preparing)) => 2,
        (_, Some(TaskState::Assigned)) => 1,
        _ => 0,
    }
}

fn slot_text(slot: &Slot) -> String {
    let mut text = slot.task.state.clone();
    match slot.status {
        SlotStatus::Outdated => text.push_str(" (to be replaced)"),
        SlotStatus::Misplaced => text.push_str(" (to be moved)"),
        _ => {}
    }
    if !slot.task.node.is_empty() {
        text.push_str(&format!(" on {}", slot.task.node));
    }
    if !slot.problem.is_empty() {
        text.push_str(&format!(": {}", slot.problem));
    }
    printable_line(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_only_differ_in_ids_and_numbers_are_equal() {
        let text = |id: &str, port: u16| {
            format!("start-failed: cannot create task {id}: port {port} of pid:{port} is taken (exit code 1)")
        };
        assert_eq!(without_numbers(&text("9f86d081884c7d65", 8080)), without_numbers(&text("60303ae22b998861", 8081)));
        assert_ne!(without_numbers("exit code 1"), without_numbers("image-not-found: no such image"));
        assert_eq!(without_numbers("é 1 ü"), "é # ü");
    }
}
