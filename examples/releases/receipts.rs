//! Delivery of receipts from the outbox to the cluster's audit journal.
use ringfence_client::Client as Cluster;
use ringfence_guard::{Guard, effects::outbox::RECEIPTS, postgres, receipt_for_cluster};
use std::{error::Error, io::Write, time::Duration};
use tokio::{sync::Mutex, time::sleep};
use tokio_postgres::Client;

/// Number of receipts read per batch.
const BATCH_SIZE: u32 = 100;
/// Delay before polling again after an empty outbox or a failed delivery.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Sends pending receipts, oldest first, until the service stops. Delivery is at least once: a receipt stays
/// in the outbox until the cluster accepts it.
pub(crate) async fn send(guard: &Guard, db: &Mutex<Client>, cluster: &Cluster) -> Result<(), Box<dyn Error>> {
    loop {
        match send_page(guard, db, cluster).await {
            Ok(0) => {}
            Ok(_) => continue,
            Err(error) => writeln!(std::io::stderr(), "failed to send receipts, retrying: {error}")?,
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn send_page(guard: &Guard, db: &Mutex<Client>, cluster: &Cluster) -> Result<usize, Box<dyn Error>> {
    let waiting = guard.outbox(postgres::begin(&mut *db.lock().await), RECEIPTS, BATCH_SIZE).await?;
    for one in &waiting {
        if let Some(receipt) = receipt_for_cluster(&one.letter.body) {
            cluster.add_receipt(&receipt).await?;
        }
        guard.sent(postgres::begin(&mut *db.lock().await), &[one.number]).await?;
    }
    Ok(waiting.len())
}
