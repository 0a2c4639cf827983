//! Placeholders in environment variables, host names and mount sources, which each node replaces: `{{.Node.Hostname}}`.
//!
//! They are those of `docker service create`. Other text in double braces is kept, because programs have templates of
//! their own.

use super::id::{NodeId, ServiceId, TaskId};

/// A value that differs between the tasks of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placeholder {
    ServiceId,
    ServiceName,
    NodeId,
    NodeHostname,
    TaskId,
    TaskName,
    TaskSlot,
}

impl Placeholder {
    pub const ALL: [(&'static str, Self); 7] = [
        (".Service.ID", Self::ServiceId),
        (".Service.Name", Self::ServiceName),
        (".Node.ID", Self::NodeId),
        (".Node.Hostname", Self::NodeHostname),
        (".Task.ID", Self::TaskId),
        (".Task.Name", Self::TaskName),
        (".Task.Slot", Self::TaskSlot),
    ];

    pub fn of(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, placeholder)| *placeholder)
    }
}

/// The values of the placeholders for one task.
#[derive(Debug, Clone, Copy)]
pub struct Values<'a> {
    pub service: (ServiceId, &'a str),
    pub node: (NodeId, &'a str),
    pub task: TaskId,
    pub slot: u32,
}

impl Values<'_> {
    pub fn of(&self, placeholder: Placeholder) -> String {
        match placeholder {
            Placeholder::ServiceId => self.service.0.to_string(),
            Placeholder::ServiceName => self.service.1.to_owned(),
            Placeholder::NodeId => self.node.0.to_string(),
            Placeholder::NodeHostname => self.node.1.to_owned(),
            Placeholder::TaskId => self.task.to_string(),
            Placeholder::TaskName => format!("{}.{}", self.service.1, self.slot),
            Placeholder::TaskSlot => self.slot.to_string(),
        }
    }
}

/// Replaces all placeholders of a text.
pub fn expand(text: &str, value: impl Fn(Placeholder) -> String) -> String {
    replace(text, |name| Placeholder::of(name).map(&value))
}

/// Returns a text that has the same value for the tasks of any service as this one has for those of the named service.
pub fn for_service(text: &str, service: &str) -> String {
    replace(text, |name| match Placeholder::of(name)? {
        Placeholder::ServiceName => Some(service.to_owned()),
        Placeholder::TaskName => Some(format!("{service}.{{{{.Task.Slot}}}}")),
        _ => Some(format!("{{{{{name}}}}}")),
    })
}

/// Replaces each pair of double braces for whose content `value` returns a text. Inserted texts are not examined.
pub fn replace(text: &str, mut value: impl FnMut(&str) -> Option<String>) -> String {
    let (mut expanded, mut rest) = (String::with_capacity(text.len()), text);
    while let Some((before, name, after)) = next(rest) {
        expanded.push_str(before);
        match value(name) {
            Some(value) => expanded.push_str(&value),
            None => expanded.push_str(&rest[before.len()..rest.len() - after.len()]),
        }
        rest = after;
    }
    expanded.push_str(rest);
    expanded
}

/// Returns the placeholders of a text.
pub fn placeholders(text: &str) -> impl Iterator<Item = Placeholder> {
    std::iter::successors(next(text), |(.., after)| next(after)).filter_map(|(_, name, _)| Placeholder::of(name))
}

/// Returns the first placeholder of a service, node or task that does not exist, such as `.Node.Name`.
pub fn find_unknown(text: &str) -> Option<&str> {
    let mut rest = text;
    while let Some((_, name, after)) = next(rest) {
        let is_ours = [".Service.", ".Node.", ".Task."].iter().any(|prefix| name.starts_with(prefix));
        if is_ours && Placeholder::of(name).is_none() {
            return Some(name);
        }
        rest = after;
    }
    None
}

/// Returns the text before the next pair of double braces, the trimmed text in them, and the text after them.
fn next(text: &str) -> Option<(&str, &str, &str)> {
    let (before, inner) = text.split_once("{{")?;
    let (name, after) = inner.split_once("}}")?;
    Some((before, name.trim(), after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_and_other_templates_are_kept() {
        let expanded = |text| expand(text, |placeholder| format!("<{placeholder:?}>"));
        assert_eq!(expanded("db-{{.Task.Slot}}.{{ .Node.Hostname }}!"), "db-<TaskSlot>.<NodeHostname>!");
        for text in ["", "{{", "}}{{", "{{ .Values.port }}", "{{}}", "a{{range}}b", "é{{é}}"] {
            assert_eq!(expanded(text), text);
        }
    }

    #[test]
    fn a_placeholder_that_does_not_exist_is_found() {
        assert_eq!(find_unknown("{{.Task.Slot}} {{ .Node.Name }}"), Some(".Node.Name"));
        assert_eq!(find_unknown("{{.Task.Slot}} {{ .Values.name }} {{.Node.Name"), None);
    }
}
