//! One transfer between two nodes, and the leader that orders its phases.

use std::cell::Cell;
use std::time::Duration;

use goat_core::model::TransferId;
use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::{ReceiveOrder, RestoreOrder, SendOrder, TransferOrder, TransferOrders, TransferReport};
use goat_tls::{ConnectionLimit, Incoming, Limits, Transport};
use goat_worker::transfers::Transfers;
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::crash::{Crash, Life, run_agent};
use crate::node::{Files, Node, files, write_files};

const TIMEOUT: Duration = Duration::from_secs(60);
pub const LIMITS: Limits = Limits {
    handshake_timeout: TIMEOUT,
    max_handshakes: 64,
    handshake_min_age: Duration::ZERO,
    managers: ConnectionLimit::DISABLED,
    workers: ConnectionLimit::DISABLED,
    clients: ConnectionLimit::DISABLED,
    unauthenticated: ConnectionLimit::DISABLED,
    plaintext: ConnectionLimit::refusing_new(64, 64),
};
pub const ID: TransferId = TransferId::from_bits(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Move,
    Restore,
}

/// The leader's state of the transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Preparing,
    Copying,
    /// It is done or has failed, and has no orders any more.
    Ended,
}

pub struct Scenario {
    kind: Kind,
    /// Whether the target has earlier copies, with the version `old`.
    overwrites: bool,
    pub volumes: &'static [&'static str],
    /// For a restore, its directory is the store.
    pub source: Node,
    pub target: Node,
    pub phase: Cell<Phase>,
}

impl Scenario {
    /// The transfer brings the version `new` of each volume to the target.
    pub fn new(kind: Kind, overwrites: bool) -> Self {
        let volumes: &[&str] = if kind == Kind::Move { &["db", "uploads"] } else { &["db"] };
        let source = Node::new();
        let target = Node::new();
        for name in volumes {
            // Tasks write the version `new` between the phases.
            source.set_files(name, &files(name, "live"));
            if overwrites {
                target.set_files(name, &files(name, "old"));
            }
        }
        let backup = source.dir.path().join("_data");
        std::fs::create_dir(&backup).expect("created");
        write_files(&backup, &files("db", "new"));
        Self { kind, overwrites, volumes, source, target, phase: Cell::new(Phase::Preparing) }
    }

    /// Returns the files of the target's volume before the transfer; `None` if it did not exist.
    pub fn old_files(&self, name: &str) -> Option<Files> {
        self.overwrites.then(|| files(name, "old"))
    }

    /// Runs an agent on each node, until the transfer has ended and nothing is left of it, a phase fails, or the target's agent
    /// dies.
    pub fn run(&self, crash: Crash) -> Life<Result<(), String>> {
        run_agent(crash, async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("bound").to_string();
            let sender = Transfers::default();
            let receiver = Transfers::default();
            let server = Server::builder().add_routes(sender.add_route(Routes::default()));
            let serve = server.serve_with_incoming(Incoming::new(listener, Transport::plaintext(), LIMITS));
            let lead = tokio::time::timeout(TIMEOUT, self.lead(&sender, &receiver, &address));
            tokio::select! {
                result = lead => result.expect("the transfer ends"),
                _ = serve => unreachable!("the server continues"),
                () = self.source.run(&sender) => unreachable!("an agent continues"),
                () = self.target.run(&receiver) => unreachable!("an agent continues"),
            }
        })
    }

    /// Orders the remaining phases, as the leader does.
    async fn lead(&self, sender: &Transfers, receiver: &Transfers, address: &str) -> Result<(), String> {
        if self.phase.get() == Phase::Preparing {
            self.order_phase("preparing", sender, receiver, address).await?;
            for name in self.volumes {
                self.source.set_files(name, &files(name, "new"));
            }
            self.phase.set(Phase::Copying);
        }
        if self.phase.get() == Phase::Copying {
            self.order_phase("copying", sender, receiver, address).await?;
            self.phase.set(Phase::Ended);
        }
        receiver.set_orders(TransferOrders::default());
        let mut staging = self.target.runtime.staging.subscribe();
        staging.wait_for(|staging| staging.is_empty()).await.expect("the runtime lives");
        Ok(())
    }

    /// Returns the result that the target reports.
    async fn order_phase(
        &self,
        phase: &str,
        sender: &Transfers,
        receiver: &Transfers,
        address: &str,
    ) -> Result<(), String> {
        let orders = |work| TransferOrders {
            orders: vec![TransferOrder {
                version: 10,
                id: ID.to_string(),
                phase: phase.into(),
                volumes: self.volumes.iter().map(|name| (*name).to_owned()).collect(),
                overwrites: self.overwrites,
                work: Some(work),
                ..TransferOrder::default()
            }],
        };
        if self.kind == Kind::Move {
            sender.set_orders(orders(Work::Send(SendOrder { receiver_id: "target".into(), ..SendOrder::default() })));
            let source = ReceiveOrder { sender_address: address.into(), ..ReceiveOrder::default() };
            receiver.set_orders(orders(Work::Receive(source)));
        } else {
            receiver.set_orders(orders(Work::Restore(self.restore_order())));
        }
        let has_ended =
            |report: &TransferReport| report.phase == phase && (report.is_complete || !report.error.is_empty());
        let mut reports = receiver.reports();
        let reports =
            reports.wait_for(|reports| reports.get(&ID).is_some_and(has_ended)).await.expect("the agent lives");
        let report = &reports[&ID];
        if report.is_complete { Ok(()) } else { Err(report.error.clone()) }
    }

    pub fn restore_order(&self) -> RestoreOrder {
        RestoreOrder { environment: self.source.store_environment(), volume: "db".into(), ..RestoreOrder::default() }
    }
}

/// Runs an agent for the phase of one order. Returns its error, which is empty after a success.
pub fn error_of(node: &Node, order: TransferOrder) -> String {
    report_of(node, order).error
}

/// The same, with the last report.
pub fn report_of(node: &Node, order: TransferOrder) -> TransferReport {
    let transfers = Transfers::default();
    transfers.set_orders(TransferOrders { orders: vec![order] });
    let mut reports = transfers.reports();
    let has_ended = |report: &TransferReport| report.is_complete || !report.error.is_empty();
    run_agent(Crash::Never, async {
        let ended = tokio::time::timeout(TIMEOUT, reports.wait_for(|all| all.get(&ID).is_some_and(has_ended)));
        tokio::select! {
            ended = ended => assert!(ended.is_ok(), "the phase ends"),
            () = node.run(&transfers) => unreachable!("an agent continues"),
        }
    });
    reports.borrow()[&ID].clone()
}
