//! Generates a schedule of overlapping faults from a seed: which fault, when, for how long, on which member. Pure. Only
//! the name of the leader is resolved later, when a fault begins.

use goat_testcluster::cluster::network_proxy::shape::Shape;
use goat_testcluster::drill::manual_docker::ManualAction;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::fault::{Direction, Fault, LEADER, Partition};
use super::stress::Stress;

/// Default number of concurrent faults. Each lane runs one fault after the other.
pub const MAX_CONCURRENT_FAULTS: usize = 3;
/// Pause between two faults of a lane.
const PAUSE_MS: std::ops::Range<u64> = 200..3_000;
/// Range of clock steps. Certificates are backdated by an hour, so the clocks of two machines may differ by this much.
const STEP_MS: std::ops::Range<i64> = -3_300_000..3_300_000;

/// Range of errors of a clock that is far off. The certificates of managers and workers are valid for 90 days.
const FAR_DAYS: std::ops::RangeInclusive<i64> = 2..=100;
/// Round trips between managers (ms), up to the largest that the default settings support.
const ROUND_TRIPS_MS: [u64; 4] = [60, 100, 200, 300];
/// Additional durations of an fsync (ms), up to the largest that the default settings support.
const FSYNC_DELAYS_MS: [u64; 4] = [20, 50, 100, 200];
/// Jitter relative to the delay of one direction.
const JITTER_PERCENT: u64 = 20;
/// 1 Mbit/s.
const NARROW_BYTES_PER_S: u64 = 125_000;

/// One fault with its start and its duration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledFault {
    /// Time since the start of the schedule.
    pub at_ms: u64,
    pub duration_ms: u64,
    pub fault: Fault,
}

/// Properties of a round's cluster that depend on the seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterVariant {
    /// Whether containers keep running without their Docker daemon.
    pub is_live_restore: bool,
    /// Whether managers take snapshots often and purge their logs.
    pub has_snapshots: bool,
    /// Whether managers are locked after each restart.
    pub has_autolock: bool,
    /// Rate error of each member's clock.
    pub ppm: Vec<(String, i64)>,
}

/// Within the bound that fencing assumes (docs/fencing.md).
const MAX_PPM: i64 = 900;

/// The members for which a schedule is generated.
#[derive(Debug, Clone)]
pub struct ClusterMembers {
    pub managers: Vec<String>,
    pub workers: Vec<String>,
}

impl ClusterMembers {
    pub fn of(managers: u8, workers: u8) -> Self {
        let named = |letter: char, count: u8| (1..=count).map(|n| format!("{letter}{n}")).collect();
        Self { managers: named('m', managers), workers: named('w', workers) }
    }

    fn names(&self) -> Vec<String> {
        self.managers.iter().chain(&self.workers).cloned().collect()
    }
}

/// Returns the number of workers for a seed. Five seeds in a row have all sizes, each in turn with every variant.
pub const fn workers(seed: u64) -> u8 {
    [5, 3, 1, 2, 3][(seed % 5) as usize]
}

/// Returns the variant of the cluster for a seed.
pub fn cluster_variant(seed: u64, members: &ClusterMembers, spares: u8) -> ClusterVariant {
    let mut rng = StdRng::seed_from_u64(seed.wrapping_mul(7_919));
    let spares = (1..=spares).map(|n| format!("m{}", members.managers.len() + usize::from(n)));
    let members: Vec<String> = members.names().into_iter().chain(spares).collect();
    // Half of the clocks have the largest allowed error.
    let mut ppm = |_: &String| match rng.random_range(0..4) {
        0 => -MAX_PPM,
        1 => MAX_PPM,
        _ => rng.random_range(-MAX_PPM..=MAX_PPM),
    };
    let ppm = members.iter().map(|name| (name.clone(), ppm(name))).collect();
    ClusterVariant {
        is_live_restore: seed / 2 % 2 == 1,
        has_snapshots: seed % 2 == 1,
        has_autolock: seed % 3 == 1,
        ppm,
    }
}

/// Returns the schedule for a seed, ordered by start time. `lanes`: the maximum number of concurrent faults.
pub fn generate(seed: u64, length_ms: u64, members: &ClusterMembers, lanes: usize) -> Vec<ScheduledFault> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut schedule: Vec<ScheduledFault> = Vec::new();
    let mut free_at: Vec<u64> = (0..lanes as u64).map(|lane| lane * 1_500).collect();
    while let Some(lane) = (0..lanes).min_by_key(|lane| free_at[*lane]) {
        let at_ms = free_at[lane] + rng.random_range(PAUSE_MS);
        if at_ms + 1_000 > length_ms {
            break;
        }
        let duration_ms = random_duration_ms(&mut rng).min(length_ms - at_ms);
        let in_use: Vec<String> = schedule
            .iter()
            .filter(|scheduled| scheduled.at_ms + scheduled.duration_ms + 1_000 > at_ms)
            .flat_map(|scheduled| scheduled.fault.resources())
            .collect();
        let is_free = |fault: &Fault| fault.resources().iter().all(|resource| !in_use.contains(resource));
        // There are many kinds of faults, so one that needs only free resources is found soon.
        let drawn = (0..50).map(|_| fault(&mut rng, members)).find(is_free);
        free_at[lane] = at_ms + duration_ms;
        schedule.extend(drawn.map(|fault| ScheduledFault { at_ms, duration_ms, fault }));
    }
    schedule.sort_by_key(|scheduled| scheduled.at_ms);
    schedule
}

/// Durations below the detection threshold, around the length of a lease, and long enough for all tasks to be replaced.
fn random_duration_ms(rng: &mut StdRng) -> u64 {
    match rng.random_range(0..10) {
        0..2 => rng.random_range(200..1_500),
        2..6 => rng.random_range(1_500..6_000),
        _ => rng.random_range(6_000..16_000),
    }
}

fn fault(rng: &mut StdRng, members: &ClusterMembers) -> Fault {
    let manager = |rng: &mut StdRng| match rng.random_bool(0.3) {
        true => LEADER.to_owned(),
        false => one(rng, &members.managers),
    };
    let worker = |rng: &mut StdRng| one(rng, &members.workers);
    match rng.random_range(0..140) {
        0..8 => Fault::KillManagers(vec![manager(rng)]),
        8..11 => Fault::KillManagers(some(rng, &members.managers, 2..=members.managers.len())),
        11..16 => Fault::FreezeManager(manager(rng)),
        16..19 => Fault::FailFsync(manager(rng)),
        19..22 => Fault::FillManagerDisk(manager(rng)),
        22..25 => Fault::TransferLeader,
        25..28 => Fault::Demote(one(rng, &members.managers)),
        28..31 => Fault::Replace(one(rng, &members.managers)),
        31..34 => Fault::Resize,
        34..39 => Fault::KillAgent(worker(rng)),
        39..43 => Fault::FreezeAgent(worker(rng)),
        43..48 => Fault::KillMachine(worker(rng)),
        48..53 => Fault::KillDaemon(worker(rng)),
        53..56 => Fault::StopDaemon(worker(rng)),
        56..60 => Fault::FreezeDaemon(worker(rng)),
        60..62 => Fault::FillDaemonDisk(worker(rng)),
        62..64 => Fault::FillAgentDisk(worker(rng)),
        64..70 => cut(rng, members, Direction::Both),
        70..75 => cut(rng, members, Direction::LeftToRight),
        75..79 => cut(rng, members, Direction::RightToLeft),
        79..83 => bridge(rng, members),
        83..87 => delay(rng, members),
        87..90 => Fault::StepClock(one(rng, &members.names()), rng.random_range(STEP_MS)),
        90..93 => Fault::Drain(worker(rng)),
        93..96 => Fault::Scale(rng.random_range(1..6)),
        96..98 => Fault::Update,
        98..100 => Fault::Recreate,
        100..118 => manual_action(rng, members),
        118..122 => far_clock(rng, members),
        122..131 => Fault::Stress(slow_condition(rng)),
        _ => Fault::Stress(demanding_client(rng)),
    }
}

/// Any action except a copy: a copy has the labels of a task, but belongs to nobody.
fn manual_action(rng: &mut StdRng, members: &ClusterMembers) -> Fault {
    let actions: Vec<_> = ManualAction::ALL.into_iter().filter(|action| *action != ManualAction::Copy).collect();
    Fault::ManualAction(one(rng, &members.workers), actions[rng.random_range(0..actions.len())])
}

fn far_clock(rng: &mut StdRng, members: &ClusterMembers) -> Fault {
    let days = rng.random_range(FAR_DAYS);
    Fault::FarClock(one(rng, &members.names()), if rng.random_bool(0.5) { days } else { -days })
}

/// Slow links between all managers, or slow disks of all managers.
fn slow_condition(rng: &mut StdRng) -> Stress {
    let delay_ms = ROUND_TRIPS_MS[rng.random_range(0..ROUND_TRIPS_MS.len())] / 2;
    match rng.random_range(0..3) {
        0 => {
            let jitter_ms = delay_ms * JITTER_PERCENT / 100;
            Stress::ManagerLinks(Shape { delay_ms, jitter_ms, ..Shape::default() })
        }
        1 => Stress::ManagerLinks(Shape { bytes_per_s: NARROW_BYTES_PER_S, ..Shape::default() }),
        _ => Stress::SlowDisks(FSYNC_DELAYS_MS[rng.random_range(0..FSYNC_DELAYS_MS.len())]),
    }
}

/// Clients that request more than the cluster should provide.
fn demanding_client(rng: &mut StdRng) -> Stress {
    let all = [Stress::LargeService, Stress::HostileWorker, Stress::UnauthenticatedClients, Stress::StoppedReaders];
    all[rng.random_range(0..all.len())]
}

/// Returns two kinds of stress that the healed cluster must withstand at once.
pub fn final_stress(seed: u64) -> [Stress; 2] {
    let rng = &mut StdRng::seed_from_u64(seed.wrapping_mul(104_729));
    [slow_condition(rng), demanding_client(rng)]
}

fn one(rng: &mut StdRng, names: &[String]) -> String {
    names.choose(rng).cloned().unwrap_or_default()
}

fn some(rng: &mut StdRng, names: &[String], count: std::ops::RangeInclusive<usize>) -> Vec<String> {
    let mut names = names.to_vec();
    names.shuffle(rng);
    names.truncate(rng.random_range(count));
    names.sort();
    names
}

/// Separates one member from all others, a few members from the rest, or single links.
fn partition(rng: &mut StdRng, members: &ClusterMembers) -> Partition {
    let all = members.names();
    let left = match rng.random_range(0..3) {
        0 => vec![one(rng, &members.workers)],
        1 => vec![one(rng, &members.managers)],
        _ => some(rng, &all, 2..=3),
    };
    let rest: Vec<String> = all.into_iter().filter(|name| !left.contains(name)).collect();
    let right = match rng.random_bool(0.7) {
        true => rest,
        false => some(rng, &rest, 1..=2),
    };
    Partition { left, right }
}

fn cut(rng: &mut StdRng, members: &ClusterMembers, direction: Direction) -> Fault {
    Fault::Cut(partition(rng, members), direction)
}

/// Two halves that cannot reach each other, and one or two members that reach both.
fn bridge(rng: &mut StdRng, members: &ClusterMembers) -> Fault {
    let mut all = members.names();
    all.shuffle(rng);
    all.truncate(all.len() - rng.random_range(1..=2));
    let mut right = all.split_off(all.len() / 2);
    all.sort();
    right.sort();
    Fault::Bridge(Partition { left: all, right })
}

fn delay(rng: &mut StdRng, members: &ClusterMembers) -> Fault {
    let ms = rng.random_range(20..400);
    Fault::Delay(partition(rng, members), ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH_MS: u64 = 60_000;

    fn schedule(seed: u64) -> Vec<ScheduledFault> {
        generate(seed, LENGTH_MS, &ClusterMembers::of(3, 3), MAX_CONCURRENT_FAULTS)
    }

    #[test]
    fn a_seed_always_gives_the_same_schedule() {
        let members = ClusterMembers::of(3, 3);
        assert_eq!(schedule(7), schedule(7));
        assert_ne!(schedule(7), schedule(8));
        assert_eq!(cluster_variant(7, &members, 1), cluster_variant(7, &members, 1));
        assert_eq!(cluster_variant(7, &members, 1).ppm.len(), 7);
    }

    #[test]
    fn faults_overlap_but_never_use_the_same_resource() {
        let mut max_active = 0;
        for seed in 0..200 {
            let schedule = schedule(seed);
            assert!(schedule.len() > 10, "{seed}: {}", schedule.len());
            for (nth, scheduled) in schedule.iter().enumerate() {
                assert!(scheduled.at_ms + scheduled.duration_ms <= LENGTH_MS);
                let is_active = |other: &&ScheduledFault| other.at_ms + other.duration_ms > scheduled.at_ms;
                let before: Vec<_> = schedule[..nth].iter().filter(is_active).collect();
                max_active = max_active.max(before.len() + 1);
                for other in before {
                    let resources = other.fault.resources();
                    assert!(
                        scheduled.fault.resources().iter().all(|resource| !resources.contains(resource)),
                        "seed {seed}"
                    );
                }
            }
        }
        assert_eq!(max_active, MAX_CONCURRENT_FAULTS);
    }

    #[test]
    fn faults_name_only_members_that_a_small_cluster_has() {
        let schedules = (0..100).flat_map(|seed| generate(seed, LENGTH_MS, &ClusterMembers::of(3, 1), 1));
        assert!(schedules.map(|scheduled| scheduled.fault.to_string()).all(|text| !text.contains("w2")));
        assert_eq!(generate(1, LENGTH_MS, &ClusterMembers::of(3, 1), 0), []);
    }

    #[test]
    fn a_hundred_seeds_contain_every_kind_of_fault() {
        let kinds: std::collections::BTreeSet<_> =
            (0..100).flat_map(schedule).map(|scheduled| scheduled.fault.kind()).collect();
        assert_eq!(kinds.len(), 43, "{kinds:?}");
    }
}
