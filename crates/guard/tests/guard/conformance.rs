//! Store conformance tests, written against the trait and run on every store.
use crate::{
    cluster::{Cluster, NOW_S},
    server,
};
use ringfence_guard::{
    Admitted, Attempt, Command, Done, Expiry, Guard, GuardError, Keys, MemoryStore, ModeFences,
    Preconditions, Realm, Reason, Transaction, VerifiedGrant, Verifier, Version, Write, WriteResponse,
    clock::ManualClock,
    postgres,
    protocol::{ErrorCode, Fence, Mode, Problem, id::Incarnation, idempotency::IdempotencyKey},
    sqlite,
    store::MemoryTransaction,
};
use rusqlite::Connection;
use std::{
    fmt::Debug,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::runtime::Runtime;

/// A store that holds a single integer for writes to change.
pub(crate) trait Bench: Sized {
    type Error: Debug + Send;
    type Tx<'s>: Transaction<Error = Self::Error>
    where
        Self: 's;

    fn fresh() -> Self;
    async fn begin(&mut self) -> Self::Tx<'_>;
    async fn set<'s>(write: &mut Write<Self::Tx<'s>>, value: i64)
    where
        Self: 's;
    fn value(&mut self) -> i64;
}

/// Blocks on a future that may access a database.
pub(crate) fn wait<T>(work: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
    RUNTIME.block_on(work)
}

impl Bench for MemoryStore<i64> {
    type Error = !;
    type Tx<'s> = MemoryTransaction<'s, i64>;

    fn fresh() -> Self {
        Self::new(0)
    }

    async fn begin(&mut self) -> MemoryTransaction<'_, i64> {
        MemoryStore::begin(self)
    }

    async fn set<'s>(write: &mut Write<MemoryTransaction<'s, i64>>, value: i64)
    where
        Self: 's,
    {
        **write = value;
    }

    fn value(&mut self) -> i64 {
        *self.data()
    }
}

impl Bench for Connection {
    type Error = rusqlite::Error;
    type Tx<'s> = sqlite::Transaction<'s>;

    fn fresh() -> Self {
        let mut connection = Self::open_in_memory().unwrap();
        sqlite::migrate(&mut connection).unwrap();
        connection
            .execute_batch("CREATE TABLE number (value INTEGER); INSERT INTO number VALUES (0)")
            .unwrap();
        connection
    }

    async fn begin(&mut self) -> sqlite::Transaction<'_> {
        sqlite::begin(self).unwrap()
    }

    async fn set<'s>(write: &mut Write<sqlite::Transaction<'s>>, value: i64)
    where
        Self: 's,
    {
        write.execute("UPDATE number SET value = ?1", [value]).unwrap();
    }

    fn value(&mut self) -> i64 {
        self.query_row("SELECT value FROM number", [], |row| row.get(0)).unwrap()
    }
}

/// A connection to a dedicated database, with prepared statements and transactions started by the guard.
pub(crate) struct Postgres(pub(crate) tokio_postgres::Client, postgres::Prepared);

impl Bench for Postgres {
    type Error = tokio_postgres::Error;
    type Tx<'s> = postgres::Transaction<'s>;

    fn fresh() -> Self {
        wait(async {
            let client = server::connect(&server::migrated_database().await).await.unwrap();
            client
                .batch_execute("CREATE TABLE number (value bigint); INSERT INTO number VALUES (0)")
                .await
                .unwrap();
            let prepared = postgres::Prepared::on(&client).await.unwrap();
            Self(client, prepared)
        })
    }

    async fn begin(&mut self) -> postgres::Transaction<'_> {
        self.1.begin(&mut self.0)
    }

    async fn set<'s>(write: &mut Write<postgres::Transaction<'s>>, value: i64)
    where
        Self: 's,
    {
        write.execute("UPDATE number SET value = $1", &[&value]).await.unwrap();
    }

    fn value(&mut self) -> i64 {
        wait(self.0.query_one("SELECT value FROM number", &[])).unwrap().get(0)
    }
}

/// A PostgreSQL store whose transactions are started by the service.
pub(crate) struct WithinPostgres(Postgres);

impl Bench for WithinPostgres {
    type Error = tokio_postgres::Error;
    type Tx<'s> = tokio_postgres::Transaction<'s>;

    fn fresh() -> Self {
        Self(Postgres::fresh())
    }

    async fn begin(&mut self) -> tokio_postgres::Transaction<'_> {
        self.0.0.transaction().await.unwrap()
    }

    async fn set<'s>(write: &mut Write<tokio_postgres::Transaction<'s>>, value: i64)
    where
        Self: 's,
    {
        write.execute("UPDATE number SET value = $1", &[&value]).await.unwrap();
    }

    fn value(&mut self) -> i64 {
        self.0.value()
    }
}

pub(crate) struct Stage<S> {
    pub(crate) cluster: Cluster,
    pub(crate) guard: Guard,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) store: S,
}

/// Returns an unused idempotency key.
pub(crate) fn fresh_key() -> IdempotencyKey {
    static KEYS: AtomicU64 = AtomicU64::new(0);
    key(&format!("fresh-{}", KEYS.fetch_add(1, Ordering::Relaxed)))
}

pub(crate) fn key(text: &str) -> IdempotencyKey {
    IdempotencyKey::from_text(text).unwrap()
}

/// Builds an attempt to set a resource's value under an unused key.
pub(crate) fn attempt(grant: &VerifiedGrant, resource: &str, value: i64) -> Attempt {
    let command = Command::new(resource, "update", &value).unwrap();
    Attempt::new(grant.clone(), fresh_key(), command)
}

/// Runs an attempt that sets the value and then finishes with `outcome`.
pub(crate) fn run_case<S: Bench>(
    guard: &Guard,
    store: &mut S,
    attempt: &Attempt,
    value: i64,
    outcome: Result<WriteResponse, GuardError<S::Error>>,
) -> Result<Done, GuardError<S::Error>> {
    wait(async {
        match guard.admit(store.begin().await, attempt).await? {
            Admitted::Done(done) => Ok(done),
            Admitted::Write(mut write) => {
                assert_eq!(write.permit().fence(), attempt.grant().fence());
                S::set(&mut write, value).await;
                write.finish(outcome).await
            }
        }
    })
}

impl<S: Bench> Stage<S> {
    pub(crate) fn new() -> Self {
        let cluster = Cluster::new();
        let (guard, clock) = cluster.guard();
        let store = S::fresh();
        Self { cluster, guard, clock, store }
    }

    pub(crate) fn grant(&self, fence: u64, scopes: &[(&str, Mode)]) -> VerifiedGrant {
        self.cluster.verified(fence, scopes)
    }

    /// Writes a value and returns the error code if the write is rejected.
    pub(crate) fn write(
        &mut self,
        grant: &VerifiedGrant,
        resource: &str,
        value: i64,
    ) -> Result<(), ErrorCode> {
        self.refusal(grant, resource, value).map_or(Ok(()), |problem| Err(problem.error))
    }

    pub(crate) fn refusal(&mut self, grant: &VerifiedGrant, resource: &str, value: i64) -> Option<Problem> {
        let attempt = attempt(grant, resource, value);
        let outcome = run_case(&self.guard, &mut self.store, &attempt, value, Ok(WriteResponse::new(200)));
        outcome.err().map(GuardError::into_problem)
    }

    pub(crate) fn observe(&mut self, grant: &VerifiedGrant) {
        wait(async { self.guard.observe_in(self.store.begin().await, grant).await }).unwrap();
    }

    pub(crate) fn fences(&mut self, scope: &str) -> ModeFences {
        let realm = Realm { cluster: self.cluster.id, tenant: "default".parse().unwrap() };
        fences_at(&mut self.store, &realm, scope)
    }
}

pub(crate) fn fences_at<S: Bench>(store: &mut S, realm: &Realm, scope: &str) -> ModeFences {
    wait(async { store.begin().await.fences_at(realm, scope).await }).unwrap()
}

fn fence(number: u64) -> Option<Fence> {
    Fence::new(number)
}

/// The cases after `;` claim external effects, which the sled store rejects.
macro_rules! on_every_store {
    ($($name:ident),* $(,)? $(; $($external:ident),* $(,)?)?) => {
        on_every_store!(@others $($name)* $($($external)*)?);
        mod sled_store {
            $( #[test] fn $name() { super::$name::<crate::with_sled::Sled>(); } )*
        }
    };
    (@others $($name:ident)*) => {
        mod memory {
            $( #[test] fn $name() { super::$name::<ringfence_guard::MemoryStore<i64>>(); } )*
        }
        /// Runs all cases in one test, so that they share a server.
        fn run_all_on<S: crate::conformance::Bench>() {
            $(
                println!("{}", stringify!($name));
                $name::<S>();
            )*
        }
        #[test]
        fn on_postgres() {
            run_all_on::<crate::conformance::Postgres>();
        }
        #[test]
        fn on_postgres_with_sqlx() {
            run_all_on::<crate::with_sqlx::Sqlx>();
        }
        #[test]
        fn on_postgres_in_transactions_of_the_service() {
            run_all_on::<crate::conformance::WithinPostgres>();
        }
        mod sqlite_store {
            $( #[test] fn $name() { super::$name::<rusqlite::Connection>(); } )*
        }
    };
}
pub(crate) use on_every_store;

on_every_store!(
    a_second_lease_with_the_same_fence_is_rejected,
    one_grant_permits_multiple_writes,
    older_grant_is_rejected_after_any_overlapping_newer_grant,
    compatible_modes_do_not_fence_each_other,
    lexicographic_neighbours_are_not_descendants,
    read_observes_a_newer_grant,
    send_of_a_gateway_write_leaves_no_fence_and_is_fenced_out_by_a_lookup,
    rejected_request_still_raises_high_water_marks,
    restored_store_rejects_grants_issued_before_seeding,
    failed_write_persists_only_its_high_water_marks,
    error_status_rolls_back_and_frees_the_key,
    panicking_write_is_rolled_back,
    stale_version_error_lists_subsequent_changes,
    tenants_and_clusters_do_not_share_high_water_marks,
    new_incarnation_invalidates_all_earlier_grants,
    incarnation_cannot_be_rolled_back,
    expired_grant_is_handled_according_to_the_expiry_setting,
    a_proposal_writes_nothing,
);

fn one_grant_permits_multiple_writes<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive), ("c/**", Mode::Shared)]);
    for value in 1..4 {
        assert_eq!(stage.write(&grant, "a/b", value), Ok(()));
        assert_eq!(stage.store.value(), value);
    }
    assert_eq!(stage.fences("a/b").exclusive, fence(5));
    assert_eq!(stage.fences("c/**").shared, fence(5));
}

fn older_grant_is_rejected_after_any_overlapping_newer_grant<S: Bench>() {
    for (old, new) in [
        ("a/b", "a/b"),
        ("a/b", "a/**"),
        ("a/b", "a/b/**"),
        ("a/**", "a/b"),
        ("a/**", "a/b/**"),
        ("a/**", "a/**"),
        ("a/b/**", "a/b"),
        ("a/b/**", "a/b/c/d/e"),
        ("a/b/c/d/e", "a/b/**"),
    ] {
        let mut stage = Stage::<S>::new();
        let older = stage.grant(5, &[(old, Mode::Exclusive)]);
        let newer = stage.grant(6, &[(new, Mode::Exclusive)]);
        let in_old = old.replace("**", "b");
        let in_new = new.replace("**", "b");
        assert_eq!(stage.write(&older, &in_old, 5), Ok(()), "{old} {new}");
        assert_eq!(stage.write(&newer, &in_new, 6), Ok(()), "{old} {new}");
        let late = stage.write(&older, &in_old, 7);
        assert_eq!(late, Err(ErrorCode::StaleFence), "{old} {new}");
        assert_eq!(stage.store.value(), 6, "{old} {new}");
        assert_eq!(stage.write(&newer, &in_new, 8), Ok(()), "{old} {new}");
    }
}

fn compatible_modes_do_not_fence_each_other<S: Bench>() {
    for (held, newer, refused) in [
        (Mode::Optimistic, Mode::Optimistic, false),
        (Mode::Optimistic, Mode::Shared, true),
        (Mode::Optimistic, Mode::Exclusive, true),
        (Mode::Exclusive, Mode::Optimistic, true),
        (Mode::Exclusive, Mode::Shared, true),
    ] {
        let mut stage = Stage::<S>::new();
        let grant = stage.grant(5, &[("a/b", held)]);
        let other = stage.grant(6, &[("a/**", newer)]);
        stage.observe(&other);
        assert_eq!(stage.write(&grant, "a/b", 1).is_err(), refused, "{held} {newer}");
    }
    // Scopes that the write only depends on are checked too.
    for (newer, refused) in [(Mode::Shared, false), (Mode::Optimistic, true), (Mode::Exclusive, true)] {
        let mut stage = Stage::<S>::new();
        let grant = stage.grant(5, &[("a/b", Mode::Exclusive), ("c/d", Mode::Shared)]);
        let other = stage.grant(6, &[("c/d", newer)]);
        stage.observe(&other);
        assert_eq!(stage.write(&grant, "a/b", 1).is_err(), refused, "relied on {newer}");
    }
}

fn lexicographic_neighbours_are_not_descendants<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/b/**", Mode::Exclusive)]);
    let around = ["a/b-c", "a/b.c", "a/b+", "a/b0", "a/bb", "a/b0/**", "a/B", "a/a", "a", "aa/b/**", "b/b"];
    for (number, neighbour) in around.iter().enumerate() {
        let newer = stage.grant(6 + number as u64, &[(neighbour, Mode::Exclusive)]);
        stage.observe(&newer);
        assert_eq!(stage.write(&grant, "a/b/c", 1), Ok(()), "{neighbour}");
    }
}

fn read_observes_a_newer_grant<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let older = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let newer = stage.grant(6, &[("a/b", Mode::Exclusive)]);
    stage.observe(&newer);
    stage.observe(&older);
    assert_eq!(stage.fences("a/b").exclusive, fence(6), "an older grant lowers nothing");
    assert_eq!(stage.write(&older, "a/b", 1), Err(ErrorCode::StaleFence));
}

fn restored_store_rejects_grants_issued_before_seeding<S: Bench>() {
    let mut stage = Stage::<S>::new();
    // A newer holder wrote after the backup, and the restored store has no record of it.
    let late = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let new = stage.grant(9, &[("ops/restore", Mode::Exclusive)]);
    let mut seed = |scopes: &[&str]| {
        let scopes: Vec<_> = scopes.iter().map(|scope| scope.parse().unwrap()).collect();
        let seeded = wait(async { stage.guard.reseed_in(stage.store.begin().await, &new, &scopes).await });
        seeded.map_err(|error| error.into_problem().error)
    };
    assert_eq!(seed(&[]), Err(ErrorCode::InvalidField));
    assert_eq!(seed(&["a/**", "c/**"]), Ok(()));
    assert_eq!(stage.write(&late, "a/b", 1), Err(ErrorCode::StaleFence));
    let next = stage.grant(10, &[("a/b", Mode::Exclusive)]);
    assert_eq!(stage.write(&next, "a/b", 2), Ok(()));
}

fn send_of_a_gateway_write_leaves_no_fence_and_is_fenced_out_by_a_lookup<S: Bench>() {
    let (mut stage, private) = (Stage::<S>::new(), "ringfence-job/op_1.1");
    let sent = stage.grant(5, &[("a/b", Mode::Exclusive), (private, Mode::Optimistic)]);
    assert_eq!(stage.write(&sent, "a/b", 1), Ok(()));
    assert_eq!(stage.fences(private), ModeFences::default());

    let lookup = stage.grant(6, &[(private, Mode::Exclusive)]);
    assert_eq!(stage.write(&lookup, "z/z", 2), Err(ErrorCode::OutOfScope));
    assert_eq!(stage.write(&sent, "a/b", 2), Err(ErrorCode::StaleFence));
}

fn rejected_request_still_raises_high_water_marks<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let older = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let newer = stage.grant(6, &[("a/b", Mode::Exclusive)]);
    assert_eq!(stage.write(&newer, "z/z", 1), Err(ErrorCode::OutOfScope));
    assert_eq!(stage.write(&older, "a/b", 1), Err(ErrorCode::StaleFence));

    stage.clock.advance_ms(3_600_000);
    let expired = stage.grant(7, &[("a/b", Mode::Exclusive)]);
    assert_eq!(stage.write(&expired, "a/b", 1), Err(ErrorCode::GrantExpired));
    assert_eq!(stage.write(&newer, "a/b", 1), Err(ErrorCode::StaleFence), "order before expiry");
    assert_eq!(stage.store.value(), 0);
}

fn failed_write_persists_only_its_high_water_marks<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let older = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let newer = stage.grant(6, &[("a/b", Mode::Exclusive)]);
    let nine = attempt(&newer, "a/b", 9);
    let refused = Problem::new(ErrorCode::InvariantViolated, "nine is too many");
    let outcome = run_case(&stage.guard, &mut stage.store, &nine, 9, Err(refused.into()));
    let problem = outcome.unwrap_err().into_problem();
    assert_eq!(problem.error, ErrorCode::InvariantViolated);
    assert_eq!(problem.resource.as_deref(), Some("a/b"));
    assert_eq!(stage.store.value(), 0);
    assert_eq!(stage.write(&older, "a/b", 1), Err(ErrorCode::StaleFence));
}

fn error_status_rolls_back_and_frees_the_key<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let [older, newer] = [5, 6].map(|fence| stage.grant(fence, &[("a/b", Mode::Exclusive)]));
    let nine = attempt(&newer, "a/b", 9);
    let done = run_case(&stage.guard, &mut stage.store, &nine, 9, Ok(WriteResponse::new(409))).unwrap();
    assert_eq!((done.response.status, stage.store.value()), (409, 0));
    assert_eq!(stage.write(&older, "a/b", 1), Err(ErrorCode::StaleFence));
    let done = run_case(&stage.guard, &mut stage.store, &nine, 9, Ok(WriteResponse::new(303))).unwrap();
    assert_eq!((done.response.status, stage.store.value()), (303, 9));
}

fn stale_version_error_lists_subsequent_changes<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/**", Mode::Optimistic)]);
    let Stage { guard, store, .. } = &mut stage;
    let mut write = |resource, fields: &[&str], outcome: fn(Version) -> _, version| {
        let attempt = attempt(&grant, resource, 1);
        wait(async {
            let Admitted::Write(mut write) = guard.admit(store.begin().await, &attempt).await.unwrap() else {
                panic!("the key is a new one")
            };
            write.changed(fields.iter().copied());
            write.finish(outcome(Version::new(version).unwrap())).await
        })
    };
    let made = |version| Ok(WriteResponse::new(200).at(version));
    write("a/b", &["severity"], made, 2).unwrap();
    write("a/b", &["severity", "note"], made, 3).unwrap();
    write("a/b", &[], made, 4).unwrap();
    write("a/c", &["owner"], made, 9).unwrap();
    let stale = |seen: Version| {
        let expected = Preconditions::parse(Some(seen.etag().as_bytes()), None).unwrap().for_write().unwrap();
        Err(expected.stale(Version::new(4)).into())
    };
    let since = [1, 2, 3].map(|seen| {
        let refused = write("a/b", &["mine"], stale, seen).unwrap_err().into_problem();
        assert_eq!(refused.error, ErrorCode::StaleVersion);
        refused.changed_fields
    });
    let both = Some(vec!["note".to_owned(), "severity".to_owned()]);
    assert_eq!(since, [both.clone(), both, None], "a refused write has changed nothing");
}

fn panicking_write_is_rolled_back<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let nine = attempt(&grant, "a/b", 9);
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        wait(async {
            if let Admitted::Write(mut write) =
                stage.guard.admit(stage.store.begin().await, &nine).await.unwrap()
            {
                S::set(&mut write, 9).await;
                panic!("in the middle of a write");
            }
        });
    }));
    assert!(panicked.is_err());
    assert_eq!(stage.store.value(), 0);
    assert_eq!(stage.write(&grant, "a/b", 1), Ok(()), "the store goes on");
}

fn tenants_and_clusters_do_not_share_high_water_marks<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    for tenant in ["other", "default-2"] {
        let mut foreign = stage.cluster.claims(99, &[("a/b", Mode::Exclusive)]);
        foreign.tenant = tenant.parse().unwrap();
        wait(async {
            let mut tx = stage.store.begin().await;
            tx.observe(&foreign).await.unwrap();
            tx.commit().await.unwrap();
        });
    }
    assert_eq!(stage.write(&grant, "a/b", 1), Ok(()));

    // A grant verified for another tenant is not valid for this guard.
    let mut claims = stage.cluster.claims(200, &[("a/b", Mode::Exclusive)]);
    claims.tenant = "other".parse().unwrap();
    let token = stage.cluster.sign(&claims);
    assert!(stage.guard.authenticate_cached(&token).is_err());
    let keys = Keys::pinned(stage.cluster.id, &stage.cluster.jwks()).unwrap();
    let others = Verifier::new(Arc::new(keys), "other".parse().unwrap());
    let foreign = others.verify_cached(&token).unwrap();
    assert_eq!(stage.write(&foreign, "a/b", 2), Err(ErrorCode::Unauthenticated));
    assert!(wait(async { stage.guard.observe_in(stage.store.begin().await, &foreign).await }).is_err());
    assert_eq!(stage.store.value(), 1);
}

fn new_incarnation_invalidates_all_earlier_grants<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let before = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    assert_eq!(stage.write(&before, "a/b", 1), Ok(()));
    stage.cluster.incarnation = Incarnation::from_bits(7);
    let after = stage.grant(1 << 40, &[("x/y", Mode::Exclusive)]);
    assert_eq!(stage.write(&after, "x/y", 2), Ok(()));
    assert_eq!(stage.write(&before, "a/b", 3), Err(ErrorCode::StaleFence));
    let elsewhere = stage.grant((1 << 40) + 1, &[("x/z", Mode::Exclusive)]);
    assert_eq!(stage.write(&elsewhere, "x/z", 4), Ok(()));
    assert_eq!(stage.write(&after, "x/y", 5), Ok(()));
}

fn incarnation_cannot_be_rolled_back<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let before = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let before_too = stage.grant(9, &[("c/d", Mode::Exclusive)]);
    stage.cluster.incarnation = Incarnation::from_bits(7);
    let after = stage.grant(1 << 40, &[("x/y", Mode::Exclusive)]);
    stage.observe(&after);
    for late in [&before, &before_too] {
        stage.observe(late);
    }
    assert_eq!(stage.write(&after, "x/y", 1), Ok(()));
    assert_eq!(stage.write(&before_too, "c/d", 2), Err(ErrorCode::StaleFence));
}

fn expired_grant_is_handled_according_to_the_expiry_setting<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let grant = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    assert_eq!(grant.claims().exp, NOW_S + 10);
    stage.clock.advance_ms(10_500);
    assert_eq!(stage.write(&grant, "a/b", 1), Ok(()), "within 5 s of leeway");
    stage.clock.advance_ms(4_500);
    assert_eq!(stage.write(&grant, "a/b", 2), Err(ErrorCode::GrantExpired));
    stage.guard = stage.guard.clone().with_expiry(Expiry::OrderOnly);
    assert_eq!(stage.write(&grant, "a/b", 3), Ok(()));
    let newer = stage.grant(6, &[("a/**", Mode::Shared)]);
    stage.observe(&newer);
    assert_eq!(stage.write(&grant, "a/b", 4), Err(ErrorCode::StaleFence));
}

fn a_proposal_writes_nothing<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let mut claims = stage.cluster.claims(5, &[("a/b", Mode::Exclusive)]);
    claims.authority = ringfence_guard::protocol::api::Authority::Propose;
    let grant = stage.guard.authenticate_cached(&stage.cluster.sign(&claims)).unwrap();
    assert_eq!(stage.write(&grant, "a/b", 1), Err(ErrorCode::ActionNotPermitted));
}

#[test]
fn grant_with_wrong_cluster_tenant_type_or_key_is_rejected() {
    let cluster = Cluster::new();
    let (guard, _) = cluster.guard();
    let claims = cluster.claims(5, &[("a/b", Mode::Exclusive)]);
    let mut other_cluster = claims.clone();
    other_cluster.iss = ringfence_guard::protocol::id::ClusterId::from_bits(9);
    let mut other_tenant = claims.clone();
    other_tenant.tenant = "other".parse().unwrap();
    let stranger = ringfence_guard::protocol::jws::Signer25519::from_seed(&[9; 32]);
    for token in [
        cluster.sign(&other_cluster),
        cluster.sign(&other_tenant),
        cluster.signer.sign("ringfence-run+jwt", &claims).unwrap(),
        stranger.sign("ringfence-grant+jwt", &claims).unwrap(),
        "nonsense".to_owned(),
        String::new(),
    ] {
        let refusal = guard.authenticate_cached(&token).unwrap_err();
        assert!(matches!(refusal.reason, Reason::Unauthenticated(_)), "{token}");
        assert_eq!(Problem::from(refusal).status, 401);
    }
    assert!(guard.authenticate_cached(&cluster.sign(&claims)).is_ok());
}

#[test]
fn store_error_does_not_leak_internal_details() {
    let secret = rusqlite::Error::InvalidColumnName("internal_table.secret".to_owned());
    let problem = GuardError::from(secret).into_problem();
    assert_eq!((problem.status, problem.error), (500, ErrorCode::Internal));
    assert!(!serde_json::to_string(&problem).unwrap().contains("secret"));
}

fn a_second_lease_with_the_same_fence_is_rejected<S: Bench>() {
    for scope in ["a/b", "a/**"] {
        let mut stage = Stage::<S>::new();
        let first = stage.grant(5, &[("a/b", Mode::Exclusive)]);
        let mut claims = stage.cluster.claims(5, &[(scope, Mode::Exclusive)]);
        claims.lease = ringfence_guard::protocol::LeaseId::from_bits(99);
        let second = stage.guard.authenticate_cached(&stage.cluster.sign(&claims)).unwrap();
        for value in [1, 2] {
            assert_eq!(stage.write(&first, "a/b", value), Ok(()));
            assert_eq!(stage.write(&second, "a/b", 9), Err(ErrorCode::StaleFence));
            assert_eq!(stage.store.value(), value);
        }
    }
}
