//! The data folder of a node that begins with a restored state.
use super::{RestoreError, Restored, RestoredNode};
use crate::{
    audit::Point,
    raft::{
        format::encode,
        journal,
        open::new_storage_id,
        replica,
        types::{LogId, Member, StoredMembership, Vote},
    },
    storage::{
        durable,
        identity::Identity,
        lock::FolderLock,
        log::{Durability, Record, Wal, WalOptions},
        snapshot::SnapshotStore,
    },
};
use openraft::Membership;
use ringfence_core::State;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    sync::mpsc,
};

/// What all nodes' folders have in common.
struct Beginning {
    journal: Point,
    log_id: LogId,
    head: Vec<u8>,
    state: Vec<u8>,
}

pub(super) fn write_all(
    nodes: &[RestoredNode],
    state: &State,
    restored: Restored,
    term: u64,
    index: u64,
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
    let head = replica::encode_head(Some(log_id), StoredMembership::new(Some(log_id), membership))?;
    let origin = replica::origin_of(state).ok_or_else(|| io::Error::other("a state without a cluster"))?;
    let journal = Point::beginning(origin, index);
    let beginning = Beginning { journal, log_id, head, state: state.to_bytes() };
    nodes.iter().zip(identities).try_for_each(|(node, identity)| beginning.write(node, identity))
}

fn identity(node_id: u64, restored: Restored) -> Identity {
    Identity {
        cluster_id: Some(restored.cluster.to_string()),
        incarnation: Some(restored.incarnation.to_string()),
        node_id,
        storage_id: new_storage_id(),
        log_started: false,
    }
}

impl Beginning {
    /// In the order in which a node opens its folder: whatever is missing after a crash, it does not start from less.
    fn write(&self, node: &RestoredNode, mut identity: Identity) -> Result<(), RestoreError> {
        let folder = &node.folder;
        fs::create_dir_all(folder)?;
        let _lock = FolderLock::acquire(folder)?;
        if Identity::load(folder)?.is_some() {
            return Err(RestoreError::NotEmpty(folder.clone()));
        }
        let snapshots = SnapshotStore::open(&folder.join("snapshots"))?;
        snapshots.write(
            self.log_id.index,
            &self.log_id.committed_leader_id().term.to_string(),
            &self.head,
            &self.state,
        )?;
        for journal in [journal::AUDIT, journal::ARCHIVE] {
            let journal = folder.join(journal);
            durable::create_folder(&journal)?;
            self.journal.save(&journal).map_err(io::Error::other)?;
        }
        let wal = Wal::create(&folder.join("log"), WalOptions::new(identity.log_id()))?;
        self.begin_log(&wal, node.id)?;
        wal.close()?;
        // Last: without it the folder is no node's.
        identity.log_started = true;
        identity.save(folder)?;
        Ok(())
    }

    /// The vote is one that was given in the last term of the life before: what is elected next has a later one.
    fn begin_log(&self, wal: &Wal, node: u64) -> Result<(), RestoreError> {
        let vote = Vote::new(self.log_id.committed_leader_id().term, node);
        let purge = Record::Purge { upto_index: self.log_id.index, bytes: encode(&self.log_id)? };
        let (done, durable) = mpsc::channel();
        wal.submit(
            vec![Record::Vote(encode(&vote)?), purge],
            Durability::Sync,
            Box::new(move |result| {
                // Read below, or there is nobody to tell.
                done.send(result).ok();
            }),
        );
        durable.recv().map_err(|_| io::Error::other("the log was closed"))??;
        Ok(())
    }
}
