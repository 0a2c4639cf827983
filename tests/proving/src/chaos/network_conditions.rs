//! Combines the link rules of concurrent faults. A link is cut while any fault cuts it; otherwise the slowest rule
//! applies. The end of one fault does not change the rules of others.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;
use std::time::Duration;

use goat_testcluster::cluster::network_proxy::shape::Shape;
use goat_testcluster::cluster::network_proxy::{LinkRule, NetworkProxy};

/// Names of the sender and the receiver.
pub type Link = (String, String);
/// The rules that one fault sets.
pub type LinkRules = Vec<(Link, LinkRule)>;

#[derive(Debug, Default)]
pub struct NetworkConditions {
    rules_by_fault: Mutex<BTreeMap<usize, LinkRules>>,
}

impl NetworkConditions {
    /// Sets the rules of a fault. Empty `rules` remove them.
    pub fn change(&self, links: &NetworkProxy, fault: usize, rules: LinkRules) {
        let mut rules_by_fault = self.rules_by_fault.lock().expect("no panic holds it");
        let before = combine(&rules_by_fault);
        if rules.is_empty() {
            rules_by_fault.remove(&fault);
        } else {
            rules_by_fault.insert(fault, rules);
        }
        let after = combine(&rules_by_fault);
        for (from, to) in before.keys().filter(|link| !after.contains_key(*link)) {
            links.set(from, to, None);
        }
        for ((from, to), rule) in after.iter().filter(|(link, rule)| before.get(*link) != Some(rule)) {
            links.set(from, to, Some(*rule));
        }
    }
}

fn combine(rules_by_fault: &BTreeMap<usize, LinkRules>) -> HashMap<Link, LinkRule> {
    let mut found: HashMap<Link, LinkRule> = HashMap::new();
    for (link, rule) in rules_by_fault.values().flatten() {
        let worst = found.get(link).map_or(*rule, |other| worse(*other, *rule));
        found.insert(link.clone(), worst);
    }
    found
}

fn worse(one: LinkRule, other: LinkRule) -> LinkRule {
    match (one, other) {
        (LinkRule::Shape(one), LinkRule::Shape(other)) => LinkRule::Shape(one.worse(other)),
        _ => LinkRule::Cut,
    }
}

/// A rule for every link from the left to the right side.
pub fn one_way(left: &[String], right: &[String], rule: LinkRule) -> LinkRules {
    let pairs = left.iter().flat_map(|one| right.iter().map(move |other| (one.clone(), other.clone())));
    pairs.map(|link| (link, rule)).collect()
}

/// A rule for every link between the two sides, in both directions.
pub fn both_ways(left: &[String], right: &[String], rule: LinkRule) -> LinkRules {
    let mut rules = one_way(left, right, rule);
    rules.extend(one_way(right, left, rule));
    rules
}

pub fn delay_rule(ms: u64) -> LinkRule {
    LinkRule::Shape(Shape::delayed(Duration::from_millis(ms)))
}

#[cfg(test)]
mod tests {
    use goat_testcluster::Layout;

    use super::*;

    #[test]
    fn the_end_of_one_fault_does_not_end_others() {
        let links = NetworkProxy::new(Layout::default());
        let conditions = NetworkConditions::default();
        let name = |name: &str| vec![name.to_owned()];
        conditions.change(&links, 1, both_ways(&name("m1"), &name("m2"), LinkRule::Cut));
        conditions.change(&links, 2, one_way(&name("m1"), &name("m2"), delay_rule(30)));
        conditions.change(&links, 3, one_way(&name("m1"), &name("m2"), delay_rule(20)));
        assert_eq!(links.describe(), ["m1 -> m2: cut", "m2 -> m1: cut"]);
        conditions.change(&links, 1, Vec::new());
        assert_eq!(links.describe(), ["m1 -> m2: 30 ms"]);
        conditions.change(&links, 2, Vec::new());
        conditions.change(&links, 3, Vec::new());
        assert!(links.describe().is_empty());
    }
}
