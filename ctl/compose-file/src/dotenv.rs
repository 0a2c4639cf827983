//! Files with variables: `.env`, `--env-file` and `env_file`.

use std::collections::BTreeSet;
use std::path::Path;

use crate::node::{Budget, Error, Variables};
use crate::template::{Lookup, substitute};
use crate::text;

/// Reads files into one set of variables. A later value replaces an earlier one, and can refer to it.
pub struct Reader<'a> {
    /// Has the variables that take precedence in references.
    outer: Lookup<'a>,
    pub variables: Variables,
    /// Variables that were referred to although they have no value.
    pub missing: BTreeSet<String>,
    budget: Budget,
}

impl std::fmt::Debug for Reader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.variables.keys()).finish()
    }
}

impl<'a> Reader<'a> {
    pub fn new(outer: Lookup<'a>) -> Self {
        Self { outer, variables: Variables::new(), missing: BTreeSet::new(), budget: Budget::new() }
    }

    /// `name` is shown in errors. In a raw file, neither quotes nor variables have a meaning.
    pub fn read_file(&mut self, path: &Path, name: &str, is_raw: bool) -> Result<(), Error> {
        let text = text::read_file(path).map_err(|error| Error::at(name, error))?;
        if !is_raw {
            return self.read(&text, name);
        }
        for line in text.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.split_once('=') {
                Some((key, value)) => drop(self.variables.insert(key.into(), value.into())),
                None => self.inherit(line),
            }
        }
        Ok(())
    }

    pub fn read(&mut self, text: &str, name: &str) -> Result<(), Error> {
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let place = Line { name, before: &text[..text.len() - rest.len()] };
            rest = match rest.strip_prefix('#') {
                Some(comment) => split_line(comment).1,
                None => self.statement(rest, &place)?,
            }
            .trim_start();
        }
        Ok(())
    }

    fn inherit(&mut self, key: &str) {
        self.variables.extend((self.outer)(key).map(|value| (key.to_owned(), value.to_owned())));
    }

    /// Reads one variable, and returns the text after it.
    fn statement<'t>(&mut self, text: &'t str, place: &Line<'_>) -> Result<&'t str, Error> {
        let exported = text.strip_prefix("export").filter(|rest| rest.starts_with(|c: char| c.is_ascii_whitespace()));
        let text = exported.map_or(text, |rest| rest.trim_start_matches(is_blank));
        let (key, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
        let key = key.trim_end();
        if !key.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
            let remedy =
                "expected NAME=VALUE with a name of letters, digits and _.-; put a value of several lines in quotes";
            return Err(Error::at(place, remedy));
        }
        let Some(rest) = rest.strip_prefix(['=', ':']) else {
            self.inherit(key);
            return Ok(rest);
        };
        let (value, rest) = self
            .value(rest.trim_start_matches(is_blank))
            .map_err(|problem| Error::at(place, format!("{key}: {problem}")))?;
        self.budget.take(value.len(), place)?;
        self.variables.extend((!key.is_empty()).then(|| (key.to_owned(), value)));
        Ok(rest)
    }

    fn value<'t>(&mut self, text: &'t str) -> Result<(String, &'t str), String> {
        let (template, rest) = if let Some(inner) = text.strip_prefix('\'') {
            return quoted(inner, '\'');
        } else if let Some(inner) = text.strip_prefix('"') {
            quoted(inner, '"').map(|(value, rest)| (unescape(&value), rest))?
        } else {
            let (line, rest) = split_line(text);
            (line.split_once(" #").map_or(line, |(value, _)| value).trim_end().to_owned(), rest)
        };
        let (outer, earlier) = (self.outer, &self.variables);
        let lookup = |name: &str| outer(name).or_else(|| earlier.get(name).map(String::as_str));
        Ok((substitute(&template, &lookup, &mut self.missing)?, rest))
    }
}

/// A place in a file. Its line is counted only for an error.
struct Line<'a> {
    name: &'a str,
    before: &'a str,
}

impl std::fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.name, self.before.matches('\n').count() + 1)
    }
}

const fn is_blank(c: char) -> bool {
    matches!(c, '\t' | '\x0b' | '\x0c' | '\r' | ' ' | '\u{85}' | '\u{a0}')
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Splits a text at its closing quote. A backslash stays, except in front of a quote.
fn quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let (mut value, mut chars) = (String::new(), text.chars());
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(next) if next == quote => value.push(quote),
                next => value.extend(['\\'].into_iter().chain(next)),
            },
            c if c == quote => return Ok((value, chars.as_str())),
            c => value.push(c),
        }
    }
    Err(format!("the closing {quote} is missing"))
}

/// Resolves the escapes of a value in double quotes. Unknown ones stay.
fn unescape(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        out.push_str(before);
        let (replacement, length) = match after.bytes().next() {
            Some(b'a') => ("\x07".into(), 1),
            Some(b'b') => ("\x08".into(), 1),
            Some(b'f') => ("\x0c".into(), 1),
            Some(b'n') => ("\n".into(), 1),
            Some(b'r') => ("\r".into(), 1),
            Some(b't') => ("\t".into(), 1),
            Some(b'v') => ("\x0b".into(), 1),
            Some(b'$') => ("$$".into(), 1),
            Some(byte @ (b'"' | b'\\')) => (char::from(byte).to_string(), 1),
            Some(b'0') => {
                let digits = &after[1..=after[1..].bytes().take(3).take_while(u8::is_ascii_digit).count()];
                let byte = u8::from_str_radix(digits, 8).ok().filter(|_| digits.len() == 3);
                (byte.map_or_else(|| format!("\\{digits}"), |byte| char::from(byte).to_string()), 1 + digits.len())
            }
            _ => ("\\".into(), 0),
        };
        out.push_str(&replacement);
        rest = &after[length..];
    }
    out + rest
}
