//! The values of --publish, and the ports of Compose files.

use std::net::IpAddr;
use std::ops::Range;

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
        "expected [IP:]HOST:CONTAINER[/tcp|/udp] with ports from 1 to 65535 or two ranges of the same length, as in 8080:80".to_owned()
    };
    let long = text.contains('=').then(|| short_form(text)).transpose()?;
    let text = long.as_deref().unwrap_or(text);
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (host, container) = ports.rsplit_once(':').unwrap_or((ports, ports));
    let (ip, host) = host.rsplit_once(':').unwrap_or(("", host));
    let ip =
        (!ip.is_empty()).then(|| ip.trim_matches(['[', ']']).parse::<IpAddr>()).transpose().map_err(|_| wrong())?;
    let container = range(container).ok_or_else(wrong)?;
    let host = if host.is_empty() { vec![0; container.len()] } else { range(host).ok_or_else(wrong)?.collect() };
    if host.len() != container.len() || !matches!(protocol, "tcp" | "udp") {
        return Err(wrong());
    }
    let port = |(host_port, container_port)| v1::Port {
        host_port,
        container_port,
        protocol: protocol.into(),
        host_ip: ip.map(|ip| ip.to_string()),
    };
    Ok(Ports(host.into_iter().zip(container).map(port).collect()))
}

/// Parses `PORT` or `FIRST-LAST`.
fn range(text: &str) -> Option<Range<u32>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0).map(u32::from);
    Some(number(first)?..number(last)? + 1).filter(|range| !range.is_empty())
}

/// Converts `published=8080,target=80,protocol=udp,mode=host` to the short form.
fn short_form(text: &str) -> Result<String, String> {
    let (mut ip, mut published, mut target, mut protocol) = ("", "", "", "tcp");
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("host_ip", address)) => ip = address,
            Some(("published", port)) => published = port,
            Some(("target", port)) => target = port,
            Some(("protocol", name)) => protocol = name,
            Some(("mode", "host")) => {}
            Some(("mode", _)) => {
                return Err("only mode=host is supported: a port is published on its task's node".into());
            }
            _ => return Err(format!("{part:?}: expected published=, target=, protocol=, host_ip= or mode=host")),
        }
    }
    Ok(format!("{ip}:{published}:{target}/{protocol}"))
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
            ("1-2:3-4/udp", " 1 3 udp, 2 4 udp"),
            ("[::1]::80", "::1 0 80 tcp"),
            ("target=80", " 0 80 tcp"),
            ("published=1,target=2,protocol=udp,mode=host", " 1 2 udp"),
        ] {
            assert_eq!(parse(text).expect(text).0.iter().map(show).collect::<Vec<_>>().join(","), expected);
        }
        for text in
            ["", "0:80", "80:65536", "1-3:1-2", "2-1", "1:2:3", "80/sctp", "published=1", "target=1,mode=ingress"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
