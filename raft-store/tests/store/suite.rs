//! Runs openraft's own test suite for stores.

use crate::common::{KeyValueMachine, new_store};
use goat_raft_store::{LogStore, StateMachineStore, TypeConfig};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachineStore<KeyValueMachine>, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachineStore<KeyValueMachine>), StorageError<TypeConfig>> {
        let (dir, store) = new_store();
        Ok((dir, store.log, store.machine))
    }
}

#[tokio::test]
async fn the_store_passes_the_test_suite_of_openraft() {
    Suite::test_all(Builder).await.expect("the suite passes");
}
