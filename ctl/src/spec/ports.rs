//! The values of --publish, and the ports of Compose files.

use std::net::IpAddr;
use std::ops::Range;

use goat_proto::convert::INGRESS_MODE;
use goat_proto::v1;

/// The ports of one value, which may be a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ports(pub Vec<v1::Port>);

pub fn flatten(values: &[Ports]) -> Vec<v1::Port> {
    values.iter().flat_map(|ports| ports.0.clone()).collect()
}

/// Parses `[IP:]HOST:CONTAINER[/udp]`, a single port for both, or docker's long form. With an empty `HOST`, the cluster chooses.
pub fn parse(text: &str) -> Result<Ports, String> {
    let wrong = || {
        "expected [IP:]HOST:CONTAINER[/tcp|/udp|/sctp] with ports from 1 to 65535 or two ranges of the same length, as in 8080:80".to_owned()
    };
    let (text, mode, local_traffic) = if text.contains('=') { short_form(text)? } else { (text.to_owned(), "", false) };
    let text = text.as_str();
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (host, container) = ports.rsplit_once(':').unwrap_or((ports, ports));
    let (ip, host) = host.rsplit_once(':').unwrap_or(("", host));
    let ip =
        (!ip.is_empty()).then(|| ip.trim_matches(['[', ']']).parse::<IpAddr>()).transpose().map_err(|_| wrong())?;
    let container = range(container).ok_or_else(wrong)?;
    let host = if host.is_empty() { vec![0; container.len()] } else { range(host).ok_or_else(wrong)?.collect() };
    if host.len() != container.len() || !matches!(protocol, "tcp" | "udp" | "sctp") {
        return Err(wrong());
    }
    let port = |(host_port, container_port)| v1::Port {
        host_port,
        container_port,
        protocol: protocol.into(),
        host_ip: ip.map(|ip| ip.to_string()),
        mode: mode.into(),
        local_traffic,
    };
    Ok(Ports(host.into_iter().zip(container).map(port).collect()))
}

/// Parses `PORT` or `FIRST-LAST`.
fn range(text: &str) -> Option<Range<u32>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0).map(u32::from);
    Some(number(first)?..number(last)? + 1).filter(|range| !range.is_empty())
}

/// Converts `published=8080,target=80,protocol=udp,mode=host` to the short form, the mode, and whether traffic stays local.
fn short_form(text: &str) -> Result<(String, &'static str, bool), String> {
    let mut is_local = false;
    let (mut ip, mut published, mut target, mut protocol, mut mode) = ("", "", "", "tcp", "");
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("host_ip", address)) => ip = address,
            Some(("published", port)) => published = port,
            Some(("target", port)) => target = port,
            Some(("protocol", name)) => protocol = name,
            Some(("mode", "host")) => mode = "",
            Some(("mode", INGRESS_MODE)) => mode = INGRESS_MODE,
            Some(("external-traffic" | "x-external-traffic", policy @ ("cluster" | "local"))) => {
                is_local = policy == "local"
            }
            _ => {
                return Err(format!(
                    "{part:?}: expected published=, target=, protocol=, host_ip=, mode=host|ingress or external-traffic=cluster|local"
                ));
            }
        }
    }
    if is_local && mode != INGRESS_MODE {
        return Err("external-traffic=local needs mode=ingress".into());
    }
    Ok((format!("{ip}:{published}:{target}/{protocol}"), mode, is_local))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_have_the_forms_of_docker() {
        let show = |port: &v1::Port| {
            format!("{} {} {} {}", port.host_ip(), port.host_port, port.container_port, port.protocol)
        };
        for (text, expected) in [
            ("80", " 80 80 tcp"),
            ("80/sctp", " 80 80 sctp"),
            ("1-2:3-4/udp", " 1 3 udp, 2 4 udp"),
            ("[::1]::80", "::1 0 80 tcp"),
            ("target=80", " 0 80 tcp"),
            ("published=1,target=2,protocol=udp,mode=host", " 1 2 udp"),
        ] {
            assert_eq!(parse(text).expect(text).0.iter().map(show).collect::<Vec<_>>().join(","), expected);
        }
        assert_eq!(parse("target=80,mode=ingress").expect("valid").0[0].mode, "ingress");
        assert!(parse("target=80,mode=ingress,external-traffic=local").expect("valid").0[0].local_traffic);
        assert!(parse("target=80,external-traffic=local").is_err(), "a host port");
        for text in ["", "0:80", "80:65536", "1-3:1-2", "2-1", "1:2:3", "80/icmp", "published=1", "target=1,mode=mesh"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
