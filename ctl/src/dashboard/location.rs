//! The address of a page below the dashboard's root. Names and filters are parameters, so that any text can be one.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Location {
    /// Only small letters, and so never another path or site.
    pub page: String,
    parameters: BTreeMap<String, String>,
}

impl Location {
    pub fn new(page: &str) -> Self {
        let is_word = page.bytes().all(|byte| byte.is_ascii_lowercase());
        Self { page: if is_word { page } else { "missing" }.into(), parameters: BTreeMap::new() }
    }

    /// Parses `PAGE?PARAMETERS`.
    pub fn parse(text: &str) -> Self {
        let (page, query) = text.split_once('?').unwrap_or((text, ""));
        let pairs = form_urlencoded::parse(query.as_bytes());
        pairs.fold(Self::new(page.trim_start_matches("./")), |location, (name, value)| location.with(&name, value))
    }

    /// Returns a parameter; empty if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// Sets a parameter, or removes it if the value is empty.
    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        match value.to_string() {
            value if value.is_empty() => self.parameters.remove(name),
            value => self.parameters.insert(name.into(), value),
        };
        self
    }

    /// Returns the location for links from this page, which do not repeat the result of an action.
    pub fn current(&self) -> Self {
        self.clone().with("notice", "")
    }
}

/// A relative URL.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.parameters).finish();
        write!(f, "./{}{}{query}", self.page, if query.is_empty() { "" } else { "?" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_stays_a_parameter_of_a_page_of_the_dashboard() {
        let location = Location::new("stack").with("name", "../a&b=c#\r\n<");
        assert_eq!(location.to_string(), "./stack?name=..%2Fa%26b%3Dc%23%0D%0A%3C");
        assert_eq!(Location::parse(&location.to_string()), location);
        for other in ["//example.org/", "http://example.org", "../x"] {
            assert_eq!(Location::parse(other).to_string(), "./missing");
        }
    }
}
