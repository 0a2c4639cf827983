//! Notices that the leader's process has ended, long before its silence shows that.
//!
//! ```text
//! follower ── WatchProcess ──► leader    open as long as the process runs
//!             closed?
//!          ── TCP connect ───► refused   no process listens any more: elect another leader
//!                              accepted  only the connection broke: watch again
//! ```
//! This is a hint, on which safety does not rest. Each voter finds out for itself and refuses its vote to others as long as
//! it hears from the leader, so a majority has to agree. A leader whose address was never reachable from here is not
//! given up. Silence without a closed connection (a cut, a frozen process, a lost machine) is noticed by
//! [`crate::raft::transport::leader_contact`].

use std::time::Duration;

use goat_proto::v1::WatchProcessRequest;
use goat_raft_store::Member;
use goat_system::clock;
use openraft::network::RaftNetworkFactory as _;
use tokio::time::{sleep, timeout};
use tonic::Code;
use tracing::info;

use crate::raft::Raft;
use crate::raft::overrides::network::{Link, Network};
use crate::raft::overrides::roles::{RoleWatch, Roles};
use crate::raft::timing::OPEN_CONNECTION_TIMEOUT;
use crate::raft::transport::leader_contact::LeaderVote;
use crate::raft::transport::peers::Purpose;

/// Pause before the second look at a leader whose connection has closed. It doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq)]
struct WatchedLeader {
    id: u64,
    vote: LeaderVote,
    member: Member,
}

fn current_leader(metrics: &Roles) -> Option<WatchedLeader> {
    let id = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
    let member = metrics.membership_config.membership().get_node(&id)?.clone();
    Some(WatchedLeader { id, vote: metrics.vote, member })
}

/// Watches the process of each leader that this manager follows, until it is cancelled or Raft stops.
pub(crate) async fn run(raft: Raft, network: Network) {
    let mut roles = RoleWatch::new(&raft);
    let mut ended = None;
    loop {
        let leader = current_leader(roles.current());
        // A leader whose process seems to have ended, but which still leads, is judged by its silence.
        let watched = leader.clone().filter(|leader| ended != Some(leader.vote));
        let watch = async {
            match &watched {
                Some(leader) => wait_for_process_end(&network, leader).await,
                None => std::future::pending().await,
            }
        };
        let changed = async {
            loop {
                let changed = roles.changed().await;
                if changed.is_err() || current_leader(roles.current()) != leader {
                    return changed.is_ok();
                }
            }
        };
        tokio::select! {
            is_running = changed => if !is_running { return },
            vote = watch => {
                ended = Some(vote);
                network.contact.record_process_end(vote, clock::boot_ms());
            }
        }
    }
}

/// Returns the leader's vote when its process has ended.
async fn wait_for_process_end(network: &Network, leader: &WatchedLeader) -> LeaderVote {
    let link = network.clone().new_client(leader.id, &leader.member).await;
    let (mut was_open, mut pause) = (false, FIRST_PAUSE);
    loop {
        match watch_process(&link).await {
            Watched::Closed => (was_open, pause) = (true, FIRST_PAUSE),
            Watched::NotOpened => {}
            Watched::Unsupported => std::future::pending().await,
        }
        if was_open && link.network.peers.is_refused(&link.address).await {
            info!(manager_id = leader.id, address = link.address, "the leader's process has ended");
            return leader.vote;
        }
        sleep(pause).await;
        pause = (2 * pause).min(MAX_PAUSE);
    }
}

/// The outcome of one attempt to watch the leader's process.
#[derive(Debug, PartialEq, Eq)]
enum Watched {
    /// The stream was open and has closed.
    Closed,
    NotOpened,
    /// The leader is of a version without this call.
    Unsupported,
}

async fn watch_process(link: &Link) -> Watched {
    let peers = &link.network.peers;
    let Ok(mut connection) = peers.raft_for(Purpose::Raft, &link.address) else { return Watched::NotOpened };
    match timeout(OPEN_CONNECTION_TIMEOUT, connection.client.watch_process(WatchProcessRequest {})).await {
        Ok(Ok(stream)) => {
            let mut stream = stream.into_inner();
            while let Ok(Some(_)) = stream.message().await {}
            Watched::Closed
        }
        Ok(Err(status)) if status.code() == Code::Unimplemented => Watched::Unsupported,
        Ok(Err(_)) | Err(_) => {
            peers.forget_failed(Purpose::Raft, &link.address, connection.id);
            Watched::NotOpened
        }
    }
}
