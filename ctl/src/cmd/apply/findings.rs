//! The risks to data that the checks of a plan have found. They are reported together, so that one run shows all of them.

use std::collections::BTreeSet;

use crate::cmd::changed_mounts;
use crate::exit::{Failure, print_stderr};

#[derive(Debug, Default)]
pub struct Findings {
    risks: Vec<Risk>,
    warnings: Vec<String>,
    /// The texts of all findings, also of those that an earlier report has had.
    seen: BTreeSet<String>,
}

#[derive(Debug)]
struct Risk {
    text: String,
    remedy: String,
}

impl Findings {
    /// Adds a risk that needs `--force`.
    pub fn refuse(&mut self, text: String, remedy: String) {
        if self.seen.insert(text.clone()) {
            self.risks.push(Risk { text, remedy });
        }
    }

    pub fn warn(&mut self, text: String) {
        if self.seen.insert(text.clone()) {
            self.warnings.push(text);
        }
    }

    /// Prints the warnings, and fails if there is a risk that the user has not accepted.
    pub fn report(&mut self, force: bool) -> Result<(), Failure> {
        self.warnings.drain(..).for_each(|warning| print_stderr(&format!("warning: {warning}")));
        let describe = |Risk { text, remedy }| if force { text } else { format!("{text}\n      {remedy}") };
        let risks: Vec<String> = self.risks.drain(..).map(describe).collect();
        changed_mounts::accept(&risks, force, "if this is what you want, add --force; it deletes no named volume")
    }
}
