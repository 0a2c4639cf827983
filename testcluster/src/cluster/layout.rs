//! The layout of a cluster: directory, addresses and ports. Does not know any processes.
//!
//! | path in the directory | purpose |
//! | --- | --- |
//! | `lock` | locked by the supervisor while the cluster runs |
//! | `cluster.json` | this layout |
//! | `processes.json` | the started processes (`pid_file`) |
//! | `control.sock` | the supervisor's control socket (`control`); `m1.sock ...` and `docker/` are for the Docker API |
//! | `m1/ w1/ ...` | data directories |
//! | `m1.img ...` | file systems for the managers' data, if a drill simulates power loss |
//! | `disks/m1 ...` | disk delays of the members (`slow_disk`) |
//! | `d1/ ...` | the workers' own Docker daemons, if they have them |
//! | `client.pem` | client credentials for goatctl and this program |
//! | `logs/m1.log ...` | output of the processes |
//!
//! Each cluster has its own subnet 127.X.0.0/24. Manager n listens on 127.X.0.n:7800 and advertises 127.X.0.n:7700,
//! where its proxy (`network_proxy`) listens; worker n is 127.X.0.(10+n), with the ports 7801 and 7701. Health and
//! metrics of each member are on port
//! 7790. Outgoing connections are bound to these addresses as well, so that the proxy can identify the caller.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::Error;

pub const ADVERTISED_PORT: u16 = 7700;
pub const LISTEN_PORT: u16 = 7800;
const WORKER_ADVERTISED_PORT: u16 = 7701;
const WORKER_LISTEN_PORT: u16 = 7801;
/// The port for health and metrics on each member's own address. It bypasses the proxy, so that a cut link does not
/// hide it.
const HTTP_PORT: u16 = 7790;
/// The file name of the credentials in the cluster's directory.
pub const CREDENTIALS: &str = "client.pem";
pub const MAX_MANAGERS: u8 = 9;
pub const MAX_WORKERS: u8 = 100;

/// The static description of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub dir: PathBuf,
    pub subnet: u8,
    /// Number of managers, including spare ones.
    pub managers: u8,
    /// Number of spare managers (the last ones), which do not run until they join.
    #[serde(default)]
    pub spares: u8,
    pub workers: u8,
    pub runtime: RuntimeKind,
    /// The address of echo; `None` without echo.
    pub front: Option<SocketAddr>,
    /// Whether members are reached directly instead of through proxies.
    #[serde(default)]
    pub is_direct: bool,
    /// Whether each worker has its own Docker daemon.
    #[serde(default)]
    pub has_daemons: bool,
    /// The Unix socket of the Docker daemon that all workers share otherwise.
    #[serde(default)]
    pub docker_host: Option<PathBuf>,
}

/// A member of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Member {
    Manager(u8),
    Worker(u8),
}

impl Member {
    pub fn name(self) -> String {
        match self {
            Self::Manager(n) => format!("m{n}"),
            Self::Worker(n) => format!("w{n}"),
        }
    }
}

/// A process that can be started and killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Member(Member),
    /// The Docker daemon of that worker.
    Daemon(u8),
}

impl Part {
    pub fn name(self) -> String {
        match self {
            Self::Member(member) => member.name(),
            Self::Daemon(n) => format!("d{n}"),
        }
    }

    pub const fn member(self) -> Option<Member> {
        match self {
            Self::Member(member) => Some(member),
            Self::Daemon(_) => None,
        }
    }
}

/// Returns the number in a member's name.
pub fn number_of(name: &str) -> Result<u8, Error> {
    name[1..].parse().map_err(|_| Error::failed(format!("the name {name} contains no number")))
}

/// Returns a manager's index in [`Layout::addresses`].
pub fn manager_index(name: &str) -> Result<usize, Error> {
    Ok(usize::from(number_of(name)?).saturating_sub(1))
}

/// Returns the name of a worker's own Docker daemon.
pub fn daemon_of(worker: &str) -> String {
    worker.replacen('w', "d", 1)
}

/// The default directory of a cluster.
pub fn default_dir() -> PathBuf {
    PathBuf::from(format!("/tmp/goat-testcluster-{}", nix::unistd::getuid()))
}

/// The directory of the cluster with this tag.
pub fn tagged_dir(tag: &str) -> PathBuf {
    PathBuf::from(format!("{}-{tag}", default_dir().display()))
}

impl Layout {
    /// The directory in which managers save snapshots, if enabled.
    pub fn backups(&self) -> PathBuf {
        self.dir.join("backups")
    }

    pub fn member_ip(&self, member: Member) -> Ipv4Addr {
        let last = match member {
            Member::Manager(n) => n,
            Member::Worker(n) => 10 + n,
        };
        Ipv4Addr::new(127, self.subnet, 0, last)
    }

    /// The address of worker n after a change of its address. No proxy listens there.
    pub const fn second_ip(&self, n: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.subnet, 1, 10 + n)
    }

    /// The address on which a worker with a changed address listens, and at which others reach it.
    pub fn second_address(&self, n: u8) -> SocketAddr {
        (self.second_ip(n), WORKER_ADVERTISED_PORT).into()
    }

    /// The address at which other members reach a member: that of its proxy.
    pub fn advertised(&self, member: Member) -> SocketAddr {
        let port = match member {
            Member::Manager(_) => ADVERTISED_PORT,
            Member::Worker(_) => WORKER_ADVERTISED_PORT,
        };
        (self.member_ip(member), port).into()
    }

    /// The address on which the member itself listens.
    pub fn listen(&self, member: Member) -> SocketAddr {
        let port = match member {
            _ if self.is_direct => return self.advertised(member),
            Member::Manager(_) => LISTEN_PORT,
            Member::Worker(_) => WORKER_LISTEN_PORT,
        };
        (self.member_ip(member), port).into()
    }

    /// The address of the member's health and metrics endpoints.
    pub fn http(&self, member: Member) -> SocketAddr {
        (self.member_ip(member), HTTP_PORT).into()
    }

    pub fn members(&self) -> impl Iterator<Item = Member> + Clone + use<> {
        self.all_managers().chain(self.all_workers())
    }

    /// The managers, including spare ones.
    pub fn all_managers(&self) -> impl Iterator<Item = Member> + Clone + use<> {
        (1..=self.managers).map(Member::Manager)
    }

    pub fn all_workers(&self) -> impl Iterator<Item = Member> + Clone + use<> {
        (1..=self.workers).map(Member::Worker)
    }

    /// The managers that run from the start.
    pub fn first_managers(&self) -> impl Iterator<Item = Member> + use<> {
        (1..=self.managers - self.spares).map(Member::Manager)
    }

    /// The advertised addresses of all managers, in order.
    pub fn addresses(&self) -> Vec<String> {
        (1..=self.managers).map(|n| self.advertised(Member::Manager(n)).to_string()).collect()
    }

    /// Returns the member with that name. The error lists the valid names.
    pub fn find(&self, name: &str) -> Result<Member, Error> {
        self.members().find(|member| member.name() == name).ok_or_else(|| {
            let names: Vec<_> = self.members().map(Member::name).collect();
            Error::usage(format!("there is no {name:?} in this cluster; its members are {}", names.join(", ")))
        })
    }

    /// Returns the name of the member that connects from that address, or `client` for all others.
    pub fn name_of(&self, ip: IpAddr) -> String {
        let found = self.members().find(|member| IpAddr::V4(self.member_ip(*member)) == ip);
        found.map_or_else(|| CLIENT.to_owned(), Member::name)
    }

    /// The client credentials that were created with the cluster.
    pub fn credentials(&self) -> PathBuf {
        self.dir.join(CREDENTIALS)
    }

    pub fn data_dir(&self, member: Member) -> PathBuf {
        self.dir.join(member.name())
    }

    /// Returns the data directory of the member with that name.
    pub fn data_dir_of(&self, name: &str) -> Result<PathBuf, Error> {
        self.find(name).map(|member| self.data_dir(member))
    }

    /// The address of the Docker daemon that the worker uses; `None` without Docker.
    pub fn docker_socket(&self, worker: Member) -> Option<PathBuf> {
        let Member::Worker(n) = worker else { return None };
        if self.has_daemons { Some(self.daemon_dir(n).join("docker.sock")) } else { self.docker_host.clone() }
    }

    /// The directory of the Docker daemon of worker n.
    pub fn daemon_dir(&self, n: u8) -> PathBuf {
        self.dir.join(format!("d{n}"))
    }

    /// All processes: members and their Docker daemons.
    pub fn parts(&self) -> impl Iterator<Item = Part> + use<> {
        let daemons = if self.has_daemons { self.workers } else { 0 };
        (1..=daemons).map(Part::Daemon).chain(self.members().map(Part::Member))
    }

    /// Returns the part with that name. The error lists the valid names.
    pub fn part(&self, name: &str) -> Result<Part, Error> {
        self.parts().find(|part| part.name() == name).ok_or_else(|| {
            let names: Vec<_> = self.parts().map(Part::name).collect();
            Error::usage(format!("there is no {name:?} in this cluster; its members are {}", names.join(", ")))
        })
    }

    pub fn log_path(&self, name: &str) -> PathBuf {
        self.dir.join("logs").join(format!("{name}.log"))
    }

    pub fn control_socket(&self) -> PathBuf {
        control_socket(&self.dir)
    }

    /// Writes `cluster.json`.
    pub fn save(&self) -> Result<(), Error> {
        let path = self.dir.join("cluster.json");
        let text = serde_json::to_vec_pretty(self).expect("the layout can be serialized");
        std::fs::write(&path, text).map_err(Error::io("write", &path))
    }

    /// Reads `cluster.json`. Returns `None` if it does not exist.
    pub fn load(dir: &Path) -> Result<Option<Self>, Error> {
        let path = dir.join("cluster.json");
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
                Error::failed(format!(
                    "{} is damaged ({error}); remove the directory {}",
                    path.display(),
                    dir.display()
                ))
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io("read", &path)(error)),
        }
    }
}

/// The name for the source of connections that do not come from a member.
pub const CLIENT: &str = "client";

pub fn control_socket(dir: &Path) -> PathBuf {
    dir.join("control.sock")
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuntimeKind {
    Docker,
    #[default]
    Process,
}

impl RuntimeKind {
    /// The name used on command lines and in specs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Process => "process",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_has_a_unique_address_that_identifies_it() {
        let layout = Layout { subnet: 33, managers: MAX_MANAGERS, workers: MAX_WORKERS, ..Layout::default() };
        for member in layout.members() {
            assert_eq!(layout.name_of(layout.member_ip(member).into()), member.name());
            assert_eq!(layout.find(&member.name()).expect("the member exists"), member);
        }
        assert_eq!(layout.name_of(Ipv4Addr::LOCALHOST.into()), CLIENT);
        assert!(
            layout
                .find("m10")
                .expect_err("there are only nine managers")
                .to_string()
                .contains("its members are m1, m2")
        );
    }
}
