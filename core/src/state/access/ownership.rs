//! Decides which objects belong to the stacks of a deployer.
//!
//! | object | belongs to a stack |
//! | --- | --- |
//! | service | by its stack label |
//! | secret, config, network | by its stack label; without one by its name, unless only other stacks use it |
//! | volume | by its name `STACK_...`, unless another stack mounts it, or has left it under its own longer name |
//! | pushed image | if a deployer of the stack pushed it, it has a tag with the stack's name, or the stack has it in a revision |
//!
//! A name is `STACK` with `-`, `_` or `.` and any rest. If it fits several known stacks, it is that of the longest one.

use std::collections::{BTreeMap, BTreeSet};

use super::Denial;
use crate::model::access::Grant;
use crate::model::docker_names::{STACK_LABEL, own_name};
use crate::model::image::{ImageReference, listed_reference};
use crate::model::network::NewNetwork;
use crate::model::{FileKind, Mount, PushedImage, ServiceId, ServiceSpec, template, volume};
use crate::state::{Service, State};

type Labels = BTreeMap<String, String>;

/// The stacks of a deployer, among all others.
pub(in crate::state) struct Scope<'a> {
    pub state: &'a State,
    grant: &'a Grant,
    /// The stacks of services and of clients that are not the deployer's.
    others: BTreeSet<&'a str>,
}

/// Returns the separator after a stack's name, if `name` begins with both.
fn separator(name: &str, stack: &str) -> Option<char> {
    let (start, rest) = name.split_at_checked(stack.len())?;
    rest.chars().next().filter(|next| "-_.".contains(*next) && own_name(start) == own_name(stack))
}

impl<'a> Scope<'a> {
    pub fn new(state: &'a State, grant: &'a Grant) -> Self {
        let clients = state.clients().filter(|client| client.revoked_at_ms.is_none());
        let granted = clients.flat_map(|client| &client.grant.stacks).map(String::as_str);
        let known = state.services().filter_map(|row| row.spec.stack()).chain(granted);
        Self { state, grant, others: known.filter(|stack| !grant.stacks.contains(*stack)).collect() }
    }

    pub fn has_spec(&self, spec: &ServiceSpec) -> bool {
        self.grant.has_stack(spec.stack())
    }

    /// Returns a stack for remedies.
    pub fn example(&self) -> &str {
        self.grant.stacks.first().map_or("STACK", String::as_str)
    }

    /// Checks a name, in which one of `separators` must follow the stack.
    pub fn check_name(&self, kind: &str, name: &str, separators: &str) -> Result<(), Denial> {
        let fits = |stack: &&String| separator(name, stack).is_some_and(|found| separators.contains(found));
        let Some(length) = self.grant.stacks.iter().filter(fits).map(String::len).max() else {
            let start = format!("{}{separators:.1}", self.example());
            return Err(format!(
                "the {kind} {name:.80} is outside the client's stacks, whose names begin like {start}"
            ));
        };
        match self.others.iter().find(|other| other.len() >= length && separator(name, other).is_some()) {
            Some(other) => Err(format!("the name {name:.80} is one of the stack {other:.80}; choose another")),
            None => Ok(()),
        }
    }

    /// Returns a service of the stacks; `None` if the id is free.
    pub fn service(&self, id: ServiceId) -> Result<Option<&'a Service>, Denial> {
        match self.state.service(id) {
            Some(row) if !self.has_spec(&row.spec) => Err(foreign("service", &row.spec.name, row.spec.stack())),
            row => Ok(row),
        }
    }

    pub fn check_label(&self, labels: &Labels) -> Result<(), Denial> {
        match labels.get(STACK_LABEL).filter(|stack| !self.grant.stacks.contains(*stack)) {
            Some(stack) => Err(format!("labels: {stack:.80} is not one of the client's stacks")),
            None => Ok(()),
        }
    }

    fn check_object(
        &self,
        kind: &str,
        name: &str,
        labels: Option<&Labels>,
        is_user: impl Fn(&ServiceSpec) -> bool,
    ) -> Result<(), Denial> {
        if let Some(stack) = labels.and_then(|labels| labels.get(STACK_LABEL)) {
            return self.grant.stacks.contains(stack).then_some(()).ok_or_else(|| foreign(kind, name, Some(stack)));
        }
        self.check_name(kind, name, "-_.")?;
        let users = || self.state.all_specs().filter(|spec| is_user(spec));
        match users().next().filter(|_| !users().any(|spec| self.has_spec(spec))) {
            Some(user) => Err(foreign(kind, name, user.stack())),
            None => Ok(()),
        }
    }

    pub fn check_file(&self, kind: FileKind, name: &str) -> Result<(), Denial> {
        if !matches!(kind, FileKind::Secret | FileKind::Config) {
            return Err(format!("a {kind} applies to all stacks, so only an admin may change it"));
        }
        let is_user = |spec: &ServiceSpec| spec.files.iter().any(|file| file.kind == kind && file.name == name);
        self.check_object(kind.as_str(), name, self.state.file(kind, name).map(|file| &file.labels), is_user)
    }

    pub fn check_new_file(&self, kind: FileKind, name: &str, labels: &Labels) -> Result<(), Denial> {
        self.check_file(kind, name).and_then(|()| self.check_label(labels))
    }

    pub fn check_network(&self, name: &str) -> Result<(), Denial> {
        let labels = self.state.address_plan().network(name).map(|network| &network.labels);
        self.check_object("network", name, labels, |spec| spec.cluster_networks().any(|other| other == name))
    }

    pub fn check_new_network(&self, new: &NewNetwork) -> Result<(), Denial> {
        let NewNetwork {
            name,
            labels,
            subnet,
            ipv6_subnet,
            slice_prefix: _,
            is_internal: _,
            mtu: _,
            is_encrypted: _,
            is_attachable: _,
            has_ipv6: _,
        } = new;
        if subnet.is_some() || ipv6_subnet.is_some() {
            return Err("subnet: nodes route it into the network, so only an admin may choose it; leave it out".into());
        }
        self.check_network(name).and_then(|()| self.check_label(labels))
    }

    /// Returns the mounts of all specs that may name the same volume as `source`, which may have placeholders.
    pub fn mounts_like(&self, source: &str) -> impl Iterator<Item = (&'a ServiceSpec, &'a Mount)> {
        let start = source.split_once("{{").map(|(start, _)| start.to_owned());
        let sample = template::expand(source, |_| "1".into());
        let mounts = self.state.all_specs().flat_map(|spec| spec.mounts.iter().map(move |mount| (spec, mount)));
        mounts.filter(move |(spec, mount)| {
            let has_start = start.as_ref().is_some_and(|start| mount.source.starts_with(start));
            !mount.source.is_empty() && (has_start || volume::may_be_named(mount, spec, &sample))
        })
    }

    pub fn check_volume(&self, source: &str) -> Result<(), Denial> {
        self.check_name("volume", source, "_")?;
        // After `stack rm`, only the row tells that `shop_eu_data` is not a volume of `shop`.
        let fits = |stack: &str| separator(source, stack).is_some();
        let own_length = self.grant.stacks.iter().filter(|stack| fits(stack)).map(String::len).max();
        let mut stacks = self.state.volumes().copies(source.to_owned()).map(|copy| copy.stack.as_str());
        if let Some(stack) = stacks.find(|stack| fits(stack) && Some(stack.len()) > own_length) {
            return Err(foreign("volume", source, Some(stack)));
        }
        // A source that begins with a placeholder is named after its own service, task or node.
        let is_foreign =
            |(spec, mount): &(&ServiceSpec, &Mount)| !self.has_spec(spec) && !mount.source.starts_with("{{");
        match self.mounts_like(source).find(is_foreign) {
            Some((user, _)) => Err(foreign("volume", source, user.stack())),
            None => Ok(()),
        }
    }

    /// A tag takes precedence over the registry for all stacks, so it must not look like a repository of others.
    fn check_tag(&self, tag: &str) -> Result<(), Denial> {
        self.check_name("image", tag, "-_")?;
        let is_user =
            |spec: &&ServiceSpec| !self.has_spec(spec) && listed_reference(&spec.image) == listed_reference(tag);
        match self.state.all_specs().find(is_user) {
            Some(user) => Err(foreign("image", tag, user.stack())),
            None if ImageReference::split(tag).name.contains('/') => {
                Err(format!("the image {tag:.80} has the name of a repository; use a name without /"))
            }
            None => Ok(()),
        }
    }

    fn has_pushed(&self, image: &PushedImage) -> bool {
        !image.stacks.is_disjoint(&self.grant.stacks) || image.tags.iter().any(|tag| self.check_tag(tag).is_ok())
    }

    fn users_of(&self, image: &PushedImage) -> impl Iterator<Item = &'a ServiceSpec> {
        self.state.all_specs().filter(|spec| spec.pushed_digest() == Some(&image.digest))
    }

    pub fn check_pushed_image(&self, digest: &str) -> Result<(), Denial> {
        let is_own =
            |image: &PushedImage| self.has_pushed(image) || self.users_of(image).any(|spec| self.has_spec(spec));
        match self.state.pushed_image(digest).filter(|image| !is_own(image)) {
            Some(image) => Err(format!(
                "the image {} was pushed for others; an admin can push it with a name like {}-NAME",
                image.name,
                self.example()
            )),
            None => Ok(()),
        }
    }

    pub fn check_push(&self, image: &PushedImage) -> Result<(), Denial> {
        self.check_pushed_image(&image.digest)?;
        image.tags.iter().try_for_each(|tag| self.check_tag(tag))
    }

    pub fn check_image_removal(&self, reference: &str) -> Result<(), Denial> {
        if self.state.tagged_image(reference).is_some() {
            return self.check_tag(reference);
        }
        for image in self.state.pushed_images().filter(|image| image.digest.starts_with(reference)) {
            self.check_pushed_image(&image.digest)?;
            image.tags.iter().try_for_each(|tag| self.check_tag(tag))?;
        }
        Ok(())
    }
}

pub(super) fn foreign(kind: &str, name: &str, stack: Option<&str>) -> Denial {
    match stack {
        Some(stack) => format!("the {kind} {name:.80} belongs to the stack {stack:.80}"),
        None => format!("the {kind} {name:.80} is outside all stacks, so it needs an admin"),
    }
}
