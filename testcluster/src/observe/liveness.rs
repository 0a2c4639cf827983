//! Checks that a cluster is live during a disturbance that must not stop anything: writes are accepted, leases are
//! renewed, and sessions continue.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::metrics::Page;
use super::recorder::Recorder;
use crate::Error;
use crate::client::Client;
use crate::cluster::layout::Layout;
use crate::patience::Patience;

/// Minimum rate of lease renewals per worker. A worker sends two heartbeats per second, and the leader may combine
/// several grants, so half of the heartbeats are expected.
const MIN_GRANTS_PER_S: f64 = 1.0;
/// How long workers may keep their relays after the links have healed.
const RELAY_TIMEOUT: Duration = Duration::from_secs(30);
const RELAY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until each running worker has a session with the leader itself.
///
/// # Errors
/// If one has none in time.
pub async fn wait_for_direct_sessions(layout: &Layout) -> Result<(), Error> {
    let patience = Patience::new(RELAY_TIMEOUT, RELAY_CHECK_INTERVAL);
    let is_direct = |page: &Page| page.sum("goat_worker_session_up") > page.sum("goat_worker_session_relayed");
    for worker in layout.all_workers() {
        while Page::read(layout.http(worker)).await.is_ok_and(|page| !is_direct(&page)) {
            patience.pause(format!("{} has no direct session after {RELAY_TIMEOUT:?}", worker.name())).await?;
        }
    }
    Ok(())
}

/// The sums of all members' counters at one time.
#[derive(Debug, Clone, Copy, Default)]
struct Counters {
    grants: f64,
    expiries: f64,
    sessions: f64,
}

impl Counters {
    /// Reads the counters of all members. With `must_run`, every member has to respond; otherwise members that are not
    /// running count as zero, which is where their counters start.
    async fn read(members: &[SocketAddr], must_run: bool) -> Result<Self, Error> {
        let mut counters = Self::default();
        for member in members {
            let page = match Page::read(*member).await {
                Err(_) if !must_run => continue,
                page => page?,
            };
            counters.grants += page.sum("goat_dispatcher_grants_total");
            counters.expiries += page.sum("goat_worker_lease_expiries_total");
            counters.sessions += page.sum("goat_worker_sessions_total");
        }
        Ok(counters)
    }
}

/// A period in which the cluster must be live.
#[derive(Debug)]
pub struct Period {
    began: Instant,
    term: u64,
    counters: Counters,
    /// The addresses of the members' HTTP pages.
    members: Vec<SocketAddr>,
    workers: u8,
}

/// The observations of a period.
#[derive(Debug)]
pub struct Liveness {
    /// Longest time without an accepted write.
    pub write_gap: Duration,
    /// All measurements as text.
    pub summary: String,
    /// Exceeded limits; empty if the cluster was live.
    pub violations: Vec<String>,
}

impl Period {
    /// Starts a period for these managers and all workers, when these have left the relays of earlier faults.
    ///
    /// # Errors
    /// If one of the managers is not part of the layout, or a worker keeps its relay.
    pub async fn begin(client: &Client, layout: &Layout, managers: &[String]) -> Result<Self, Error> {
        let managers = managers.iter().map(|name| layout.find(name)).collect::<Result<Vec<_>, _>>()?;
        let members = managers.into_iter().chain(layout.all_workers());
        let members: Vec<SocketAddr> = members.map(|member| layout.http(member)).collect();
        wait_for_direct_sessions(layout).await?;
        let counters = Counters::read(&members, false).await?;
        let term = highest_term(client).await;
        Ok(Self { began: Instant::now(), term, counters, members, workers: layout.workers })
    }

    /// Ends the period. `recorder` must have been writing since its start.
    ///
    /// # Errors
    /// If a member does not respond.
    pub async fn end(self, client: &Client, recorder: &Recorder) -> Result<Liveness, Error> {
        let length_s = self.began.elapsed().as_secs_f64();
        let (writes, write_gap) = (recorder.writes_since(self.began), recorder.longest_gap(self.began));
        let now = Counters::read(&self.members, true).await?;
        let grants = now.grants - self.counters.grants;
        let expiries = now.expiries - self.counters.expiries;
        let sessions = now.sessions - self.counters.sessions;
        let elections = highest_term(client).await.saturating_sub(self.term);
        let gap_ms = write_gap.as_millis();
        let summary = format!(
            "in {length_s:.0} s {writes} writes accepted, longest gap {gap_ms} ms, {grants} leases renewed, {expiries} expired, \
             {sessions} new sessions, {elections} elections"
        );
        let mut violations = Vec::new();
        if writes == 0 {
            violations.push("no write was accepted".to_owned());
        }
        let min_grants = length_s * f64::from(self.workers) * MIN_GRANTS_PER_S;
        if grants < min_grants {
            violations.push(format!("leases were renewed only {grants} times, expected at least {min_grants:.0}"));
        }
        if expiries > 0.0 {
            violations.push(format!("{expiries} worker leases expired"));
        }
        if sessions > 0.0 {
            violations.push(format!("workers opened {sessions} new sessions"));
        }
        if elections > 0 {
            violations.push(format!("{elections} unexpected elections"));
        }
        Ok(Liveness { write_gap, summary, violations })
    }
}

/// Returns the highest term that any manager reports.
async fn highest_term(client: &Client) -> u64 {
    let requests = (0..client.managers()).map(|at| client.status_of(at));
    let responses = futures::future::join_all(requests).await;
    responses.into_iter().filter_map(Result::ok).map(|status| status.term).max().unwrap_or(0)
}
