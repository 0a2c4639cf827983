//! Checks that a task would get the empty volume that takes the place of a lost one. `servers` are the services that may load its dump.

use goat_core::model::volume::{binding_mounts, is_of_one_slot, name_in_slot};
use goat_core::model::{ServiceId, ServiceSpec};
use goat_proto::v1::{Volume, WhatIfRequest};

use crate::client::Client;
use crate::cmd::what_if::Preview;
use crate::exit::Failure;

/// Refuses the volume of a replica that is scaled away.
pub(super) fn check_has_replica(lost: &Volume, servers: &[&ServiceSpec]) -> Result<(), Failure> {
    let missing: Option<Vec<u32>> = servers.iter().map(|spec| removed_slot(spec, &lost.name)).collect();
    let Some((spec, slot)) = servers.iter().zip(missing.unwrap_or_default()).next() else { return Ok(()) };
    let service = &spec.name;
    Err(Failure::failed(format!(
        "{} belongs to replica {slot} of {service}, which is scaled away, so no task would load the dump",
        lost.name
    ))
    .with_hint(format!("run `goatctl service scale {service} {slot} --detach`, and repeat this command")))
}

/// Returns the slot that has a volume for itself, if the service has too few replicas for it.
fn removed_slot(spec: &ServiceSpec, name: &str) -> Option<u32> {
    let numbers = name.split(|letter: char| !letter.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
    let has_it = |slot: &u32| {
        let mut own = binding_mounts(spec).filter(|mount| is_of_one_slot(mount));
        own.any(|mount| name_in_slot(mount, spec, ServiceId::from_bits(0), *slot) == name)
    };
    numbers.filter(has_it).min().filter(|slot| *slot > spec.replicas())
}

/// Refuses tasks for which the scheduler would find no node. The restore goes on if no manager can tell.
pub(super) async fn check_fits(client: &Client, lost: &Volume, servers: &[&ServiceSpec]) -> Result<(), Failure> {
    let request = WhatIfRequest { given_up_volume: lost.name.clone(), is_summary: true, ..WhatIfRequest::default() };
    let preview = Preview::of(client, request, false).await?;
    let unplaced: Option<Vec<_>> =
        servers.iter().map(|spec| preview.placements().find(|it| it.service == spec.name)).collect();
    let Some(first) = unplaced.unwrap_or_default().into_iter().next() else { return Ok(()) };
    let Volume { name, node, .. } = lost;
    Err(Failure::failed(format!("no task of {} would start and load the dump, since {}", first.service, first.reason))
        .with_hint(format!(
            "make room, or provide a node that meets the constraints of the release that it last ran, and repeat this command; to give \
             up the volume all the same, run `goatctl volume rm {name} --node {node} --forget`"
        )))
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Mode, Mount};

    use super::*;

    #[test]
    fn only_the_volume_of_a_replica_that_is_scaled_away_is_refused() {
        for (source, name, remedy) in [
            ("pg16-{{.Task.Slot}}", "pg16-3", Some("scale db 3 --detach")),
            ("pg16-{{.Task.Slot}}", "pg16-2", None),
            ("{{.Task.Name}}_data", "db.12_data", Some("scale db 12 --detach")),
            ("data-3", "data-3", None),
        ] {
            let mounts = vec![Mount { source: source.into(), ..Mount::default() }];
            let mode = Mode::Replicated { replicas: 2 };
            let spec = ServiceSpec { name: "db".into(), mode, mounts, ..ServiceSpec::default() };
            let verdict = check_has_replica(&Volume { name: name.into(), ..Volume::default() }, &[&spec]);
            match (verdict, remedy) {
                (Err(failure), Some(remedy)) => assert!(failure.to_string().contains(remedy), "{failure}"),
                (verdict, remedy) => assert_eq!((verdict, remedy), (Ok(()), None), "{name}"),
            }
        }
    }
}
