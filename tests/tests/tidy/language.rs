//! Checks the language of comments and documentation: openings and words that make a sentence hard to read are
//! reported.

use goat_tests::tree::{Source, sources};

/// Words that a comment must not start with. It starts with a noun phrase or a verb: "The node's ...", "Returns the
/// ...", "Whether ...".
const OPENINGS: &[&str] = &["What", "Where", "Who", "Whoever", "Whom", "Whose", "By how", "How much", "How many"];

/// Words to avoid, and their replacements.
const WORDS: &[(&str, &str)] = &[
    ("anew", "again"),
    ("beside", "next to"),
    ("besides", "also"),
    ("had better", "must"),
    ("heard", "received"),
    ("is to be", "must be, or will be"),
    ("lest", "so that ... not"),
    ("none where", "none if"),
    ("at the most", "at most"),
    ("told", "notified, or sent"),
    ("whoever", "anyone who"),
];

/// Metaphors, bare participles and pronouns that must not name a type.
const TYPE_NAMES: &str = "Alone Aside Asked Asking Blow Book Cast Deed Desk Doing Draft Ear Fabric Fate Gathered \
    Given Gone Ground Heard Held Invited Judge Keeper Kept Kindred Later Lenient Lot Mind \
    Newcomer Parcel Parts Place Placing Promised Ran Refound Remembered Room Roster Scene Seat \
    Seated Seen Sheet Shown Sight Standing Strike Told Undo Unsettled Unwelcome Vain Want Way \
    Weather Who Wish Word Workshop Yard Yardstick";

/// Returns the comment of a line of source code, or a line of documentation without its code.
fn prose(source: &Source, line: &str) -> Option<String> {
    if source.path.ends_with(".md") {
        let is_code = line.starts_with("    ") || line.starts_with("```");
        // Every second part is code between backticks.
        return (!is_code).then(|| line.split('`').step_by(2).collect::<Vec<_>>().join("_"));
    }
    let (before, comment) = line.split_once("//")?;
    (!before.ends_with(':')).then(|| comment.trim_start_matches(['/', '!']).trim().to_owned())
}

fn has_word(text: &str, word: &str) -> bool {
    let is_letter =
        |character: Option<char>| character.is_some_and(|character| character.is_alphanumeric() || character == '_');
    text.match_indices(word)
        .any(|(at, _)| !is_letter(text[..at].chars().next_back()) && !is_letter(text[at + word.len()..].chars().next()))
}

/// Returns the correction for a line of prose, if it needs one. `is_first`: a comment starts with this line.
fn advice(text: &str, is_first: bool) -> Option<String> {
    let opening = OPENINGS.iter().find(|opening| {
        is_first && text.strip_prefix(*opening).is_some_and(|rest| rest.starts_with(' ')) && !text.ends_with('?')
    });
    if let Some(opening) = opening {
        return Some(format!("starts with {opening:?}: start with a noun or a verb"));
    }
    let lower = text.to_lowercase();
    WORDS.iter().find(|(word, _)| has_word(&lower, word)).map(|(word, plain)| format!("{word:?}: write {plain}"))
}

/// Returns all findings in a file.
fn findings(source: &Source) -> Vec<String> {
    let (mut found, mut was_comment) = (Vec::new(), false);
    for (number, line) in source.text.lines().enumerate() {
        let text = prose(source, line);
        if let Some(advice) = text.as_ref().and_then(|text| advice(text, !was_comment)) {
            found.push(format!("{}:{}: {advice}", source.path, number + 1));
        }
        was_comment = text.is_some_and(|text| !text.is_empty());
    }
    found
}

#[test]
fn comments_and_documentation_use_plain_english() {
    let mut files = Vec::from_iter([".rs", ".md", ".proto"].into_iter().flat_map(sources));
    // This file contains the words themselves.
    files.retain(|source| source.path != "tests/tests/tidy/language.rs");
    let found: Vec<_> = files.iter().flat_map(findings).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn types_are_named_with_standard_terms() {
    let mut found = Vec::new();
    for source in sources(".rs") {
        let words: Vec<_> = source.text.split(|c: char| !c.is_alphanumeric()).collect();
        let types = words.windows(2).filter(|pair| ["struct", "enum", "trait", "type"].contains(&pair[0]));
        let banned = types.filter(|pair| TYPE_NAMES.split(' ').any(|name| name == pair[1]));
        found.extend(banned.map(|pair| format!("{}: {}", source.path, pair[1])));
    }
    assert!(found.is_empty(), "use a noun from the field: {found:#?}");
}

#[test]
fn unclear_wording_is_found_and_plain_wording_is_accepted() {
    assert!(advice("What must never be.", true).is_some());
    assert!(advice("Told when the node is removed.", true).is_some());
    assert!(advice("What must never be.", false).is_none());
    assert!(advice("Whether the node drains. `None` if it is not known.", true).is_none());
    assert!(advice("What now?", true).is_none());
}
