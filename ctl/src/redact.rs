//! Removes secrets from the debug bundle. Does no I/O.
//!
//! In structured data, only the texts in [`harmless`] are shown. All others are replaced, and then replaced wherever a
//! message or a log quotes them. Private keys, join tokens and passwords are replaced in any text.

mod harmless;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde_json::Value;

use harmless::{MANAGER_OPTIONS, Visibility, visibility};

/// Replacement for secrets.
pub const REDACTED: &str = "(redacted)";
/// Shorter values may be ordinary words, so they are not searched for in other texts.
const MIN_CHARS: usize = 6;
/// Names after which `=` introduces a secret, as in the options of a mount that Docker quotes.
const SECRET_NAMES: [&str; 4] = ["password=", "passwd=", "secret=", "-token="];
const TOKEN: &str = "goat1-";
const KEY_BEGIN: &str = "-----BEGIN ";
const KEY_END: &str = "-----END ";

/// Replaces secrets, and remembers them to find them in other texts.
#[derive(Debug, Default)]
pub struct Redactor {
    /// Longest first, since one secret may contain another.
    secrets: BTreeSet<(Reverse<usize>, String)>,
}

impl Redactor {
    /// Replaces and remembers the texts of a file's data that are not listed as harmless.
    pub fn hide_fields(&mut self, file: &str, data: &mut Value) {
        visit(data, &mut vec![file], &mut |path, text| match visibility(path) {
            // These repeat the errors of tasks, which would vanish from all files if they were remembered.
            None if path == ["events", "detail"] => REDACTED.clone_into(text),
            None if !text.is_empty() => self.hide(text),
            _ => {}
        });
    }

    /// Removes the remembered secrets from the messages in a file's data.
    pub fn clean_messages(&self, file: &str, data: &mut Value) {
        visit(data, &mut vec![file], &mut |path, text| match visibility(path) {
            Some(Visibility::Message) => *text = self.text(text),
            _ => *text = without_credentials(text),
        });
    }

    /// Replaces a text, and remembers it with its parts: a message may quote only the password in `user=a,password=b`.
    pub fn hide(&mut self, value: &mut String) {
        let secret = std::mem::replace(value, REDACTED.to_owned());
        let values = secret.split([',', '&', ';', ' ']).filter_map(|part| Some(part.split_once('=')?.1));
        let credentials = ["Bearer ", "Basic "].into_iter().filter_map(|scheme| secret.strip_prefix(scheme));
        for part in values.chain(credentials).chain([secret.as_str()]) {
            if part.chars().count() < MIN_CHARS || part == REDACTED {
                continue;
            }
            // Also remember the escaped form, as in JSON and debug output.
            let quoted = Value::from(part).to_string();
            let forms = [part, &quoted[1..quoted.len() - 1]];
            self.secrets.extend(forms.map(|form| (Reverse(form.len()), form.to_owned())));
        }
    }

    /// Returns the text without secrets.
    pub fn text(&self, text: &str) -> String {
        let replace = |text: String, (_, secret): &(_, String)| match text.contains(secret) {
            true => text.replace(secret, REDACTED),
            false => text,
        };
        without_credentials(&self.secrets.iter().fold(text.to_owned(), replace))
    }
}

/// Calls `visit_text` with each text and its path.
fn visit<'a>(value: &'a mut Value, path: &mut Vec<&'a str>, visit_text: &mut impl FnMut(&[&str], &mut String)) {
    match value {
        Value::String(text) => visit_text(path, text),
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, path, visit_text)),
        Value::Object(fields) => {
            for (name, field) in fields {
                path.push(name);
                visit(field, path, visit_text);
                path.pop();
            }
        }
        _ => {}
    }
}

/// Hides the values of the options that are not listed as harmless. `text` is a struct in Rust's indented debug format.
pub fn manager_options(text: &str) -> String {
    let mut is_shown = true;
    let line = |line: &str| {
        let option =
            line.strip_prefix("    ").filter(|rest| !rest.starts_with(' ')).and_then(|rest| rest.split_once(": "));
        let Some((name, value)) = option else {
            return (is_shown || line == "}").then(|| format!("{line}\n"));
        };
        is_shown = value == "None," || MANAGER_OPTIONS.split_whitespace().any(|listed| listed == name);
        Some(if is_shown { format!("{line}\n") } else { format!("    {name}: {REDACTED},\n") })
    };
    text.lines().filter_map(line).collect()
}

/// Removes the secrets that can be recognized by their form.
fn without_credentials(text: &str) -> String {
    // Most texts are names, ids and times, which need not be searched for each form.
    if !(text.contains('=') || text.contains('/') || text.contains(TOKEN) || text.contains(KEY_BEGIN)) {
        return text.to_owned();
    }
    let text = without_words(&without_keys(text), TOKEN, |c| c.is_ascii_alphanumeric() || c == '-');
    let is_part = |c: char| !c.is_whitespace() && !",\"".contains(c);
    without_passwords(&SECRET_NAMES.iter().fold(text, |text, name| without_words(&text, name, is_part)))
}

/// Removes PEM private keys, complete or truncated.
fn without_keys(text: &str) -> String {
    let (mut rest, mut out) = (text, String::with_capacity(text.len()));
    while let Some(at) = rest.find(KEY_BEGIN) {
        let (before, block) = rest.split_at(at);
        let label = block.get(KEY_BEGIN.len()..).and_then(|after| after.split("-----").next()).unwrap_or_default();
        let end = block.find(KEY_END).map_or(block.len(), |end| {
            let after = end + KEY_END.len();
            block[after..].find("-----").map_or(block.len(), |dashes| after + dashes + 5)
        });
        out.push_str(before);
        out.push_str(if label.contains("PRIVATE KEY") { REDACTED } else { &block[..end] });
        rest = &block[end..];
    }
    out + rest
}

/// Removes words with this prefix.
fn without_words(text: &str, begin: &str, is_part: impl Fn(char) -> bool) -> String {
    let (mut rest, mut out) = (text, String::with_capacity(text.len()));
    while let Some(at) = rest.find(begin) {
        let (before, word) = rest.split_at(at);
        let end = word.find(|c| !is_part(c)).unwrap_or(word.len());
        out.push_str(before);
        out.push_str(REDACTED);
        rest = &word[end..];
    }
    out + rest
}

/// Removes the user name and password from URLs such as `http://user:password@host`.
fn without_passwords(text: &str) -> String {
    let (mut rest, mut out) = (text, String::with_capacity(text.len()));
    while let Some(at) = rest.find("://") {
        let (before, after) = rest.split_at(at + 3);
        out.push_str(before);
        let end = after.find(|c: char| c.is_whitespace() || "/\"'<>(),".contains(c)).unwrap_or(after.len());
        if let Some(host) = after[..end].rfind('@') {
            out.push_str(REDACTED);
            rest = &after[host..];
        } else {
            rest = after;
        }
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_text_that_is_not_listed_is_removed_from_its_field_and_from_other_texts() {
        let mut redactor = Redactor::default();
        let spec = |env: &str, later: &str| json!([{ "spec": { "name": "web", "init": true, "env": { "DB": env }, "later": [later] } }]);
        let mut services = spec("pa\"ss\nword", "user=me,key=hunter2-and-more");
        redactor.hide_fields("services", &mut services);
        assert_eq!(services, spec(REDACTED, REDACTED));
        let logs = "cannot start: pa\"ss\nword; {\"detail\":\"pa\\\"ss\\nword\"} and hunter2-and-more, try 1 of 9";
        let clean = "cannot start: (redacted); {\"detail\":\"(redacted)\"} and (redacted), try 1 of 9";
        assert_eq!(redactor.text(logs), clean);
        assert_eq!(redactor.text(clean), clean, "once more changes nothing");
        assert_eq!(redactor.text("data: addr=a,password=b,ro"), "data: addr=a,(redacted),ro");
    }

    #[test]
    fn only_listed_options_of_a_manager_are_shown() {
        let options =
            "Config {\n    plaintext: true,\n    later: Some(\n        \"key\",\n    ),\n    other: None,\n}\n";
        assert_eq!(
            manager_options(options),
            "Config {\n    plaintext: true,\n    later: (redacted),\n    other: None,\n}\n"
        );
    }

    #[test]
    fn private_keys_tokens_and_passwords_are_removed_from_any_text() {
        let redactor = Redactor::default();
        let public = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----";
        let text = format!(
            "a -----BEGIN PRIVATE KEY-----\nMC4C\n-----END PRIVATE KEY----- b {public} c goat1-worker-abc-def. d \
             http://u:p@host:1/x e http://host/a@b f -----BEGIN PRIVATE KEY-----\nMC"
        );
        let clean = redactor.text(&text);
        let expected = format!(
            "a (redacted) b {public} c (redacted). d http://(redacted)@host:1/x e http://host/a@b f (redacted)"
        );
        assert_eq!(clean, expected);
    }

    #[test]
    fn each_form_of_secret_is_removed_when_it_is_the_only_one() {
        let redactor = Redactor::default();
        for name in SECRET_NAMES {
            assert_eq!(redactor.text(&format!("{name}x")), REDACTED);
        }
        assert_eq!(redactor.text("goat1-worker-abc"), REDACTED);
        assert_eq!(redactor.text("-----BEGIN PRIVATE KEY-----\nMC"), REDACTED);
        assert_eq!(redactor.text("http://u:p@host"), "http://(redacted)@host");
    }
}
