//! Tests the linearizability checker with histories that are known to be correct or incorrect.

use goat_proving::linearizability::service::{Call, State};
use goat_proving::linearizability::{Operation, Verdict, check};

const BUDGET: usize = 100_000;

fn operation(invoked: u64, returned: u64, call: Call) -> Operation {
    Operation { invoked, returned: Some(returned), call }
}

fn unanswered(invoked: u64, call: Call) -> Operation {
    Operation { invoked, returned: None, call: Call::Unacknowledged(Box::new(call)) }
}

fn create(value: &str) -> Call {
    Call::Create { value: value.into(), replicas: 1 }
}

fn update(value: &str) -> Call {
    Call::Update { value: value.into(), replicas: 1 }
}

fn read(value: &str) -> Call {
    Call::Read(State::Live { value: value.into(), replicas: 1 })
}

/// Returns a history that begins with the creation of the value `a`, from 0 to 1.
fn after_creation(operations: &[Operation]) -> Vec<Operation> {
    [&[operation(0, 1, create("a"))], operations].concat()
}

fn verdict(operations: &[Operation]) -> Verdict {
    check(operations, BUDGET)
}

#[test]
fn linearizable_histories_are_accepted() {
    let valid = [
        vec![],
        vec![operation(0, 1, Call::Read(State::Absent)), operation(2, 3, create("a")), operation(4, 5, read("a"))],
        // Concurrent operations may take effect in any order: one read is before the update and one after it.
        after_creation(&[operation(2, 9, update("b")), operation(3, 4, read("a")), operation(5, 6, read("b"))]),
        // A write without a response may take effect late, or never.
        after_creation(&[unanswered(2, update("b")), operation(3, 4, read("a")), operation(50, 51, read("b"))]),
        after_creation(&[unanswered(2, update("b")), operation(3, 4, read("a")), operation(50, 51, read("a"))]),
        // Two clients create at once: one of them is refused because the name is in use.
        vec![operation(0, 9, create("a")), operation(1, 8, Call::NameTaken), operation(10, 11, read("a"))],
        // A removed service disappears by itself and can be created again.
        after_creation(&[
            operation(2, 3, Call::Remove),
            operation(4, 5, Call::NameTaken),
            operation(6, 7, create("b")),
        ]),
        after_creation(&[
            operation(2, 3, Call::Remove),
            operation(4, 5, Call::BeingRemoved),
            operation(6, 7, Call::NotFound),
        ]),
        after_creation(&[operation(2, 3, Call::Scale { replicas: 2 }), operation(4, 5, Call::Remove)]),
    ];
    for (number, operations) in valid.iter().enumerate() {
        assert_eq!(verdict(operations), Verdict::Linearizable, "history {number}");
    }
}

#[test]
fn histories_without_a_valid_order_are_rejected() {
    let invalid = [
        // A lost write, a stale read, and a read of a value that was never written.
        after_creation(&[operation(2, 3, Call::Read(State::Absent))]),
        after_creation(&[operation(2, 3, update("b")), operation(4, 5, read("a"))]),
        after_creation(&[operation(4, 5, read("b"))]),
        // Two readers observe two writes in different orders.
        after_creation(&[
            operation(2, 20, update("b")),
            operation(2, 20, update("c")),
            operation(21, 22, read("b")),
            operation(23, 24, read("c")),
        ]),
        // A value is read, and then an older one, while the write is still in progress.
        after_creation(&[operation(2, 30, update("b")), operation(3, 4, read("b")), operation(5, 6, read("a"))]),
        // A repeated request took effect twice.
        after_creation(&[operation(2, 3, update("b")), operation(4, 5, update("c")), operation(6, 7, read("b"))]),
        // Two clients created the same service.
        vec![operation(0, 9, create("a")), operation(1, 8, create("b"))],
        // Refusals without a reason.
        vec![operation(0, 1, Call::NameTaken)],
        after_creation(&[operation(2, 3, Call::NotFound)]),
        after_creation(&[operation(2, 3, Call::BeingRemoved)]),
        // A removed service exists again.
        after_creation(&[operation(2, 3, Call::Remove), operation(4, 5, read("a"))]),
        // A request cannot take effect before it was sent.
        after_creation(&[operation(2, 3, read("b")), unanswered(4, update("b"))]),
    ];
    for (number, operations) in invalid.iter().enumerate() {
        assert_eq!(verdict(operations), Verdict::Violated, "history {number}");
    }
}

#[test]
fn a_search_beyond_its_budget_is_undecided() {
    let mut operations = vec![operation(0, 1, create("a"))];
    operations.extend((0..30).map(|number| unanswered(2, update(&format!("b{number}")))));
    operations.push(operation(3, 4, read("never written")));
    assert_eq!(verdict(&operations), Verdict::Undecided);
}

#[test]
fn a_long_history_of_eight_clients_is_decided() {
    let mut operations = vec![operation(0, 1, create("v0"))];
    for round in 1..60_u64 {
        let at = round * 10;
        let writes = (0..4).map(|client| operation(at, at + 9, update(&format!("v{round}-{client}"))));
        operations.extend(writes);
        // The reads determine which of the four updates was the last.
        operations.extend((0..4).map(|_| operation(at + 9, at + 9, read(&format!("v{round}-{}", round % 4)))));
    }
    assert_eq!(verdict(&operations), Verdict::Linearizable);
    operations.push(operation(1_000, 1_001, read("v0")));
    assert_ne!(verdict(&operations), Verdict::Linearizable);
}
