//! Variables in texts: `$NAME`, `${NAME}`, defaults, alternatives and required variables.

use std::collections::BTreeSet;

use crate::text::MAX_FILE_BYTES;

/// Maximum nesting of variables in the defaults of others.
const MAX_DEPTH: usize = 16;
const INVALID: &str =
    "expected ${NAME}, ${NAME:-default}, ${NAME:?message} or ${NAME:+value}; write $$ for a dollar sign";

/// Returns the value of a variable, if it is set.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

/// Replaces all variables in a text. Those that are used without a value and a default are added to `missing`.
pub fn substitute(text: &str, lookup: Lookup<'_>, missing: &mut BTreeSet<String>) -> Result<String, String> {
    let mut expansion = Expansion { lookup, missing, out: String::new() };
    expansion.expand(text, MAX_DEPTH)?;
    Ok(expansion.out)
}

struct Expansion<'a, 'b> {
    lookup: Lookup<'a>,
    missing: &'b mut BTreeSet<String>,
    out: String,
}

impl Expansion<'_, '_> {
    fn expand(&mut self, mut rest: &str, depth: usize) -> Result<(), String> {
        let depth = depth.checked_sub(1).ok_or_else(|| format!("more than {MAX_DEPTH} variables inside each other"))?;
        while let Some((before, after)) = rest.split_once('$') {
            self.out.push_str(before);
            rest = match (after.strip_prefix('{'), split_name(after)) {
                (Some(inner), _) => self.braced(inner, depth)?,
                (None, ("", rest)) => {
                    self.out.push('$');
                    rest.strip_prefix('$').unwrap_or(rest)
                }
                (None, (name, rest)) => {
                    self.variable(name);
                    rest
                }
            };
            if self.out.len() > MAX_FILE_BYTES {
                return Err(format!("its variables make the value longer than {} KiB", MAX_FILE_BYTES >> 10));
            }
        }
        self.out.push_str(rest);
        Ok(())
    }

    fn variable(&mut self, name: &str) {
        match (self.lookup)(name) {
            Some(value) => self.out.push_str(value),
            None => drop(self.missing.insert(name.to_owned())),
        }
    }

    /// Evaluates the text after `${`, and returns what follows its closing brace.
    fn braced<'t>(&mut self, text: &'t str, depth: usize) -> Result<&'t str, String> {
        let end = closing_brace(text).ok_or(INVALID)?;
        let (name, operation) = split_name(&text[..end]);
        // With a colon, an empty value counts as missing.
        let (value, operation) = match operation.strip_prefix(':') {
            Some(operation) => ((self.lookup)(name).filter(|value| !value.is_empty()), operation),
            None => ((self.lookup)(name), operation),
        };
        match (operation.split_at_checked(1), value) {
            _ if name.is_empty() => return Err(INVALID.into()),
            _ if name.len() == end => self.variable(name),
            (Some(("-" | "?", _)), Some(value)) => self.out.push_str(value),
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => self.expand(other, depth)?,
            (Some(("+", _)), None) => {}
            (Some(("?", "")), None) => return Err(format!("the variable {name} is required; set it in .env")),
            (Some(("?", message)), None) => return Err(format!("the variable {name} is required: {message}")),
            _ => return Err(INVALID.into()),
        }
        Ok(&text[end + 1..])
    }
}

/// Splits a text after the variable name at its start.
fn split_name(text: &str) -> (&str, &str) {
    let is_part = |at: usize, c: char| c == '_' || c.is_ascii_alphabetic() || (at > 0 && c.is_ascii_digit());
    text.split_at(text.char_indices().find(|(at, c)| !is_part(*at, *c)).map_or(text.len(), |(at, _)| at))
}

/// Returns the position of the brace that closes the one before `text`, or else of the last one in the line. Like Compose, it
/// does not count a brace that directly follows an opening one.
fn closing_brace(text: &str) -> Option<usize> {
    let (mut open, mut last, mut is_skipped) = (1, None, true);
    for (at, byte) in text.bytes().enumerate().take_while(|(_, byte)| *byte != b'\n') {
        last = if byte == b'}' { Some(at) } else { last };
        match (std::mem::take(&mut is_skipped), byte) {
            (false, b'{') => (open, is_skipped) = (open + 1, true),
            (false, b'}') if open == 1 => break,
            (false, b'}') => open -= 1,
            _ => {}
        }
    }
    last
}
