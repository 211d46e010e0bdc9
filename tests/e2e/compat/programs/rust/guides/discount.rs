//! An agent that lowers a price in the shop of `service.rs`. `docs/guides/client.md` explains it.
use anyhow::Result;
use ringfence_client::{Client, RunHandle, reqwest};
use serde::{Deserialize, Serialize};
use std::{env, time::Duration};

#[derive(Serialize, Deserialize)]
struct Price {
    cents: i32,
}

#[tokio::main]
pub(crate) async fn main() -> Result<()> {
    let shop = env::var("SHOP_URL").unwrap_or_else(|_| "http://127.0.0.1:8080".to_owned());
    let url = format!("{shop}/products/1");
    Client::from_env()?.with_run("discount", async |run| discount(run, &url).await).await
}

async fn discount(run: RunHandle, url: &str) -> Result<()> {
    let lease = run.lease("shop/products/1").wait(Duration::from_secs(60)).await?;
    let mut http = lease.http(reqwest::Client::builder())?;

    lease
        .retry_on_conflict(&mut http, async |http| {
            let Price { cents } = http.get(url).send().await?.error_for_status()?.json().await?;
            let price = Price { cents: cents - cents / 10 };
            let response = http.put(url).bearer_auth("bot-token").json(&price).send().await?;
            println!("{}", response.error_for_status()?.text().await?);
            Ok(())
        })
        .await
}
