//! The reports with which nodes keep their waiters in the queue.
use super::{support::*, *};
use ringfence_core::{Presence, State};

const ORDERS: &[&str] = &["svc/orders"];
const AWAY: Option<Presence> = Some(Presence { is_connected: false, is_batched: true });

/// Returns a stage with a holder, and a waiter that the node has reported.
fn queued(presence: Option<Presence>) -> (Stage, Node, LeaseId, LeaseId) {
    let (mut stage, mut node) = (current_stage(2), Node::new(1));
    let holder = stage.holds(0, ORDERS, Terms::ttl(HOUR)).id;
    let waiter = stage.waits(1, ORDERS, DAY);
    node.report(&mut stage, &[(waiter, presence)]);
    (stage, node, holder, waiter)
}

#[test]
fn a_disconnected_waiter_is_granted_only_once_it_returns() {
    let (mut stage, mut node, holder, waiter) = queued(AWAY);
    assert_eq!(granted(&stage.release(0, holder)), []);
    assert_eq!(node.idle(&mut stage, 4000), []);
    assert_eq!(granted(&node.report(&mut stage, &[(waiter, CONNECTED)])), [waiter]);
    stage.world.state.check_invariants().unwrap();
}

#[test]
fn a_waiter_that_its_node_drops_leaves_after_the_grace_period() {
    let (mut stage, mut node, _, waiter) = queued(CONNECTED);
    node.report(&mut stage, &[(waiter, None)]);
    assert_eq!(node.idle(&mut stage, 1499), []);
    assert_eq!(left(&node.idle(&mut stage, 1)), [(waiter, WaitEnd::Abandoned)]);
}

#[test]
fn a_batched_waiter_can_move_to_another_node_after_its_own_has_failed() {
    let (mut stage, _, holder, waiter) = queued(CONNECTED);
    stage.world.tick(2000);
    assert_eq!(granted(&stage.release(0, holder)), [], "its client may have died with the node");
    assert_eq!(stage.world.tick(14_999).events, []);

    let mut abandoned = stage.world.clone();
    assert_eq!(left(&abandoned.tick(1).events), [(waiter, WaitEnd::Abandoned)]);
    assert_eq!(granted(&Node::new(2).report(&mut stage, &[(waiter, CONNECTED)])), [waiter]);
}

#[test]
fn any_other_waiter_leaves_with_its_node() {
    let (mut stage, _, _, waiter) = queued(Some(Presence { is_connected: true, is_batched: false }));
    assert_eq!(stage.world.tick(1999).events, []);
    assert_eq!(left(&stage.world.tick(1).events), [(waiter, WaitEnd::Abandoned)]);
}

#[test]
fn one_nodes_disconnect_does_not_affect_a_connection_to_another() {
    let (mut stage, mut first, holder, waiter) = queued(CONNECTED);
    let mut second = Node::new(2);
    second.report(&mut stage, &[(waiter, CONNECTED)]);
    first.report(&mut stage, &[(waiter, AWAY)]);
    stage.step_away(&[waiter]);

    assert_eq!(second.idle(&mut stage, 60_000), []);
    assert_eq!(granted(&stage.release(0, holder)), [waiter]);
}

#[test]
fn a_report_out_of_sequence_changes_nothing_until_a_complete_one_arrives() {
    let (mut stage, mut node, holder, waiter) = queued(CONNECTED);
    let (delayed, early) = (node.next_report(&[(waiter, None)]), node.next_report(&[(waiter, AWAY)]));
    stage.world.apply(Request::Presence(early)).reply.unwrap_err();

    let mut complete = node.next_report(&[(waiter, CONNECTED)]);
    complete.is_complete = true;
    stage.world.apply(Request::Presence(complete)).reply.unwrap();
    stage.world.apply(Request::Presence(delayed)).reply.unwrap_err();

    assert_eq!(node.idle(&mut stage, 60_000), []);
    assert_eq!(granted(&stage.release(0, holder)), [waiter]);
}

#[test]
fn a_complete_report_drops_the_waiters_that_it_omits() {
    let (mut stage, mut node, _, waiter) = queued(CONNECTED);
    let mut complete = node.next_report(&[]);
    complete.is_complete = true;
    stage.world.apply(Request::Presence(complete)).reply.unwrap();
    assert_eq!(left(&node.idle(&mut stage, 1500)), [(waiter, WaitEnd::Abandoned)]);
}

#[test]
fn reports_survive_a_snapshot_and_a_change_of_leader() {
    let (mut stage, mut node, holder, waiter) = queued(CONNECTED);
    stage.world.tick(1999);
    stage.world.state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();
    stage.world.state.begin_term(1);
    stage.world.tick(1999);

    node.report(&mut stage, &[]);
    assert_eq!(granted(&stage.release(0, holder)), [waiter]);
}
