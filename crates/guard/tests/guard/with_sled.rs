//! The sled store in the conformance suite, and the rules that only it has.
use crate::conformance::{Bench, Stage, attempt, run_case, wait};
use ringfence_guard::{
    ExternalEffect, GuardError, SledStore, Write, WriteResponse,
    protocol::{ErrorCode, Mode},
    store::sled::Transaction,
};
use std::cell::RefCell;

pub(crate) struct Sled {
    db: sled::Db,
    store: SledStore,
}

thread_local! {
    /// The database of the current transaction, because `Bench::set` does not get the store.
    static CURRENT: RefCell<Option<sled::Db>> = const { RefCell::new(None) };
}

impl Bench for Sled {
    type Error = sled::Error;
    type Tx<'s> = Transaction<'s>;

    fn fresh() -> Self {
        let db = sled::Config::new().temporary(true).flush_every_ms(None).open().unwrap();
        Self { store: SledStore::open(&db).unwrap().assume_intact(), db }
    }

    async fn begin(&mut self) -> Transaction<'_> {
        CURRENT.set(Some(self.db.clone()));
        self.store.begin().unwrap()
    }

    async fn set<'s>(write: &mut Write<Transaction<'s>>, value: i64)
    where
        Self: 's,
    {
        CURRENT.with_borrow(|db| write.insert(db.as_ref().unwrap(), "value", &value.to_le_bytes()));
    }

    fn value(&mut self) -> i64 {
        self.db
            .get("value")
            .unwrap()
            .map_or(0, |bytes| i64::from_le_bytes(bytes.as_ref().try_into().unwrap()))
    }
}

impl Drop for Sled {
    fn drop(&mut self) {
        CURRENT.take();
    }
}

const SCOPES: &[(&str, Mode)] = &[("a/b", Mode::Exclusive)];

#[test]
fn a_reopened_store_only_replays_until_it_is_reseeded_and_then_needs_a_recent_grant() {
    let mut stage = Stage::<Sled>::new();
    let mut claims = stage.cluster.claims(5, SCOPES);
    claims.iat -= 61;
    let (old, renewed) =
        (stage.guard.authenticate_cached(&stage.cluster.sign(&claims)).unwrap(), stage.grant(5, SCOPES));
    let first = attempt(&old, "a/b", 1);
    for value in [1, 9] {
        run_case(&stage.guard, &mut stage.store, &first, value, Ok(WriteResponse::new(200))).unwrap();
        stage.store.store = SledStore::open(&stage.store.db).unwrap();
    }
    assert_eq!(stage.write(&renewed, "a/b", 9), Err(ErrorCode::Busy));
    stage.store.store.note_reseeded(&stage.guard);
    assert_eq!(stage.write(&old, "a/b", 9), Err(ErrorCode::GrantExpired));
    assert_eq!(stage.store.value(), 1);
    assert_eq!(stage.write(&renewed, "a/b", 2), Ok(()));
}

#[test]
fn an_external_effect_cannot_be_claimed() {
    let mut stage = Stage::<Sled>::new();
    let attempt = attempt(&stage.grant(5, SCOPES), "a/b", 1);
    let claimed = wait(stage.guard.claim(
        stage.store.store.begin().unwrap(),
        &attempt,
        ExternalEffect::within_ms(1000),
    ));
    assert!(claimed.unwrap_err().to_string().contains("SQLite or PostgreSQL"));
}

#[test]
fn a_commit_fails_after_an_unguarded_write_or_a_newer_grant_in_a_second_store() {
    for is_unguarded in [true, false] {
        let mut stage = Stage::<Sled>::new();
        let (db, newer) = (stage.store.db.clone(), stage.grant(6, &[("a/b/c", Mode::Exclusive)]));
        let attempt = attempt(&stage.grant(5, &[("a/b/**", Mode::Exclusive)]), "a/b/c", 1);
        stage.observe(attempt.grant());
        let result = stage.guard.write(stage.store.store.begin().unwrap(), &attempt, |tx| {
            tx.get(&db, "read")?;
            tx.insert(&db, "written", "1");
            if is_unguarded {
                db.insert("read", "changed")?;
            } else {
                stage.guard.observe(SledStore::open(&db)?.begin()?, &newer)?;
            }
            Ok(WriteResponse::new(200))
        });
        assert!(matches!(result, Err(GuardError::Busy)), "{result:?}");
        assert_eq!(db.get("written").unwrap(), None);
    }
}

#[test]
fn a_scan_includes_the_transactions_own_writes() {
    let (store, mut trees) = (Sled::fresh(), ringfence_guard::store::sled::Trees::default());
    for key in ["a", "b2", "b4", "b5"] {
        store.db.insert(key, "old").unwrap();
    }
    for key in ["b1", "b2", "b6", "c"] {
        trees.insert(&store.db, key, "new");
    }
    trees.remove(&store.db, "b4");
    let found: Vec<_> = trees.scan_prefix(&store.db, b"b").map(Result::unwrap).collect();
    assert_eq!(
        found,
        [("b1", "new"), ("b2", "new"), ("b5", "old"), ("b6", "new")]
            .map(|(key, value)| (key.into(), value.into()))
    );
}

#[test]
fn a_later_format_is_rejected() {
    let store = Sled::fresh();
    store.db.open_tree("ringfence").unwrap().insert("format", "2").unwrap();
    assert!(SledStore::open(&store.db).unwrap_err().to_string().contains("upgrade"));
}
