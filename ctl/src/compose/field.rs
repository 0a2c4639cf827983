//! Checked access to the values of a Compose file. Wrong types are reported, and reading continues, so that one run
//! shows all errors. Messages do not quote values, which may be passwords.

use std::cell::RefCell;
use std::fmt::{self, Display};
use std::path::PathBuf;

use goat_compose_file::{Node, Origin, Value, clean_path};

use crate::values::{duration_ms, duration_or_zero};

/// Keys with `x-` that GOAT reads.
const OWN_EXTENSIONS: [&str; 4] = ["x-goat", "x-archive", "x-external-traffic", "x-progress_deadline"];

/// A message about a file, such as `compose.yaml:4:5: services.web.image: ...`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The file, the line and the column.
    place: (String, u64, u64),
    path: String,
    text: String,
    /// The number of other places with the same text.
    repeats: usize,
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { place: (file, line, column), path, text, repeats } = self;
        match repeats {
            0 if path.is_empty() => write!(f, "{file}:{line}:{column}: {text}"),
            0 => write!(f, "{file}:{line}:{column}: {path}: {text}"),
            _ => write!(f, "{file}:{line}:{column}: {path}, and {repeats} more: {text}"),
        }
    }
}

/// The errors and warnings found so far.
#[derive(Debug, Default)]
pub struct Report {
    errors: RefCell<Vec<Finding>>,
    warnings: RefCell<Vec<Finding>>,
}

impl Report {
    /// Returns the errors and the warnings, by position. Warnings with the same text become one.
    pub fn finish(self) -> (Vec<Finding>, Vec<Finding>) {
        let (mut errors, mut warnings) = (self.errors.into_inner(), self.warnings.into_inner());
        errors.sort();
        errors.dedup_by(|a, b| (&a.place, &a.text) == (&b.place, &b.text));
        warnings.sort_by(|a, b| (&a.text, a).cmp(&(&b.text, b)));
        warnings.dedup();
        warnings.dedup_by(|later, first| {
            first.repeats += usize::from(later.text == first.text);
            later.text == first.text
        });
        warnings.sort();
        (errors, warnings)
    }
}

/// A value with its path, as in `services.web.ports[0]`.
#[derive(Debug, Clone)]
pub struct Field<'a> {
    pub node: &'a Node,
    path: String,
    report: &'a Report,
}

impl<'a> Field<'a> {
    pub const fn root(node: &'a Node, report: &'a Report) -> Self {
        Self { node, path: String::new(), report }
    }

    fn finding(&self, text: impl Display) -> Finding {
        let position = &self.node.position;
        let place = (position.origin.name.clone(), position.line, position.column);
        Finding { place, path: self.path.clone(), text: text.to_string(), repeats: 0 }
    }

    /// Reports an error. The file is not applied.
    pub fn error(&self, text: impl Display) {
        self.report.errors.borrow_mut().push(self.finding(text));
    }

    /// Reports an error in a value that is left out.
    pub fn reject<T>(&self, text: impl Display) -> Option<T> {
        self.error(text);
        None
    }

    pub fn unsupported(&self) {
        self.error("is unknown, or not supported; check its spelling, or remove it");
    }

    /// Whether an error was found anywhere in the file.
    pub fn has_errors(&self) -> bool {
        !self.report.errors.borrow().is_empty()
    }

    /// Whether an error was found in this value.
    pub fn has_errors_inside(&self) -> bool {
        let is_inside = |path: &str| {
            path.strip_prefix(&self.path).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.report.errors.borrow().iter().any(|error| is_inside(&error.path))
    }

    /// Reports that the outcome differs from that with Compose.
    pub fn warn(&self, text: impl Display) {
        self.report.warnings.borrow_mut().push(self.finding(text));
    }

    pub fn origin(&self) -> &'a Origin {
        &self.node.position.origin
    }

    /// Returns the absolute form of a path in this value.
    pub fn resolve(&self, path: &str) -> PathBuf {
        let origin = self.origin();
        let in_home = path.strip_prefix("~/").or((path == "~").then_some("")).zip(origin.variables.get("HOME"));
        clean_path(&in_home.map_or_else(|| origin.dir.join(path), |(rest, home)| PathBuf::from(home).join(rest)))
    }

    pub const fn is_null(&self) -> bool {
        matches!(self.node.value, Value::Null)
    }

    pub const fn is_list(&self) -> bool {
        matches!(self.node.value, Value::List(_))
    }

    pub const fn is_mapping(&self) -> bool {
        matches!(self.node.value, Value::Mapping(_))
    }

    /// Returns a text, number or boolean. Anything else is an error.
    pub fn text(&self) -> Option<String> {
        self.node.text().map(str::to_owned).or_else(|| self.reject("expected a single value"))
    }

    /// Returns a parsed value. The parser's errors describe the expected format.
    pub fn parsed<T, E: Display>(&self, parse: impl FnOnce(&str) -> Result<T, E>) -> Option<T> {
        parse(&self.text()?).map_err(|error| self.error(error)).ok()
    }

    pub fn number(&self) -> Option<u32> {
        self.parsed(|text| text.parse().map_err(|_| "expected a number"))
    }

    /// Returns a duration in milliseconds.
    pub fn milliseconds(&self) -> Option<u64> {
        self.parsed(duration_or_zero).map(duration_ms)
    }

    pub fn boolean(&self) -> Option<bool> {
        self.parsed(|text| match text.to_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            _ => Err("expected true or false"),
        })
    }

    /// Returns permission bits. As in Compose, a number without quotes is octal only if it starts with 0.
    pub fn mode(&self) -> Option<u32> {
        self.parsed(|text| {
            let radix = if self.node.is_plain && !text.starts_with('0') { 10 } else { 8 };
            u32::from_str_radix(text.trim_start_matches("0o"), radix)
                .map_err(|_| "expected permission bits, as in 0440")
        })
    }

    /// Returns the items of a list. An empty value is an empty list.
    pub fn items(&self) -> Vec<Self> {
        if !self.is_list() && !self.is_null() {
            self.error("expected a list");
            return Vec::new();
        }
        let item = |(at, node)| Self { node, path: format!("{}[{at}]", self.path), report: self.report };
        self.node.items().iter().enumerate().map(item).collect()
    }

    /// Returns the items of a list, or the value itself.
    pub fn one_or_more(&self) -> Vec<Self> {
        if self.is_list() || self.is_null() { self.items() } else { vec![self.clone()] }
    }

    /// Returns a list of texts, or a single one.
    pub fn texts(&self) -> Vec<String> {
        self.one_or_more().iter().filter_map(Self::text).collect()
    }

    /// Returns the entries of a mapping. An empty value is an empty mapping.
    pub fn entries(&self) -> Vec<(&'a str, Self)> {
        if !self.is_mapping() && !self.is_null() {
            self.error("expected a mapping");
        }
        let prefix = if self.path.is_empty() { String::new() } else { format!("{}.", self.path) };
        let entry = |(key, node): &'a (String, Node)| {
            (key.as_str(), Self { node, path: format!("{prefix}{key}"), report: self.report })
        };
        self.node.entries().iter().map(entry).collect()
    }

    /// Returns the entries of a mapping with fixed keys, except empty ones and the extensions of other tools.
    pub fn options(&self) -> Vec<(&'a str, Self)> {
        let mut entries = self.entries();
        for (key, value) in &entries {
            // At the top level, a key such as `x-goat-backup` can hold an anchor.
            let separators: &[char] = if self.path.is_empty() { &['.'] } else { &['.', '-', '_'] };
            if let Some(inner) = key.strip_prefix("x-goat").and_then(|rest| rest.strip_prefix(separators)) {
                value.warn(format!("has no effect; write `x-goat: {{{inner}: ...}}`"));
            } else if *key != "x-goat" && key.eq_ignore_ascii_case("x-goat") {
                value.warn("has no effect; write `x-goat`");
            }
        }
        entries.retain(|(key, value)| !value.is_null() && (!key.starts_with("x-") || OWN_EXTENSIONS.contains(key)));
        entries
    }

    /// Returns one of the options. A value that is no mapping has none.
    pub fn get(&self, wanted: &str) -> Option<Self> {
        self.node.get(wanted)?;
        self.options().into_iter().find(|(key, _)| *key == wanted).map(|(_, value)| value)
    }

    /// Returns pairs that are written as a mapping, or as a list of `KEY=VALUE`. A key without a value has `None`.
    pub fn pairs(&self) -> Vec<(String, Option<String>)> {
        if self.is_list() {
            let pair = |text: String| match text.split_once('=') {
                Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
                None => (text, None),
            };
            return self.items().iter().filter_map(Self::text).map(pair).collect();
        }
        let entries = self.entries().into_iter();
        entries.map(|(key, value)| (key.to_owned(), if value.is_null() { None } else { value.text() })).collect()
    }

    /// Returns labels. One without a value is empty.
    pub fn labels(&self) -> impl Iterator<Item = (String, String)> + use<> {
        self.pairs().into_iter().map(|(key, value)| (key, value.unwrap_or_default()))
    }
}
