//! openraft's own test suite of storage, on the real log and real snapshots.
use super::{log_store::LogStore, state_machine::StateMachine, types::TypeConfig};
use crate::storage::{
    log::{RecoveredLog, Wal, WalOptions},
    snapshot::SnapshotStore,
};
use openraft::{
    StorageError,
    testing::log::{StoreBuilder, Suite},
};
use std::sync::Arc;
use tempfile::TempDir;

struct OnDisk;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(1) };
        let wal = Wal::create(&directory.path().join("log"), options).unwrap();
        let log = LogStore::new(wal, &RecoveredLog::default()).unwrap();
        let snapshots = Arc::new(SnapshotStore::open(&directory.path().join("snapshots")).unwrap());
        Ok((directory, log, StateMachine::open(snapshots).unwrap()))
    }
}

#[test]
fn log_and_state_machine_pass_the_openraft_storage_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(Suite::test_all(OnDisk)).unwrap();
}
