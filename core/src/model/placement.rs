//! The rules for choosing the nodes of tasks.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::node::Node;
use crate::codec::is_default;

/// Rules for the nodes on which the service's tasks may run, and which nodes are preferred.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    pub strategy: Strategy,
    pub constraints: Vec<Constraint>,
    /// Maximum number of the service's tasks on one node; zero means unlimited.
    pub max_per_node: u32,
    /// Labels or attributes over whose values the tasks are spread evenly, such as a zone. An earlier one takes precedence
    /// over a later one, and all of them over the strategy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread_over: Vec<String>,
    /// Whether the leader moves tasks to nodes with fewer tasks of the service, one at a time (see [`crate::rebalance`]).
    /// `None` follows the cluster's setting.
    #[serde(skip_serializing_if = "is_default")]
    pub auto_rebalance: Option<bool>,
    /// Whether a task may start on a node that does not have the data of its [volumes](super::volume).
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_empty_volumes: bool,
    /// Nodes that meet more of these are preferred, before tasks are spread. Running tasks do not move for them.
    #[serde(skip_serializing_if = "is_default")]
    pub affinities: Vec<Constraint>,
    /// Services that must have completed before the first task of a new revision is placed.
    #[serde(skip_serializing_if = "is_default")]
    pub after: Vec<String>,
    /// Volumes whose node is preferred as long as the task's own do not exist, since another service mounts both.
    #[serde(skip_serializing_if = "is_default")]
    pub near_volumes: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// Prefers nodes with the fewest tasks of the service, then nodes with the most free resources.
    #[default]
    Spread,
    /// Prefers nodes with the least free resources.
    Binpack,
    /// Prefers the smallest increase in the cost of load: Amir et al., "An Opportunity Cost Approach for Job Assignment
    /// in a Scalable Computing Cluster" (2000).
    Epvm,
}

/// The test of a constraint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Comparison {
    #[default]
    Equal,
    /// By [`parse_version`].
    Less,
    Greater,
    /// By a pattern: `|` separates alternatives, and `*` stands for any text.
    Matches,
}

impl Comparison {
    /// Each operator with its test and the result that it requires. No operator follows its own prefix.
    pub const OPERATORS: [(&str, Self, bool); 8] = [
        ("==", Self::Equal, true),
        ("!=", Self::Equal, false),
        ("~=", Self::Matches, true),
        ("!~", Self::Matches, false),
        (">=", Self::Less, false),
        ("<=", Self::Greater, false),
        ("<", Self::Less, true),
        (">", Self::Greater, true),
    ];
}

/// Parses whole numbers that are separated by dots, as in `8` or `v6.1.0-18`. Ignores a suffix and trailing zeros.
pub fn parse_version(text: &str) -> Option<Vec<u64>> {
    let numbers = text.strip_prefix('v').unwrap_or(text).split(['-', '+']).next()?;
    let mut parts = numbers.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u64>>>()?;
    while parts.pop_if(|last| *last == 0).is_some() {}
    Some(parts)
}

/// Takes linear time, and no upgrade of a library can change the result: all managers evaluate it when they apply a plan.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = text.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |left, part| Some(left.split_once(part)?.1))).is_some()
}

/// A condition such as `label == value`. The label can also be an attribute (see [`Node::attribute`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    pub label: String,
    /// `false` negates the comparison.
    pub equal: bool,
    pub value: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub comparison: Comparison,
}

impl Constraint {
    /// Returns `label == value`, or `label != value`.
    pub fn equality(label: impl Into<String>, equal: bool, value: impl Into<String>) -> Self {
        Self { label: label.into(), equal, value: value.into(), comparison: Comparison::Equal }
    }

    /// The operator between label and value, as users write it.
    pub fn operator(&self) -> &'static str {
        let found =
            Comparison::OPERATORS.iter().find(|(_, test, equal)| (*test, *equal) == (self.comparison, self.equal));
        found.expect("the table has all combinations").0
    }

    /// Whether the node satisfies the constraint.
    pub fn holds_on(&self, node: &Node) -> bool {
        self.holds_for(node.attribute(&self.label).as_deref())
    }

    /// A value that is missing or not a version is neither less nor greater nor equal.
    pub fn holds_for(&self, actual: Option<&str>) -> bool {
        let order = || Some(parse_version(actual?)?.cmp(&parse_version(&self.value)?));
        let matches = |actual| self.value.split('|').any(|pattern| matches_pattern(pattern, actual));
        let result = match self.comparison {
            Comparison::Equal => Some(actual == Some(&self.value)),
            Comparison::Matches => Some(actual.is_some_and(matches)),
            Comparison::Less => order().map(Ordering::is_lt),
            Comparison::Greater => order().map(Ordering::is_gt),
        };
        result == Some(self.equal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(case: &str) -> bool {
        let [actual, operator, value] = case.split(' ').collect::<Vec<_>>()[..] else { panic!("{case}") };
        let (_, comparison, equal) = Comparison::OPERATORS.into_iter().find(|known| known.0 == operator).expect(case);
        Constraint { comparison, ..Constraint::equality("x", equal, value) }
            .holds_for(Some(actual).filter(|text| *text != "-"))
    }

    #[test]
    fn operators_compare_versions_and_patterns() {
        for case in
            ["10 > 9", "6.10 > 6.9", "v6.1.0-18 >= 6.1", "6.0 <= 6", "b ~= a|b", "eu-west-1 ~= eu*st*1", "- !~ *"]
        {
            assert!(holds(case), "{case}");
        }
        for case in ["9 > 9", "- >= 1", "- < 1", "x >= 1", "ab ~= a|b", "a ~= a*a", "abc ~= *c*b*", "- ~= *"] {
            assert!(!holds(case), "{case}");
        }
    }
}
