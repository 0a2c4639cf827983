//! The values of a document, with the places that they come from.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;

pub type Variables = BTreeMap<String, String>;

/// A problem with its place, as in `compose.yaml:4:5: ...`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(pub String);

impl Error {
    pub(crate) fn at(place: impl fmt::Display, problem: impl fmt::Display) -> Self {
        Self(format!("{place}: {problem}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// A file, and what its values refer to.
#[derive(Default, PartialEq, Eq)]
pub struct Origin {
    /// Shown in messages.
    pub name: String,
    /// Relative paths start here.
    pub dir: PathBuf,
    /// The directory of the project, or of the included one. It differs from `dir` in a file that services extend.
    pub project_dir: PathBuf,
    pub variables: Rc<Variables>,
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// A line and a column of a file, counted from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    pub origin: Rc<Origin>,
    pub line: u64,
    pub column: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.origin.name, self.line, self.column)
    }
}

/// The treatment of an earlier value with the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    Merge,
    Reset,
    Override,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// For a value in a mapping, the position of its key.
    pub position: Position,
    pub value: Value,
    /// Whether a text was written without quotes and variables, so that YAML would see a number in it.
    pub is_plain: bool,
    pub(crate) tag: Tag,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Null,
    /// Numbers and booleans are texts as well: their meaning depends on the key.
    Text(String),
    List(Vec<Node>),
    /// In the order of the file.
    Mapping(Vec<(String, Node)>),
}

impl Node {
    pub(crate) const fn new(position: Position, value: Value) -> Self {
        Self { position, value, is_plain: false, tag: Tag::Merge }
    }

    /// Returns another value at the same position.
    pub(crate) fn with(&self, value: Value) -> Self {
        Self::new(self.position.clone(), value)
    }

    pub(crate) fn error(&self, problem: impl fmt::Display) -> Error {
        Error::at(&self.position, problem)
    }

    pub fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    /// Returns the entries of a mapping. Other values have none.
    pub fn entries(&self) -> &[(String, Self)] {
        if let Value::Mapping(entries) = &self.value { entries } else { &[] }
    }

    /// Returns the items of a list. Any other value except null is its own item.
    pub fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            Value::Null => &[],
            _ => std::slice::from_ref(self),
        }
    }

    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|(other, _)| other == key).map(|(_, node)| node)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let Value::Mapping(entries) = &mut self.value else { return None };
        entries.iter_mut().find(|(other, _)| other == key).map(|(_, node)| node)
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Self> {
        let Value::Mapping(entries) = &mut self.value else { return None };
        Some(entries.remove(entries.iter().position(|(other, _)| other == key)?).1)
    }

    /// Returns about how much memory the value takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<(String, Self)>()
            + match &self.value {
                Value::Null => 0,
                Value::Text(text) => text.len(),
                Value::List(items) => items.iter().map(Self::bytes).sum(),
                Value::Mapping(entries) => entries.iter().map(|(key, node)| key.len() + node.bytes()).sum(),
            }
    }

    pub(crate) fn depth(&self) -> usize {
        1 + match &self.value {
            Value::List(items) => items.iter().map(Self::depth).max().unwrap_or(0),
            _ => self.entries().iter().map(|(_, node)| node.depth()).max().unwrap_or(0),
        }
    }
}

/// The memory that a project may still take. Aliases, variables and `extends` can multiply a small file.
#[derive(Debug)]
pub(crate) struct Budget(usize);

impl Budget {
    const BYTES: usize = 16 << 20;

    pub const fn new() -> Self {
        Self(Self::BYTES)
    }

    pub fn take(&mut self, bytes: usize, place: impl fmt::Display) -> Result<(), Error> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(|| {
            let limit = Self::BYTES >> 20;
            Error::at(place, format!("the project grows beyond {limit} MiB; use fewer aliases and nested variables"))
        })?;
        Ok(())
    }
}
