//! The inventory that this worker reports: resources, runtimes and images. The session sends it when it changes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use goat_core::model::node::DISK_PRESSURE;
use goat_core::model::node::{NETWORK_UNAVAILABLE, RUNTIME_DOWN, WATCHDOG_DOWN};
use goat_core::model::validate::node::used_and_largest_images;
use goat_core::model::{Driver, ImageInfo, Inventory, Resources, default_task_limit};
use procfs::Current;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use super::address::AddressMonitor;
use super::disk::{DiskMonitor, DiskSpace};
use crate::config::AdvertisedResources;
use crate::runtime::Runtimes;

/// Free space is rounded to this step and reported again after a change of at least this size and a sixteenth,
/// so that the inventory rarely changes: every change is written to the managers' log.
const DISK_STEP_BYTES: u64 = 64 << 20;
const DISK_INTERVAL: Duration = Duration::from_secs(10);
const IMAGES_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a change of images, since changes come in bursts.
const IMAGES_DEBOUNCE: Duration = Duration::from_millis(300);
/// Condition of a node that has lost the address of published ports: it gets no new tasks.
const ADDRESS_MISSING: &str = "address-missing";
/// All conditions.
pub(crate) const CONDITIONS: [&str; 5] =
    [RUNTIME_DOWN, WATCHDOG_DOWN, DISK_PRESSURE, ADDRESS_MISSING, NETWORK_UNAVAILABLE];

/// The part of the worker's health that the inventory depends on; the reconciler keeps it up to date.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeHealth {
    pub runtimes_down: BTreeSet<Driver>,
    /// Whether no watchdog is running.
    pub is_watchdog_down: bool,
    /// Whether one of the node's networks cannot be set up.
    pub is_network_unavailable: bool,
    /// Incremented when images may have changed.
    pub images_version: u64,
    /// The images of the assigned tasks, as the runtime lists them.
    pub used_images: BTreeSet<String>,
    /// Number of tasks that have failed because the disk was full.
    pub disk_full_failures: u64,
}

/// Collects the inventory.
#[derive(Debug)]
pub struct Collector {
    queries: RuntimeQueries,
    advertised: AdvertisedResources,
    /// Address at which the agent answers pings.
    agent_address: String,
    health: watch::Receiver<NodeHealth>,
    data_dir: PathBuf,
    disk_monitor: DiskMonitor,
    /// The free space in the last inventory.
    reported_free_bytes: u64,
    address_monitor: Option<AddressMonitor>,
}

/// The part of the inventory that only the runtimes know.
#[derive(Debug, Clone, Default)]
struct RuntimeAnswers {
    /// The visible directories of Docker's data; `None` until Docker has answered. The size of the first one's file system is
    /// offered, and the fullest one counts as free.
    disk_roots: Option<Vec<PathBuf>>,
    images: Vec<ImageInfo>,
}

/// Asks the runtimes. That happens next to the reports: a daemon that hangs must not delay its own condition, or any other.
#[derive(Debug, Clone)]
struct RuntimeQueries {
    runtimes: Runtimes,
    health: watch::Receiver<NodeHealth>,
    answers: watch::Sender<RuntimeAnswers>,
}

/// The free space to report, if `reported_bytes` were reported last.
const fn free_space_to_report(free_bytes: u64, reported_bytes: u64) -> u64 {
    let change = free_bytes.abs_diff(reported_bytes);
    let has_changed = change >= DISK_STEP_BYTES && change >= reported_bytes / 16;
    if has_changed { free_bytes / DISK_STEP_BYTES * DISK_STEP_BYTES } else { reported_bytes }
}

impl Collector {
    /// `agent_address` is the address at which the agent answers pings. The disk of `data_dir` is measured until a
    /// runtime reports the location of its data.
    pub fn new(
        runtimes: Runtimes,
        advertised: AdvertisedResources,
        agent_address: String,
        disk_monitor: DiskMonitor,
        health: watch::Receiver<NodeHealth>,
        data_dir: &Path,
    ) -> Self {
        Self {
            queries: RuntimeQueries { runtimes, health: health.clone(), answers: watch::Sender::default() },
            advertised,
            agent_address,
            health,
            data_dir: data_dir.to_owned(),
            disk_monitor,
            reported_free_bytes: 0,
            address_monitor: None,
        }
    }

    /// Also reports whether the machine has lost the address at which ports are published.
    #[must_use]
    pub fn with_address(self, address: IpAddr) -> Self {
        Self { address_monitor: Some(AddressMonitor::new(address)), ..self }
    }

    /// Collects the current inventory. Runtimes that do not answer delay this only briefly.
    pub async fn collect(&mut self) -> Inventory {
        self.queries.find_disk_roots().await;
        self.queries.refresh_images().await;
        self.inventory()
    }

    /// Keeps `inventory` up to date until the reconciler has ended.
    pub async fn run(mut self, inventory: watch::Sender<Inventory>) {
        let queries = self.queries.clone();
        tokio::select! {
            () = queries.run() => {}
            () = self.report_changes(&inventory) => {}
        }
    }

    async fn report_changes(&mut self, inventory: &watch::Sender<Inventory>) {
        let mut disk_due = tokio::time::interval(DISK_INTERVAL);
        let mut answers = self.queries.answers.subscribe();
        loop {
            tokio::select! {
                _ = disk_due.tick() => {}
                _ = answers.changed() => {}
                changed = self.health.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
            let now = self.inventory();
            inventory.send_if_modified(|current| std::mem::replace(current, now) != *current);
        }
    }

    fn inventory(&mut self) -> Inventory {
        let RuntimeAnswers { disk_roots, images } = self.queries.answers.borrow().clone();
        let mut disk_roots = disk_roots.unwrap_or_default();
        if disk_roots.is_empty() {
            disk_roots.push(self.data_dir.clone());
        }
        let disks: Vec<_> = disk_roots.iter().filter_map(|root| DiskSpace::measure(root)).collect();
        let measured = disks.iter().copied().min_by_key(|disk| disk.free_bytes);
        let space = measured.unwrap_or_default();
        self.reported_free_bytes = free_space_to_report(space.free_bytes, self.reported_free_bytes);
        let conditions = self.conditions(measured.as_ref());
        let advertised = &self.advertised;
        let offered = Resources {
            cpu_millis: advertised.cpu_millis.unwrap_or_else(cpu_millis),
            memory_bytes: advertised.memory_bytes.unwrap_or_else(memory_bytes),
            disk_bytes: advertised.disk_bytes.unwrap_or(disks.first().map_or(0, |main| main.total_bytes)),
        };
        let total = offered.minus(advertised.reserved);
        Inventory {
            total,
            max_tasks: advertised.max_tasks.unwrap_or_else(|| default_task_limit(total)),
            drivers: self.queries.runtimes.iter().map(|runtime| runtime.driver()).collect(),
            images: used_and_largest_images(images, &self.health.borrow().used_images),
            disk_free_bytes: self.reported_free_bytes,
            agent_version: env!("CARGO_PKG_VERSION").into(),
            agent_address: self.agent_address.clone(),
            conditions,
        }
    }

    fn conditions(&mut self, space: Option<&DiskSpace>) -> BTreeSet<String> {
        let (is_down, is_watchdog_down, disk_full) = {
            let health = self.health.borrow();
            (!health.runtimes_down.is_empty(), health.is_watchdog_down, health.disk_full_failures)
        };
        // Without a measurement there is no pressure.
        let was_pressed = self.disk_monitor.is_under_pressure();
        let is_under_pressure =
            space.is_some_and(|space| self.disk_monitor.observe(space, disk_full, std::time::Instant::now()));
        if is_under_pressure != was_pressed {
            info!(is_under_pressure, free_bytes = space.map_or(0, |space| space.free_bytes), "disk pressure changed");
        }
        let is_address_missing = self.address_monitor.as_mut().is_some_and(AddressMonitor::observe);
        let conditions = [
            (is_down, RUNTIME_DOWN),
            (is_watchdog_down, WATCHDOG_DOWN),
            (is_under_pressure, DISK_PRESSURE),
            (is_address_missing, ADDRESS_MISSING),
            (self.health.borrow().is_network_unavailable, NETWORK_UNAVAILABLE),
        ];
        conditions.into_iter().filter(|(holds, _)| *holds).map(|(_, word)| word.to_owned()).collect()
    }
}

impl RuntimeQueries {
    /// Keeps the answers up to date until the reconciler has ended.
    async fn run(mut self) {
        let mut disk_due = tokio::time::interval(DISK_INTERVAL);
        let mut images_due = Instant::now() + IMAGES_INTERVAL;
        let mut images_version = self.health.borrow().images_version;
        loop {
            tokio::select! {
                _ = disk_due.tick() => {}
                () = tokio::time::sleep_until(images_due) => {
                    self.refresh_images().await;
                    images_due = Instant::now() + IMAGES_INTERVAL;
                }
                changed = self.health.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let version = self.health.borrow_and_update().images_version;
                    if std::mem::replace(&mut images_version, version) != version {
                        images_due = images_due.min(Instant::now() + IMAGES_DEBOUNCE);
                    }
                }
            }
            self.find_disk_roots().await;
        }
    }

    /// Finds the directories of Docker's data, since that is what fills the disk.
    async fn find_disk_roots(&self) {
        if self.answers.borrow().disk_roots.is_some() {
            return;
        }
        let Some(runtime) = self.runtimes.get(Driver::Docker) else {
            return;
        };
        if self.health.borrow().runtimes_down.contains(&Driver::Docker) {
            return;
        }
        let Ok(mut roots) = runtime.data_directories().await else {
            return;
        };
        // The data of a daemon on another machine or in a container is not visible here.
        roots.retain(|root| DiskSpace::measure(root).is_some());
        self.answers.send_modify(|answers| answers.disk_roots = Some(roots));
    }

    async fn refresh_images(&self) {
        let mut images = Vec::new();
        for runtime in self.runtimes.iter() {
            if self.health.borrow().runtimes_down.contains(&runtime.driver()) {
                return;
            }
            match runtime.images().await {
                Ok(present) => images.extend(present),
                Err(error) => {
                    warn!(%error, "images could not be listed");
                    return;
                }
            }
        }
        self.answers.send_modify(|answers| answers.images = images);
    }
}

fn cpu_millis() -> u64 {
    std::thread::available_parallelism().map_or(1, |cpus| cpus.get()) as u64 * 1_000
}

fn memory_bytes() -> u64 {
    procfs::Meminfo::current().map_or(0, |memory| memory.mem_total)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collector(advertised: AdvertisedResources, health: NodeHealth) -> Collector {
        let health = watch::channel(health).1;
        Collector::new(
            Runtimes::default(),
            advertised,
            String::new(),
            DiskMonitor::new(Some(0)),
            health,
            Path::new("/"),
        )
    }

    #[tokio::test]
    async fn the_inventory_has_the_configured_resources_minus_the_reserved_ones() {
        let advertised = AdvertisedResources {
            cpu_millis: Some(1_500),
            reserved: Resources { cpu_millis: 500, memory_bytes: 1 << 20, disk_bytes: 0 },
            ..AdvertisedResources::default()
        };
        let inventory = collector(advertised, NodeHealth::default()).collect().await;
        assert_eq!(inventory.total.cpu_millis, 1_000);
        assert_eq!(inventory.total.memory_bytes, memory_bytes() - (1 << 20));
        assert!(inventory.total.disk_bytes > 0 && inventory.disk_free_bytes % DISK_STEP_BYTES == 0);
        assert_eq!(inventory.conditions, BTreeSet::new());
        assert_eq!(inventory.max_tasks, 125, "limited by the CPU");
    }

    #[test]
    fn free_space_that_moves_around_a_step_is_reported_once() {
        let step = DISK_STEP_BYTES;
        let reported = |measured: &[u64]| {
            let report = |reported: &mut u64, free: &u64| {
                *reported = free_space_to_report(*free, *reported);
                Some(*reported / step)
            };
            measured.iter().scan(0, report).collect::<Vec<_>>()
        };
        assert_eq!(reported(&[10 * step, 10 * step - 1, 10 * step, 11 * step - 1]), [10, 10, 10, 10]);
        assert_eq!(reported(&[10 * step, 11 * step, 10 * step + 1, 10 * step, 0]), [10, 11, 11, 10, 0]);
    }

    #[tokio::test]
    async fn conditions_are_constants() {
        let health =
            NodeHealth { runtimes_down: [Driver::Docker].into(), disk_full_failures: 1, ..NodeHealth::default() };
        let mut collector = collector(AdvertisedResources::default(), health);
        let words: Vec<String> = collector.collect().await.conditions.into_iter().collect();
        assert_eq!(words, ["disk-pressure", "runtime-down"]);
    }
}
