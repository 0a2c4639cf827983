//! The expectations that follow from the commands of users: how many instances a service may have, when its instances
//! must keep running, and what a successful command has claimed. The checks compare them with the witness's task runs.

use goat_system::clock::now_ms;

/// The effect of a lost node on the instances of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mobility {
    /// A volume or a constraint allows no other node, so an instance is neither fenced nor replaced.
    Tied,
    /// An instance may keep running while its replacement starts elsewhere.
    Kept,
    /// An instance ends with its lease, before its replacement starts.
    Leased,
}

/// The replicas plus the requested surge of a service, from a time until its next limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    pub service: &'static str,
    pub mobility: Mobility,
    pub from_ms: u64,
    pub instances: usize,
}

/// A period in which no user has asked for a change that can replace the instances of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Protection {
    pub service: &'static str,
    pub mobility: Mobility,
    /// The tasks that served at its beginning.
    pub tasks: Vec<String>,
    pub from_ms: u64,
    /// `None` while the period lasts.
    pub until_ms: Option<u64>,
}

/// A command that has changed what a service runs, and has ended with exit code 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Success {
    pub service: &'static str,
    pub from_ms: u64,
    pub until_ms: u64,
    /// Number of instances that it must have started.
    pub instances: usize,
}

/// All expectations of a round, each kind in the order of time. Times are Unix times.
#[derive(Debug, Clone, Default)]
pub struct Expectations {
    pub limits: Vec<Limit>,
    pub protections: Vec<Protection>,
    pub successes: Vec<Success>,
    /// Services, each with another that its instances must reach in order to become ready.
    pub dependencies: Vec<(&'static str, &'static str)>,
}

impl Expectations {
    pub fn set_limit(&mut self, service: &'static str, mobility: Mobility, instances: usize) {
        self.limits.push(Limit { service, mobility, from_ms: now_ms(), instances });
    }

    /// Begins a period of protection, unless one lasts.
    pub fn protect(&mut self, service: &'static str, mobility: Mobility, tasks: Vec<String>) {
        if !self.protections.iter().any(|period| period.service == service && period.until_ms.is_none()) {
            self.protections.push(Protection { service, mobility, tasks, from_ms: now_ms(), until_ms: None });
        }
    }

    /// Ends the period of protection.
    pub fn release(&mut self, service: &str) {
        for period in self.protections.iter_mut().filter(|period| period.service == service) {
            period.until_ms.get_or_insert_with(now_ms);
        }
    }
}
