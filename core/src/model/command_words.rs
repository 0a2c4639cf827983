//! The words of a service's command, which may be the script of a shell.

use super::ServiceSpec;

/// A command could repeat a long variable thousands of times.
const MAX_EXPANDED_WORDS: usize = 10_000;

/// Returns the last value of an option.
pub(super) fn option<'a>(spec: &'a ServiceSpec, name: &str) -> Option<&'a str> {
    words(spec).windows(2).rfind(|pair| pair[0] == name).map(|pair| pair[1])
}

/// A word that is one of the service's own variables, as `$OPTIONS` or `${OPTIONS}`, is replaced by the words of its value.
pub fn words(spec: &ServiceSpec) -> Vec<&str> {
    let value_of = |word: &str| spec.env.get(word.strip_prefix('$')?.trim_matches(['{', '}']));
    let written = spec.command.iter().chain(&spec.args).flat_map(|part| split(part));
    let mut words = Vec::new();
    for word in written {
        match value_of(word).filter(|_| words.len() < MAX_EXPANDED_WORDS) {
            Some(value) => words.extend(split(value)),
            None => words.push(word),
        }
    }
    words
}

fn split(text: &str) -> impl Iterator<Item = &str> {
    text.split_whitespace().map(|word| word.trim_matches(['"', '\'', ';']))
}
