//! `ringfence gateway check` for many requests in one process. It reads and writes one JSON object per line.
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    error::Error,
    io::{self, Write},
};

#[derive(Deserialize)]
struct Request {
    method: String,
    path: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<String>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let config = ringfence_gateway::check(std::env::args().nth(1).ok_or("usage: explain CONFIG")?.as_ref())?;
    for line in io::stdin().lines() {
        let Request { method, path, headers, body } = serde_json::from_str(&line?)?;
        let head = http::Request::builder().method(method.as_str()).uri(path);
        let request = headers
            .iter()
            .fold(head, |head, (name, value)| head.header(name, value))
            .body(body.unwrap_or_default().into())?;
        writeln!(
            io::stdout(),
            "{}",
            ringfence_gateway::explain(&config, request).or_else(serde_json::to_value)?
        )?;
    }
    Ok(())
}
