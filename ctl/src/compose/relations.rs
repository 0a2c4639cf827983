//! The keys with which a service refers to others, and the defaults that depend on others.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::NetworkAttachment;
use goat_core::model::container::JOINED_SERVICE;
use goat_proto::v1;

use super::dependencies::find;
use super::field::Field;
use super::service::PartialService;
use super::{Context, DependencyCondition, StackService, dns_label};

/// Applies `volumes_from`.
pub fn share_volumes(drafts: &mut [PartialService<'_>]) {
    let mut wishes = Vec::new();
    for (to, draft) in drafts.iter().enumerate() {
        for item in draft.field.get("volumes_from").iter().flat_map(Field::items) {
            let text = item.text().unwrap_or_default();
            let (key, mode) = text.split_once(':').unwrap_or((&text, ""));
            match drafts.iter().position(|other| other.key == key) {
                Some(from) => {
                    if !has_volumes(&drafts[from]) {
                        item.warn(format!(
                            "shares no volume that only the image of {key} declares; if you need one, add its path to the `volumes` of {key}"
                        ));
                    }
                    wishes.push((from, to, mode == "ro"));
                }
                None => item.error("expected another service of the project; share other data as a named volume"),
            }
        }
    }
    // Once for each step that a chain can have.
    for (from, to, is_read_only) in wishes.iter().copied().cycle().take(wishes.len().pow(2)) {
        let (source, draft) = (drafts[from].clone(), &mut drafts[to]);
        let used: BTreeSet<String> = draft.targets().map(str::to_owned).collect();
        let mounts =
            source.spec.mounts.into_iter().filter(|mount| mount.tmpfs.is_none() && !used.contains(&mount.target));
        draft.spec.mounts.extend(mounts.map(|mount| v1::Mount { read_only: mount.read_only || is_read_only, ..mount }));
        for mut path in source.paths.into_iter().filter(|path| !used.contains(&path.mount.target)) {
            path.mount.read_only |= is_read_only;
            draft.paths.push(path);
        }
        draft.dependencies.entry(source.spec.name).or_insert(DependencyCondition::Created);
    }
}

/// Whether the file gives a service a volume, and not only paths. Otherwise `volumes_from` may be meant for those of its image.
fn has_volumes(draft: &PartialService<'_>) -> bool {
    let is_volume = |mount: &v1::Mount| mount.tmpfs.is_none() && !mount.source.starts_with('/');
    draft.spec.mounts.iter().any(is_volume) || draft.field.get("volumes_from").is_some()
}

/// Applies shared namespaces, further names, and the default of `restart`.
pub fn resolve(drafts: &mut [PartialService<'_>], context: &Context<'_>) {
    let text = |draft: &PartialService<'_>, key: &str| draft.field.get(key)?.node.text().map(str::to_owned);
    let containers = drafts.iter().filter_map(|draft| Some((text(draft, "container_name")?, draft.spec.name.clone())));
    let containers: BTreeMap<String, String> = containers.collect();
    let mut aliases = Vec::new();
    for draft in drafts.iter_mut() {
        join_namespaces(draft, context, &containers);
        aliases.extend(read_links(draft, context));
        for key in ["container_name", "hostname"] {
            let alias = draft.field.get(key).zip(text(draft, key)).filter(|(_, alias)| !alias.contains("{{"));
            aliases.extend(alias.map(|(field, alias)| (field, draft.spec.name.clone(), alias)));
        }
    }
    for (field, service, alias) in &aliases {
        let is_same = |other: &str| dns_label(other) == dns_label(alias);
        let mut others =
            context.names.iter().map(|(key, name)| (name, *key)).chain(aliases.iter().map(|it| (&it.1, &*it.2)));
        let is_contested = others.any(|(owner, name)| owner != service && is_same(name));
        let owner = drafts.iter_mut().filter(|draft| draft.spec.name == *service && alias != service);
        let networks = owner.flat_map(|draft| &mut draft.spec.container).flat_map(|options| &mut options.networks);
        for network in networks.filter(|network| {
            !network.aliases.is_empty() && !network.aliases.iter().any(|it| it.eq_ignore_ascii_case(alias))
        }) {
            match (context.follows_compose(), is_contested) {
                (true, false) => network.aliases.push(alias.clone()),
                (true, true) => field.warn("is also a name of another service, so it does not lead to this one"),
                (false, _) => {
                    field.warn("is no name in the networks of this older stack; add it to `networks.NAME.aliases`")
                }
            }
        }
    }
    let awaited =
        drafts.iter().flat_map(|draft| &draft.dependencies).filter(|(_, on)| **on == DependencyCondition::Completed);
    let awaited: BTreeSet<String> = awaited.map(|(name, _)| name.clone()).collect();
    for draft in drafts {
        warn_about_names(&draft.field, &draft.spec, context);
        let condition = match (awaited.contains(&draft.spec.name), context.follows_compose()) {
            (true, _) => "no",
            // With Compose's `no`, the loss of a node would end the service.
            (false, true) => "on-failure",
            (false, false) => continue,
        };
        if !draft.is_job() {
            draft
                .spec
                .restart
                .get_or_insert_with(|| v1::RestartPolicy { condition: condition.into(), ..Default::default() });
        }
    }
}

/// Returns each link with the service that it leads to, and its name.
fn read_links<'a>(draft: &mut PartialService<'a>, context: &Context<'_>) -> Vec<(Field<'a>, String, String)> {
    let link = |item: Field<'a>| {
        let text = item.text()?;
        let (key, alias) = text.split_once(':').unwrap_or((&text, &text));
        let service = find(&item, key, &context.names)?;
        draft.dependencies.entry(service.clone()).or_insert(DependencyCondition::Created);
        Some((item, service, alias.to_owned()))
    };
    draft.field.get("links").map(|links| links.items()).unwrap_or_default().into_iter().filter_map(link).collect()
}

/// Replaces the keys and the names of containers in the modes of namespaces by the names of services.
fn join_namespaces(draft: &mut PartialService<'_>, context: &Context<'_>, containers: &BTreeMap<String, String>) {
    for (_, mode) in draft.spec.container.iter_mut().flat_map(|options| &mut options.namespaces) {
        let owner = match (mode.strip_prefix(JOINED_SERVICE), mode.strip_prefix("container:")) {
            // An exported file has the full name.
            (Some(name), _) if context.names.values().any(|full| full == name) => Some(name.to_owned()),
            (Some(key), _) => find(&draft.field, key, &context.names),
            (_, Some(name)) => containers.get(name).cloned().or_else(|| {
                draft.field.reject("shares a namespace with a container outside of the project; use service:NAME")
            }),
            _ => continue,
        };
        let Some(owner) = owner else { continue };
        *mode = format!("{JOINED_SERVICE}{owner}");
        draft.dependencies.entry(owner).or_insert(DependencyCondition::Created);
    }
}

/// Warns if a variable or argument refers to another service by its name, which resolves only in a network.
fn warn_about_names(service: &Field<'_>, spec: &v1::ServiceSpec, context: &Context<'_>) {
    let mut networks = spec.container.iter().flat_map(|options| &options.networks);
    let has_other = spec.container.iter().any(|options| options.namespaces.contains_key("net"));
    if has_other || networks.any(|network| NetworkAttachment::from(network.clone()).is_cluster_wide) {
        return;
    }
    let texts: Vec<&String> = spec.env.values().chain(&spec.args).chain(&spec.command).collect();
    let is_host = |key: &str| ["HOST", "SERVER", "ADDR"].iter().any(|part| key.to_ascii_uppercase().contains(part));
    for name in context.names.keys() {
        let is_variable = spec.env.iter().any(|(key, value)| value == name && is_host(key));
        if is_variable || texts.iter().any(|text| contains_host(text, name)) {
            service.warn(format!(
                "refers to the service {name} by name, which resolves only in a network; add `networks: {{default: {{}}}}` at the top level"
            ));
        }
    }
}

/// Whether a text contains `name` where a host is written: before a port, or after `//` or `@`.
fn contains_host(text: &str, name: &str) -> bool {
    let is_name_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    text.match_indices(name).any(|(at, _)| {
        let (before, after) = (&text[..at], &text[at + name.len()..]);
        let has_port = after.strip_prefix(':').is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
        let is_whole = !before.ends_with(is_name_part) && !after.starts_with(is_name_part);
        is_whole && (has_port || before.ends_with("//") || before.ends_with('@'))
    })
}

/// Reports a route that two services have. Managers accept that within a stack, so that a route can move.
pub fn check_routes(field: &Field<'_>, services: &[StackService]) {
    let mut owners = BTreeMap::new();
    for spec in services.iter().map(|service| &service.spec) {
        for location in spec.routing.routes.iter().map(|route| route.location()) {
            if let Some(other) = owners.insert(location.clone(), &spec.name) {
                field.error(format!("{other} and {} both have the route {location}; give one another path", spec.name));
            }
        }
    }
}
