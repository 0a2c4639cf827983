//! Examines a machine before it becomes a member, and installs what it lacks.

use std::net::Ipv4Addr;

use goat_core::model::network::PEER_PORT;
use goat_core::model::validate::validate_name;

use super::members::{Members, destination_of};
use super::remote::{Programs, Remote};
use super::ssh::{Ssh, ask};
use crate::cli::InstallFlags;
use crate::client::address::DEFAULT_PORT;
use crate::exit::Failure;

const AGENT_PORT: u16 = 7_701;
/// Certificates and schedules need the time. Leases do not.
const MAX_CLOCK_OFFSET_S: u64 = 30;
/// The members against which the ports of a new machine are checked.
const MAX_CHECKED_MEMBERS: usize = 3;

/// A machine with the name and the address that it gets.
pub(super) struct NewMachine {
    pub remote: Remote,
    pub name: String,
    pub address: Ipv4Addr,
}

impl NewMachine {
    /// Changes nothing. `is_first`: there is no manager to whose network the address should belong.
    pub fn examine(remote: Remote, flags: &InstallFlags, is_first: bool) -> Result<Self, Failure> {
        if !remote.has("systemd") {
            return Err(
                remote.failure("systemd does not run", "set the machine up by hand, as docs/cluster.md describes")
            );
        }
        if remote.clock_offset_s > MAX_CLOCK_OFFSET_S {
            let text = format!(
                "its clock differs from this computer's by {} s; the limit is {MAX_CLOCK_OFFSET_S} s",
                remote.clock_offset_s
            );
            return Err(remote.failure(&text, "run `timedatectl set-ntp true` where the time is wrong"));
        }
        let host = remote.fact("host").split('.').next().unwrap_or_default().to_ascii_lowercase();
        let name = flags.machine_name.clone().unwrap_or(host);
        validate_name(&name).map_err(|invalid| remote.failure(&invalid.problem, "choose one with --machine-name"))?;
        let mut candidates = [remote.ssh.reached_address.as_str(), remote.fact("source")];
        candidates.rotate_left(usize::from(!is_first));
        let found = candidates.iter().filter_map(|text| text.parse::<Ipv4Addr>().ok()).find(|ip| !ip.is_loopback());
        let address = flags.advertise.or(found);
        let address =
            address.ok_or_else(|| remote.failure("it has no known IPv4 address", "name one with --advertise"))?;
        let own = remote.fact("addresses");
        if !own.is_empty() && !own.split(' ').any(|text| text.parse() == Ok(address)) {
            let text = format!("no interface has the address {address}");
            return Err(
                remote.failure(&text, format!("use --advertise with one of {own}; members need no NAT between them"))
            );
        }
        Ok(Self { remote, name, address })
    }

    /// Checks that no firewall drops the TCP ports between this machine and some members, in both directions.
    pub async fn check_ports(&self, members: &Members, is_manager: bool, flags: &InstallFlags) -> Result<(), Failure> {
        let of_worker =
            |address: &dyn std::fmt::Display| [AGENT_PORT, PEER_PORT].map(|port| format!("{address}:{port}"));
        let mut nodes: Vec<_> =
            members.nodes.iter().filter(|node| node.state == "ready" && !self.remote.is_node(node)).collect();
        nodes.sort_by_key(|node| members.manager_of(node).is_none());
        nodes.truncate(MAX_CHECKED_MEMBERS);
        let managers = members.managers.iter().filter(|peer| peer.reachable).map(|peer| peer.address.clone());
        let theirs: Vec<_> = managers.chain(nodes.iter().flat_map(|node| of_worker(&node.address))).collect();
        check_reach(&self.remote.ssh, &theirs).await?;
        let as_manager = is_manager.then(|| format!("{}:{DEFAULT_PORT}", self.address));
        let own: Vec<_> = as_manager.into_iter().chain(of_worker(&self.address)).collect();
        for destination in nodes.into_iter().filter_map(destination_of) {
            match Ssh::connect(destination, &flags.ssh).await {
                Ok(member) => check_reach(&member, &own).await?,
                Err(_) => self
                    .remote
                    .say(&format!("warning: its ports are not checked from {destination}, since SSH fails there")),
            }
        }
        Ok(())
    }

    /// Installs missing packages and programs, and lets the worker examine the machine.
    pub async fn prepare(&self, programs: &Programs, is_manager: bool, flags: &InstallFlags) -> Result<(), Failure> {
        let remote = &self.remote;
        let mut missing: Vec<_> = remote.fact("missing").split_whitespace().collect();
        // Only backups need it, so that it is no reason to ask or to fail.
        if missing == ["restic"] && !flags.yes {
            remote.say("it lacks restic, which backups of its volumes need");
            missing.clear();
        }
        let names = missing.join(", ").replace("dockerd", "Docker");
        let question = format!("{} lacks {names}. Install from its distribution? [y/N]", remote.ssh.destination);
        let is_yes = |answer: String| ["y", "yes"].contains(&answer.trim().to_lowercase().as_str());
        if !missing.is_empty() && !flags.yes && !ask(&question).is_some_and(is_yes) {
            return Err(remote.failure(&format!("it lacks {names}"), "add --yes to install them from its distribution"));
        }
        // `machine upgrade` replaces the programs of members.
        if !remote.has("worker") {
            remote.install(&programs.worker).await?;
        }
        if is_manager && !remote.has("manager") {
            remote.install(&programs.manager).await?;
        }
        if !missing.is_empty() {
            remote.say(&format!("installing {names}"));
            remote.ssh.step(&[&["install_packages"], &missing[..]].concat(), &[]).await?;
        }
        let findings = remote.ssh.step(&["check", &self.address.to_string()], &[]).await?;
        findings.lines().filter(|line| !line.starts_with("ok ")).for_each(|line| remote.say(line));
        Ok(())
    }
}

async fn check_reach(from: &Ssh, places: &[String]) -> Result<(), Failure> {
    let words: Vec<_> = ["blocked"].into_iter().chain(places.iter().map(String::as_str)).collect();
    let output = from.step(&words, &[]).await?;
    let mut blocked: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("blocked=")).collect();
    if blocked.is_empty() {
        return Ok(());
    }
    blocked.sort_unstable();
    Err(Failure::failed(format!("{} does not reach {}", from.destination, blocked.join(", "))).with_hint(format!(
        "allow TCP ports {DEFAULT_PORT}, {AGENT_PORT} and {PEER_PORT} and UDP port {PEER_PORT} between all machines, or choose \
         another address with --advertise"
    )))
}
