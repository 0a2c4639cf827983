//! The ways on for a load that has found no task. Users paste these commands, so each names the volume that gets the dump.

use goat_proto::v1::Volume;

use super::last_copy::nodes_with_spares;
use super::steps;

pub(super) fn hint(name: &str, volumes: &[Volume]) -> String {
    let server = match steps::services_of(volumes, name) {
        [only] => only.as_str(),
        _ => "SERVICE",
    };
    format!(
        "do one of these, and then repeat this command:\n  \
         - if the service was scaled down, scale it up until a task mounts {name}\n  \
         - if it was removed, apply its stack again\n  \
         - if its health check needs the data, run `goatctl service update {server} --no-health` before the restore, and \
         `goatctl service rollback {server}` after it\n  \
         - if damaged files keep the task from starting, save them and start empty: `goatctl service scale {server} 0 && \
         goatctl volume export {name} damaged.tar && goatctl volume import {name} \"$(mktemp -d)\" --force && \
         goatctl service scale {server} 1`\n  \
         - if the volume is gone, so that `goatctl volume ls` shows it as missing, {}",
        way_without_volume(name, volumes)
    )
}

/// A task then starts with an earlier copy, which the load overwrites.
fn way_without_volume(name: &str, volumes: &[Volume]) -> String {
    let used = volumes.iter().find(|it| it.name == name && !it.is_spare).map_or("NODE", |it| it.node.as_str());
    let mut commands: Vec<String> = nodes_with_spares(volumes, name)
        .iter()
        .map(|node| format!("goatctl volume export {name} {name}-{node}.tar --node {node}"))
        .collect();
    let verb = if commands.is_empty() {
        "run"
    } else {
        "save each earlier copy, which may be newer than the dump, and start the task with one:"
    };
    commands.push(format!("goatctl volume rm {name} --forget --node {used}"));
    format!("{verb} `{}`, and wait until a task runs", commands.join(" && "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(name: &str, node: &str) -> Volume {
        Volume { name: name.into(), node: node.into(), services: vec![format!("{name}-db")], ..Volume::default() }
    }

    #[test]
    fn an_earlier_copy_is_saved_before_a_task_gets_it() {
        let text = hint("data", &[copy("data", "a"), Volume { is_spare: true, ..copy("data", "b") }]);
        assert!(
            text.contains("export data data-b.tar --node b && goatctl volume rm data --forget --node a`"),
            "{text}"
        );
    }

    #[test]
    fn the_only_service_of_the_volume_is_named() {
        assert!(hint("trial", &[copy("real", "a"), copy("trial", "a")]).contains("scale trial-db 0"));
    }
}
