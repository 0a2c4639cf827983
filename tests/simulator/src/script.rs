//! The script of a run: its parameters and its actions, one JSON object per line. The same script always gives the same
//! run.

use std::fmt::Write as _;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

use crate::faults::FaultAction;
use crate::random::Random;

/// The parameters of a simulated cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameters {
    pub seed: u64,
    /// The initial number of managers.
    pub managers: usize,
    pub workers: usize,
    /// Maximum error of the clocks' rates.
    pub rate_error_ppm: u64,
    /// Maximum difference between managers' times of day.
    pub wall_error_ms: u64,
    pub fault_model: FaultModel,
    /// Average time between two actions.
    pub gap_ms: u64,
    /// When all faults end.
    pub heal_at_ms: u64,
    pub history: usize,
    /// Whether a worker's runtime sometimes does not answer while the worker registers.
    #[serde(default)]
    pub has_slow_runtimes: bool,
    /// A planted bug, to test whether the invariants detect it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bug: Option<Bug>,
}

/// The faults that may occur together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultModel {
    /// Any fault at any time. A task that stops only if its worker is isolated may then run twice.
    Unrestricted,
    /// Any fault, and no worker answers another one's probes. Services with `stop-if-isolated` then behave as with
    /// `stop`.
    NoPeerAnswers,
    /// Only one worker has faults at a time, and messages are never delayed by seconds. A task that stops only if its
    /// worker is isolated then runs once.
    SingleWorker,
}

/// A bug that can be planted in the simulated programs around core. tests/mutations has those that are planted in the
/// real ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Bug {
    /// The leader grants leases without confirming its quorum.
    NoQuorumCheck,
    /// A new leader does not give silent nodes their full time.
    NewLeaderDoesNotWait,
    /// The leader assumes that a task has ended as soon as its lease has.
    KillTakesNoTime,
    /// The worker counts its lease from the receipt of the grant.
    LeaseFromReceipt,
    /// A restarted agent ignores the tasks that still run.
    AdoptionForgets,
    /// A restarted agent ignores the tasks that have ended, and starts them again.
    JournalForgets,
    /// The worker does not detect missing increments of its assignments.
    GapNotNoticed,
    /// Nothing stops leased tasks while the agent is dead.
    NoWatchdog,
    /// A retry gets a new request id.
    FreshRequestIds,
    /// Backups have no life, so that one of an empty start displaces the others.
    BackupsWithoutLives,
    /// The cluster stays at the format whose transfers stop tasks without successors.
    TransfersWithoutSuccessors,
    /// A task waits only for earlier writers of its own service, and not for those of a renamed one.
    WritersByServiceName,
}

impl Bug {
    pub const ALL: [Self; 12] = [
        Self::NoQuorumCheck,
        Self::NewLeaderDoesNotWait,
        Self::KillTakesNoTime,
        Self::LeaseFromReceipt,
        Self::AdoptionForgets,
        Self::JournalForgets,
        Self::GapNotNoticed,
        Self::NoWatchdog,
        Self::FreshRequestIds,
        Self::BackupsWithoutLives,
        Self::TransfersWithoutSuccessors,
        Self::WritersByServiceName,
    ];
}

impl Parameters {
    pub fn from_seed(seed: u64) -> Self {
        let mut random = Random::new(seed, 1);
        let fault_model = match random.below(4) {
            0 => FaultModel::SingleWorker,
            1 => FaultModel::NoPeerAnswers,
            _ => FaultModel::Unrestricted,
        };
        // From many faults at once to rare ones.
        let gap_ms = random.pick(&[250, 700, 2_000, 6_000]);
        let managers = random.pick(&[1, 3, 3, 3, 5]);
        let workers = random.between(2, 7) as usize;
        Self {
            seed,
            managers,
            workers: if Random::new(seed, 22).once_in(8) { 1 } else { workers },
            rate_error_ppm: random.pick(&[1_000, 1_000, 20_000]),
            // In one run of four, some clocks were never set.
            wall_error_ms: random.pick(&[20, 20, 3_000, 3_600_000]),
            fault_model,
            gap_ms,
            heal_at_ms: (gap_ms * 150).clamp(60_000, 400_000),
            history: random.between(1, 5) as usize,
            has_slow_runtimes: random.once_in(3),
            bug: None,
        }
    }
}

/// An action and its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledAction {
    pub at_ms: u64,
    #[serde(rename = "do")]
    pub action: FaultAction,
    /// The number from which a request's id is derived. It stays the same when other actions are removed.
    pub number: u64,
}

/// A whole run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    pub parameters: Parameters,
    /// Sorted by time.
    pub actions: Vec<ScheduledAction>,
}

impl Script {
    pub fn from_seed(seed: u64) -> Self {
        Self::new(Parameters::from_seed(seed))
    }

    /// The script of a seed, with a planted bug.
    pub fn with_bug(seed: u64, bug: Bug) -> Self {
        Self::new(Parameters { bug: Some(bug), ..Parameters::from_seed(seed) })
    }

    fn new(parameters: Parameters) -> Self {
        let actions = crate::faults::generate(&parameters);
        Self { parameters, actions }
    }

    pub fn to_text(&self) -> String {
        let line = |value: &dyn Fn() -> serde_json::Result<String>| value().expect("these types can be serialized");
        let mut text = line(&|| serde_json::to_string(&self.parameters)) + "\n";
        for action in &self.actions {
            writeln!(text, "{}", line(&|| serde_json::to_string(action))).expect("writing to a string does not fail");
        }
        text
    }

    /// Parses the output of [`Script::to_text`]. Empty lines and lines that start with `#` are ignored.
    pub fn from_text(text: &str) -> anyhow::Result<Self> {
        let mut lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
        let Some((_, first)) = lines.next() else { bail!("the script is empty") };
        let parameters = serde_json::from_str(first).context("line 1: expected the parameters of the cluster")?;
        let mut actions: Vec<ScheduledAction> = Vec::new();
        for (index, line) in lines {
            let action: ScheduledAction = serde_json::from_str(line).with_context(|| format!("line {}", index + 1))?;
            if actions.last().is_some_and(|last| last.at_ms > action.at_ms) {
                bail!("line {}: its time is earlier than that of the line before", index + 1);
            }
            actions.push(action);
        }
        Ok(Self { parameters, actions })
    }
}
