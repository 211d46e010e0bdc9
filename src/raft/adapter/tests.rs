//! openraft's own test suite of storage, on the real log and real snapshots.
use super::{
    log_store::LogStore,
    state_machine::StateMachine,
    types::{Entry, TypeConfig, Vote},
};
use crate::raft::transport::rpc::AppendRequest;
use crate::storage::{
    log::{RecoveredLog, Wal, WalOptions},
    snapshot::SnapshotStore,
};
use openraft::{
    StorageError,
    entry::RaftEntry,
    raft::AppendEntriesRequest,
    testing::{
        log::{StoreBuilder, Suite},
        log_id,
    },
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
        Ok((directory, log, StateMachine::for_suite(snapshots)))
    }
}

#[test]
fn log_and_state_machine_pass_the_openraft_storage_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(Suite::test_all(OnDisk)).unwrap();
}

fn blanks(indexes: impl IntoIterator<Item = u64>) -> Vec<Entry> {
    indexes.into_iter().map(|index| Entry::new_blank(log_id::<TypeConfig>(1, 1, index))).collect()
}

#[test]
fn an_append_request_with_a_gap_is_recognized() {
    for (previous, indexes, expected) in [
        (None, &[0, 1][..], true),
        (Some(4), &[], true),
        (Some(4), &[5, 6], true),
        (Some(4), &[6, 7], false),
        (Some(4), &[5, 7], false),
        (None, &[1], false),
    ] {
        let request = AppendRequest::from(AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: previous.map(|index| log_id::<TypeConfig>(1, 1, index)),
            entries: blanks(indexes.iter().copied()),
            leader_commit: None,
        });
        assert_eq!(request.is_contiguous(), expected, "{previous:?} {indexes:?}");
    }
}
