//! Splits a `command` that is written as one text. No shell runs it, and Compose's rules differ from a shell's.

/// The words of a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Words {
    pub words: Vec<String>,
    /// Whether the text goes on after an operator such as `&&` or `>`, where Compose stops reading.
    pub is_cut: bool,
}

/// Unlike in Compose, a backslash at the end of a line continues it, and does not become a word.
pub fn split(text: &str) -> Result<Words, &'static str> {
    let (mut found, mut word, mut chars) = (Words::default(), None::<String>, text.chars());
    // The character that ends the present quotation.
    let mut closing = None;
    while let Some(c) = chars.next() {
        let kept = match (c, closing) {
            ('\\', _) if closing != Some('\'') => match chars.next().ok_or("it ends with a backslash")? {
                '\n' => continue,
                'n' => Some('\n'),
                't' => Some('\t'),
                escaped => Some(escaped),
            },
            (c, Some(end)) if c == end => closing.take().filter(|end| matches!(end, '`' | ')')),
            (c, Some(_)) => Some(c),
            (' ' | '\t' | '\r' | '\n', None) => {
                found.words.extend(word.take());
                continue;
            }
            (';' | '&' | '|' | '<' | '>', None) => {
                found.is_cut = true;
                // The number of a file descriptor, as in `2>`.
                word.take_if(|word| c == '>' && word.starts_with(|first: char| first.is_ascii_digit()));
                break;
            }
            ('"' | '\'' | '`', None) => {
                closing = Some(c);
                (c == '`').then_some(c)
            }
            ('(', None) if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                closing = Some(')');
                Some(c)
            }
            (c, None) => Some(c),
        };
        word.get_or_insert_default().extend(kept);
    }
    found.words.extend(word);
    if closing.is_some() { Err("a closing quote is missing") } else { Ok(found) }
}
