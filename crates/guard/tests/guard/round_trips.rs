//! The number of times that a write waits for PostgreSQL.
#![expect(clippy::disallowed_methods, reason = "each task ends with its connection")]
use crate::{cluster::Cluster, conformance::attempt, postgres::prepared, prepared::Ready};
use ringfence_guard::protocol::{Mode, jws::Signer25519};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split},
    net::UnixStream,
};
use tokio_postgres::{Client, Config, NoTls, config::Host};

/// Returns a connection with a count of its flights. The runtime has one thread, so the proxy reads all statements that
/// were pipelined at once.
async fn counted(config: &Config) -> (Client, Arc<AtomicU32>) {
    let [Host::Unix(directory)] = config.get_hosts() else { panic!("the server has no Unix socket") };
    let (mut from_server, mut to_server) =
        UnixStream::connect(directory.join(".s.PGSQL.5432")).await.unwrap().into_split();
    let (stream, proxy) = duplex(65_536);
    let (mut from_client, mut to_client) = split(proxy);
    tokio::spawn(async move { copy(&mut from_server, &mut to_client).await });

    let flights = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&flights);
    tokio::spawn(async move {
        let mut buffer = vec![0; 65_536];
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            counter.fetch_add(1, Ordering::SeqCst);
            to_server.write_all(&buffer[..length]).await.unwrap();
        }
    });

    let (client, connection) = config.connect_raw(stream, NoTls).await.unwrap();
    tokio::spawn(connection);
    (client, flights)
}

#[tokio::test]
async fn a_write_with_its_receipt_takes_three_round_trips() {
    let (config, db) = prepared().await;
    let (mut client, flights) = counted(&config).await;
    let ready = Ready::on(&client).await;
    let cluster = Cluster::new();
    let guard = cluster.guard().0.with_receipts(Signer25519::from_seed(&[9; 32]));
    let grant = cluster.verified(4, &[("docs/a", Mode::Exclusive)]);

    // The first write also raises the high-water marks.
    for version in [1, 2] {
        flights.store(0, Ordering::SeqCst);
        let attempt = attempt(&grant, "docs/a", version);
        ready.write(&guard, &mut client, &attempt, ("docs/a", version, version)).await.unwrap();
        assert_eq!(flights.load(Ordering::SeqCst), 3);
    }
    assert_eq!(db.query_one("SELECT count(*) FROM ringfence.outbox", &[]).await.unwrap().get::<_, i64>(0), 2);
}
