//! Access to the service's store from the background tasks.
use crate::guard::work::{TaskResult, Work};
use crate::{
    Transaction, UndecidedCluster, effects::outbox::RECEIPTS, guard::StoreTask, telemetry::receipts,
    transaction::calls::MessageRequest,
};
use std::error::Error;
#[cfg(any(test, feature = "sqlite", feature = "sled", feature = "postgres"))]
use std::sync::Arc;

/// Half of a node's default limit on a body, because a batch can exceed this by one receipt.
const RECEIPT_BATCH_BYTES: u64 = 128 * 1024;

/// A database in which [`Guard::connect`](crate::Guard::connect) can begin transactions. Implement it to use another
/// connection pool.
pub trait SharedStore: Send + Sync + 'static {
    /// Begins a transaction and passes it to [`StoreTask::run`].
    fn run(&self, task: StoreTask) -> impl Future<Output = TaskResult> + Send;
}

impl StoreTask {
    /// Does the work and commits.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn run<S: Transaction<Error: Error + Sync + 'static>>(&self, mut transaction: S) -> TaskResult {
        match &self.work {
            Work::Apply(events) | Work::FinishSnapshot(events) => {
                self.guard.apply_events_in(transaction, events).await?;
            }
            Work::ReportClusters => {
                let crate::Realm { cluster: own, tenant } = self.guard.realm();
                for UndecidedCluster { cluster, records, unresolved } in
                    self.guard.undecided_clusters(transaction).await?
                {
                    tracing::warn!(
                        "the store has {records} records ({unresolved} unresolved) of the cluster {cluster}, whose keys are \
                         rejected; call `Guard::adopt` if this cluster replaces it, or else `Guard::discard`. On PostgreSQL, \
                         you can run SELECT ringfence.decide_cluster('{own}', '{tenant}', '{cluster}', 'adopt')"
                    );
                }
            }
            Work::LookUp(lookup) => lookup.run(&self.guard, transaction).await?,
            #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
            Work::Observe(grant) => self.guard.observe_in(transaction, grant).await?,
            Work::ReadId => {
                let id = transaction.database_id().await?;
                transaction.commit().await?;
                self.guard.set_database_id(id);
            }
            Work::BeginRead(read, begun) => {
                begun.set(transaction.begin_read(read).await?).ok();
                transaction.commit().await?;
            }
            #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
            Work::ReadTemplates(templates) => {
                templates.set(transaction.protected_resources().await?).ok();
                transaction.commit().await?;
            }
            Work::ReadInstance(instance) => {
                if let Some(found) = transaction.instance().await? {
                    instance.set(found).ok();
                }
                transaction.commit().await?;
            }
            Work::ClaimReceipts(count) => {
                let realm = self.guard.realm();
                let request = MessageRequest {
                    max_bytes: Some(RECEIPT_BATCH_BYTES),
                    in_order: false,
                    ..self.guard.message_request(RECEIPTS, receipts::MAX_COUNT)
                };
                let claimed = transaction.claim_messages(realm, &request).await?;
                transaction.commit().await?;

                receipts::set_undelivered(&realm.tenant, claimed.pending);
                count.set(claimed.pending).ok();
                return Ok(claimed.messages);
            }
            Work::EndReceipts(ended) => {
                transaction.end_messages(&self.guard.claimant(), ended).await?;
                transaction.commit().await?;
            }
            Work::Retire => {
                let evicted = self.guard.with_longest_retention().retire(transaction).await?;
                tracing::debug!(evicted, "evicted the responses that are past retention");
            }
        }
        Ok(Vec::new())
    }
}

#[cfg(any(feature = "sqlite", feature = "sled"))]
async fn locked<T: Send + 'static>(
    store: &Arc<std::sync::Mutex<T>>,
    work: impl FnOnce(&mut T) -> TaskResult + Send + 'static,
) -> TaskResult {
    let store = Arc::clone(store);
    tokio::task::spawn_blocking(move || {
        work(&mut store.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    })
    .await?
}

#[cfg(feature = "sqlite")]
impl SharedStore for Arc<std::sync::Mutex<rusqlite::Connection>> {
    async fn run(&self, task: StoreTask) -> TaskResult {
        locked(self, move |db| crate::transaction::poll_once(task.run(crate::sqlite::begin(db)?))).await
    }
}

#[cfg(feature = "sled")]
impl SharedStore for Arc<std::sync::Mutex<crate::SledStore>> {
    async fn run(&self, task: StoreTask) -> TaskResult {
        locked(self, move |store| {
            let messages = crate::transaction::poll_once(task.run(store.begin()?))?;
            if matches!(task.work, Work::FinishSnapshot(_)) {
                store.note_reseeded(&task.guard);
            }
            Ok(messages)
        })
        .await
    }
}

#[cfg(feature = "postgres")]
impl SharedStore for Arc<tokio::sync::Mutex<tokio_postgres::Client>> {
    async fn run(&self, task: StoreTask) -> TaskResult {
        task.run(crate::postgres::begin(&mut *self.lock().await)).await
    }
}

#[cfg(feature = "sqlx")]
impl SharedStore for sqlx::PgPool {
    async fn run(&self, task: StoreTask) -> TaskResult {
        let is_one_statement = matches!(
            task.work,
            Work::BeginRead(..) | Work::ReadInstance(_) | Work::ClaimReceipts(_) | Work::EndReceipts(_)
        );
        if is_one_statement {
            return task.run(crate::postgres::sqlx::Autocommit(self.acquire().await?)).await;
        }
        task.run(self.begin().await?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::calls::EndedMessages;
    use crate::{
        Attempt, Command, MemoryStore, WriteResponse,
        clock::ManualClock,
        effects::outbox::{OutboxMessage, UNSIGNED_RECEIPTS},
        guard::RetentionConfig,
        testing::TestGrants,
        transaction::poll_once,
    };
    use metrics_exporter_prometheus::PrometheusBuilder;
    use ringfence_protocol::idempotency::IdempotencyKey;

    #[test]
    fn the_background_task_evicts_a_response_only_after_the_longest_retention() {
        const DAY_MS: u64 = 24 * 3_600_000;
        let (grants, mut store) = (TestGrants::default(), MemoryStore::<()>::default());
        let guard = grants.guard().with_clock(Arc::new(ManualClock::at_unix_s(1)));
        let service =
            guard.clone().with_retention(RetentionConfig { retention_ms: 3 * DAY_MS, ..Default::default() });

        let grant = service.authenticate_cached(&grants.grant(&["note/1"])).unwrap();
        let attempt = Attempt::new(
            grant,
            IdempotencyKey::from_text("the-key-0123456789").unwrap(),
            Command::new("note/1", "edit", &()).unwrap(),
        );
        service.write(store.begin(), &attempt, |_| Ok(WriteResponse::new(204))).unwrap();

        // The default retention is one day, so it evicts every response that the task has left.
        for (days, left) in [(2, 1), (4, 0)] {
            let (mut store, clock) = (store.clone(), Arc::new(ManualClock::at_unix_s(days * DAY_MS / 1000)));
            let guard = guard.clone().with_clock(clock);
            poll_once(StoreTask { guard: guard.clone(), work: Work::Retire }.run(store.begin())).unwrap();
            assert_eq!(poll_once(guard.retire(store.begin())).unwrap(), left, "after {days} days");
        }
    }

    #[test]
    fn a_receipt_counts_as_undelivered_until_it_is_acknowledged() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _installed = metrics::set_default_local_recorder(&recorder);
        let (guard, mut store) = (TestGrants::default().guard(), MemoryStore::<()>::default());

        let mut transaction = store.begin();
        for (key, topic) in [("a", RECEIPTS), ("b", UNSIGNED_RECEIPTS), ("c", "mail")] {
            let message =
                OutboxMessage { key: key.into(), topic: topic.into(), body: String::new(), sender: None };
            poll_once(transaction.post(guard.realm(), &message)).unwrap();
        }
        poll_once(transaction.commit()).unwrap();

        let mut run = |work| poll_once(StoreTask { guard: guard.clone(), work }.run(store.begin())).unwrap();
        for count in [2, 1, 0] {
            let pending = run(Work::ClaimReceipts(Arc::default()));
            let metrics = recorder.handle().render();
            assert!(
                metrics.contains(&format!("undelivered_receipts{{tenant=\"default\"}} {count}\n")),
                "{metrics}"
            );
            if let Some(first) = pending.first() {
                run(Work::EndReceipts(EndedMessages { delivered: vec![first.number], invalid: Vec::new() }));
            }
        }
    }
}
