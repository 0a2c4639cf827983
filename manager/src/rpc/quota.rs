//! Limits what callers may hold at the same time, in total and per caller. A request over a limit fails at once instead
//! of waiting.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The limits. Clones share the usage.
#[derive(Debug, Clone)]
pub struct Quota {
    total: usize,
    each: usize,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Debug, Default)]
struct Usage {
    count: usize,
    by_caller: HashMap<String, usize>,
}

/// The limit that was reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exceeded {
    Total(usize),
    Each(usize),
}

/// A held unit, which is released when it is dropped.
#[derive(Debug)]
pub struct Permit {
    caller: String,
    usage: Arc<Mutex<Usage>>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.count -= 1;
        if let Some(count) = usage.by_caller.get_mut(&self.caller) {
            *count -= 1;
            if *count == 0 {
                usage.by_caller.remove(&self.caller);
            }
        }
    }
}

impl Quota {
    pub fn new(total: usize, each: usize) -> Self {
        Self { total, each, usage: Arc::default() }
    }

    /// Takes one unit for that caller.
    pub fn take(&self, caller: &str) -> Result<Permit, Exceeded> {
        let mut usage = self.usage.lock();
        if usage.by_caller.get(caller).is_some_and(|count| *count >= self.each) {
            return Err(Exceeded::Each(self.each));
        }
        if usage.count >= self.total {
            return Err(Exceeded::Total(self.total));
        }
        usage.count += 1;
        *usage.by_caller.entry(caller.to_owned()).or_default() += 1;
        Ok(Permit { caller: caller.to_owned(), usage: self.usage.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_limited_separately_and_all_callers_together() {
        let quota = Quota::new(3, 2);
        let first = [quota.take("a"), quota.take("a")];
        assert!(first.iter().all(Result::is_ok));
        assert_eq!(quota.take("a").err(), Some(Exceeded::Each(2)));
        let other = quota.take("b");
        assert_eq!(quota.take("c").err(), Some(Exceeded::Total(3)));
        drop(other);
        quota.take("c").expect("a dropped permit is released");
        drop(first);
        assert!(quota.usage.lock().by_caller.is_empty() && quota.usage.lock().count == 0);
    }
}
