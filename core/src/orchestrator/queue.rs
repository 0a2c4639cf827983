//! A queue of slots to evaluate that serves services in turn. A service with many slots delays the others by one slot
//! per round, and no slot is returned twice before all other queued slots of its service.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::model::ServiceId;

#[derive(Debug, Clone, Default)]
pub(super) struct SlotQueue {
    /// Services with queued slots.
    services: BTreeMap<ServiceId, ServiceSlots>,
    /// The service that was served last. An empty queue has none, so that the same slots get the last room whichever
    /// manager leads, and `what-if` can name them.
    last: Option<ServiceId>,
}

#[derive(Debug, Clone, Default)]
struct ServiceSlots {
    slots: BTreeSet<u32>,
    /// The next slot is the lowest one from here on, or else the lowest of all.
    from: u32,
}

impl ServiceSlots {
    fn pop(&mut self) -> Option<u32> {
        let slot = self.slots.range(self.from..).next().or_else(|| self.slots.first()).copied()?;
        self.slots.remove(&slot);
        self.from = slot.saturating_add(1);
        Some(slot)
    }
}

impl SlotQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    pub(super) fn insert(&mut self, service: ServiceId, slot: u32) {
        self.last.take_if(|_| self.services.is_empty());
        self.services.entry(service).or_default().slots.insert(slot);
    }

    pub(super) fn remove(&mut self, service: ServiceId, slot: u32) {
        if let Some(queued) = self.services.get_mut(&service) {
            queued.slots.remove(&slot);
            if queued.slots.is_empty() {
                self.services.remove(&service);
            }
        }
    }

    /// Removes and returns the next slot, from the service after the one that was served last.
    pub(super) fn pop(&mut self) -> Option<(ServiceId, u32)> {
        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.services.range((after, Bound::Unbounded)).next().map(|(id, _)| *id);
        let service = next.or_else(|| self.services.first_key_value().map(|(id, _)| *id))?;
        let queued = self.services.get_mut(&service)?;
        let slot = queued.pop()?;
        if queued.slots.is_empty() {
            self.services.remove(&service);
        }
        self.last = Some(service);
        Some((service, slot))
    }

    /// Moves all slots from another queue into this one.
    pub(super) fn append(&mut self, other: &mut Self) {
        self.last.take_if(|_| self.services.is_empty());
        for (service, queued) in std::mem::take(&mut other.services) {
            self.services.entry(service).or_default().slots.extend(queued.slots);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: ServiceId = ServiceId::from_bits(1);
    const SMALL: ServiceId = ServiceId::from_bits(2);

    #[test]
    fn services_take_turns_and_no_slot_repeats_before_the_others_of_its_service() {
        let mut queue = SlotQueue::default();
        (1..=1_000).for_each(|slot| queue.insert(LARGE, slot));
        queue.insert(SMALL, 7);
        assert_eq!(queue.pop(), Some((LARGE, 1)));
        assert_eq!(queue.pop(), Some((SMALL, 7)));
        let mut taken = Vec::new();
        // Each slot is queued again as soon as it is taken.
        for _ in 0..999 {
            let (service, slot) = queue.pop().expect("there are more");
            queue.insert(service, slot);
            taken.push(slot);
        }
        assert_eq!(taken, (2..=1_000).collect::<Vec<u32>>());
    }
}
