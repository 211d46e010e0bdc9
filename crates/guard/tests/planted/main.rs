//! Each bug injected into the guard admits a stale write, and none is admitted without a bug.
//!
//! This is a single test because bug injection is process-wide.
#![expect(clippy::unwrap_used, reason = "what a test builds on ends it where it fails")]
use ringfence_testkit::issuer as cluster;

use cluster::Cluster;
use ringfence_guard::{
    Attempt, Command, Guard, GuardError, VerifiedGrant, WriteResponse,
    protocol::{
        Mode,
        idempotency::IdempotencyKey,
        planted::{Bug, plant},
    },
    sqlite,
};
use std::{
    path::Path,
    sync::{
        Barrier,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

/// Performs a write with a unique key.
fn write(guard: &Guard, file: &Path, grant: &VerifiedGrant, resource: &str) -> bool {
    static WRITES: AtomicU64 = AtomicU64::new(0);
    let mut db = sqlite::open(file).unwrap();
    let fence = grant.claims().fence.get();
    let key = format!("write-{}", WRITES.fetch_add(1, Ordering::Relaxed));
    let command = Command::new(resource, "update", &fence).unwrap();
    let attempt = Attempt::new(grant.clone(), IdempotencyKey::from_text(&key).unwrap(), command);
    let outcome = guard.write(sqlite::begin(&mut db).unwrap(), &attempt, |tx| {
        tx.execute("INSERT INTO ledger (fence) VALUES (?1)", [fence.cast_signed()])?;
        Ok(WriteResponse::new(204))
    });
    assert!(matches!(outcome, Ok(_) | Err(GuardError::Refused(_))), "{outcome:?}");
    outcome.is_ok()
}

fn file(directory: &tempfile::TempDir) -> std::path::PathBuf {
    let file = directory.path().join("target.sqlite");
    sqlite::open(&file)
        .unwrap()
        .execute_batch("CREATE TABLE ledger (at INTEGER PRIMARY KEY, fence INTEGER)")
        .unwrap();
    file
}

/// Returns whether a write is rejected after a different scope of its write set was granted to a newer lease.
fn rejects_partly_superseded_grant() -> bool {
    let (cluster, directory) = (Cluster::new(), tempfile::tempdir().unwrap());
    let ((guard, _), file) = (cluster.guard(), file(&directory));
    let old = cluster.verified(5, &[("docs/a", Mode::Exclusive), ("docs/b", Mode::Exclusive)]);
    let new = cluster.verified(6, &[("docs/b", Mode::Exclusive)]);
    assert!(write(&guard, &file, &new, "docs/b"));
    !write(&guard, &file, &old, "docs/a")
}

/// Returns whether the ledger's fences stay ordered when an old and a new holder repeatedly race.
fn orders_writes_that_meet() -> bool {
    let (cluster, directory) = (Cluster::new(), tempfile::tempdir().unwrap());
    let ((guard, _), file) = (cluster.guard(), file(&directory));
    let scopes = [("docs/a", Mode::Exclusive)];
    for fence in 1..30 {
        let grants = [fence, fence + 1].map(|fence| cluster.verified(fence, &scopes));
        let start = Barrier::new(2);
        thread::scope(|scope| {
            for grant in &grants {
                scope.spawn(|| {
                    start.wait();
                    write(&guard, &file, grant, "docs/a")
                });
            }
        });
    }
    let backwards = "SELECT count(*) FROM ledger a JOIN ledger b ON a.at < b.at AND a.fence > b.fence";
    let backwards: i64 = sqlite::open(&file).unwrap().query_row(backwards, [], |row| row.get(0)).unwrap();
    backwards == 0
}

#[test]
fn each_injected_bug_admits_its_own_stale_write() {
    assert!(rejects_partly_superseded_grant() && orders_writes_that_meet(), "nothing is planted");
    plant(Bug::GuardChecksWrittenScopeOnly);
    assert!(!rejects_partly_superseded_grant());
    plant(Bug::FencesOutsideTransaction);
    assert!(rejects_partly_superseded_grant());
    assert!(!orders_writes_that_meet());
}
