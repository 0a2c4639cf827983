//! Deletes the kernel's record of flows that the rules would now send elsewhere. A UDP flow has no end, and would stay
//! with an endpoint that is gone for as long as its client sends. So would an unanswered TCP handshake, and for two minutes
//! each new connection from the same port.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use goat_core::model::Protocol;
use tracing::warn;

use crate::network::Networks;
use crate::network::plan::view::{LocalNetwork, View};
use crate::runtime::host::Host;

pub(crate) async fn move_flows(networks: &Networks, host: &Host) {
    let (mut kernel, mut before) = (networks.kernel.subscribe(), Arc::<View>::default());
    let mut tables_seen = 0;
    loop {
        let (view, tables_created) = {
            let status = kernel.borrow_and_update();
            (status.applied.clone(), status.tables_created)
        };
        let had_rules = std::mem::replace(&mut tables_seen, tables_created) == tables_created;
        for filter in stale_flows(&before, &view, had_rules) {
            let mut words = vec!["conntrack", "-D"];
            words.extend(filter.iter().map(String::as_str));
            // The exit code is 1 if there was no such flow.
            if let Err(error) = host.output(&words, "").await {
                warn!(%error, "`conntrack` failed: UDP flows and TCP handshakes may stay with endpoints that are gone");
                if error.kind() == io::ErrorKind::NotFound {
                    return;
                }
            }
        }
        before = view;
        let _ = kernel.changed().await;
    }
}

/// Returns the filters for flows to endpoints that have left, and to UDP ingress ports that had no endpoint or no rules before.
fn stale_flows(before: &View, now: &View, had_rules: bool) -> Vec<Vec<String>> {
    let backends = |view: &View| {
        let of_network = |local| {
            let addresses = LocalNetwork::all_backends(local);
            addresses.flat_map(|address| [Some(address.into()), local.network.ipv6_of(address).map(IpAddr::from)])
        };
        view.networks.iter().flat_map(of_network).flatten().collect::<BTreeSet<IpAddr>>()
    };
    let ports = |view: &View| {
        let ingress = view.networks.iter().filter(|local| local.network.is_ingress());
        let ports = ingress.flat_map(|local| local.ingress_ports().into_keys());
        ports.filter(|(protocol, _)| *protocol == Protocol::Udp).map(|(_, port)| port).collect::<BTreeSet<_>>()
    };
    let gone = &backends(before) - &backends(now);
    let new = match had_rules {
        false => ports(now),
        // The rules are those of an earlier agent.
        true if before.networks.is_empty() => BTreeSet::new(),
        true => &ports(now) - &ports(before),
    };
    let mut filters = Vec::new();
    let mut add = |is_ipv6: bool, words: &[&str]| {
        let family = ["--family", if is_ipv6 { "ipv6" } else { "ipv4" }];
        filters.push(family.iter().chain(words).map(|word| (*word).to_owned()).collect());
    };
    for kind in [&["-p", "udp"][..], &["-p", "tcp", "--state", "SYN_SENT"]] {
        for address in &gone {
            add(address.is_ipv6(), &[kind, &["--dst-nat", "--reply-src", &address.to_string()]].concat());
        }
    }
    let has_ipv6 = now.ingress().is_some_and(|local| local.network.ipv6_subnet.is_some());
    for port in new.iter().map(u16::to_string) {
        for is_ipv6 in BTreeSet::from([false, has_ipv6]) {
            add(is_ipv6, &["-p", "udp", "--orig-port-dst", &port, "--reply-port-src", &port]);
        }
    }
    filters
}
