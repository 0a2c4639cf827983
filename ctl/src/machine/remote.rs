//! A machine over SSH: its facts, and the installation of programs and units.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use data_encoding::HEXLOWER;
use goat_proto::v1::{Node, Peer};
use goat_system::clock;

use super::ssh::{Ssh, value_of};
use crate::cli::{ProgramFlags, SshFlags};
use crate::exit::{Failure, print_stderr};

pub(super) const MANAGER: &str = "goat-manager";
pub(super) const WORKER: &str = "goat-worker";

const MANAGER_UNIT: &str = include_str!("../../../deploy/systemd/goat-manager.service");
const WORKER_UNIT: &str = include_str!("../../../deploy/systemd/goat-worker.service");
/// They keep the machine's network services away from the interfaces of networks.
const NETWORK_FILES: [(&str, &str); 2] = [
    ("/etc/systemd/network/10-goat.network", include_str!("../../../deploy/network/10-goat.network")),
    ("/etc/NetworkManager/conf.d/10-goat.conf", include_str!("../../../deploy/network/10-goat.conf")),
];
const LOGIND_FILE: (&str, &str) =
    ("/etc/systemd/logind.conf.d/10-goat.conf", include_str!("../../../deploy/systemd/10-goat-logind.conf"));

/// A program for machines.
pub(super) struct Program {
    pub name: &'static str,
    unit: &'static str,
    bytes: Vec<u8>,
    digest: String,
}

pub(super) struct Programs {
    pub manager: Program,
    pub worker: Program,
}

impl Programs {
    pub fn load(flags: &ProgramFlags) -> Result<Self, Failure> {
        let own_dir = || Some(std::env::current_exe().ok()?.canonicalize().ok()?.parent()?.to_owned());
        let dir = flags.programs.clone().or_else(own_dir).unwrap_or_default();
        Ok(Self {
            manager: Program::load(&dir, MANAGER, MANAGER_UNIT)?,
            worker: Program::load(&dir, WORKER, WORKER_UNIT)?,
        })
    }
}

impl Program {
    fn load(dir: &Path, name: &'static str, unit: &'static str) -> Result<Self, Failure> {
        let path = dir.join(name);
        let unusable = |problem: String| {
            Failure::usage(format!("{}: {problem}", path.display()))
                .with_hint("unpack the release for the machines' Linux, and name its directory with --programs")
        };
        let bytes = std::fs::read(&path).map_err(|error| unusable(error.to_string()))?;
        if !bytes.starts_with(b"\x7fELF") {
            return Err(unusable("not a program for Linux".into()));
        }
        let digest = HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref());
        Ok(Self { name, unit, bytes, digest })
    }
}

pub(super) struct Remote {
    pub ssh: Ssh,
    /// The output of the step `facts`.
    facts: String,
    /// The smallest difference between the machine's clock and this computer's that fits the answer (s).
    pub clock_offset_s: u64,
    pub wait_timeout: Duration,
}

impl Remote {
    /// `manager`: the address to which the fact `source` is the way.
    pub async fn open(destination: &str, flags: &SshFlags, manager: Option<Ipv4Addr>) -> Result<Self, Failure> {
        let ssh = Ssh::connect(destination, flags).await?;
        let mut remote = Self { ssh, facts: String::new(), clock_offset_s: 0, wait_timeout: flags.wait_timeout };
        remote.read_facts(manager).await?;
        Ok(remote)
    }

    pub async fn read_facts(&mut self, manager: Option<Ipv4Addr>) -> Result<(), Failure> {
        let before_s = clock::now_ms() / 1_000;
        let manager = manager.map(|ip| ip.to_string()).unwrap_or_default();
        self.facts = self.ssh.step(&["facts", &manager], &[]).await?;
        let time_s: u64 = self.fact("time").parse().unwrap_or_default();
        self.clock_offset_s = before_s.saturating_sub(time_s).max(time_s.saturating_sub(clock::now_ms() / 1_000));
        Ok(())
    }

    pub fn fact(&self, key: &str) -> &str {
        value_of(&self.facts, key)
    }

    pub fn has(&self, key: &str) -> bool {
        !self.fact(key).is_empty()
    }

    pub fn say(&self, text: &str) {
        print_stderr(&format!("{}  {text}", self.ssh.destination));
    }

    pub fn failure(&self, text: &str, hint: impl Into<String>) -> Failure {
        Failure::failed(format!("{}: {text}", self.ssh.destination)).with_hint(hint)
    }

    pub fn is_node(&self, node: &Node) -> bool {
        self.fact("node") == node.id
    }

    /// Whether a manager has one of this machine's addresses, or its host name.
    pub fn has_address_of(&self, peer: &Peer) -> bool {
        let host = peer.address.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']']);
        let first_label = |name| str::split(name, '.').next().unwrap_or_default().to_ascii_lowercase();
        let mut addresses = self.fact("addresses").split(' ').chain([self.fact("source"), &self.ssh.reached_address]);
        addresses.any(|address| address == host) || first_label(host) == first_label(self.fact("host"))
    }

    pub fn runs(&self, program: &Program) -> bool {
        self.fact(&format!("running {}", program.name)) == program.digest
    }

    /// Replaces the file of a program. Its process keeps running.
    pub async fn install(&self, program: &Program) -> Result<(), Failure> {
        if self.fact(&format!("installed {}", program.name)) != program.digest {
            let version = self.ssh.step(&["install_program", program.name, &program.digest], &program.bytes).await?;
            self.say(&format!("installed {}", version.lines().last().unwrap_or(program.name)));
        }
        Ok(())
    }

    /// Installs the unit of a program, and starts or restarts it.
    pub async fn run_service(&self, verb: &str, program: &Program) -> Result<(), Failure> {
        let path = format!("/etc/systemd/system/{}.service", program.name);
        let unit = program.unit;
        let unit = unit.replace("=/usr/bin/", "=/usr/local/bin/");
        let of_worker = NETWORK_FILES.into_iter().chain([LOGIND_FILE]).filter(|_| program.name == WORKER);
        for (path, text) in of_worker.chain([(path.as_str(), unit.as_str())]) {
            self.ssh.step(&["install_file", path], text.as_bytes()).await?;
        }
        let seconds = self.wait_timeout.as_secs().max(1).to_string();
        self.ssh.step(&["run_service", verb, program.name, &seconds], &[]).await.map(drop)
    }
}
