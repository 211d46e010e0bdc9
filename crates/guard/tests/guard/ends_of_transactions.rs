//! Failures of `BEGIN` and `COMMIT`, whose responses may not reflect the transaction's actual state.
#![expect(clippy::disallowed_methods, reason = "each task ends with its connection")]
use crate::{
    cluster::Cluster,
    conformance::{attempt, wait},
    postgres::{prepared, read},
    prepared::Ready,
    server::connect,
};
use ringfence_guard::{
    Admitted, ExternalEffect, Outcome, WriteResponse, postgres,
    protocol::{ErrorCode, Mode},
};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream, copy, duplex, split},
    net::UnixStream,
};
use tokio_postgres::{Client, Config, NoTls, config::Host};

/// Reads a client message. Every message except the first starts with a type byte.
async fn message(from: &mut (impl AsyncRead + Unpin), is_first: bool) -> Option<Vec<u8>> {
    let mut whole = vec![0; if is_first { 4 } else { 5 }];
    from.read_exact(&mut whole).await.ok()?;
    let length = u32::from_be_bytes(whole[whole.len() - 4..].try_into().unwrap()) as usize;
    let start = whole.len();
    whole.resize(start + length - 4, 0);
    from.read_exact(&mut whole[start..]).await.ok()?;
    Some(whole)
}

/// A statement prefix and its replacement. The server executes the replacement, so responses stay in order.
#[derive(Clone, Copy)]
struct Instead(&'static str, &'static str);

/// Simulates a cancel request intended for the previous statement.
const CANCELED: Instead = Instead(
    "BEGIN",
    "DO $$ BEGIN RAISE 'canceling statement due to user request' USING ERRCODE = '57014'; END $$",
);
/// Simulates a pooler that loses its server connection during a commit.
const LOST: Instead =
    Instead("COMMIT", "COMMIT; DO $$ BEGIN RAISE 'server conn crashed?' USING ERRCODE = '08P01'; END $$");

impl Instead {
    fn message(self) -> Vec<u8> {
        let length = u32::try_from(self.1.len() + 5).unwrap().to_be_bytes();
        [b"Q", &length[..], self.1.as_bytes(), b"\0"].concat()
    }
}

/// Proxies a connection, replacing the next `left` matching statements.
async fn pass_on(client: DuplexStream, socket: PathBuf, instead: Instead, left: Arc<AtomicU32>) {
    let (mut from_server, mut to_server) = UnixStream::connect(socket).await.unwrap().into_split();
    let (mut from_client, mut to_client) = split(client);
    tokio::spawn(async move { copy(&mut from_server, &mut to_client).await });
    let mut is_first = true;
    while let Some(message) = message(&mut from_client, is_first).await {
        is_first = false;
        let is_meant = message.starts_with(b"Q") && message[5..].starts_with(instead.0.as_bytes());
        let one_less = |left: u32| left.checked_sub(1);
        let is_replaced = is_meant && left.try_update(Ordering::SeqCst, Ordering::SeqCst, one_less).is_ok();
        to_server.write_all(&if is_replaced { instead.message() } else { message }).await.unwrap();
    }
}

/// A connection on which statements can be replaced.
async fn through(config: &Config, instead: Instead) -> (Client, Arc<AtomicU32>) {
    let [Host::Unix(directory)] = config.get_hosts() else { panic!("it is on this machine") };
    let left = Arc::new(AtomicU32::new(0));
    let (client, proxy) = duplex(65_536);
    tokio::spawn(pass_on(proxy, directory.join(".s.PGSQL.5432"), instead, left.clone()));
    let (client, connection) = config.connect_raw(client, NoTls).await.unwrap();
    tokio::spawn(connection);
    (client, left)
}

#[test]
fn nothing_is_written_without_its_transaction() {
    wait(async {
        let (config, db) = prepared().await;
        let (mut client, cancel) = through(&config, CANCELED).await;
        let ready = Ready::on(&client).await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let [old, new] = [4, 5].map(|fence| cluster.verified(fence, &[("docs/a", Mode::Exclusive)]));
        ready.write(&guard, &mut client, &attempt(&new, "docs/a", 1), ("docs/a", 1, 1)).await.unwrap();
        for grant in [&old, &new] {
            cancel.store(1, Ordering::SeqCst);
            let write =
                ready.write(&guard, &mut client, &attempt(grant, "docs/a", 9), ("docs/a", 9, 2)).await;
            assert!(write.is_err() && cancel.load(Ordering::SeqCst) == 0, "{write:?}");
            assert_eq!(read(&db, "docs/a").await, (1, 2));
        }
        // With a previously unseen grant, the write's record would stay in progress forever.
        let newer = cluster.verified(6, &[("docs/a", Mode::Exclusive)]);
        cancel.store(1, Ordering::SeqCst);
        assert!(guard.admit(postgres::begin(&mut client), &attempt(&newer, "docs/a", 9)).await.is_err());
        // An effect's claim may commit unfinished, so nothing but its transaction keeps it from blocking the resource.
        cancel.store(1, Ordering::SeqCst);
        let effect = ExternalEffect::within_ms(60_000);
        assert!(
            guard.claim(postgres::begin(&mut client), &attempt(&newer, "docs/a", 8), effect).await.is_err()
        );
        let mut another = connect(&config).await.unwrap();
        let ready = Ready::on(&another).await;
        ready.write(&guard, &mut another, &attempt(&newer, "docs/a", 3), ("docs/a", 3, 2)).await.unwrap();
    });
}

#[test]
fn commit_is_uncertain_if_the_pooler_loses_the_server() {
    wait(async {
        let (config, db) = prepared().await;
        let (mut client, lose) = through(&config, LOST).await;
        let ready = Ready::on(&client).await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let grant = cluster.verified(4, &[("docs/a", Mode::Exclusive)]);
        let attempt = attempt(&grant, "docs/a", 1);
        lose.store(1, Ordering::SeqCst);
        let write = ready.write(&guard, &mut client, &attempt, ("docs/a", 7, 1)).await;
        assert_eq!(write.unwrap_err().into_problem().error, ErrorCode::OutcomeUncertain);
        assert_eq!(read(&db, "docs/a").await, (7, 2), "it was done");
        let again = ready.write(&guard, &mut client, &attempt, ("docs/a", 7, 1)).await.unwrap();
        assert_eq!(again.outcome, Outcome::Replayed);
    });
}

#[test]
fn idle_transaction_blocks_others_only_until_its_timeout() {
    wait(async {
        let (config, _) = prepared().await;
        let mut client = connect(&config).await.unwrap();
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let grant = cluster.verified(4, &[("docs/a", Mode::Exclusive)]);
        // The first iteration raises the high-water marks. The second finds them already raised.
        for (own, bound) in [("0", "10s"), ("0", "10s"), ("9s", "9s")] {
            client
                .batch_execute(&format!("SET idle_in_transaction_session_timeout = '{own}'"))
                .await
                .unwrap();
            let attempt = attempt(&grant, "docs/a", 1);
            let Admitted::Write(write) = guard.admit(postgres::begin(&mut client), &attempt).await.unwrap()
            else {
                panic!("the key is a new one");
            };
            let found = write.query_one("SHOW idle_in_transaction_session_timeout", &[]).await.unwrap();
            assert_eq!(found.get::<_, String>(0), bound);
            write.finish(Ok(WriteResponse::new(204))).await.unwrap();
        }
    });
}

#[test]
fn a_handler_waits_for_a_lock_for_a_second_unless_the_session_has_a_timeout() {
    wait(async {
        let (_, mut client) = prepared().await;
        let cluster = Cluster::new();
        let (guard, _clock) = cluster.guard();
        let attempt = attempt(&cluster.verified(4, &[("docs/a", Mode::Exclusive)]), "docs/a", 1);
        for (own, applied) in [("0", "1s"), ("3s", "3s")] {
            client.batch_execute(&format!("SET lock_timeout = '{own}'")).await.unwrap();
            let Admitted::Write(write) = guard.admit(postgres::begin(&mut client), &attempt).await.unwrap()
            else {
                panic!("a dropped write leaves its key unused");
            };
            assert_eq!(write.query_one("SHOW lock_timeout", &[]).await.unwrap().get::<_, String>(0), applied);
        }
    });
}
