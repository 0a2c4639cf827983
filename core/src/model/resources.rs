//! Amounts of CPU, memory and disk space.

use serde::{Deserialize, Serialize};

/// An amount of each resource: reserved, limited or available.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Thousandths of a CPU.
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

impl Resources {
    /// The share that represents 100 %.
    pub(crate) const WHOLE: u64 = 1_000_000;
    /// No resources.
    pub const ZERO: Self = Self { cpu_millis: 0, memory_bytes: 0, disk_bytes: 0 };

    /// Returns the sum of each resource, capped at `u64::MAX`.
    pub const fn plus(self, other: Self) -> Self {
        Self {
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_add(other.disk_bytes),
        }
    }

    /// Returns the difference of each resource, or 0 if it would be negative.
    pub const fn minus(self, other: Self) -> Self {
        Self {
            cpu_millis: self.cpu_millis.saturating_sub(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_sub(other.disk_bytes),
        }
    }

    /// Returns the larger amount of each resource.
    pub(crate) const fn largest(self, other: Self) -> Self {
        self.plus(other.minus(self))
    }

    /// Returns the share of `total` for each resource, at most [`Self::WHOLE`].
    pub(crate) fn shares_of(self, total: Self) -> [u64; 3] {
        let whole = u128::from(Self::WHOLE);
        let share = |used: u64, total: u64| {
            (u128::from(used) * whole).checked_div(u128::from(total)).unwrap_or(0).min(whole) as u64
        };
        [
            share(self.cpu_millis, total.cpu_millis),
            share(self.memory_bytes, total.memory_bytes),
            share(self.disk_bytes, total.disk_bytes),
        ]
    }

    pub(crate) fn mean_share_of(self, total: Self) -> u64 {
        self.shares_of(total).iter().sum::<u64>() / 3
    }

    /// Whether no resource exceeds that of `other`.
    pub const fn fits_into(self, other: Self) -> bool {
        self.cpu_millis <= other.cpu_millis
            && self.memory_bytes <= other.memory_bytes
            && self.disk_bytes <= other.disk_bytes
    }
}
