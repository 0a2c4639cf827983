//! Decides whether a secret, a config or a login may be removed. Nobody can read a secret back, so its removal is final.
//!
//! | used by | secret or config | login |
//! | --- | --- | --- |
//! | the current spec of a service | refused | needs `force` |
//! | a task that has not ended, or a run in progress | refused | needs `force`: the task has its image |
//! | an unfinished update, or the revision that its failure restores | refused | refused |
//! | another earlier revision | needs `force` | removed |

use crate::codec::LIVES_FORMAT;
use crate::model::file::login_names;
use crate::model::text::list;
use crate::model::{Driver, FileKind, PullPolicy, ServiceSpec};
use crate::state::networks::active_specs;
use crate::state::{Service, State};

impl State {
    /// Returns the services whose tasks have a file, or may need it without a further request.
    pub fn services_needing<'a>(&'a self, kind: FileKind, name: &'a str) -> impl Iterator<Item = &'a Service> {
        self.services().filter(move |service| {
            let of_runs = self.active_runs(service.id).filter_map(|run| self.spec(service.id, run.spec_version));
            active_specs(self, service).chain(of_runs.map(|spec| &**spec)).any(|spec| uses(self, spec, kind, name))
        })
    }
}

fn uses(state: &State, spec: &ServiceSpec, kind: FileKind, name: &str) -> bool {
    if kind != FileKind::Registry {
        return spec.files.iter().any(|file| file.kind == kind && file.name == name);
    }
    let mut stored = login_names(&spec.image).into_iter().filter(|login| state.file(kind, login).is_some());
    spec.driver == Driver::Docker && spec.pull != PullPolicy::Never && stored.next().is_some_and(|login| login == name)
}

/// Says how the backups that use a secret get another one.
pub(super) fn replacement_in_backups(state: &State, kind: FileKind, name: &str) -> Option<String> {
    if kind != FileKind::Secret || state.format() < LIVES_FORMAT {
        return None;
    }
    let volume = state.volume_saved_with(name)?;
    let role =
        if state.backups_of(volume)?.settings.store.password_secret == name { "password" } else { "credentials" };
    Some(format!(
        "name that as `{role}_secret` in the stack's file, or run `goatctl volume backup {volume} --{role}-secret NEW`, \
         with --schedule again if it has one"
    ))
}

/// Returns the reason why the file must stay.
pub(super) fn obstacle(state: &State, kind: FileKind, name: &str, force: bool) -> Option<String> {
    if kind == FileKind::Registry {
        return login_obstacle(state, name, force);
    }
    if let Some(volume) = state.volume_saved_with(name).filter(|_| kind == FileKind::Secret) {
        let other_way = replacement_in_backups(state, kind, name)
            .map(|how| format!("; if it is wrong, create one with another name instead, and {how}"))
            .unwrap_or_default();
        return Some(format!(
            "secret {name} opens the backups of the volume {volume}; keep a copy of it, and then run `goatctl volume backup \
             {volume} --forget`{other_way}"
        ));
    }
    let users: Vec<&Service> = state.services_needing(kind, name).collect();
    if let Some(service) = users.iter().find(|service| uses(state, &service.spec, kind, name)) {
        return Some(used_by_current_spec(kind, name, &service.spec.name));
    }
    if !users.is_empty() {
        return Some(format!(
            "{kind} {name} is still needed by service {}: tasks run with it, or the failure of an unfinished update would \
             restore it; wait until the update or the run has ended",
            list(users.iter().map(|service| service.spec.name.clone()))
        ));
    }
    let revisions = state.services().flat_map(|service| {
        let restorable = state.revisions(service.id).iter().filter(move |revision| {
            state.spec(service.id, revision.spec_version).is_some_and(|spec| uses(state, spec, kind, name))
        });
        restorable.map(|revision| format!("{} (revision {})", service.spec.name, revision.number))
    });
    let revisions = list(revisions);
    (!force && !revisions.is_empty()).then(|| {
        format!(
            "{kind} {name} is used by an earlier revision of service {revisions}, which no rollback can restore without \
             it; --force removes it nevertheless"
        )
    })
}

fn login_obstacle(state: &State, name: &str, force: bool) -> Option<String> {
    let users = || state.services_needing(FileKind::Registry, name).filter(|service| !service.removed);
    let is_updated = |service: &&Service| state.open_revision(service.id).is_some();
    let updated = list(users().filter(is_updated).map(|service| service.spec.name.clone()));
    if !updated.is_empty() {
        return Some(format!(
            "the login for {name} is needed by the unfinished update of service {updated}; finish the update or roll it \
             back first, or replace the login with `goatctl registry login`"
        ));
    }
    let users = list(users().map(|service| service.spec.name.clone()));
    (!force && !users.is_empty()).then(|| {
        format!(
            "the login for {name} is used by service {users}, whose tasks may not start on nodes without the image; \
             --force removes it nevertheless"
        )
    })
}

/// The rule before [`SAFETY_FORMAT`](crate::codec::SAFETY_FORMAT): `force` removes all that no current spec uses.
pub(super) fn obstacle_in_earlier_formats(state: &State, kind: FileKind, name: &str, force: bool) -> Option<String> {
    let has_file = |spec: &ServiceSpec| kind != FileKind::Registry && uses(state, spec, kind, name);
    if let Some(service) = state.services().find(|service| has_file(&service.spec)) {
        return Some(used_by_current_spec(kind, name, &service.spec.name));
    }
    let service = &state.old_specs.values().find(|spec| !force && has_file(spec))?.name;
    Some(format!(
        "{kind} {name} is used by an earlier revision of service {service}, which a rollback may restore; --force \
         removes it nevertheless"
    ))
}

fn used_by_current_spec(kind: FileKind, name: &str, service: &str) -> String {
    format!(
        "{kind} {name} is used by service {service}: remove it there first, with `goatctl service update {service} \
         --{kind}-rm {name}`"
    )
}
