//! The parameter `filters` of lists. An object must pass each filter with one of its values, and have all labels.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use tonic::Status;

/// Values of all filters together. Each row is compared with them.
const MAX_VALUES: usize = 1_000;

/// The values of each filter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, BTreeSet<String>>);

/// Both forms that clients send.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(BTreeSet<String>),
    Set(BTreeMap<String, bool>),
}

impl Filters {
    /// Parses the parameter, which may contain only the `known` filters.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self, Status> {
        let invalid = |problem: String| Status::invalid_argument(format!("invalid filter {problem}"));
        let parsed: Option<BTreeMap<String, Values>> = serde_json::from_str(if text.is_empty() { "{}" } else { text })
            .map_err(|_| invalid(r#"syntax: expected JSON, as in {"name":["web"]}"#.into()))?;
        let mut filters = BTreeMap::new();
        for (name, values) in parsed.unwrap_or_default() {
            if !known.contains(&name.as_str()) {
                return Err(invalid(format!("'{name:.40}': use one of {}", known.join(", "))));
            }
            let values = match values {
                Values::List(values) => values,
                Values::Set(values) => values.into_keys().collect(),
            };
            filters.insert(name, values);
        }
        match filters.values().map(BTreeSet::len).sum::<usize>() {
            count if count > MAX_VALUES => {
                Err(invalid(format!("list: {count} values are over the limit of {MAX_VALUES}")))
            }
            _ => Ok(Self(filters)),
        }
    }

    pub(super) fn values(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }

    /// Whether the filter is not set, or one of its values passes the test.
    pub(super) fn any(&self, name: &str, test: impl FnMut(&str) -> bool) -> bool {
        !self.has(name) || self.values(name).any(test)
    }

    pub(super) fn equals(&self, name: &str, actual: &str) -> bool {
        self.any(name, |value| value == actual)
    }

    pub(super) fn begins(&self, name: &str, actual: &str) -> bool {
        self.any(name, |value| actual.starts_with(value))
    }

    /// Whether an object has each `KEY` or `KEY=VALUE` of the filter. `label` returns the value of a key.
    pub(super) fn labels<'a>(&self, name: &str, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.values(name).all(|wanted| match wanted.split_once('=') {
            Some((key, value)) => label(key) == Some(value),
            None => label(wanted).is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_alternatives_and_labels_are_all_required() {
        let text = r#"{"name":{"web":true,"db":true},"label":["tier=front","team"]}"#;
        let filters = Filters::parse(text, &["name", "label"]).expect("valid filters");
        assert!(filters.begins("name", "web2") && !filters.begins("name", "cache") && filters.begins("id", "any"));
        assert!(filters.labels("label", |_| Some("front")));
        assert!(!filters.labels("label", |key| (key == "tier").then_some("front")));
        let error = Filters::parse(text, &["name"]).expect_err("an unknown filter");
        assert_eq!(error.message(), "invalid filter 'label': use one of name");
    }
}
