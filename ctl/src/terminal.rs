//! Makes text safe for a terminal. All output passes through here, except the bytes that a task has written.

use std::borrow::Cow;

/// Whether a terminal would act on the character, or reorder the text after it, instead of showing it.
pub const fn is_unprintable(character: char) -> bool {
    matches!(character, '\0'..='\x08' | '\x0b'..='\x1f' | '\x7f'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes all control characters except newlines and tabs, as in `\u001b`. JSON keeps its meaning.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return text.into();
    }
    let escape = |character: char| match is_unprintable(character) {
        true => format!("\\u{:04x}", u32::from(character)),
        false => character.into(),
    };
    text.chars().map(escape).collect::<String>().into()
}

/// Like [`printable`], for text that must not begin another row or column.
pub fn printable_line(text: &str) -> String {
    printable(&text.replace(['\n', '\r', '\t'], " ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_shown_and_json_keeps_its_meaning() {
        let text = "é\x1b[2J\r\u{9b}\u{202e}\n\t";
        assert_eq!(printable(text), "é\\u001b[2J\\u000d\\u009b\\u202e\n\t");
        assert_eq!(printable_line("a\nb\x07"), "a b\\u0007");
        let json = serde_json::to_string(text).expect("a text can be encoded");
        assert_eq!(serde_json::from_str::<String>(&printable(&json)).expect("it is JSON"), text);
    }
}
