//! Tells the present copy of an unrecorded volume from those that its data has left, by what an earlier cluster has recorded on the nodes.

use goat_core::model::text::list;
use goat_proto::v1::{Node, VolumeUse};

use super::findings::Findings;

/// A node that has the volume, with its record.
pub(super) type FoundCopy<'a> = (&'a Node, Option<&'a VolumeUse>);

/// Returns the nodes among which tasks should get their copy, and refuses a start with an older one.
pub(super) fn best_nodes<'a>(
    name: &str,
    copies: &[FoundCopy<'a>],
    is_allowed: impl Fn(&&Node) -> bool,
    findings: &mut Findings,
) -> Vec<&'a Node> {
    let nodes_if = |is_wanted: &dyn Fn(&FoundCopy<'a>) -> bool| -> Vec<&'a Node> {
        copies.iter().filter(|copy| is_wanted(copy)).map(|(node, _)| *node).collect()
    };
    let all = nodes_if(&|_| true);
    let present = nodes_if(&|copy| !is_superseded(copy, copies) && !is_sent(copy));
    let left: Vec<&Node> = all.iter().copied().filter(|node| present.iter().all(|it| it.id != node.id)).collect();
    if left.is_empty() {
        return all;
    }
    if present.is_empty() {
        let latest = nodes_if(&|copy| !is_superseded(copy, copies));
        let node = latest.first().map_or("NODE", |node| &node.name);
        findings.refuse(
            format!("a move has taken the volume {name} from {node} to another machine, so the copy on {node} may be old"),
            format!(
                "add that machine, or bring a backup back with `goatctl volume restore {name} --to {node} --force --store ...`"
            ),
        );
        return if latest.iter().any(&is_allowed) { latest } else { all };
    }
    let text = format!("the volume {name} on {} is older than that on {}", names(&left), names(&present));
    if !present.iter().any(&is_allowed) && left.iter().any(&is_allowed) {
        findings.refuse(
            format!("{text}, which the constraints exclude"),
            format!("apply without them first, and then run `goatctl volume move {name} --to NODE --force`"),
        );
        return all;
    }
    findings.warn(format!("{text}, and is not used"));
    present
}

/// Whether the cluster that has used this copy last has used another one later.
fn is_superseded((_, own): &FoundCopy<'_>, copies: &[FoundCopy<'_>]) -> bool {
    let Some(own) = own else { return false };
    let mut others = copies.iter().filter_map(|(_, other)| *other);
    others.any(|other| other.cluster_id == own.cluster_id && other.fencing_token > own.fencing_token)
}

fn is_sent((_, last_use): &FoundCopy<'_>) -> bool {
    last_use.is_some_and(|it| it.is_sent)
}

fn names(nodes: &[&Node]) -> String {
    list(nodes.iter().map(|node| &node.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_get_the_copy_that_was_used_last() {
        let nodes = ["w1", "w2"].map(|name| Node { id: name.into(), name: name.into(), ..Node::default() });
        let used = |cluster: &str, fencing_token, is_sent| {
            Some(VolumeUse { cluster_id: cluster.into(), fencing_token, is_sent })
        };
        for (case, uses, excluded, expected, is_refused) in [
            ("moved", vec![used("a", 1, true), used("a", 2, false)], "", "w2", false),
            ("restored elsewhere", vec![used("a", 3, false), used("a", 2, false)], "", "w1", false),
            ("two clusters", vec![used("a", 1, false), used("b", 2, false)], "", "w1 w2", false),
            ("of Compose", vec![None, used("a", 2, false)], "", "w1 w2", false),
            ("a constraint for the old one", vec![used("a", 1, true), used("a", 2, false)], "w2", "w1 w2", true),
            ("the target is away", vec![used("a", 1, true)], "", "w1", true),
            ("the last target is away", vec![used("a", 1, true), used("a", 2, true)], "", "w2", true),
        ] {
            let copies: Vec<_> = nodes.iter().zip(uses.iter().map(Option::as_ref)).collect();
            let mut findings = Findings::default();
            let best = best_nodes("data", &copies, |node| node.name != excluded, &mut findings);
            assert_eq!(Vec::from_iter(best.iter().map(|node| &*node.name)).join(" "), expected, "{case}");
            assert_eq!(findings.report(false).is_err(), is_refused, "{case}");
        }
    }
}
