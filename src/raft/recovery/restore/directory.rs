//! Writes the data directories of restored nodes.
use super::{RestoreError, RestoreOutcome, RestoredNode, archive::ArchiveSource};
use crate::{
    audit::{JournalCheckpoint, write_archive},
    raft::{
        adapter::{
            format::encode,
            state_machine,
            types::{LogId, Member, StoredMembership, Vote},
        },
        recovery::{journal_transfer, open::new_storage_id},
    },
    storage::{
        durable,
        identity::Identity,
        lock::DirectoryLock,
        log::{Durability, Record, Wal, WalOptions},
        snapshot::SnapshotStore,
    },
};
use openraft::Membership;
use ringfence_audit::AuditKey;
use ringfence_core::State;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    sync::mpsc,
};

/// The initial data shared by all restored nodes.
struct InitialData<'a> {
    archive: (&'a ArchiveSource, &'a AuditKey),
    /// The number of archived operations that the state refers to.
    archived: u64,
    permanent_keys: u64,
    journal: JournalCheckpoint,
    log_id: LogId,
    head: Vec<u8>,
    state: Vec<u8>,
}

pub(super) fn write_all(
    nodes: &[RestoredNode],
    state: &State,
    restored: RestoreOutcome,
    term: u64,
    index: u64,
    archive: (&ArchiveSource, &AuditKey),
) -> Result<(), RestoreError> {
    let identities: Vec<Identity> = nodes.iter().map(|node| identity(node.id, restored)).collect();
    let member = |(node, identity): (&RestoredNode, &Identity)| {
        let (peer, api, storage) = (node.peer.clone(), node.api.clone(), identity.storage_id.clone());
        (node.id, Member { peer, api, storage })
    };
    let members: BTreeMap<u64, Member> = nodes.iter().zip(&identities).map(member).collect();
    let voters: BTreeSet<u64> = members.keys().copied().collect();
    let membership = Membership::new(vec![voters], members).map_err(io::Error::other)?;
    let log_id = LogId::new_term_index(term, index);
    let head = state_machine::encode_header(Some(log_id), StoredMembership::new(Some(log_id), membership))?;
    let origin = state_machine::origin_of(state)
        .ok_or_else(|| io::Error::other("the restored state has no cluster identity"))?;
    let journal = JournalCheckpoint::empty(origin, index);
    let beginning = InitialData {
        archive,
        archived: state.archived_numbers().end - 1,
        permanent_keys: state.permanent_keys(),
        journal,
        log_id,
        head,
        state: state.to_bytes(),
    };
    nodes.iter().zip(identities).try_for_each(|(node, identity)| beginning.write(node, identity))
}

fn identity(node_id: u64, restored: RestoreOutcome) -> Identity {
    Identity {
        cluster_id: Some(restored.cluster.to_string()),
        incarnation: Some(restored.incarnation.to_string()),
        node_id,
        storage_id: new_storage_id(),
        log_started: false,
    }
}

impl InitialData<'_> {
    /// Writes one data directory, in an order that prevents a node from starting with partial data after a
    /// crash.
    fn write(&self, node: &RestoredNode, mut identity: Identity) -> Result<(), RestoreError> {
        let directory = &node.directory;
        fs::create_dir_all(directory)?;
        let _lock = DirectoryLock::acquire(directory)?;
        if Identity::load(directory)?.is_some() {
            return Err(RestoreError::NotEmpty(directory.clone()));
        }
        let snapshots = SnapshotStore::open(&directory.join("snapshots"))?;
        snapshots.write(
            self.log_id.index,
            &self.log_id.committed_leader_id().term.to_string(),
            &self.head,
            &self.state,
        )?;
        let audit = directory.join(journal_transfer::AUDIT);
        durable::create_directory(&audit)?;
        self.journal.save(&audit).map_err(io::Error::other)?;
        let (source, key) = self.archive;
        for (name, records, expected) in [
            (journal_transfer::ARCHIVE, source.operations(key)?, self.archived),
            (journal_transfer::PERMANENT_KEYS, source.permanent_keys(key)?, self.permanent_keys),
        ] {
            let (origin, index) = (self.journal.origin, self.log_id.index);
            expect_archived(
                write_archive(&directory.join(name), key.clone(), origin, index, records)?,
                expected,
            )?;
        }
        let wal = Wal::create(&directory.join("log"), WalOptions::new(identity.log_id()))?;
        self.init_log(&wal, node.id)?;
        wal.close()?;
        // Write the identity last: without it, the directory belongs to no node.
        identity.log_started = true;
        identity.save(directory)?;
        Ok(())
    }

    /// Initializes the log with a vote in the previous incarnation's last term, so that the next leader has a
    /// higher term.
    fn init_log(&self, wal: &Wal, node: u64) -> Result<(), RestoreError> {
        let vote = Vote::new(self.log_id.committed_leader_id().term, node);
        let purge = Record::Purge { upto_index: self.log_id.index, bytes: encode(&self.log_id)? };
        let (done, durable) = mpsc::channel();
        wal.submit(
            vec![Record::Vote(encode(&vote)?), purge],
            Durability::Sync,
            Box::new(move |result| {
                // The receiver below waits for this result.
                done.send(result).ok();
            }),
        );
        durable.recv().map_err(|_| io::Error::other("the log was closed"))??;
        Ok(())
    }
}

pub(super) fn expect_archived(found: u64, expected: u64) -> Result<(), RestoreError> {
    if found == expected {
        Ok(())
    } else {
        Err(RestoreError::Unreadable(format!("found {found} of {expected} archived operations")))
    }
}
