//! Parses YAML with a port of the parser that Compose uses, and resolves aliases and merge keys.

use std::collections::{HashMap, HashSet};
use std::panic::{self, AssertUnwindSafe};
use std::rc::Rc;
use std::sync::Once;

use libyaml_safer::{EventData, Mark, Parser, ScalarStyle};

use crate::node::{Budget, Error, Node, Origin, Position, Tag, Value};

/// Maximum nesting of lists and mappings.
const MAX_DEPTH: usize = 32;
/// Maximum number of documents in a file.
const MAX_DOCUMENTS: usize = 64;
const MERGE_KEY: &str = "<<";
/// The parser panics at the end of some files that lack a final line break. This break stays recognizable in a block of text.
const ADDED_BREAK: char = '\u{2028}';

/// Returns the documents of a file, except empty ones.
pub fn parse(text: &str, origin: &Rc<Origin>) -> Result<Vec<Node>, Error> {
    parse_within(text, origin, &mut Budget::new())
}

pub(crate) fn parse_within(text: &str, origin: &Rc<Origin>, budget: &mut Budget) -> Result<Vec<Node>, Error> {
    hide_panics_of_parser();
    let has_added_break = !text.ends_with(['\n', ADDED_BREAK]);
    let text = if has_added_break { format!("{text}{ADDED_BREAK}") } else { text.to_owned() };
    let mut parser = Parser::new();
    parser.set_input(text.as_bytes());
    let added_end = has_added_break.then_some(text.len() as u64);
    let mut builder = Builder { parser, added_end, reached: Mark::default(), origin, anchors: HashMap::new(), budget };
    let mut documents = Vec::new();
    loop {
        match builder.next()? {
            (EventData::StreamEnd, _) => return Ok(documents),
            (EventData::DocumentStart { .. }, position) if documents.len() == MAX_DOCUMENTS => {
                return Err(Error::at(position, format!("a file can have {MAX_DOCUMENTS} documents")));
            }
            (EventData::DocumentStart { .. }, _) => {
                documents.extend(builder.node(MAX_DEPTH)?.filter(|node| node.value != Value::Null));
            }
            _ => {}
        }
    }
}

/// The parser panics at a tag before a comma, as in `[!reset, a]`. That is reported as an error of the file.
fn hide_panics_of_parser() {
    static HIDDEN: Once = Once::new();
    HIDDEN.call_once(|| {
        let earlier = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !info.location().is_some_and(|location| location.file().contains("libyaml-safer")) {
                earlier(info);
            }
        }));
    });
}

struct Builder<'a> {
    parser: Parser<&'a [u8]>,
    /// The length of the input, if it ends with `ADDED_BREAK`.
    added_end: Option<u64>,
    /// The end of the last event.
    reached: Mark,
    origin: &'a Rc<Origin>,
    anchors: HashMap<String, Node>,
    budget: &'a mut Budget,
}

impl Builder<'_> {
    fn position(&self, mark: Mark) -> Position {
        Position { origin: self.origin.clone(), line: mark.line + 1, column: mark.column + 1 }
    }

    fn next(&mut self) -> Result<(EventData, Position), Error> {
        let Ok(parsed) = panic::catch_unwind(AssertUnwindSafe(|| self.parser.parse())) else {
            let problem = "a tag after this position has no value; put a text that starts with ! in quotes";
            return Err(Error::at(self.position(self.reached), problem));
        };
        match parsed {
            Ok(mut event) => {
                self.reached = event.end_mark;
                if let EventData::Scalar { value, .. } = &mut event.data
                    && Some(event.end_mark.index) == self.added_end
                    && value.ends_with(ADDED_BREAK)
                {
                    value.pop();
                }
                Ok((event.data, self.position(event.start_mark)))
            }
            Err(error) => {
                let problem =
                    [error.context(), Some(error.problem())].into_iter().flatten().collect::<Vec<_>>().join(": ");
                let remedy = "indent with spaces, and put texts with special characters in quotes";
                Err(Error::at(self.position(error.problem_mark().unwrap_or_default()), format!("{problem}; {remedy}")))
            }
        }
    }

    /// Returns the next value; `None` at the end of a list or a mapping.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Error> {
        let (event, position) = self.next()?;
        let too_deep = || Error::at(&position, format!("more than {MAX_DEPTH} levels of lists and mappings"));
        let inner = depth.checked_sub(1).ok_or_else(too_deep);
        let (anchor, tag, value, is_plain) = match event {
            EventData::Alias { anchor } => {
                let unknown = "the alias has no complete anchor before it; put a text that starts with * in quotes";
                let node = self.anchors.get(&anchor).ok_or_else(|| Error::at(&position, unknown))?;
                self.budget.take(node.bytes(), &position)?;
                return if node.depth() > depth { Err(too_deep()) } else { Ok(Some(node.clone())) };
            }
            EventData::Scalar { anchor, tag, value, style, .. } => {
                let is_plain = style == ScalarStyle::Plain && !tag.as_ref().is_some_and(|tag| tag.ends_with(":str"));
                let is_null = is_plain && matches!(&*value, "" | "~" | "null" | "Null" | "NULL");
                (anchor, tag, if is_null { Value::Null } else { Value::Text(value) }, is_plain)
            }
            EventData::SequenceStart { anchor, tag, .. } => {
                let inner = inner?;
                let items = std::iter::from_fn(|| self.node(inner).transpose());
                (anchor, tag, Value::List(items.collect::<Result<_, _>>()?), false)
            }
            EventData::MappingStart { anchor, tag, .. } => (anchor, tag, self.mapping(inner?)?, false),
            _ => return Ok(None),
        };
        let tag = match tag.as_deref() {
            Some("!reset") => Tag::Reset,
            Some("!override") => Tag::Override,
            Some(other) if !other.starts_with("tag:yaml.org,") => {
                let problem = "only the tags !reset and !override exist; put a text that starts with ! in quotes";
                return Err(Error::at(position, problem));
            }
            _ => Tag::Merge,
        };
        let node = Node { position, value, is_plain, tag };
        self.budget.take(if anchor.is_some() { node.bytes() } else { size_of::<Node>() }, &node.position)?;
        self.anchors.extend(anchor.map(|anchor| (anchor, node.clone())));
        Ok(Some(node))
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, Error> {
        let (mut entries, mut merged, mut keys) = (Vec::new(), Vec::new(), HashSet::new());
        while let Some(key) = self.node(depth)? {
            let name = key.text().ok_or_else(|| key.error("a key must be a text; put a text with braces in quotes"))?;
            if !keys.insert(name.to_owned()) {
                return Err(key.error(format!("the key {name:.80} appears twice; remove one")));
            }
            let value = self.node(depth)?.ok_or_else(|| key.error("the value is missing"))?;
            if name != MERGE_KEY || !key.is_plain {
                entries.push((name.to_owned(), Node { position: key.position, ..value }));
                continue;
            }
            for mapping in value.items() {
                let Value::Mapping(more) = &mapping.value else {
                    return Err(key.error("<<: expected a mapping, or a list of mappings"));
                };
                merged.extend(more.iter().cloned());
            }
        }
        // Keys of the mapping itself take precedence, then earlier merged ones.
        let resets = entries.iter().enumerate().filter(|(_, (_, own))| own.tag == Tag::Reset);
        let mut resets: HashMap<String, usize> = resets.map(|(at, (key, _))| (key.clone(), at)).collect();
        for (key, value) in merged {
            // As in Compose, `!reset` removes the values of earlier files, and not a merged one.
            match resets.remove(&key) {
                Some(at) if value.tag != Tag::Reset => entries[at].1 = Node { tag: Tag::Override, ..value },
                _ if keys.insert(key.clone()) => entries.push((key, value)),
                _ => {}
            }
        }
        Ok(Value::Mapping(entries))
    }
}
