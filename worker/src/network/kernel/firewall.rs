//! Makes the node's table in nftables match a [`Ruleset`].
//!
//! Each rule has the CRC-32 of its text as its comment. That makes it possible to compare the kernel's rules with the wanted ones.

use std::collections::BTreeMap;

use serde::Deserialize;
use tracing::debug;

use super::error::{Cause, Error};
use crate::network::plan::rules::{CHAIN_PREFIX, Family, Ruleset};
use crate::network::plan::view::Naming;
use crate::runtime::host::Host;

/// The comments of the rules of each chain. Empty if there is no table.
pub(crate) type Fingerprints = BTreeMap<String, Vec<String>>;

/// Each hook comes just before the one that Docker uses. The last two lie between the sockets and all other rules.
const HOOKS: [(&str, &str); 7] = [
    ("prerouting", "type nat hook prerouting priority -101"),
    ("output", "type nat hook output priority -101"),
    ("postrouting", "type nat hook postrouting priority 99"),
    ("forward", "type filter hook forward priority -1"),
    ("input", "type filter hook input priority -1"),
    ("queries", "type filter hook input priority 500"),
    ("answers", "type filter hook output priority -500"),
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
}

impl Ruleset {
    pub fn fingerprints(&self) -> Fingerprints {
        let of_rules = |rules: &[String]| rules.iter().map(|rule| fingerprint(rule)).collect();
        self.0.iter().map(|(chain, rules)| (format!("{CHAIN_PREFIX}{chain}"), of_rules(rules))).collect()
    }

    /// Returns the script that replaces the chains that differ, in one transaction. Empty if none does. `table` begins
    /// with its family.
    pub fn script(&self, present: &Fingerprints, table: &str) -> String {
        // `nft` may be unable to name a chain of an earlier version.
        if !present.is_empty() && (self.0.is_empty() || present.keys().any(|chain| !chain.starts_with(CHAIN_PREFIX))) {
            return format!("delete table {table}\n{}", self.script(&Fingerprints::new(), table));
        }
        let wanted = self.fingerprints();
        let named = self.0.iter().map(|(name, rules)| (name, format!("{CHAIN_PREFIX}{name}"), rules));
        let changed: Vec<_> = named.filter(|(_, chain, _)| present.get(chain) != wanted.get(chain)).collect();
        let obsolete: Vec<_> = present.keys().filter(|chain| !wanted.contains_key(*chain)).collect();
        let is_new = present.is_empty() && !wanted.is_empty();
        let mut lines: Vec<String> = is_new.then(|| format!("add table {table}")).into_iter().collect();
        for (name, chain, _) in &changed {
            let hook = HOOKS.iter().find(|(hooked, _)| hooked == name).map(|(_, hook)| format!(" {{ {hook}; }}"));
            lines.push(match present.contains_key(chain) {
                true => format!("flush chain {table} {chain}"),
                false => format!("add chain {table} {chain}{}", hook.unwrap_or_default()),
            });
        }
        for (_, chain, rules) in changed {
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
