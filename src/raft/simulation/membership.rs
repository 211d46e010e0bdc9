//! The intermediate states of a voter's removal.
use super::{cluster::pause, pipelining::with_leader};
use crate::raft::{Consensus, MemberChange};
use openraft::{ChangeMembers, async_runtime::watch::WatchReceiver};
use std::collections::BTreeSet;

fn a_follower(leader: &Consensus) -> u64 {
    leader.status().node % 3 + 1
}

#[test]
fn voter_is_removed_through_joint_consensus() {
    with_leader(async |_, leader| {
        let (id, mut sizes) = (a_follower(leader), Vec::<Vec<usize>>::new());
        let observe = async {
            loop {
                let membership = leader.shared().server.borrow_watched().membership_config.clone();
                sizes.push(membership.get_joint_config().iter().map(BTreeSet::len).collect());
                pause(1).await;
            }
        };
        tokio::select! {
            biased;
            removed = leader.change_members(MemberChange::Remove { id }) => assert!(removed.unwrap().complete),
            () = observe => {}
        }
        sizes.dedup();
        assert_eq!(sizes, [vec![3], vec![3, 2], vec![2]]);
        assert_eq!(leader.shared().member(id), None);
    });
}

#[test]
fn node_is_a_peer_until_its_removal_is_committed() {
    with_leader(async |_, leader| {
        let (id, shared) = (a_follower(leader), leader.shared());
        let in_flight = async {
            pause(1).await;
            assert!(shared.member(id).is_none() && shared.storage_of(id).is_some());
        };
        let remove = shared.raft.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id])), false);
        tokio::join!(biased; remove, in_flight).0.unwrap();
        pause(1).await;
        assert_eq!(shared.storage_of(id), None);
    });
}
