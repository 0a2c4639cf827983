//! The `networks` of a stack, and their use by services.
//!
//! A service without `networks` joins `default`. For a file that does not mention networks, the caller decides that.

use std::cell::RefCell;
use std::collections::BTreeMap;

use goat_core::model::network::NewNetwork;
use goat_core::model::validate::routing::validate_network;
use goat_proto::v1::{self, CreateNetworkRequest};

use super::field::Field;
use super::volumes;
use super::{STACK_LABEL, dns_label};

const DEFAULT: &str = "default";
/// The prefix of the options of Docker's own network drivers.
const DOCKER_OPTIONS: &str = "com.docker.network.";

/// Whether a file that does not mention networks gets `default`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImplicitNetwork {
    Default,
    None,
}

/// Returns the name of a stack's network `default` in the cluster.
pub fn default_network(stack: &str) -> String {
    new_request(DEFAULT, stack).name
}

/// Reads a declaration only if a service uses it.
#[derive(Debug)]
pub struct Networks<'a> {
    declared: Option<Field<'a>>,
    stack: &'a str,
    has_default: bool,
    /// Those that are used and not external, by name.
    own: RefCell<BTreeMap<String, CreateNetworkRequest>>,
}

impl<'a> Networks<'a> {
    pub fn new(
        declared: Option<Field<'a>>,
        services: &[(&str, Field<'_>)],
        stack: &'a str,
        implicit: ImplicitNetwork,
    ) -> Self {
        let is_mentioned =
            declared.is_some() || services.iter().any(|(_, service)| service.node.get("networks").is_some());
        Self {
            declared,
            stack,
            has_default: is_mentioned || implicit == ImplicitNetwork::Default,
            own: RefCell::default(),
        }
    }

    pub fn into_used(self) -> Vec<CreateNetworkRequest> {
        self.own.into_inner().into_values().collect()
    }

    /// Adds the networks of the service with this key to its spec. The key is a name of the service in each of them.
    pub fn attach(&self, key: &str, listed: Option<&Field<'_>>, spec: &mut v1::ServiceSpec) {
        let has_mode =
            |options: &v1::ContainerOptions| !options.networks.is_empty() || options.namespaces.contains_key("net");
        let has_other = spec.driver == "process" || spec.container.as_ref().is_some_and(has_mode);
        let mut attachments = listed.map(|field| self.read_attachments(field)).unwrap_or_default();
        if attachments.is_empty() && !has_other {
            attachments.extend(self.attachment(DEFAULT));
        }
        for mut attachment in attachments {
            if attachment.aliases.iter().all(|alias| dns_label(alias) != dns_label(key)) {
                attachment.aliases.insert(0, key.to_owned());
            }
            spec.container.get_or_insert_default().networks.push(attachment);
        }
    }

    fn attachment(&self, key: &str) -> Option<v1::NetworkAttachment> {
        let (request, is_external) =
            match self.declared.iter().flat_map(Field::entries).find(|(other, _)| *other == key) {
                Some((_, declared)) => read_declaration(key, &declared, self.stack),
                None if key == DEFAULT && self.has_default => (new_request(key, self.stack), false),
                None => return None,
            };
        let name = request.name.clone();
        self.own.borrow_mut().extend((!is_external).then(|| (name.clone(), request)));
        Some(v1::NetworkAttachment { name, ..Default::default() })
    }

    fn read_attachments(&self, listed: &Field<'_>) -> Vec<v1::NetworkAttachment> {
        let declared = |key: &str, field: &Field<'_>| {
            let found = self.attachment(key);
            if found.is_none() {
                field.error(format!("the network {key:?} is not declared under `networks` at the top level"));
            }
            found
        };
        if !listed.is_mapping() {
            return listed.items().iter().filter_map(|item| declared(&item.text()?, item)).collect();
        }
        let with_options = |(key, options): (&str, Field<'_>)| {
            let mut attachment = declared(key, &options)?;
            for (option, field) in options.options() {
                match option {
                    "aliases" => attachment.aliases = field.items().iter().filter_map(Field::text).collect(),
                    "ipv4_address" | "ipv6_address" | "mac_address" => field.error(
                        "is not supported: a task gets new addresses whenever it moves; remove it, and use the service's name",
                    ),
                    "priority" | "gw_priority" => field.warn("has no effect: the first network has the default route"),
                    _ => field.error("is not supported; a service can only set aliases"),
                }
            }
            Some(attachment)
        };
        listed.entries().into_iter().filter_map(with_options).collect()
    }
}

fn new_request(key: &str, stack: &str) -> CreateNetworkRequest {
    let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
    CreateNetworkRequest { name: format!("{stack}-{}", dns_label(key)), labels, ..CreateNetworkRequest::default() }
}

/// Returns the network, and whether it is external.
fn read_declaration(key: &str, declared: &Field<'_>, stack: &str) -> (CreateNetworkRequest, bool) {
    let (mut request, mut name, mut is_external) = (new_request(key, stack), None, false);
    for (option, field) in declared.options() {
        match option {
            "name" => name = field.text(),
            "external" => is_external = volumes::is_external(&field, &mut name),
            "internal" => request.internal = field.boolean().unwrap_or_default(),
            "labels" => request.labels.extend(field.labels()),
            "driver_opts" => read_driver_options(&field, &mut request),
            "ipam" => read_subnets(&field, &mut request),
            "driver" => match field.text().as_deref() {
                Some("overlay" | "bridge" | "") | None => {}
                Some(_) => field.error("only bridge and overlay are supported; create another network on the nodes, and name it in network_mode"),
            },
            "attachable" => request.attachable = field.boolean().unwrap_or_default(),
            "enable_ipv6" => request.ipv6 |= field.boolean().unwrap_or_default(),
            "enable_ipv4" if field.boolean() == Some(true) => {}
            _ => field.unsupported(),
        }
    }
    request.name = name.or(is_external.then(|| key.to_owned())).map_or(request.name, |name| dns_label(&name));
    match NewNetwork::try_from(request.clone()) {
        Ok(new) => validate_network(&new).unwrap_or_else(|invalid| declared.error(invalid)),
        Err(error) => declared.error(error),
    }
    (request, is_external)
}

fn read_driver_options(options: &Field<'_>, request: &mut CreateNetworkRequest) {
    for (key, value) in options.labels() {
        match key.strip_prefix(DOCKER_OPTIONS) {
            None | Some("driver.mtu") => _ = request.options.insert(key, value),
            // The words that Docker reads as true.
            Some("enable_ipv6") => request.ipv6 |= ["1", "t", "true"].contains(&value.to_lowercase().as_str()),
            Some(_) => options.warn(format!("{key:?} has no effect: the network reaches all nodes")),
        }
    }
}

fn read_subnets(ipam: &Field<'_>, request: &mut CreateNetworkRequest) {
    for (key, field) in ipam.options() {
        match key {
            "driver" if field.text().as_deref() == Some("default") => {}
            "config" => {
                for (key, value) in field.items().iter().flat_map(Field::options) {
                    match key {
                        "subnet" => request
                            .add_subnet(value.text().unwrap_or_default())
                            .unwrap_or_else(|error| value.error(error)),
                        _ => value.warn("has no effect: the cluster divides the subnet among nodes"),
                    }
                }
            }
            _ => field.error("is not supported; only config with subnets is"),
        }
    }
}
