//! Groups of services that share namespaces. A *follower* joins a namespace of its *owner*, and runs only next to it.

use std::collections::BTreeSet;

use super::{Service, State};
use crate::codec::LIVES_FORMAT;
use crate::model::{Mode, ServiceId};

impl State {
    /// Returns the services that join a namespace of the service with this name.
    pub fn followers_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a Service> {
        let followers = self.index.followers.iter().filter_map(|id| self.service(*id));
        followers.filter(move |it| !it.removed && it.spec.container.joined_services().any(|(_, name)| name == owner))
    }

    /// Returns the services that mount none of the volumes, and still stop with those that do. A follower ends with its owner.
    /// If the volumes leave their node, an owner with one replica has to come along, too.
    pub fn namespace_companions(&self, volumes: &[String], is_leaving: bool) -> BTreeSet<ServiceId> {
        let mut companions = BTreeSet::new();
        if self.index.followers.is_empty() || self.format() < LIVES_FORMAT {
            return companions;
        }
        let mut unvisited: Vec<&Service> = volumes.iter().flat_map(|name| self.services_mounting(name)).collect();
        let mounting: BTreeSet<ServiceId> = unvisited.iter().map(|service| service.id).collect();
        while let Some(member) = unvisited.pop() {
            // A global service has its own task on the other node.
            let followers =
                self.followers_of(&member.spec.name).filter(|it| !is_leaving || it.spec.mode != Mode::Global);
            let owners = member.spec.container.joined_services().filter_map(|(_, name)| self.service_by_name(name));
            let owners = owners.filter(|it| is_leaving && it.spec.mode == Mode::Replicated { replicas: 1 });
            for other in followers.chain(owners) {
                if !mounting.contains(&other.id) && companions.insert(other.id) {
                    unvisited.push(other);
                }
            }
        }
        companions
    }
}
