//! A manager of a larger group becomes a group with a single member: the whole log is kept, and a directory that has
//! changed is refused.

use crate::common::{membership, new_store, put, reopen};
use goat_raft_store::{EntryId, Error, Member, OfflineStore, SingleNodeRecovery, force_single_node};
use openraft::storage::{RaftLogReader, RaftLogStorage};

fn single_node_recovery(last: u64) -> SingleNodeRecovery {
    SingleNodeRecovery {
        expected_last: Some(EntryId { term: 2, index: last }),
        term: 1_002,
        member: Member { name: "m1".into(), address: "new:1".into() },
        commands: vec![b"recovered=yes".as_slice().into()],
    }
}

#[tokio::test]
async fn uncommitted_entries_are_kept_and_committed() {
    let (dir, mut store) = new_store();
    let entries = vec![membership(1, 0), put(1, 1, "a=1"), put(2, 2, "b=2")];
    store.append(entries.clone()).await;
    store.apply(entries[..2].to_vec()).await;
    drop(store);
    drop(reopen(dir.path()));

    let before = OfflineStore::open(dir.path()).unwrap();
    assert_eq!(before.visit_log(&mut |_, _| {}).unwrap().last, single_node_recovery(2).expected_last);
    let recover = |last| force_single_node(dir.path(), single_node_recovery(last));
    assert!(matches!(recover(2), Err(Error::Locked { .. })), "the directory is open for reading");
    drop(before);
    assert!(matches!(recover(1), Err(Error::DirChanged { .. })));
    assert_eq!(recover(2).unwrap(), EntryId { term: 1_002, index: 4 });
    assert!(matches!(recover(2), Err(Error::DirChanged { .. })), "the recovery has changed the directory");

    let after = OfflineStore::open(dir.path()).unwrap();
    let mut commands = Vec::new();
    let log = after.visit_log(&mut |_, command| commands.extend(command.map(<[u8]>::to_vec))).unwrap();
    assert_eq!(commands, [b"a=1".as_slice(), b"b=2", b"recovered=yes"]);
    let members = log.members.unwrap();
    assert_eq!((members.voters, members.all.len(), members.all[0].1.address.as_str()), (vec![1], 1, "new:1"));
    assert_eq!(after.meta().unwrap().vote.unwrap().term, 1_002);
    drop(after);

    let mut store = reopen(dir.path());
    assert_eq!(store.log.read_committed().await.unwrap().unwrap().index, 4);
    assert_eq!(store.log.try_get_log_entries(0..5).await.unwrap().len(), 5);
}
