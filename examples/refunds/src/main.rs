mod service;
mod worker;

use anyhow::{Result, bail};
use ringfence_client::{Client, ErrorKind, job::JobFilter};
use std::{env, io, time::Duration};

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").with_writer(io::stderr).init();
    let shop = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());

    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve"] => service::serve(&shop).await,
        ["assign", order] => assign(&Client::from_env()?, order.parse()?).await,
        ["ready"] => continue_ready_jobs(&Client::from_env()?).await,
        ["work", job, stall] => worker::work(&shop, job.parse()?, Duration::from_secs(stall.parse()?)).await,
        _ => bail!("usage: refunds serve | assign ORDER | ready | work JOB STALL_SECONDS"),
    }
}

async fn assign(client: &Client, order: i32) -> Result<()> {
    let scope = format!("shop/orders/{order}");
    let id = client.new_job(&format!("refund-{order}"), &scope).allow([&scope]).await?;
    println!("{id}");
    Ok(())
}

async fn continue_ready_jobs(client: &Client) -> Result<()> {
    for job in client.jobs().state(JobFilter::Ready).await? {
        match client.continue_job(job.id, Duration::ZERO).await {
            Ok(continued) => println!("{}", continued.body.id),
            Err(error) if error.kind() == ErrorKind::Conflict => {} // It is still ready the next time.
            Err(error) => eprintln!("{}: {error}", job.job),
        }
    }
    Ok(())
}
