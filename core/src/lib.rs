//! The domain model of GOAT and all of its scheduling decisions.
//!
//! The crate is pure and deterministic: it reads no clock, generates no random numbers, does not log, await or do I/O.
//! Times, ids and seeds are arguments and travel inside commands, so production, simulator and tests run the same code.
//!
//! ```text
//! model            ids, specs, resources, tasks, nodes
//! state            the replicated tables; Command -> apply -> ChangeSet
//! orchestrator     which tasks should exist           \
//! scheduler        where a task should run             >  plan(&state, .., now, seed) -> Plan
//! schedule         when jobs are due
//! lease            when a worker's tasks may be moved /
//! assignments      which assignments the leader sends to a worker
//! endpoints        which names and addresses a worker knows in its networks
//! routes           which routes and certificates a worker serves, and which certificates the leader orders
//! agent            which tasks a worker starts and stops, and which reports it sends
//! membership       the next change of Raft's membership towards the managers' rows
//! isolation        whether a worker is isolated or all managers are down
//! orphans          which containers no agent will ever stop
//! image_copies     which nodes keep a pushed image
//! capacity         how many tasks the cluster can hold
//! rebalance        which tasks should move to emptier nodes
//! volumes          where volumes move, when their transfers continue, and which data a drain puts at stake
//! what_if          what the loss of machines would do
//! problems         which services get a warning, and which lasting conditions get a notice
//! archive          the cluster's state as one file
//! service_restore  how services return to the state in such a file
//! spec_diff        how two specs differ, and how the changes of one are applied to another
//! check            the invariants, checked independently of the code above
//! ```
#![forbid(unsafe_code)]

pub mod agent;
pub mod archive;
pub mod assignments;
pub mod capacity;
pub mod check;
pub mod codec;
pub mod endpoints;
pub mod image_copies;
pub mod isolation;
pub mod lease;
pub mod membership;
pub mod model;
pub mod orchestrator;
pub mod orphans;
pub mod plan;
pub mod problems;
pub mod rebalance;
pub mod routes;
pub mod schedule;
pub mod scheduler;
pub mod service_restore;
pub mod spec_diff;
pub mod state;
pub mod volumes;
pub mod what_if;
