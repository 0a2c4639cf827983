//! A group with a single member is created from saved rows, as if it had received a snapshot and then the commands.

use crate::common::{Rows, reopen};
use goat_raft_store::{EntryId, Error, Identity, Member, OfflineStore, StoreRestore, has_log, init_data_dir, restore};
use tempfile::TempDir;

const ROWS: [(&[u8], &[u8]); 3] = [(b"a", b"1"), (b"b", b"2"), (b"c", b"3")];

fn store_restore() -> StoreRestore {
    StoreRestore {
        last: EntryId { term: 3, index: 90 },
        term: 1_003,
        member: Member { name: "m1".into(), address: "new:1".into() },
        commands: vec![b"restored=yes".as_slice().into()],
    }
}

fn initialized() -> TempDir {
    let dir = TempDir::new().unwrap();
    init_data_dir(dir.path(), &Identity { cluster_id: None, node_id: 1 }).unwrap();
    dir
}

#[tokio::test]
async fn a_restored_store_contains_the_rows_and_appends_the_commands() {
    let dir = initialized();
    assert!(!has_log(dir.path()).unwrap());
    let end = restore(dir.path(), ROWS.into_iter(), store_restore()).unwrap();
    assert_eq!(end, EntryId { term: 1_003, index: 91 });
    assert!(has_log(dir.path()).unwrap());
    let twice = restore(dir.path(), ROWS.into_iter(), store_restore());
    assert!(matches!(twice, Err(Error::DirChanged { .. })), "the directory has a log");

    // The first start installs the rows.
    let store = reopen(dir.path());
    assert_eq!(store.state_machine.rows(), Rows::from(ROWS.map(|(key, value)| (key.to_vec(), value.to_vec()))));
    assert_eq!(store.machine.applied(), Some(EntryId { term: 3, index: 90 }));
    drop(store);
    drop(reopen(dir.path()));

    let offline = OfflineStore::open(dir.path()).unwrap();
    let meta = offline.meta().unwrap();
    assert_eq!((meta.installing, meta.purged.map(|id| id.index)), (None, Some(90)));
    assert_eq!((meta.vote.map(|vote| vote.term), meta.committed), (Some(1_003), Some(end)));
    let mut commands = Vec::new();
    let log = offline.visit_log(&mut |_, command| commands.extend(command.map(<[u8]>::to_vec))).unwrap();
    assert_eq!((commands, log.first, log.last), (vec![b"restored=yes".to_vec()], Some(end), Some(end)));
    assert_eq!((meta.members.voters, meta.members.all.len()), (vec![1], 1));
    assert!(offline.snapshots().unwrap().iter().all(|(_, seen)| seen.as_ref().is_ok_and(|seen| seen.rows == 3)));
}

#[test]
fn a_restore_interrupted_before_its_batch_can_be_repeated() {
    let dir = initialized();
    std::fs::create_dir(dir.path().join("snapshots")).unwrap();
    std::fs::write(dir.path().join("snapshots/building-0"), b"half").unwrap();
    restore(dir.path(), ROWS.into_iter(), store_restore()).unwrap();
    let names: Vec<_> = std::fs::read_dir(dir.path().join("snapshots")).unwrap().map(|entry| entry.unwrap()).collect();
    assert_eq!(names.len(), 1, "{names:?}");
}

#[test]
fn a_directory_without_an_identity_is_refused() {
    let dir = TempDir::new().unwrap();
    assert!(matches!(restore(dir.path(), ROWS.into_iter(), store_restore()), Err(Error::MissingIdentity { .. })));
}
