//! The data of earlier revisions: a rollback that changes it needs consent, and `volume prune` leaves it.

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::ServiceSpec;
use goat_core::model::volume::{binding_mounts, lasting_mounts, may_be_named};
use goat_core::state::can_keep_tasks;
use goat_proto::v1::{ListRevisionsRequest, Volume};
use tonic::Code;

use super::changed_mounts::{self, KnownData, mount_at, source_of};
use super::data_directory::Setting;
use super::second_writers;
use crate::client::{Client, Control};
use crate::exit::{Failure, print_stderr};
use crate::rows::{name_of, spec_of};

struct Revision {
    number: u32,
    state: String,
    spec: ServiceSpec,
}

impl Revision {
    fn is_completed(&self) -> bool {
        self.state == "completed"
    }
}

/// Returns the revisions of a service, oldest first; none if there is no such service, or if the managers keep none.
async fn revisions_of(client: &Client, reference: &str) -> Result<Vec<Revision>, Failure> {
    let request = ListRevisionsRequest { read: None, reference: reference.to_owned() };
    let reply = client.unary_unless(&[Code::NotFound, Code::Unimplemented], request, Control::list_revisions).await?;
    let listed = reply.into_iter().flat_map(|reply| reply.revisions).filter(|revision| revision.spec.is_some());
    listed.map(|it| Ok(Revision { number: it.number, spec: spec_of(it.spec.as_ref())?, state: it.state })).collect()
}

/// Fails if the rollback gives a mount other data, none or a second writer, unless the user accepts that with `force`.
pub async fn check(client: &Client, reference: &str, to: Option<u32>, force: bool) -> Result<(), Failure> {
    let revisions = revisions_of(client, reference).await?;
    let Some((current, earlier)) = revisions.split_last() else { return Ok(()) };
    if earlier.iter().all(|revision| super::data_directory::is_same(&revision.spec, &current.spec)) {
        return Ok(());
    }
    // Without a target, the managers refuse the rollback.
    let Some(target) = target_of(client, current, earlier, to).await? else { return Ok(()) };
    let name = &current.spec.name;
    let known = KnownData::read(client).await?;

    // An update that has not completed is taken back without consent, as an automatic rollback would do it.
    let mut risks = Vec::new();
    for change in changed_mounts::compare(&current.spec, &target.spec, &known) {
        if change.needs_consent && current.is_completed() {
            let remedy =
                change.setting.filter(|it| matches!(it, Setting::RedisLog | Setting::RedisDump)).map(Setting::remedy);
            risks.push(remedy.map_or_else(|| change.to_string(), |remedy| format!("{change}; {remedy}")));
        } else {
            print_stderr(&format!("warning: {change}"));
        }
    }
    if current.is_completed() {
        risks.extend(super::image_data::image_data_risks(client, &current.spec, &target.spec).await?);
    }

    // Another service may have taken over data of the target. A rollback keeps the present number of replicas.
    let present = second_writers::present_specs(client).await?;
    let now = second_writers::as_started(present.iter().find(|spec| spec.name == *name).unwrap_or(&current.spec));
    let restored = ServiceSpec { mode: now.mode, ..target.spec.clone() };
    for rivals in second_writers::find(client, Some(&now), &restored, &present).await? {
        if current.is_completed() && !rivals.may_be_apart() {
            risks.push(rivals.to_string());
        } else {
            print_stderr(&format!("warning: {rivals}"));
        }
    }

    // A volume of the earlier revision may have been removed since.
    for mount in binding_mounts(&target.spec).filter(|mount| known.lacks(mount, &target.spec)) {
        let source = source_of(mount, &target.spec);
        let is_mounted = mount_at(&current.spec, &mount.target).is_some_and(|now| now.source == mount.source);
        if !is_mounted {
            risks.push(format!(
                "the volume {source} of revision {} does not exist, so {name} would start empty",
                target.number
            ));
        }
    }
    let hint =
        format!("if this is what you want, run `goatctl service rollback {name} --to {} --force`", target.number);
    changed_mounts::accept(&risks, force, &hint)
}

/// Returns the revision that the managers will restore.
async fn target_of<'a>(
    client: &Client,
    current: &Revision,
    earlier: &'a [Revision],
    to: Option<u32>,
) -> Result<Option<&'a Revision>, Failure> {
    if let Some(number) = to {
        return Ok(earlier.iter().find(|revision| revision.number == number));
    }
    let prefers_completed = client.get_status().await?.format >= SAFETY_FORMAT.into();
    let others = || earlier.iter().rev().filter(|revision| !can_keep_tasks(&revision.spec, &current.spec));
    let completed = others().find(|revision| prefers_completed && revision.is_completed());
    Ok(completed.or_else(|| others().find(|revision| revision.state != "failed")))
}

/// Takes the volumes that a rollback would mount again out of a list of unused ones, and names them.
pub async fn keep_needed(client: &Client, unused: &mut Vec<Volume>) -> Result<(), Failure> {
    if unused.is_empty() {
        return Ok(());
    }
    let services = client.list_services(None).await?.services;
    let updated = services.iter().filter(|it| !it.removed && it.revision.as_ref().is_some_and(|now| now.number > 1));
    for service in updated {
        for Revision { number, spec, .. } in revisions_of(client, &service.id).await?.iter().rev() {
            let is_needed = |volume: &mut Volume| lasting_mounts(spec).any(|it| may_be_named(it, spec, &volume.name));
            for Volume { name, node, .. } in unused.extract_if(.., is_needed) {
                print_stderr(&format!(
                    "note: {name} stays, since revision {number} of {} mounts it; `goatctl volume rm {name} --node {node}` deletes it",
                    name_of(service)
                ));
            }
        }
    }
    Ok(())
}
