//! The files and messages that the agent and the supervisor exchange, and the identity of processes.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use goat_core::model::FailureReason;
use goat_proto::v1::TaskUsage;
use goat_system::clock;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::stat::Mode;
use nix::unistd::{Gid, Group, Pid, Uid, User};
use serde::{Deserialize, Serialize};

use super::cgroup::Cgroup;
use crate::persistence::durable;
use crate::runtime::Error;
use crate::task::{Exit, StartRequest, TaskMeta};

/// `spec.json`: what to run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LaunchSpec {
    pub meta: TaskMeta,
    /// The program and its arguments; never empty.
    pub argv: Vec<String>,
    /// The environment without `PATH`.
    pub env: BTreeMap<String, String>,
    /// The ids of user and group; `None` for those of the agent.
    #[serde(default)]
    pub ids: Option<(u32, u32)>,
    /// Empty for the task's own directory.
    #[serde(default)]
    pub workdir: String,
    #[serde(default)]
    pub cgroup: Cgroup,
}

impl LaunchSpec {
    /// Creates the task's directory for the supervisor. An existing directory is replaced: nothing ran in it, or the
    /// task would not be launched.
    pub fn prepare_dir(dir: &Path, request: &StartRequest) -> Result<(), Error> {
        let io = |path: PathBuf| move |source| durable::Error::Io { path, source };
        Self::remove_dir(dir).map_err(io(dir.to_owned()))?;
        durable::make_dir(&dir.join("work"))?;
        let alive = dir.join("alive");
        nix::unistd::mkfifo(&alive, Mode::S_IRUSR | Mode::S_IWUSR).map_err(|errno| io(alive)(errno.into()))?;
        let argv = request.spec.command.iter().chain(&request.spec.args).cloned().collect();
        let mut env = default_environment(&dir.join("work"));
        let (mut ids, mut workdir) = (None, request.spec.container.workdir.clone());
        if !request.spec.container.user.is_empty() {
            let user = find_user(&request.spec.container.user)?;
            env.extend([("USER".to_owned(), user.name), ("HOME".to_owned(), user.dir.display().to_string())]);
            ids = Some((user.uid.as_raw(), user.gid.as_raw()));
            // Other users cannot enter the agent's directory.
            workdir = if workdir.is_empty() { "/".into() } else { workdir };
        }
        if !workdir.is_empty() && !Path::new(&workdir).is_dir() {
            return Err(Error::failed(
                FailureReason::StartFailed,
                format!("the working directory {workdir} does not exist on the node"),
            ));
        }
        env.extend(request.environment());
        let (meta, cgroup) = (request.meta.clone(), Cgroup::new(request.meta.task, &request.spec));
        Ok(durable::write(&dir.join("spec.json"), &Self { meta, argv, env, ids, workdir, cgroup })?)
    }

    /// Removes the task's directory, and the cgroup that a killed supervisor has left. Blocks.
    pub fn remove_dir(dir: &Path) -> std::io::Result<()> {
        if let Ok(Some(launch)) = durable::read::<Self>(&dir.join("spec.json")) {
            launch.cgroup.remove();
        }
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns a command with the task's environment and working directory. `dir` is the task's directory.
    pub fn command(&self, dir: &Path, program: &str, args: &[String]) -> Command {
        let mut command = Command::new(program);
        command.args(args).current_dir(dir.join("work").join(&self.workdir)).env_clear();
        if let Some((user, group)) = self.ids {
            command.uid(user).gid(group);
        }
        if let Some(path) = std::env::var_os("PATH") {
            command.env("PATH", path);
        }
        command.envs(&self.env);
        command
    }
}

/// Looks up `USER[:GROUP]`, as names or numbers. The user must exist on the node.
fn find_user(text: &str) -> Result<User, Error> {
    let (name, group) = text.split_once(':').unwrap_or((text, ""));
    let find = || {
        let user =
            name.parse().map_or_else(|_| User::from_name(name), |id| User::from_uid(Uid::from_raw(id))).ok()??;
        let gid = match group.parse() {
            _ if group.is_empty() => user.gid,
            Ok(id) => Gid::from_raw(id),
            Err(_) => Group::from_name(group).ok()??.gid,
        };
        Some(User { gid, ..user })
    };
    find().ok_or_else(|| {
        Error::failed(FailureReason::StartFailed, format!("the user or group {text} does not exist on the node"))
    })
}

/// The variables that programs expect in every environment. The service's own take precedence.
fn default_environment(home: &Path) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from([("HOME".to_owned(), home.to_string_lossy().into_owned())]);
    // systemd sets no USER for a service of root.
    let user = User::from_uid(Uid::current()).ok().flatten();
    env.extend(user.map(|user| ("USER".to_owned(), user.name)));
    let inherited = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
    env.extend(["LANG", "TZ"].into_iter().filter_map(inherited));
    env
}

/// `state.json`: the task's process and its exit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessState {
    pub process: Process,
    pub started_at_ms: u64,
    pub exit: Option<Exit>,
}

/// The supervisor's message to the agent that started it, or the blocked child's message to its supervisor.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StartupMessage {
    Started(ProcessState),
    Failed { reason: String, problem: String },
}

/// Sends a message as one line. The receiver may be gone, which is fine.
pub(super) fn send_message(to: &mut impl Write, word: &StartupMessage) {
    let mut line = serde_json::to_vec(word).expect("serializing to memory is infallible");
    line.push(b'\n');
    let _ = to.write_all(&line).and_then(|()| to.flush());
}

/// Returns the reason that a supervisor has sent. The supervisor may be of another version.
pub(super) fn known_reason(name: &str) -> FailureReason {
    FailureReason::parse(name).unwrap_or(FailureReason::StartFailed)
}

/// Identifies a process that leads its own group; a process with a reused pid is never mistaken for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: i32,
    /// Start time since boot, in the kernel's ticks.
    start_ticks: u64,
    boot_id: String,
}

impl Process {
    /// Identifies a running process by its pid. The process must not have been reaped yet.
    pub(crate) fn from_pid(pid: i32) -> Option<Self> {
        Some(Self { pid, start_ticks: start_ticks(pid)?, boot_id: clock::boot_id() })
    }

    /// Returns the resources that the process and its descendants use. Blocks.
    pub(super) fn usage(&self) -> TaskUsage {
        let (mut usage, mut left) = (TaskUsage::default(), Vec::from_iter(self.exists().then_some(self.pid)));
        while let Some(pid) = left.pop() {
            let Ok((stat, process)) =
                procfs::process::Process::new(pid).and_then(|process| Ok((process.stat()?, process)))
            else {
                continue;
            };
            let ticks = stat.utime + stat.stime + (stat.cutime + stat.cstime).unsigned_abs();
            usage.cpu_ns += ticks * (1_000_000_000 / procfs::ticks_per_second());
            usage.memory_bytes += stat.rss * procfs::page_size();
            usage.threads += stat.num_threads.unsigned_abs();
            if let Ok(io) = process.io() {
                usage.read_bytes += io.read_bytes;
                usage.written_bytes += io.write_bytes;
            }
            let threads = process.tasks().into_iter().flatten().flatten();
            left.extend(threads.flat_map(|thread| thread.children().unwrap_or_default()).map(|child| child as i32));
        }
        usage
    }

    /// Whether the process exists, possibly as a zombie.
    pub(crate) fn exists(&self) -> bool {
        self.boot_id == clock::boot_id() && start_ticks(self.pid) == Some(self.start_ticks)
    }

    /// Whether the machine has rebooted since the process was started.
    pub(super) fn is_from_another_boot(&self) -> bool {
        self.boot_id != clock::boot_id()
    }

    /// Signals only this process, if it still exists.
    pub(crate) fn signal(&self, signal: Signal) {
        if self.exists() {
            // It may end at any moment.
            let _ = kill(Pid::from_raw(self.pid), signal);
        }
    }

    /// Signals the process and the descendants in its group, if it still exists.
    pub(super) fn signal_group(&self, signal: Signal) {
        if !self.exists() {
            return;
        }
        match killpg(Pid::from_raw(self.pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => tracing::warn!(pid = self.pid, %signal, %error, "a task's processes could not be signalled"),
        }
    }
}

fn start_ticks(pid: i32) -> Option<u64> {
    Some(procfs::process::Process::new(pid).ok()?.stat().ok()?.starttime)
}

#[cfg(test)]
mod tests {

    use goat_core::model::ServiceSpec;

    use super::*;
    use crate::task::samples::request;

    #[test]
    fn a_process_has_a_home_and_a_user_unless_its_service_sets_them() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("task");
        let launched_with = |env: BTreeMap<String, String>| {
            let request = request(1, ServiceSpec { env, ..ServiceSpec::default() });
            LaunchSpec::prepare_dir(&dir, &request).expect("written");
            let launch = durable::read::<LaunchSpec>(&dir.join("spec.json")).expect("readable").expect("written");
            let script = ["-c".to_owned(), "echo $HOME $USER $GOAT_NODE".to_owned()];
            let output = launch.command(&dir, "sh", &script).output().expect("it runs");
            String::from_utf8(output.stdout).expect("text").trim().to_owned()
        };
        let user = User::from_uid(Uid::current()).expect("readable").map(|user| user.name).unwrap_or_default();
        let expected = format!("{} {user} w1", dir.join("work").display());
        assert_eq!(launched_with(BTreeMap::new()), expected.replace("  ", " "));
        let own = BTreeMap::from([("HOME".to_owned(), "/srv".to_owned()), ("USER".to_owned(), "app".to_owned())]);
        assert_eq!(launched_with(own), "/srv app w1");
    }

    #[test]
    fn a_process_with_a_reused_pid_is_not_mistaken_for_the_original() {
        let own = Process::from_pid(std::process::id() as i32).expect("this process exists");
        assert!(own.exists());
        assert!(!Process { start_ticks: own.start_ticks + 1, ..own.clone() }.exists());
        assert!(!Process { boot_id: "another".into(), ..own.clone() }.exists());
        assert!(Process { boot_id: "another".into(), ..own }.is_from_another_boot());
    }
}
