//! Background observers that record watch events, leader changes and scheduling delays.
use crate::{
    history::{Event, position},
    pressure::RunQueueMonitor,
    testbed::Pids,
    workload::RunContext,
};
use ringfence_client::Error;
use ringfence_protocol::ErrorCode;
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Interval between status polls of a node.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// The last revision received from the watch stream.
pub(crate) type WatchProgress = watch::Sender<Option<String>>;

/// Records all lease events of every incarnation. Runs until it is dropped.
pub(crate) async fn follow_log(stage: Arc<RunContext>, progress: Arc<WatchProgress>) {
    loop {
        let incarnation = stage.access.incarnation();
        let received = follow_incarnation(&stage, &progress).await;
        if let Err(error) = received
            && stage.access.incarnation() == incarnation
            && error.code() == Some(ErrorCode::RevisionCompacted)
        {
            // Events of the current incarnation must be complete, so report the gap to the checkers.
            stage.recorder.record(Event::Gap { why: error.to_string() });
        }
        // Back off until the next incarnation's credentials are available.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn follow_incarnation(stage: &RunContext, progress: &WatchProgress) -> Result<(), Error> {
    let mut members = stage.access.members();
    let mut after = stage.access.since();
    loop {
        members.mark_unchanged();
        let client = stage.access.orchestrator().map_err(|error| Error::Invalid(error.to_string()))?;
        let mut follow = client.watch(None, Some(after.clone()));
        while !members.has_changed().unwrap_or(true) {
            // Cancel safe: the watch resumes from the last revision, so an unreturned message is delivered
            // again.
            let received = tokio::select! {
                received = follow.next() => received?,
                _ = members.changed() => break,
            };
            stage.recorder.record(Event::Told {
                revision: received.revision.clone().unwrap_or_else(|| after.clone()),
                events: received.events,
            });
            if let Some(revision) = received.revision {
                after.clone_from(&revision);
                progress.send_replace(Some(revision));
            }
        }
    }
}

/// Waits until the watch stream reaches `revision`. Returns `false` on timeout.
pub(crate) async fn wait_for_revision(progress: &WatchProgress, revision: &str, max_wait: Duration) -> bool {
    let mut progress = progress.subscribe();
    let received = progress.wait_for(|last| last.as_deref().is_some_and(|last| reaches(last, revision)));
    tokio::time::timeout(max_wait, received).await.is_ok_and(|received| received.is_ok())
}

fn reaches(last: &str, revision: &str) -> bool {
    matches!((position(last), position(revision)), (Some(last), Some(wanted)) if last.0 == wanted.0 && last.1 >= wanted.1)
}

/// The highest term in which a leader has been observed.
#[derive(Debug, Default)]
pub(crate) struct LatestTerm(Mutex<u64>);

/// Polls one node and records the leader of each new term, until the run ends.
pub(crate) async fn poll_leader(stage: Arc<RunContext>, node: u64, latest: Arc<LatestTerm>) {
    while !stage.should_stop() {
        if let Some(status) = stage.access.node_status(node).await
            && let Some(leader) = status.leader
        {
            let mut latest = latest.0.lock().unwrap_or_else(PoisonError::into_inner);
            if status.term > *latest {
                *latest = status.term;
                stage.recorder.record(Event::Led { leader, term: status.term });
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sampling interval for scheduling delays.
const TICK: Duration = Duration::from_millis(100);
/// Scheduling delays up to this threshold are not recorded.
const LAG_THRESHOLD_US: u64 = 30_000;

/// Records scheduling delays of the harness and the nodes, so that the timing checkers can discount them.
pub(crate) async fn monitor_lag(stage: Arc<RunContext>, pids: Pids) {
    let mut queue = RunQueueMonitor::new(pids);
    loop {
        let before = Instant::now();
        tokio::time::sleep(TICK).await;
        let late = before.elapsed().saturating_sub(TICK).as_micros();
        let by_us = u64::try_from(late).unwrap_or(u64::MAX).max(queue.longest_us());
        if by_us > LAG_THRESHOLD_US {
            stage.recorder.record(Event::Lagged { by_us });
        }
    }
}
