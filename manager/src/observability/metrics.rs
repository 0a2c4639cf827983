//! Collects a manager's metrics: counters that are updated continuously (`meters` of Raft and the leader, [`rpc`]), and values that are
//! computed for each request.
//!
//! This module scans no data that grows with history: an index of the state counts the tasks. Pending tasks and workers
//! are scanned; nodes are examined for the reasons of at most [`MAX_EXPLAINED_SPECS`] specs. The metrics of the state
//! are computed once for all requests within [`CACHE_TTL`], in steps that each lock the state for a short time.

pub mod rpc;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use goat_core::model::{Availability, NodeState, TaskState};
use goat_core::scheduler::pending::PendingCounter;
use goat_observe::MetricWriter;
use goat_observe::metric::{MetricSource, register};
use goat_observe::process::ThisProcess;
use goat_proto::convert::WireEnum as _;
use goat_raft_store::FamilyStats;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

use crate::leader::dispatcher::SessionManager;
use crate::leader::meters::LeaderMeters;
use crate::metric_names;
use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use crate::raft::machine::View;
use rpc::RpcMetrics;

/// Number of specs for which the reason of their pending tasks is determined.
const MAX_EXPLAINED_SPECS: usize = 20;

/// Pending tasks counted while the state is locked once, at about 100 ns each.
const TASKS_PER_LOCK: usize = 10_000;
/// Time for which the metrics of the state are reused, so that frequent requests cause no more work than this.
/// Monitoring usually asks every 15 s.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// The registry with all metrics of a manager.
pub fn registry(group_cell: GroupCell, sessions: SessionManager, rpcs: RpcMetrics) -> Registry {
    let mut registry = Registry::default();
    register(&mut registry, Manager { group_cell, sessions, state_metrics: Mutex::default() });
    register(&mut registry, rpcs);
    register(&mut registry, ThisProcess);
    registry
}

/// All metrics except those of RPCs and of the process.
#[derive(Debug)]
struct Manager {
    group_cell: GroupCell,
    sessions: SessionManager,
    /// Held during the computation, so that concurrent requests share its result.
    state_metrics: Mutex<Option<(Instant, StateMetrics)>>,
}

impl MetricSource for Manager {
    fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        writer.write_labeled(&metric_names::BUILD, [(["goat-manager", env!("CARGO_PKG_VERSION")], true)])?;
        show_dispatcher(&self.sessions, writer)?;
        // Before Raft runs there are no other metrics.
        let Some(group) = self.group_cell.group() else { return Ok(()) };
        show_raft(&group, writer)?;
        show_store(&group, writer)?;
        show_planner(self.sessions.meters(), writer)?;
        self.state_metrics(group.view()).write_metrics(writer)
    }
}

impl Manager {
    fn state_metrics(&self, view: &View) -> StateMetrics {
        let mut last = self.state_metrics.lock();
        if let Some((made_at, state_metrics)) = &*last
            && made_at.elapsed() < CACHE_TTL
        {
            return state_metrics.clone();
        }
        let state_metrics = StateMetrics::of(view);
        *last = Some((Instant::now(), state_metrics.clone()));
        state_metrics
    }
}

fn show_raft(group: &Group, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let meters = group.meters();
    let leader = group.leader();
    let members = group.members();
    writer.write(&metric_names::RAFT_SILENCE_LIMIT, group.silence_limit().unwrap_or_default().as_secs_f64())?;
    writer.write(&metric_names::RAFT_IS_LEADER, leader.as_ref().is_some_and(|leader| leader.is_self))?;
    writer.write(&metric_names::RAFT_HAS_LEADER, leader.is_some())?;
    if let Some(age_ms) = group.staleness_ms() {
        writer.write(&metric_names::RAFT_CONTACT_AGE, age_ms as f64 / 1_000.0)?;
    }
    let voters = members.iter().filter(|member| member.is_voter).count();
    writer.write_labeled(&metric_names::RAFT_MEMBERS, [(["voter"], voters), (["learner"], members.len() - voters)])?;
    writer.write(&metric_names::RAFT_MISSED_PEERS, group.unreachable_peers().len())?;
    writer.write(&metric_names::RAFT_LEADER_CHANGES, meters.leader_changes.get())?;
    writer.encode(&metric_names::RAFT_PROPOSALS, &meters.proposals)?;
    writer.encode(&metric_names::RAFT_COMMIT_SECONDS, &meters.commit)?;
    writer.encode(&metric_names::RAFT_WRITE_STAGE_SECONDS, &group.write_stages().all)?;

    let is_leader = leader.as_ref().is_some_and(|leader| leader.is_self);
    let links = members.iter().map(|member| ([member.name.clone()], group.link_stats(member.id)));
    let reached = links.filter(|(_, link)| is_leader && link.is_reached);
    let round_trips = reached.clone().map(|(name, link)| (name, link.round_trip_us as f64 / 1e6));
    writer.write_labeled(&metric_names::RAFT_PEER_ROUND_TRIP, round_trips)?;
    let timeouts = reached.map(|(name, link)| (name, link.append_timeout_ms as f64 / 1e3));
    writer.write_labeled(&metric_names::RAFT_PEER_APPEND_TIMEOUT, timeouts)?;
    writer.write(&metric_names::RAFT_FSYNC, group.store().sync_time().as_secs_f64())?;
    let metrics = group.with_metrics(Clone::clone);
    let index = |id: &Option<_>| id.as_ref().map_or(0, openraft::LogId::index);
    let (last, applied) = (metrics.last_log_index.unwrap_or(0), index(&metrics.last_applied));
    let committed = index(&metrics.cluster_committed);
    writer.write(&metric_names::RAFT_TERM, metrics.current_term)?;
    writer.write(&metric_names::RAFT_ELECTIONS, metrics.current_term.saturating_sub(meters.first_term))?;
    writer.write(&metric_names::RAFT_LAST_LOG_INDEX, last)?;
    writer.write(&metric_names::RAFT_COMMITTED_INDEX, committed)?;
    writer.write(&metric_names::RAFT_APPLIED_INDEX, applied)?;
    writer.write(&metric_names::RAFT_APPLY_LAG, committed.saturating_sub(applied))?;
    let matched = metrics.replication.iter().flatten().filter(|(id, _)| **id != group.id());
    let peers = matched.map(|(id, matched)| {
        let name =
            members.iter().find(|member| member.id == *id).map_or_else(|| id.to_string(), |member| member.name.clone());
        ([name], last.saturating_sub(index(matched)))
    });
    writer.write_labeled(&metric_names::RAFT_PEER_LAG, peers)?;
    writer.write(&metric_names::RAFT_SNAPSHOT_INDEX, index(&metrics.snapshot))
}

fn show_store(group: &Group, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let (ends, stats) = (group.store().ends(), group.store().stats());
    let of_each =
        |value: fn(&FamilyStats) -> u64| stats.families.iter().map(move |family| ([family.name], value(family)));
    // The index after the last purged entry, if any entry was purged.
    let begin = ends.purged.map_or(0, |id| id.index + 1);
    let end = ends.last.map_or(begin, |id| id.index + 1);
    writer.write(&metric_names::RAFT_LOG_ENTRIES, end.saturating_sub(begin))?;
    writer.write(&metric_names::RAFT_SNAPSHOT_BYTES, stats.snapshot_bytes)?;
    writer.write_labeled(&metric_names::STORE_FILES, of_each(|family| family.files_bytes))?;
    writer.write_labeled(&metric_names::STORE_LIVE, of_each(|family| family.live_bytes))?;
    writer.write_labeled(&metric_names::STORE_MEMTABLES, of_each(|family| family.memtables_bytes))?;
    writer.write_labeled(&metric_names::STORE_PENDING_COMPACTION, of_each(|family| family.pending_compaction_bytes))?;
    writer.write(&metric_names::STORE_BLOCK_CACHE, stats.block_cache_bytes)?;
    writer.write(&metric_names::STORE_COMPACTIONS, stats.running_compactions)?;
    writer.write(&metric_names::STORE_ERRORS, stats.background_errors)?;
    writer.write(&metric_names::STORE_STOPPED, stats.is_write_stopped)
}

fn show_planner(meters: &LeaderMeters, writer: &mut MetricWriter<'_>) -> fmt::Result {
    writer.write(&metric_names::PLANS, meters.plans.get())?;
    writer.encode(&metric_names::PLAN_STEPS, &meters.steps)?;
    writer.encode(&metric_names::PLAN_SECONDS, &meters.plan)?;
    writer.write(&metric_names::PLANNER_RESTARTS, meters.planner_restarts.get())?;
    writer.write(&metric_names::PLANNER_PANICS, meters.planner_panics.load(Ordering::Relaxed))
}

fn show_dispatcher(sessions: &SessionManager, writer: &mut MetricWriter<'_>) -> fmt::Result {
    let meters = sessions.meters();
    writer.write(&metric_names::SESSIONS, sessions.sessions())?;
    writer.write(&metric_names::SESSIONS_BEGUN, meters.sessions_begun.get())?;
    writer.write(&metric_names::GRANTS, meters.grants.get())?;
    writer.write(&metric_names::HEARTBEATS_DROPPED, meters.heartbeats_dropped.get())?;
    writer.write(&metric_names::REPORTS, meters.reports.get())?;
    writer.encode(&metric_names::SILENCES, &meters.silences)
}

/// The metrics of the applied state.
#[derive(Debug, Clone)]
struct StateMetrics {
    services: usize,
    tasks: Vec<(TaskState, usize)>,
    nodes: Vec<(NodeState, usize)>,
    draining: usize,
    pending: BTreeMap<&'static str, usize>,
    backups: Vec<BackupMetrics>,
    notices: usize,
}

/// The metrics of a volume's backups.
#[derive(Debug, Clone)]
struct BackupMetrics {
    volume: String,
    last_at_ms: u64,
    has_failed: bool,
    is_late: bool,
    is_paused: bool,
    has_warned: bool,
}

impl StateMetrics {
    fn of(view: &View) -> Self {
        let mut census = PendingCounter::new(view.now_ms(), MAX_EXPLAINED_SPECS);
        while census.count_next(&view.read(), TASKS_PER_LOCK) {}
        let state = view.read();
        let counts = state.tasks_by_state();
        let of_state = |wanted: &NodeState| state.nodes().filter(|node| node.state == *wanted).count();
        Self {
            services: state.services().len(),
            tasks: TaskState::ALL.iter().map(|of| (*of, counts.get(of).copied().unwrap_or(0))).collect(),
            nodes: NodeState::ALL.iter().map(|wanted| (*wanted, of_state(wanted))).collect(),
            draining: state.nodes().filter(|node| node.availability == Availability::Drain).count(),
            pending: census.finish(),
            backups: Vec::from_iter(state.all_backups().map(|row| BackupMetrics {
                volume: row.volume.clone(),
                last_at_ms: row.last.as_ref().map_or(0, |last| last.at_ms),
                has_failed: row.failure.is_some(),
                is_late: row.late_since_ms(view.now_ms()).is_some(),
                is_paused: state.awaits_restore(row),
                has_warned: row.is_last_doubtful(),
            })),
            notices: state.notices().len(),
        }
    }

    fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        writer.write(&metric_names::SERVICES, self.services)?;
        writer.write_labeled(
            &metric_names::TASKS,
            self.tasks.iter().map(|(state, count)| ([state.wire_name()], *count)),
        )?;
        writer.write_labeled(
            &metric_names::NODES,
            self.nodes.iter().map(|(state, count)| ([state.wire_name()], *count)),
        )?;
        let backups = || self.backups.iter().map(|row| ([row.volume.clone()], row));
        writer.write_labeled(
            &metric_names::BACKUP_TIME,
            backups().map(|(volume, row)| (volume, row.last_at_ms / 1_000)),
        )?;
        writer.write_labeled(&metric_names::BACKUP_FAILED, backups().map(|(volume, row)| (volume, row.has_failed)))?;
        writer.write_labeled(&metric_names::BACKUP_LATE, backups().map(|(volume, row)| (volume, row.is_late)))?;
        writer.write_labeled(&metric_names::BACKUP_PAUSED, backups().map(|(volume, row)| (volume, row.is_paused)))?;
        writer.write_labeled(&metric_names::BACKUP_WARNED, backups().map(|(volume, row)| (volume, row.has_warned)))?;
        writer.write(&metric_names::NOTICES, self.notices)?;
        writer.write(&metric_names::NODES_DRAINING, self.draining)?;
        writer.write_labeled(&metric_names::PENDING, self.pending.iter().map(|(reason, count)| ([*reason], *count)))
    }
}
