//! The supervisor of a process task, with the real program: nothing may run whose process was not recorded.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use goat_core::model::{Driver, ServiceSpec};
use goat_system::task_set::TaskSet;
use goat_worker::runtime::Runtime;
use goat_worker::runtime::process::ProcessRuntime;
use goat_worker::task::{StartRequest, TaskMeta, samples};

const TIMEOUT: Duration = Duration::from_secs(60);

fn request(task: u64, spec: ServiceSpec) -> StartRequest {
    StartRequest { meta: TaskMeta { driver: Driver::Process, ..samples::meta(task) }, ..samples::request(task, spec) }
}

/// A task's directory, with a program that creates a file when it runs.
struct TaskDir {
    dir: tempfile::TempDir,
}

impl TaskDir {
    fn new(argv: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let meta = request(1, ServiceSpec::default()).meta;
        let launch = serde_json::json!({ "version": 1, "meta": meta, "argv": argv, "env": { "WORD": "said" } });
        std::fs::create_dir(dir.path().join("work")).expect("made");
        std::fs::write(dir.path().join("spec.json"), launch.to_string()).expect("written");
        make_fifo(&dir.path().join("alive"));
        Self { dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn supervise(&self) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_goat-worker"));
        command.arg("supervise").arg(self.dir.path()).stdin(Stdio::null()).stdout(Stdio::piped());
        command.spawn().expect("started")
    }
}

fn make_fifo(path: &Path) {
    nix::unistd::mkfifo(path, nix::sys::stat::Mode::S_IRWXU).expect("made");
}

fn wait_for<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {} s: {what}", TIMEOUT.as_secs());
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn child_of(pid: u32) -> Option<i32> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    text.split_whitespace().next()?.parse().ok()
}

/// Whether no process with this pid is running.
fn is_gone(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('Z'))
}

#[test]
fn a_program_does_not_run_before_its_process_is_recorded() {
    let task = TaskDir::new(&["touch", "ran"]);
    // Opening this FIFO for writing blocks, so the supervisor cannot record the process.
    make_fifo(&task.path("state.json.new"));
    let mut supervisor = task.supervise();
    let process = wait_for("a process for the task", || child_of(supervisor.id()));
    supervisor.kill().expect("killed");
    supervisor.wait().expect("collected");
    wait_for("the process is gone", || is_gone(process).then_some(()));
    assert!(!task.path("work/ran").exists());
    assert!(!task.path("state.json").exists());
}

#[test]
fn a_program_runs_with_its_environment_and_its_exit_is_recorded() {
    let task = TaskDir::new(&["sh", "-c", "echo $WORD $0 $1; touch ran; exit 3", "a b", "--help"]);
    let ended = task.supervise().wait_with_output().expect("collected");
    let output = String::from_utf8(ended.stdout).expect("text");
    assert!(ended.status.success() && output.contains("started"), "{output}");
    assert!(task.path("work/ran").exists());
    assert!(std::fs::read_to_string(task.path("log")).expect("there").contains("said a b --help"));
    let state: serde_json::Value =
        serde_json::from_slice(&std::fs::read(task.path("state.json")).expect("there")).expect("JSON");
    assert_eq!(state["exit"]["code"], 3, "{state}");
}

#[test]
fn a_program_that_cannot_be_executed_leaves_no_process_and_reports_the_reason() {
    for (program, reason) in [("/no/such/program", "command-not-found"), ("/dev/null", "permission-denied")] {
        let task = TaskDir::new(&[program]);
        let ended = task.supervise().wait_with_output().expect("collected");
        let output = String::from_utf8(ended.stdout).expect("text");
        assert!(!ended.status.success() && output.contains(reason) && output.contains(program), "{output}");
        assert!(!task.path("state.json").exists());
    }
}

/// The log must not exceed 8 KiB here, like on a full disk: a line is written in part before the error. `trap` ignores
/// the signal that the kernel would send as well.
#[test]
fn a_record_that_does_not_fit_on_the_disk_hides_no_later_output() {
    let script = "echo before; head -c 12000 /dev/zero | tr '\\0' x; echo; echo after";
    let task = TaskDir::new(&["sh", "-c", script]);
    let limited = "trap '' XFSZ; ulimit -f 16; exec \"$0\" supervise \"$1\"";
    let mut command = Command::new("sh");
    command.args(["-c", limited, env!("CARGO_BIN_EXE_goat-worker")]).arg(task.dir.path());
    let ended = command.stdin(Stdio::null()).output().expect("started");
    assert!(ended.status.success(), "{ended:?}");
    let log = std::fs::read_to_string(task.path("log")).expect("there");
    assert!(!log.contains('x'), "the end of a record is missing: {} bytes", log.len());
    assert!(log.contains("before\n") && log.ends_with("after\n"), "{log}");
}

#[tokio::test]
async fn a_process_that_an_earlier_agent_signalled_is_not_signalled_again() {
    let root = tempfile::tempdir().expect("a directory");
    let tasks = TaskSet::new("test");
    let script = "trap 'echo TERM; exit 0' TERM; echo ready; while true; do sleep 0.05; done";
    let spec = ServiceSpec { command: ["sh", "-c", script].map(str::to_owned).into(), ..ServiceSpec::default() };
    for (is_signalled, code) in [(false, 0), (true, 137)] {
        let runtime =
            ProcessRuntime::new(root.path(), env!("CARGO_BIN_EXE_goat-worker").into(), &tasks).expect("opened");
        let request = request(code as u64 + 1, spec.clone());
        let started = runtime.start(&request, "").await.expect("started");
        let log = root.path().join(format!("process/{}/log", request.meta.task));
        let read = || std::fs::read_to_string(&log).unwrap_or_default();
        wait_for("the program is ready", || read().contains("ready").then_some(()));
        if is_signalled {
            runtime.assume_stop_signalled(request.meta.task, &started.container_id);
        }
        let grace = Duration::from_millis(if is_signalled { 500 } else { 60_000 });
        let exit = runtime.stop(&request.meta, grace).await.expect("stopped").expect("it ran");
        // The shell also reports the end of its `sleep`, to the other pipe.
        let was_signalled = read().lines().any(|line| line == "TERM");
        assert_eq!((exit.code, was_signalled), (Some(code), !is_signalled));
    }
}

#[tokio::test]
async fn a_memory_limit_is_enforced_or_refused() {
    let (root, tasks) = (tempfile::tempdir().expect("a directory"), TaskSet::new("test"));
    let runtime = ProcessRuntime::new(root.path(), env!("CARGO_BIN_EXE_goat-worker").into(), &tasks).expect("opened");
    let command = ["dd", "if=/dev/zero", "of=/dev/null", "bs=128M", "count=1"].map(str::to_owned).into();
    let mut spec = ServiceSpec { command, ..ServiceSpec::default() };
    spec.limits.memory_bytes = 32 << 20;
    // All processes of the machine share the names of cgroups.
    let request = request(std::process::id().into(), spec);
    if let Err(error) = runtime.start(&request, "").await {
        let is_forbidden = ["Permission denied", "Read-only"].iter().any(|cause| error.to_string().contains(cause));
        return assert!(is_forbidden && error.to_string().contains("cgroup"), "{error}");
    }
    let read = |name: &str| {
        let bytes = std::fs::read(root.path().join(format!("process/{}/{name}", request.meta.task))).expect("there");
        serde_json::from_slice::<serde_json::Value>(&bytes).expect("JSON")
    };
    wait_for("the exit", || read("state.json")["exit"].is_object().then_some(()));
    let exit = runtime.stop(&request.meta, TIMEOUT).await.expect("stopped").expect("it ran");
    assert_eq!((exit.code, exit.is_oom), (Some(137), true));
    assert!(!Path::new(read("spec.json")["cgroup"][0]["dir"].as_str().expect("a path")).exists());
}
