//! The `networks` of a stack, and their use by services.
//!
//! A service without `networks` joins `default`. For a file that does not mention networks, the caller decides that.

use std::collections::BTreeMap;

use goat_core::model::network::NewNetwork;
use goat_core::model::validate::routing::validate_network;
use goat_proto::v1::{self, CreateNetworkRequest};

use super::field::Field;
use super::{STACK_LABEL, dns_label};

const DEFAULT: &str = "default";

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

/// The networks that the file declares.
#[derive(Debug, Default)]
pub struct Networks {
    /// The names in the cluster, by their keys in the file. Empty if the stack has no networks.
    names: BTreeMap<String, String>,
    /// Those that are not external.
    own: Vec<CreateNetworkRequest>,
}

impl Networks {
    pub fn read(
        declared: Option<&Field<'_>>,
        services: &[(&str, Field<'_>)],
        stack: &str,
        implicit: ImplicitNetwork,
    ) -> Self {
        let mut networks = Self::default();
        let has_key =
            |service: &Field<'_>| service.is_mapping() && service.entries().iter().any(|(key, _)| *key == "networks");
        if implicit == ImplicitNetwork::None
            && declared.is_none()
            && !services.iter().any(|(_, service)| has_key(service))
        {
            return networks;
        }
        for (key, field) in declared.map(Field::entries).unwrap_or_default() {
            let (request, is_external) = read_declaration(key, &field, stack);
            networks.add(key, request, is_external);
        }
        if !networks.names.contains_key(DEFAULT) {
            networks.add(DEFAULT, new_request(DEFAULT, stack), false);
        }
        networks
    }

    fn add(&mut self, key: &str, request: CreateNetworkRequest, is_external: bool) {
        self.names.insert(key.to_owned(), request.name.clone());
        self.own.extend((!is_external).then_some(request));
    }

    /// Returns the stack's own networks for which `is_used` holds.
    pub fn into_used(self, is_used: impl Fn(&str) -> bool) -> Vec<CreateNetworkRequest> {
        self.own.into_iter().filter(|request| is_used(&request.name)).collect()
    }

    /// Adds the networks of the service with this key to its spec. The key is a name of the service in each of them.
    pub fn attach(&self, key: &str, listed: Option<&Field<'_>>, spec: &mut v1::ServiceSpec) {
        let has_other =
            spec.driver == "process" || spec.container.as_ref().is_some_and(|options| !options.networks.is_empty());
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
        Some(v1::NetworkAttachment { name: self.names.get(key)?.clone(), ..Default::default() })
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
            for (option, field) in options.entries() {
                match option {
                    "aliases" => attachment.aliases = field.items().iter().filter_map(Field::text).collect(),
                    _ => field.error("is not supported yet; a service can only set aliases"),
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
    for (option, field) in declared.entries() {
        match option {
            "name" => name = field.text(),
            "external" => is_external = field.boolean().unwrap_or_default(),
            "internal" => request.internal = field.boolean().unwrap_or_default(),
            "labels" => request.labels.extend(field.labels()),
            "driver_opts" => request.options.extend(field.labels()),
            "ipam" => read_subnets(&field, &mut request),
            "driver" => match field.text().as_deref() {
                Some("overlay") | None => {}
                Some("bridge") => field.warn("has no effect: the network reaches all nodes"),
                Some(_) => field.error("only overlay is supported"),
            },
            "attachable" => request.attachable = field.boolean().unwrap_or_default(),
            "enable_ipv6" => request.ipv6 = field.boolean().unwrap_or_default(),
            option if option.starts_with("x-") => {}
            _ => field.error("is not supported yet"),
        }
    }
    request.name = name.unwrap_or(if is_external { key.to_owned() } else { request.name });
    match NewNetwork::try_from(request.clone()) {
        Ok(new) => validate_network(&new).unwrap_or_else(|invalid| declared.error(invalid)),
        Err(error) => declared.error(error),
    }
    (request, is_external)
}

fn read_subnets(ipam: &Field<'_>, request: &mut CreateNetworkRequest) {
    for (key, field) in ipam.entries() {
        match key {
            "driver" if field.text().as_deref() == Some("default") => {}
            "config" => {
                for (key, value) in field.items().iter().flat_map(Field::entries) {
                    match key {
                        "subnet" => request
                            .add_subnet(value.text().unwrap_or_default())
                            .unwrap_or_else(|error| value.error(error)),
                        _ => value.error("is not supported; the cluster divides the subnet among nodes"),
                    }
                }
            }
            _ => field.error("is not supported; only config with subnets is"),
        }
    }
}
