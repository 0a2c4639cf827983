//! Clocks that are wrong by months. After a hundred days without power, a cluster's certificates have expired. If
//! clocks were wrong for a while, some certificates are not valid yet after the correction. The cluster recovers from
//! both by itself.

use std::process::Command;
use std::time::Duration;

use goat_proving::chaos::clocks::Clocks;
use goat_testcluster::Cluster;
use goat_testcluster::cluster::Options;
use goat_testcluster::cluster::layout::RuntimeKind;
use serde_json::Value;
use tokio::time::Instant;

const MEMBERS: [&str; 4] = ["m1", "m2", "m3", "w1"];
const HUNDRED_DAYS_MS: i64 = 100 * 24 * 3_600_000;
/// Managers and workers look for a new certificate when they start, and again after some seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

struct TestCluster {
    processes: Cluster,
    clocks: Clocks,
    goatctl: std::path::PathBuf,
}

impl TestCluster {
    /// Runs goatctl on the first manager's machine.
    fn goatctl(&self, args: &[&str]) -> Result<String, String> {
        let layout = self.processes.layout();
        let output = Command::new(&self.goatctl)
            .envs(self.clocks.env().remove("m1").unwrap_or_default())
            .args(["-H", &layout.addresses().join(","), "--timeout", "5s", "--credentials"])
            .arg(layout.credentials())
            .args(args)
            .output()
            .map_err(|error| error.to_string())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Counts the matching elements of a list command.
    fn count(&self, listed: &[&str], fits: impl Fn(&Value) -> bool) -> Result<usize, String> {
        let output = self.goatctl(&[listed, &["-o", "json"]].concat())?;
        let all: Vec<Value> = serde_json::from_str(&output).map_err(|error| error.to_string())?;
        Ok(all.iter().filter(|one| fits(one)).count())
    }

    async fn wait_until(&self, what: &str, mut condition: impl FnMut() -> Result<bool, String>) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let last = condition();
            if last == Ok(true) {
                return;
            }
            let logs = || MEMBERS.map(|name| std::fs::read_to_string(self.processes.layout().log_path(name)));
            assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}: {last:?}; {:#?}", logs());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Stops all members and starts them again at another time of day.
    async fn restart_at(&self, step_ms: i64) {
        for name in MEMBERS {
            self.processes.stop(name).await.expect("the member is running");
        }
        for name in MEMBERS {
            self.clocks.step(name, step_ms).expect("the member has a clock");
        }
        for name in MEMBERS {
            self.processes.start(name).await.expect("the member is stopped");
        }
    }

    /// Checks that the worker runs that many tasks and the leader knows it, and that all managers vote.
    async fn wait_for_replicas(&self, replicas: usize) {
        let number = replicas.to_string();
        self.wait_until("the service is scaled", || {
            self.goatctl(&["service", "scale", "--monitor", "0", "web", &number]).map(|_| true)
        })
        .await;
        let runs = |task: &Value| task["state"] == "running";
        self.wait_until("all tasks are running", || Ok(self.count(&["task", "ls"], runs)? == replicas)).await;
        let votes = |peer: &Value| peer["reachable"] == true && peer["standing"] == "voter";
        self.wait_until("all managers vote", || Ok(self.count(&["manager", "ls"], votes)? == 3)).await;
    }
}

async fn running_web(dir: &tempfile::TempDir) -> TestCluster {
    let cluster_dir = dir.path().join("cluster");
    let clocks = Clocks::make(&cluster_dir, &MEMBERS.map(|name| (name.to_owned(), 0))).expect("the library is built");
    let mut options = Options::new(cluster_dir, RuntimeKind::Process).expect("the programs are built");
    options.workers = 1;
    options.env = clocks.env();
    let goatctl = options.binaries.join("goatctl");
    let cluster = TestCluster { processes: Cluster::up(options).await.expect("the cluster starts"), clocks, goatctl };
    let run = ["run", "--monitor", "0", "--name", "web", "--driver", "process", "/bin/sleep", "1000"];
    cluster.wait_until("the cluster accepts commands", || cluster.goatctl(&run).map(|_| true)).await;
    cluster.wait_for_replicas(1).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_outlasts_a_clock_that_is_set_forward() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = running_web(&dir).await;
    let run = |line: &str| cluster.goatctl(&Vec::from_iter(line.split(' '))).expect("it succeeds");
    run("service update web --detach --env A=1 --constraint zone==absent");
    for name in MEMBERS {
        cluster.clocks.step(name, 3_600_000).expect("the member has a clock");
    }
    // The leader has planned once this service runs.
    run("run --monitor 0 --name other --driver process /bin/sleep 1000");
    let history = run("service history web");
    cluster.processes.down(false).await.expect("the cluster stops");
    assert!(history.contains("updating") && !history.contains("no progress"), "{history}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_recovers_after_a_hundred_days_off_and_after_its_clocks_are_corrected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = running_web(&dir).await;
    cluster.restart_at(HUNDRED_DAYS_MS).await;
    cluster.wait_for_replicas(2).await;

    cluster.restart_at(0).await;
    cluster.wait_for_replicas(3).await;
    cluster.processes.down(false).await.expect("the cluster stops");
}
