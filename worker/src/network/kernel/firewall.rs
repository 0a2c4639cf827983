//! Makes the node's table in nftables, and its rules in iptables, match a [`Ruleset`].
//!
//! Each rule has the CRC-32 of its text as its comment. That makes it possible to compare the kernel's rules with the wanted ones.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use tracing::debug;

use super::error::{Cause, Error};
use crate::network::plan::rules::{Family, Ruleset};
use crate::network::plan::view::Naming;
use crate::runtime::host::Host;

/// The chain that Docker provides for rules that precede its own.
const DOCKER_CHAIN: &str = "DOCKER-USER";

/// The comments of the rules of each chain. Empty if there is no table.
pub(crate) type Fingerprints = BTreeMap<String, Vec<String>>;

/// Each hook comes just before the one that Docker uses.
const HOOKS: [(&str, &str); 5] = [
    ("prerouting", "type nat hook prerouting priority -101"),
    ("output", "type nat hook output priority -101"),
    ("postrouting", "type nat hook postrouting priority 99"),
    ("forward", "type filter hook forward priority -1"),
    ("input", "type filter hook input priority -1"),
];

/// The firewall of one version of IP.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Firewall<'a> {
    pub host: &'a Host,
    pub naming: &'a Naming,
    pub family: Family,
}

impl Firewall<'_> {
    fn table(&self) -> String {
        format!("{} {}", self.family, self.naming.table)
    }

    pub async fn observe(&self) -> Result<Fingerprints, Error> {
        let family = self.family.to_string();
        match self.host.run(&["nft", "--json", "list", "table", &family, &self.naming.table], "").await {
            Ok(json) => read_fingerprints(&json).map_err(|error| Error::InvalidOutput { program: "nft".into(), error }),
            Err(Error::Failed { cause: Cause::Absent, .. }) => Ok(Fingerprints::new()),
            Err(error) => Err(error),
        }
    }

    pub async fn apply(&self, wanted: &Ruleset, present: &Fingerprints) -> Result<Fingerprints, Error> {
        let script = wanted.script(present, &self.table());
        if !script.is_empty() {
            self.host.run(&["nft", "-f", "-"], &script).await?;
            debug!(commands = script.lines().count(), "changed the rules of networks");
        }
        Ok(wanted.fingerprints())
    }

    /// Lets the packets that the own table has accepted pass iptables, whose policy for forwarding is `DROP` on most machines
    /// with Docker. An `accept` in one table does not override a `drop` in another.
    pub async fn allow_forwarding(&self, is_wanted: bool) -> Result<(), Error> {
        let program = if self.family == Family::Ipv4 { "iptables" } else { "ip6tables" };
        let listing = match self.host.run(&[program, "--wait", "-S"], "").await {
            Err(Error::NotInstalled { .. }) => return Ok(()),
            listing => listing?,
        };
        let lines: BTreeSet<&str> = listing.lines().collect();
        let chain = if lines.contains(format!("-N {DOCKER_CHAIN}").as_str()) { DOCKER_CHAIN } else { "FORWARD" };
        let own = format!("{}+", self.naming.prefix);
        let to: &[&str] = &["-o", &own];
        let from: &[&str] = &["-i", &own, "-m", "conntrack", "--ctstate", "RELATED,ESTABLISHED"];
        for (other, rule) in [(DOCKER_CHAIN, to), (DOCKER_CHAIN, from), ("FORWARD", to), ("FORWARD", from)] {
            let rule = [&[other], rule, &["-j", "ACCEPT"]].concat();
            let verb = match (is_wanted && other == chain, lines.contains(format!("-A {}", rule.join(" ")).as_str())) {
                (true, false) => "-I",
                (false, true) => "-D",
                _ => continue,
            };
            self.host.run(&[&[program, "--wait", verb], &rule[..]].concat(), "").await?;
        }
        Ok(())
    }
}

impl Ruleset {
    pub fn fingerprints(&self) -> Fingerprints {
        self.0
            .iter()
            .map(|(chain, rules)| (chain.clone(), rules.iter().map(|rule| fingerprint(rule)).collect()))
            .collect()
    }

    /// Returns the script that replaces the chains that differ, in one transaction. Empty if none does. `table` begins
    /// with its family.
    pub fn script(&self, present: &Fingerprints, table: &str) -> String {
        if self.0.is_empty() {
            return if present.is_empty() { String::new() } else { format!("delete table {table}\n") };
        }
        let is_present = |chain: &str, rules: &[String]| {
            present.get(chain).is_some_and(|found| rules.iter().map(|rule| fingerprint(rule)).eq(found.iter().cloned()))
        };
        let changed: Vec<_> = self.0.iter().filter(|(chain, rules)| !is_present(chain, rules)).collect();
        let obsolete: Vec<_> = present.keys().filter(|chain| !self.0.contains_key(*chain)).collect();
        let mut lines: Vec<String> = present.is_empty().then(|| format!("add table {table}")).into_iter().collect();
        for (chain, _) in &changed {
            let hook = HOOKS.iter().find(|(name, _)| name == chain).map(|(_, hook)| format!(" {{ {hook}; }}"));
            lines.push(match present.contains_key(*chain) {
                true => format!("flush chain {table} {chain}"),
                false => format!("add chain {table} {chain}{}", hook.unwrap_or_default()),
            });
        }
        for (chain, rules) in changed {
            lines.extend(
                rules.iter().map(|rule| format!("add rule {table} {chain} {rule} comment \"{}\"", fingerprint(rule))),
            );
        }
        // A chain can be deleted only when no rule leads to it.
        for verb in ["flush", "delete"] {
            lines.extend(obsolete.iter().map(|chain| format!("{verb} chain {table} {chain}")));
        }
        lines.into_iter().map(|line| line + "\n").collect()
    }
}

fn fingerprint(rule: &str) -> String {
    format!("{:08x}", crc32fast::hash(rule.as_bytes()))
}

/// Reads the output of `nft --json list table`.
fn read_fingerprints(json: &str) -> Result<Fingerprints, serde_json::Error> {
    #[derive(Deserialize)]
    struct Listing {
        nftables: Vec<Item>,
    }
    #[derive(Deserialize)]
    struct Item {
        chain: Option<Chain>,
        rule: Option<Rule>,
    }
    #[derive(Deserialize)]
    struct Chain {
        name: String,
    }
    #[derive(Deserialize)]
    struct Rule {
        chain: String,
        comment: Option<String>,
    }
    let mut found = Fingerprints::new();
    for item in serde_json::from_str::<Listing>(json)?.nftables {
        if let Some(chain) = item.chain {
            found.entry(chain.name).or_default();
        }
        if let Some(rule) = item.rule {
            found.entry(rule.chain).or_default().push(rule.comment.unwrap_or_default());
        }
    }
    Ok(found)
}
