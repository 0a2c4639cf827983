//! The attributes of Docker's events about services and networks. They name earlier values, which the state no longer has.

use std::collections::HashMap;

use goat_core::model::{ServiceId, UpdateState};
use goat_core::state::change::ObjectChange;
use goat_core::state::{Service, State};
use goat_proto::convert::image_text;

/// A service as its last event has described it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Summary {
    name: String,
    image: String,
    replicas: String,
    update_state: &'static str,
}

impl Summary {
    fn of(state: &State, row: &Service) -> Self {
        let revision = state.revisions(row.id).last().filter(|last| last.number > 1 && row.spec.job.is_none());
        let update_state = match revision.map(|revision| (revision.state, revision.restores.is_some())) {
            None => "",
            Some((UpdateState::Updating, false)) => "updating",
            Some((UpdateState::Updating, true)) => "rollback_started",
            Some((UpdateState::Paused, false)) => "paused",
            Some((UpdateState::Paused, true)) => "rollback_paused",
            Some((_, false)) => "completed",
            Some((_, true)) => "rollback_completed",
        };
        let (name, replicas) = (row.spec.docker_name().to_owned(), row.spec.replicas().to_string());
        Self { name, image: image_text(&row.spec), replicas, update_state }
    }
}

/// The last known values of the objects that exist.
#[derive(Debug, Default)]
pub(super) struct DockerAttributes {
    services: HashMap<ServiceId, Summary>,
    networks: HashMap<String, String>,
}

impl DockerAttributes {
    pub fn of_service(&mut self, state: &State, id: ServiceId) -> HashMap<String, String> {
        let before = self.services.remove(&id);
        let Some(now) = state.service(id).map(|row| Summary::of(state, row)) else { return HashMap::new() };
        let mut attributes = HashMap::from([("name".to_owned(), now.name.clone())]);
        if let Some(before) = before {
            let values = [
                ("image", before.image.as_str(), now.image.as_str()),
                ("replicas", &before.replicas, &now.replicas),
                ("updatestate", before.update_state, now.update_state),
            ];
            for (key, old, new) in values.into_iter().filter(|(_, old, new)| old != new) {
                let texts = [("old", old), ("new", new)].into_iter().filter(|(_, text)| !text.is_empty());
                attributes.extend(texts.map(|(age, text)| (format!("{key}.{age}"), text.to_owned())));
            }
        }
        self.services.insert(id, now);
        attributes
    }

    pub fn of_object(&mut self, state: &State, object: &ObjectChange) -> HashMap<String, String> {
        if object.kind != "network" {
            return HashMap::new();
        }
        let present = state.address_plan().network(&object.name).map(|network| network.docker_name().to_owned());
        let name = self.networks.remove(&object.name).or(present);
        self.networks.extend(name.clone().filter(|_| !object.is_removed).map(|name| (object.name.clone(), name)));
        name.map(|name| ("name".to_owned(), name)).into_iter().collect()
    }
}
