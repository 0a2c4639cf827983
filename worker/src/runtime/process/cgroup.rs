//! The cgroup that limits the memory, CPU and processes of a task. Tasks without limits have none.
//!
//! ```text
//! version 2   /sys/fs/cgroup/goat-TASK                    a cgroup with processes, like the agent's, cannot limit children
//! version 1   /sys/fs/cgroup/CONTROLLER/AGENT/goat-TASK   for each controller that is needed
//! ```

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use goat_core::model::{ServiceSpec, TaskId};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

const ROOT: &str = "/sys/fs/cgroup";
/// The kernel's default period, and its smallest quota.
const CPU_PERIOD_US: u64 = 100_000;
const MIN_CPU_QUOTA_US: u64 = 1_000;
/// A cgroup can be removed once its killed processes have ended.
const REMOVE_INTERVAL: Duration = Duration::from_millis(10);
const REMOVE_ATTEMPTS: u32 = 200;

/// The files of a task's cgroup with their values, in the order in which they are written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cgroup(Vec<Setting>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Setting {
    dir: PathBuf,
    file: String,
    value: u64,
}

fn is_version_2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

fn controller_of(file: &str) -> &str {
    file.split('.').next().unwrap_or(file)
}

/// Returns the cgroup of this process for a controller of version 1. In a container, that is the root of the mount.
fn own_dir(controller: &str) -> PathBuf {
    let mount = Path::new(ROOT).join(controller);
    let mut own = procfs::process::Process::myself().and_then(|process| process.cgroups()).into_iter().flatten();
    let own = own.find(|cgroup| cgroup.controllers.iter().any(|name| name == controller));
    own.map(|cgroup| mount.join(cgroup.pathname.trim_start_matches('/'))).filter(|dir| dir.exists()).unwrap_or(mount)
}

impl Cgroup {
    /// Describes the cgroup without creating it. As in a container, a memory limit allows no swap.
    pub fn new(task: TaskId, spec: &ServiceSpec) -> Self {
        let limit = |value: u64| (value > 0).then_some(value);
        let (memory, pids) = (limit(spec.limits.memory_bytes), limit(spec.pids_limit.unwrap_or(0).into()));
        let cpu = limit(spec.limits.cpu_millis)
            .map(|millis| millis.saturating_mul(CPU_PERIOD_US / 1_000).max(MIN_CPU_QUOTA_US));
        let limits = match is_version_2() {
            true => [("memory.max", memory), ("memory.swap.max", memory.and(Some(0))), ("cpu.max", cpu)],
            false => {
                [("memory.limit_in_bytes", memory), ("memory.memsw.limit_in_bytes", memory), ("cpu.cfs_quota_us", cpu)]
            }
        };
        let setting = |(file, value): (&str, Option<u64>)| {
            let value = value?;
            let parent = if is_version_2() { ROOT.into() } else { own_dir(controller_of(file)) };
            Some(Setting { dir: parent.join(format!("goat-{task}")), file: file.into(), value })
        };
        Self(limits.into_iter().chain([("pids.max", pids)]).filter_map(setting).collect())
    }

    /// Creates the cgroup, and moves a process into it.
    pub fn create(&self, pid: u32) -> io::Result<()> {
        for Setting { dir, file, value } in &self.0 {
            let apply = || {
                if is_version_2() {
                    fs::write(Path::new(ROOT).join("cgroup.subtree_control"), format!("+{}", controller_of(file)))?;
                }
                fs::create_dir_all(dir)?;
                // A kernel may be built without accounting of swap.
                let is_optional = file.contains("swap") || file.contains("memsw");
                if !is_optional || dir.join(file).exists() {
                    write_existing(&dir.join(file), *value)?;
                }
                write_existing(&dir.join("cgroup.procs"), pid.into())
            };
            apply().map_err(|error| io::Error::other(format!("{}: {error}", dir.join(file).display())))?;
        }
        Ok(())
    }

    /// Whether the kernel has killed a process of the task for lack of memory.
    pub fn has_oom_kill(&self) -> bool {
        let files = self
            .0
            .iter()
            .flat_map(|setting| ["memory.events", "memory.oom_control"].map(|file| setting.dir.join(file)));
        let is_kill = |line: &str| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0");
        files.flat_map(fs::read_to_string).any(|text| text.lines().any(is_kill))
    }

    /// Kills the processes that are left, and removes the cgroup. Blocks.
    pub fn remove(&self) {
        for Setting { dir, .. } in &self.0 {
            for _ in 0..REMOVE_ATTEMPTS {
                if !fs::remove_dir(dir).is_err_and(|error| error.kind() == ErrorKind::ResourceBusy) {
                    break;
                }
                let pids = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
                // 0 stands for a process of another namespace.
                for pid in pids.lines().flat_map(str::parse).filter(|pid| *pid > 0) {
                    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                }
                std::thread::sleep(REMOVE_INTERVAL);
            }
        }
    }
}

/// Fails if the controller is not mounted, instead of creating an ordinary file.
fn write_existing(path: &Path, value: u64) -> io::Result<()> {
    fs::metadata(path)?;
    fs::write(path, value.to_string())
}
