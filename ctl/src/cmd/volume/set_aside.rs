//! Asks before a transfer replaces a copy that was set aside. `--force` is no answer: the user may mean only the copy in use.

use goat_proto::v1::Volume;

use crate::cmd::confirmation;
use crate::exit::{Failure, print_stderr};

/// Warns of each such copy on the node of `--to`, and asks on a terminal. The managers never choose one themselves.
pub(super) fn confirm_replacement(volumes: &[Volume], names: &[String], to: &str) -> Result<(), Failure> {
    if to.is_empty() {
        return Ok(());
    }
    for Volume { name, node, .. } in volumes.iter().filter(|copy| is_replaced(copy, names, to)) {
        print_stderr(&format!(
            "warning: this replaces the copy on {node}, which was set aside and may have data that no other copy of {name} has"
        ));
        if confirmation::can_ask() && !confirmation::agrees("Replace it?")? {
            return Err(Failure::failed("nothing was changed: not confirmed")
                .with_hint(format!("`goatctl volume export {name} {name}-{node}.tar --node {node}` saves that copy")));
        }
    }
    Ok(())
}

fn is_replaced(copy: &Volume, names: &[String], to: &str) -> bool {
    copy.is_diverged && names.contains(&copy.name) && (copy.node == to || copy.node_id == to)
}

/// Returns these volumes, and those that `--all` may take along: they are on the same node, and linked by services.
pub(super) fn with_linked(volumes: &[Volume], names: &[String]) -> Vec<String> {
    let (mut linked, mut others): (Vec<&Volume>, Vec<&Volume>) =
        volumes.iter().filter(|copy| !copy.is_spare).partition(|copy| names.contains(&copy.name));
    let mut found = names.to_vec();
    while let Some(copy) = linked.pop() {
        for other in others.extract_if(.., |it| {
            it.node_id == copy.node_id && it.services.iter().any(|name| copy.services.contains(name))
        }) {
            found.push(other.name.clone());
            linked.push(other);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_set_aside_copy_on_the_target_needs_consent() {
        let names = ["data".to_owned()];
        let copy = Volume {
            name: "data".into(),
            node: "c".into(),
            node_id: "id".into(),
            is_diverged: true,
            ..Volume::default()
        };
        assert!(is_replaced(&copy, &names, "c") && is_replaced(&copy, &names, "id"));
        assert!(!is_replaced(&copy, &names, "a") && !is_replaced(&copy, &[], "c"));
        assert!(!is_replaced(&Volume { is_diverged: false, ..copy }, &names, "c"));
    }

    #[test]
    fn volumes_are_linked_through_several_services() {
        let volumes = [("a", "x"), ("b", "x y"), ("c", "y"), ("d", "z")].map(|(name, services)| Volume {
            name: name.into(),
            services: services.split(' ').map(String::from).collect(),
            ..Volume::default()
        });
        assert_eq!(with_linked(&volumes, &["a".to_owned()]), ["a", "b", "c"]);
    }
}
