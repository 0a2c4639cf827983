//! Lets the packets that the node's own table has accepted pass Docker's rules in iptables: an `accept` in one table does not
//! override a `drop` in another. The operator's rules must come first.
//!
//! | chain | place | for |
//! | --- | --- | --- |
//! | `DOCKER-USER` | last | packets that no rule of the operator matches |
//! | `FORWARD` | after the jump to `DOCKER-USER`, else last | packets that the operator has allowed with `RETURN` |
//! | `PREROUTING` in `raw` | before Docker's `DROP` | packets from tunnels, in networks that Docker 28 did not create itself |
//!
//! Docker moves its own rules to the top of `FORWARD` whenever it creates a network, so the place there is not enough.

use super::error::Error;
use super::firewall::Firewall;
use crate::network::plan::rules::Family;
use crate::network::plan::view::{INTERFACE_PREFIX, Naming};

const USER_CHAIN: &str = "DOCKER-USER";

impl Firewall<'_> {
    /// Adds the rules, moves them to their places, or removes them.
    pub async fn allow_forwarding(&self, is_wanted: bool) -> Result<(), Error> {
        let program = if self.family == Family::Ipv4 { "iptables" } else { "ip6tables" };
        let filter = match self.host.run(&[program, "--wait", "-S"], "").await {
            Err(Error::NotInstalled { .. }) => return Ok(()),
            listing => listing?,
        };
        // If the kernel lacks this table, Docker has no rules in it.
        let raw = self.host.run(&[program, "--wait", "-t", "raw", "-S"], "").await.unwrap_or_default();
        let script = script(&filter, &raw, self.naming, is_wanted);
        if !script.is_empty() {
            self.host.run(&[&format!("{program}-restore"), "--wait", "--noflush"], &script).await?;
        }
        Ok(())
    }
}

/// Returns the input of `iptables-restore` for the listings of two tables. Empty if all rules are in their places.
fn script(filter: &str, raw: &str, naming: &Naming, is_wanted: bool) -> String {
    let prefix = &naming.prefix;
    let forwarding = [
        format!("-o {prefix}+ -j ACCEPT"),
        // DNAT: a host port of a container in one of Docker's own networks.
        format!("-i {prefix}+ -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT"),
    ];
    let forwarding = if is_wanted { &forwarding[..] } else { &[] };
    let mut commands = Chain::read(filter, "FORWARD", prefix).place(forwarding, |rules| {
        rules.iter().position(|rule| rule.strip_prefix("-j ") == Some(USER_CHAIN)).map_or(rules.len(), |at| at + 1)
    });
    if filter.lines().any(|line| line.strip_prefix("-N ") == Some(USER_CHAIN)) {
        // Before version 28, Docker ends the chain with this rule.
        let end = |rules: &[&str]| rules.iter().position(|rule| *rule == "-j RETURN").unwrap_or(rules.len());
        commands += &Chain::read(filter, USER_CHAIN, prefix).place(forwarding, end);
    }
    let (early, other_interface) = (Chain::read(raw, "PREROUTING", prefix), format!(" ! -i {prefix}b"));
    let is_drop = |rule: &&str| rule.contains(&other_interface) && rule.ends_with(" -j DROP");
    let tunnels = [naming.tunnel(), naming.encrypted_tunnel()].map(|tunnel| format!("-i {tunnel} -j ACCEPT"));
    let is_needed = is_wanted && early.rules.iter().any(|rule| is_drop(rule) || early.is_own(rule));
    let raw_commands = early
        .place(if is_needed { &tunnels } else { &[] }, |rules| rules.iter().position(is_drop).unwrap_or(rules.len()));
    let tables = [("filter", commands), ("raw", raw_commands)].into_iter().filter(|(_, lines)| !lines.is_empty());
    tables.map(|(table, lines)| format!("*{table}\n{lines}COMMIT\n")).collect()
}

/// Returns the prefix of the agent that has made a rule.
fn agent_of(rule: &str) -> Option<&str> {
    let interface = rule.strip_prefix("-i ").or(rule.strip_prefix("-o "))?.split(' ').next()?;
    let prefix = interface.strip_suffix(['+', 'v', 'w'])?;
    (prefix.len() == INTERFACE_PREFIX.len() + 4 && prefix.starts_with(INTERFACE_PREFIX)).then_some(prefix)
}

struct Chain<'a> {
    name: &'a str,
    rules: Vec<&'a str>,
    /// This agent's.
    prefix: &'a str,
}

impl<'a> Chain<'a> {
    fn read(listing: &'a str, name: &'a str, prefix: &'a str) -> Self {
        let start = format!("-A {name} ");
        Self { name, rules: listing.lines().filter_map(|line| line.strip_prefix(&start)).collect(), prefix }
    }

    fn is_own(&self, rule: &str) -> bool {
        agent_of(rule) == Some(self.prefix)
    }

    fn select(&self, is_selected: impl Fn(&str) -> bool) -> Vec<&'a str> {
        self.rules.iter().copied().filter(|rule| is_selected(rule)).collect()
    }

    /// Returns the commands that replace the own rules. `position` chooses their place among the others.
    fn place(&self, wanted: &[String], position: impl Fn(&[&str]) -> usize) -> String {
        // The agents of two clusters on one machine must not take the place from each other.
        let mut expected: Vec<&str> = self.select(|rule| agent_of(rule).is_none());
        let at = position(&expected);
        expected.splice(at..at, wanted.iter().map(String::as_str));
        if expected == self.select(|rule| agent_of(rule).is_none() || self.is_own(rule)) {
            return String::new();
        }
        let (name, first) = (self.name, position(&self.select(|rule| !self.is_own(rule))) + 1);
        let removed = self.select(|rule| self.is_own(rule)).into_iter().map(|rule| format!("-D {name} {rule}\n"));
        removed.chain((first..).zip(wanted).map(|(number, rule)| format!("-I {name} {number} {rule}\n"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::{ClusterId, NodeId};

    use super::*;

    const TO: &str = "-o gt0001+ -j ACCEPT";
    const FROM: &str = "-i gt0001+ -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT";

    fn changes(filter: &str, raw: &str, is_wanted: bool) -> String {
        script(filter, raw, &Naming::new(ClusterId::from_bits(7), NodeId::from_bits(1)), is_wanted)
    }

    #[test]
    fn the_rules_of_an_earlier_version_move_behind_those_of_the_operator() {
        let old = "-i gt0001+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";
        let listing = format!(
            "-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n-A FORWARD -o gt0001b0a011001 -j DOCKER\n-A DOCKER-USER {old}\n\
             -A DOCKER-USER {TO}\n-A DOCKER-USER -i eth0 -j DROP\n-A DOCKER-USER -j RETURN\n"
        );
        let expected = format!(
            "*filter\n-I FORWARD 2 {TO}\n-I FORWARD 3 {FROM}\n-D DOCKER-USER {old}\n-D DOCKER-USER {TO}\n\
             -I DOCKER-USER 2 {TO}\n-I DOCKER-USER 3 {FROM}\nCOMMIT\n"
        );
        assert_eq!(changes(&listing, "", true), expected);
    }

    #[test]
    fn the_rules_of_another_agent_may_come_last() {
        let listing = format!("-A FORWARD {TO}\n-A FORWARD {FROM}\n-A FORWARD -o gt0002+ -j ACCEPT\n");
        assert_eq!(changes(&listing, "", true), "");
        assert_eq!(changes(&listing, "", false), format!("*filter\n-D FORWARD {TO}\n-D FORWARD {FROM}\nCOMMIT\n"));
    }

    #[test]
    fn tunnels_are_accepted_before_docker_drops_packets_from_other_interfaces() {
        let filter = format!("-A FORWARD {TO}\n-A FORWARD {FROM}\n");
        let raw = "-A PREROUTING -s 192.0.2.9/32 -j DROP\n-A PREROUTING -d 10.1.16.2/32 ! -i gt0001b0a011001 -j DROP\n";
        let expected = "*raw\n-I PREROUTING 2 -i gt0001v -j ACCEPT\n-I PREROUTING 3 -i gt0001w -j ACCEPT\nCOMMIT\n";
        assert_eq!(changes(&filter, raw, true), expected);
        assert_eq!(changes(&filter, "-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP\n", true), "");
    }
}
