//! A restore on another node, while the node with the copy in use cannot describe it.

use goat_proto::v1::TransferOrder;
use goat_proto::v1::transfer_order::Work;
use goat_tls::{Incoming, Transport};
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::scenario::{ID, Kind, LIMITS, Scenario, report_of};

#[test]
fn a_restore_goes_on_with_a_warning_if_the_other_worker_is_too_old() {
    let old_worker = tokio::runtime::Runtime::new().expect("a runtime");
    let listener = old_worker.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
    let left_address = listener.local_addr().expect("bound").to_string();
    old_worker.spawn(async {
        let incoming = Incoming::new(listener, Transport::plaintext(), LIMITS);
        Server::builder().add_routes(Routes::default()).serve_with_incoming(incoming).await
    });
    let scenario = Scenario::new(Kind::Restore, false);
    let order = TransferOrder {
        id: ID.to_string(),
        phase: "preparing".into(),
        volumes: vec!["db".into()],
        left_address,
        work: Some(Work::Restore(scenario.restore_order())),
        ..TransferOrder::default()
    };
    let report = report_of(&scenario.target, order);
    assert_eq!((report.is_complete, report.error.as_str()), (true, ""));
    let warning = report.progress.unwrap_or_default().warning;
    assert!(warning.contains("check the service") && warning.contains("its worker is too old"), "{warning}");
}
