//! The words of a service's command, which may be the script of a shell.

use super::ServiceSpec;

/// Returns the last value of an option.
pub(super) fn option<'a>(spec: &'a ServiceSpec, name: &str) -> Option<&'a str> {
    words(spec).windows(2).rfind(|pair| pair[0] == name).map(|pair| pair[1])
}

pub(super) fn words(spec: &ServiceSpec) -> Vec<&str> {
    let parts = spec.command.iter().chain(&spec.args).flat_map(|word| word.split_whitespace());
    parts.map(|word| word.trim_matches(['"', '\'', ';'])).collect()
}
