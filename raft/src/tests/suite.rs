//! Runs openraft's test suite for storages on this crate's storage.

use journal::DataDir;
use openraft::{StorageError, testing::log::StoreBuilder};

use crate::{
    Storage,
    state::types::Types,
    storage::{log::Log, state_machine::StateMachine},
};

struct Builder;

impl StoreBuilder<Types, Log, StateMachine, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, Log, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::open(&DataDir::plain(dir.path())).unwrap();
        Ok((dir, storage.log, storage.state_machine))
    }
}

/// The suite sleeps for a second after many of its steps, so the clock is simulated.
#[tokio::test(start_paused = true)]
async fn openraft_storage_suite() {
    Box::pin(openraft::testing::log::Suite::test_all(Builder))
        .await
        .unwrap();
}
