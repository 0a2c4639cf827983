//! Tells the present copy of an unrecorded volume from those that its data has left, by what an earlier cluster has recorded on the nodes.

use goat_core::model::text::list;
use goat_proto::v1::{Node, VolumeUse};

use super::findings::Findings;
use crate::output::local_time;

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
    for (node, last_use) in copies {
        if let Some(last_use) = last_use.filter(|it| is_written_after_move(it)) {
            findings.warn(format!(
                "a move has copied the volume {name} from {} at {}, and it was written there since, so two copies may have data of their own",
                node.name,
                local_time(last_use.sent_at_ms)
            ));
        }
    }
    let is_superseded = |copy: &FoundCopy<'a>| copies.iter().any(|other| supersedes(other, copy));
    // Another copy of that name need not be the target of the move.
    for copy in copies.iter().filter(|copy| left_at_ms(copy).is_some() && !is_superseded(copy)) {
        refuse_source(name, copy, findings);
    }
    let (older, latest) = (nodes_if(&is_superseded), nodes_if(&|copy| !is_superseded(copy)));
    if older.is_empty() {
        return latest;
    }
    let newer = nodes_if(&|copy| !is_superseded(copy) && copies.iter().any(|other| supersedes(copy, other)));
    let text = format!("the volume {name} on {} is older than that on {}", names(&older), names(&newer));
    if !newer.iter().any(&is_allowed) && copies.iter().any(|(node, _)| is_allowed(node)) {
        findings.refuse(
            format!("{text}, which the constraints exclude"),
            format!("apply with one for {} first, and then run `goatctl volume move {name} --to NODE`", names(&newer)),
        );
        return nodes_if(&|_| true);
    }
    findings.warn(format!("{text}, and is not used"));
    latest
}

/// Says how old the chosen copy is. It has no record of a restore that has replaced it on another machine.
pub(super) fn name_age(name: &str, node: &Node, copies: &[FoundCopy<'_>], findings: &mut Findings) {
    let own = copies.iter().find(|copy| copy.0.id == node.id && left_at_ms(copy).is_none());
    if let Some(last_use) = own.and_then(|(_, last_use)| *last_use).filter(|it| it.written_at_ms > 0) {
        findings.warn(format!(
            "the volume {name} on {} was last written at about {}; if its earlier cluster has gone on with the \
             data on another machine, add that one, or restore its backup",
            node.name,
            local_time(last_use.written_at_ms)
        ));
    }
}

/// The node does not know whether the move has succeeded, so its copy may also be the only one.
fn refuse_source(name: &str, copy: &FoundCopy<'_>, findings: &mut Findings) {
    let (node, time) = (&copy.0.name, local_time(left_at_ms(copy).unwrap_or_default()));
    findings.refuse(
        format!("a move has copied the volume {name} from {node} at {time}, so another machine may have newer data"),
        format!(
            "add that machine; if it is lost, restore a backup only if `goatctl volume backups {name} --store STORE --password-secret SECRET` lists one from \
             after that time"
        ),
    );
}

/// Whether the cluster that has used the second copy last has used the first one later, and nothing else has written the second since.
fn supersedes((_, later): &FoundCopy<'_>, (_, own): &FoundCopy<'_>) -> bool {
    let Some((later, own)) = later.zip(*own).filter(|(_, own)| !is_written_after_move(own)) else { return false };
    // The source of a move has no record if its last task began with an earlier release.
    let is_same_cluster = own.cluster_id.is_empty() || later.cluster_id == own.cluster_id;
    let has_later_files = own.sent_at_ms > 0 || later.written_at_ms >= own.written_at_ms;
    is_same_cluster && later.fencing_token > own.fencing_token && has_later_files
}

/// Compose or a person can use a copy, and leave no record.
const fn is_written_after_move(last_use: &VolumeUse) -> bool {
    last_use.sent_at_ms > 0 && last_use.written_at_ms > last_use.sent_at_ms
}

fn left_at_ms((_, last_use): &FoundCopy<'_>) -> Option<u64> {
    last_use.filter(|it| it.sent_at_ms > 0 && !is_written_after_move(it)).map(|it| it.sent_at_ms)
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
        let used = |cluster: &str, fencing_token, written_at_ms| {
            Some(VolumeUse { cluster_id: cluster.into(), fencing_token, sent_at_ms: 0, written_at_ms })
        };
        let sent = |fencing_token, written_at_ms| {
            used("a", fencing_token, written_at_ms).map(|it| VolumeUse { sent_at_ms: 50, ..it })
        };
        for (case, uses, excluded, expected, is_refused) in [
            ("moved", vec![sent(1, 40), used("a", 2, 40)], "", "w2", false),
            ("written after the move", vec![sent(1, 60), used("a", 2, 70)], "", "w1 w2", false),
            ("restored elsewhere", vec![used("a", 3, 70), used("a", 2, 40)], "", "w1", false),
            ("restored from an older backup", vec![used("a", 3, 30), used("a", 2, 40)], "", "w1 w2", false),
            ("two clusters", vec![used("a", 1, 40), used("b", 2, 70)], "", "w1 w2", false),
            ("of Compose", vec![None, used("a", 2, 70)], "", "w1 w2", false),
            ("a constraint for the old one", vec![sent(1, 40), used("a", 2, 70)], "w2", "w1 w2", true),
            ("the target is away, and a reader has a copy", vec![sent(1, 40), None], "", "w1 w2", true),
            ("the target is away", vec![sent(1, 40)], "", "w1", true),
            ("the last target is away", vec![sent(1, 40), sent(2, 40)], "", "w2", true),
        ] {
            let copies: Vec<_> = nodes.iter().zip(uses.iter().map(Option::as_ref)).collect();
            let mut findings = Findings::default();
            let best = best_nodes("data", &copies, |node| node.name != excluded, &mut findings);
            assert_eq!(Vec::from_iter(best.iter().map(|node| &*node.name)).join(" "), expected, "{case}");
            assert_eq!(findings.report(false).is_err(), is_refused, "{case}");
        }
    }
}
