//! `ports` of a service.

use goat_proto::convert::INGRESS_MODE;
use goat_proto::v1;

use super::field::Field;
use crate::spec::ports;

/// Reads all entries. `is_ingress` is the mode of those that have neither a mode nor an address.
pub fn read(field: &Field<'_>, is_ingress: bool) -> Vec<v1::Port> {
    let mut all: Vec<v1::Port> = Vec::new();
    for item in field.items() {
        for port in read_entry(&item, is_ingress).unwrap_or_default() {
            let is_same = |other: &&mut v1::Port| {
                (other.host_port, other.container_port, &other.protocol)
                    == (port.host_port, port.container_port, &port.protocol)
            };
            match all.iter_mut().find(is_same) {
                None => all.push(port),
                Some(earlier) if address(earlier) == address(&port) => *earlier = port,
                Some(_) => {
                    item.warn("has no effect: a port has one address, the first; name only the one that you need")
                }
            }
        }
    }
    all
}

fn address(port: &v1::Port) -> &str {
    port.host_ip.as_deref().unwrap_or("0.0.0.0")
}

/// Reads one entry, which can be a range. Without a published port, the cluster chooses one.
fn read_entry(entry: &Field<'_>, is_ingress: bool) -> Option<Vec<v1::Port>> {
    let mut options =
        if entry.is_mapping() { entry.options().iter().filter_map(option).collect() } else { split(&entry.text()?) };
    options.retain(|(key, value)| !value.is_empty() && (*key, value.as_str()) != ("published", "0"));
    let value = |wanted: &str| options.iter().find(|(key, _)| *key == wanted).map(|(_, value)| value.clone());
    let (has_address, has_mode) = (value("host_ip").is_some(), value("mode").is_some());
    let is_one_port = value("target").is_some_and(|target| !target.contains('-'));
    for (key, value) in &mut options {
        match *key {
            "protocol" => *value = value.to_lowercase(),
            // `docker compose config` writes this mode for every port.
            "mode" if has_address && value == INGRESS_MODE => *value = "host".into(),
            "published" if is_one_port && value.contains('-') => {
                entry.warn("the first port of the range is used");
                value.truncate(value.find('-').unwrap_or_default());
            }
            _ => {}
        }
    }
    options.extend((is_ingress && !has_address && !has_mode).then(|| ("mode", INGRESS_MODE.to_owned())));
    let text = options.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",");
    ports::parse(&text).map_err(|problem| entry.error(problem)).ok().map(|ports| ports.0)
}

/// Splits `[[IP:]HOST:]CONTAINER[/PROTOCOL]`.
fn split(text: &str) -> Vec<(&'static str, String)> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
    let parts = ["target", "published", "host_ip"].into_iter().zip(ports.rsplitn(3, ':'));
    parts.chain([("protocol", protocol)]).map(|(key, value)| (key, value.to_owned())).collect()
}

fn option<'a>((key, field): &(&'a str, Field<'_>)) -> Option<(&'a str, String)> {
    match *key {
        "published" | "target" | "protocol" | "host_ip" | "mode" | "x-external-traffic" => {
            return Some((key, field.text()?));
        }
        "name" | "app_protocol" => {}
        _ => field.unsupported(),
    }
    None
}
